//! The bounds and intervals of the links between members.

use std::time::Duration;

/// Maximum members that record every extent: a majority of the largest voter set.
pub const ANCHORS_MAX: usize = scios::limits::VOTERS_MAX / 2 + 1;

/// Bytes queued on a disconnected or congested link. On overflow, the messages count as lost. One link must
/// hold the replies to all of a member's readahead and prefetches, which may happen to use the same lane.
pub(super) const LINK_QUEUE_BYTES_MAX: usize = 64 << 20;

/// If a lane cannot be connected for this long, the main connection is closed too.
pub(super) const LANE_CONNECT_TIMEOUT: Duration =
    Duration::from_millis(2 * scios::limits::HANDSHAKE_TIMEOUT_MS);

/// The interval between connection attempts to a member, and between reports of lost messages.
pub(super) const REDIAL_INTERVAL: Duration = Duration::from_millis(200);

/// The delay before a query is repeated because a member was not yet connected.
pub(super) const QUERY_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Messages that an inbox keeps until it can deliver them. Further ones are dropped.
pub(super) const EARLY_MESSAGES_MAX: usize = 65_536;
