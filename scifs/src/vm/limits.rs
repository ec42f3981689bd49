//! Limits and timeouts of the fast path. Clients are untrusted, so every resource they use is bounded.

use std::time::Duration;

/// Attached processes, including forked children. Each uses one descriptor.
pub(super) const PROCESSES_MAX: usize = 4096;

/// Attached processes per non-root user. Forked children count, but cannot be refused.
pub(super) const PROCESSES_PER_USER_MAX: usize = 1024;

/// Open connections to the attach socket.
pub(super) const CONNECTIONS_MAX: usize = 4096;

/// Open connections per non-root user.
pub(super) const CONNECTIONS_PER_USER_MAX: usize = 1024;

/// Unredeemed tickets.
pub(super) const TICKETS_MAX: usize = 4096;

/// Unredeemed tickets per non-root user.
pub(super) const TICKETS_PER_USER_MAX: usize = 1024;

/// A user's connections are refused while this many descriptors it sent are waiting to be closed.
pub(super) const PENDING_CLOSES_MAX: usize = 4;

/// A receive thread stops polling a process after this many consecutive empty polls.
pub(super) const EMPTY_POLLS_MAX: u32 = 256;

/// Time after which an unredeemed ticket expires.
pub(super) const TICKET_LIFETIME: Duration = Duration::from_secs(30);

/// Mapped ranges per process. Equal to the default `vm.max_map_count`.
pub(super) const RANGES_MAX: usize = 65_530;

/// Poisoned pages tracked per process, so that they can be restored once they are available.
pub(super) const POISONED_MAX: usize = 65_536;

/// The threads that check for exited processes. A process whose mmap lock is stuck occupies one.
pub(super) const PROBE_THREADS: usize = 4;

/// Interval between checks for exited processes and restorable pages.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// Poisoned pages retried per process and sweep.
pub(super) const RESTORE_PAGES_MAX: usize = 64;

/// Delay before retrying a fault that failed temporarily.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A process whose faults keep failing for this long gets SIGBUS.
pub(super) const FAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// A deferred fault that does not recur within this time is assumed to have been resolved.
pub(super) const STALL_RESET_TIME: Duration = Duration::from_secs(1);

/// How long to retry write-protection while a process changes its mappings, before unmapping the pages
/// instead.
pub(super) const PROTECT_TIMEOUT: Duration = Duration::from_micros(200);

/// How long to retry a MAP request while the process changes other mappings.
pub(super) const MAP_TIMEOUT: Duration = Duration::from_secs(1);

/// FUSE-path mappings are assumed to exist for this long after the last page-cache fill.
pub(super) const FUSE_MAPPING_LIFETIME: Duration = Duration::from_secs(600);

/// How long one attempt to revoke a page waits for killed processes, before other revocations get their turn.
pub(super) const KILL_TIMEOUT: Duration = Duration::from_millis(10);

/// How long a size extension waits for poisoned pages to be restored.
pub(super) const RESTORE_TIMEOUT: Duration = Duration::from_secs(1);

/// Pages mapped per fault during sequential access, at most. This is a whole extent.
pub(super) const RUN_PAGES_MAX: u32 = 512;

/// Pages mapped per fault if other local processes already map them. Matches the kernel's fault-around.
pub(super) const SHARED_PAGES_MAX: u32 = 16;

/// Packets read from one connection before moving on to the next.
pub(super) const PACKET_BATCH_MAX: usize = 8;
