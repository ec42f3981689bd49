//! Limits of replication.

use std::time::Duration;

/// Maximum pages in one fetch request. Other faults on the same link may have to wait for them.
pub(super) const FETCH_PAGES_MAX: usize = 1024;

/// Maximum fetch requests that one flush or repair has in flight, and that a member serves at once.
pub(super) const FETCHES_MAX: usize = 4;

/// Maximum flushes that a member performs at once for other members.
pub(super) const FLUSHES_MAX: usize = 8;

/// Maximum requests that wait for a thread. A rejected request is repeated.
pub(super) const QUEUED_REQUESTS_MAX: usize = 1 << 16;

/// A background flush takes on no further file beyond this many pages, because a sync may wait for it.
pub(super) const FLUSH_BATCH_PAGES: u64 = 16_384;

/// Maximum extents that are repaired together.
pub(super) const REPAIR_EXTENTS_MAX: usize = 128;

/// The interval at which repairs that have failed are repeated.
pub(super) const REPAIR_INTERVAL: Duration = Duration::from_secs(5);

/// The delay before a request to an unreachable member is repeated.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(20);

/// How often a flush tries to find replicas for an extent before it reports that there is no room.
pub(super) const PLACEMENT_ATTEMPTS: usize = 8;
