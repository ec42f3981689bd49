//! Limits of the lock protocol.

/// Maximum number of blocked requests per file, cluster-wide. Further requests fail with `ENOLCK`.
pub const WAITERS_MAX: usize = 1 << 16;

/// Maximum number of locks plus waiters in a table that may migrate. Such a table fits in one message and is
/// cheap to transfer on every handoff. Larger tables stay with their manager.
pub const TRANSFER_ITEMS_MAX: usize = 256;

/// Maximum number of empty tables that a node caches to keep relocking local. Beyond that, the oldest is
/// returned to its registrar.
pub const IDLE_TABLES_MAX: usize = 1 << 16;

/// Largest table clock value accepted from a peer. The headroom prevents overflow.
pub const CLOCK_MAX: u64 = (1 << 62) - 1;

/// Maximum list length in a `Report` or `Edges` message, which keeps it well below `RPC_MESSAGE_BYTES_MAX`.
pub const LIST_ITEMS_MAX: usize = 1024;
