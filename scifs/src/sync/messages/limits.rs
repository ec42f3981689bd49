//! Limits of the message protocol.

pub use scifs_abi::messages::{PAYLOAD_BYTES_MAX, SUBSCRIPTIONS_MAX, SUBSCRIPTIONS_PER_USER_MAX};

/// The unread messages of one subscription. Further ones become a gap.
pub const QUEUE_BYTES_MAX: usize = 128 << 10;

/// What a queued message counts beyond its payload.
pub const QUEUE_ENTRY_BYTES: usize = 64;

/// The unfinished sends of one node, which thus cannot overflow a link. Further messages fail with
/// `EAGAIN`, and further gaps wait, merged into one per file.
pub const SENDS_MAX: usize = 4096;

/// The sends that a router holds back during its recovery.
pub const DEFERRED_MAX: usize = 64 * SENDS_MAX;
