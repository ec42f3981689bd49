//! The times and bounds of the kernel's caches.

use std::time::Duration;

/// The longest time for which one reply lets the kernel cache a name or attributes.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(2);

/// The kernel rounds a timeout up, and measures it with a clock that advances in ticks.
pub(super) const TIMEOUT_SLACK: Duration = Duration::from_millis(30);

/// A request that has waited at a gate for this long fails with ESTALE, because it may hold the very lock
/// that is needed to open the gate. By then, every outdated entry whose reply is known to be applied has
/// timed out.
pub const GATE_WAIT_MAX: Duration = Duration::from_secs(3);

/// A lease is returned when no request has needed it for this long. That exceeds the timeout, because the
/// daemon learns only afterwards whether the kernel still uses the fact.
pub(super) const IDLE_MAX: Duration = Duration::from_millis(2500);

/// A recalled fact is leased again once other nodes have left it alone for this long. That exceeds the
/// interval at which a node publishes the modification time of a file that it keeps writing.
pub const QUIET_MIN: Duration = Duration::from_millis(1500);

/// A local change that has had its directory locked for this long may be waiting for another node's recall.
pub const LOCK_PATIENCE: Duration = Duration::from_millis(20);

/// How long a recall waits for the proof that the kernel has applied a reply, before it relies on the gate.
pub(super) const REPLY_PATIENCE: Duration = Duration::from_millis(50);

/// The facts that one node keeps track of. Each takes about 200 bytes, which are not charged to `memory=`.
pub(super) const FACTS_TRACKED_MAX: usize = 1 << 16;

/// The hard links to one inode that the kernel may cache.
pub(super) const NAMES_PER_FACT_MAX: usize = 16;

/// The pause after a commit that has taken leases, in which a scan of a tree collects the next batch.
pub(super) const UPDATE_PAUSE: Duration = Duration::from_millis(4);

/// The pause before a step that has failed is repeated.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// How often a wait looks for what no event reports: the end of a timeout, and the exit of a thread.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The inodes whose attributes the kernel may cache.
pub(super) const PURGE_LIST_MAX: usize = u16::MAX as usize;
