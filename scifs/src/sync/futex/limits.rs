//! Limits of the futex protocol.

use std::time::Duration;

/// Maximum length of a barrier name.
pub const NAME_BYTES_MAX: usize = 64;

/// Maximum number of waiters per futex word, cluster-wide. Further waits fail with `ENOMEM`.
pub const WAITERS_MAX: usize = 1 << 16;

/// Maximum party count of a barrier. Larger counts fail with `EINVAL`.
pub const PARTIES_MAX: u32 = 1 << 14;

/// Maximum number of barriers in which a process participates. Beyond that, it leaves the least recently
/// used.
pub const BARRIERS_PER_PROCESS_MAX: usize = 64;

/// How long a process waits until all nodes know that it has left its barriers.
pub const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum list length in one message, which keeps it well below `RPC_MESSAGE_BYTES_MAX`. Longer lists are
/// split across messages.
pub const LIST_ITEMS_MAX: usize = 512;

/// Maximum number of value checks for a wait that keeps racing with notifications. It then fails with
/// `EAGAIN`.
pub const CHECKS_MAX: u8 = 4;

/// Maximum number of children of a node in a barrier's tree. All nodes must agree on it.
pub const TREE_FANOUT: usize = 2;

/// Maximum number of barriers for which one owner keeps a tree. Beyond that, it dissolves the oldest.
pub const TREES_MAX: usize = 256;

/// How long a party waits for the others before it publishes its stores alone. If they are further apart than
/// this, the messages that gathering saves no longer matter.
pub const GATHER_TIMEOUT: Duration = Duration::from_millis(250);
