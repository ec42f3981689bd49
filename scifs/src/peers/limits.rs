//! The bounds and intervals of the links between members.

use std::time::Duration;

/// Maximum members that record every extent: a majority of the largest voter set.
pub const ANCHORS_MAX: usize = scios::limits::VOTERS_MAX / 2 + 1;

/// Bytes queued for a disconnected or congested member. On overflow, the messages count as lost.
pub(super) const LINK_QUEUE_BYTES_MAX: usize = 32 << 20;

/// The interval between connection attempts to a member, and between reports of lost messages.
pub(super) const REDIAL_INTERVAL: Duration = Duration::from_millis(200);

/// The delay before a query is repeated because a member was not yet connected.
pub(super) const QUERY_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Messages that an inbox keeps until it can deliver them. Further ones are dropped.
pub(super) const EARLY_MESSAGES_MAX: usize = 65_536;
