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

/// The pause after a repair that a leaving member has declined.
pub(super) const REPAIR_PAUSE: Duration = Duration::from_millis(500);

/// The delay before a request to an unreachable member is repeated.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(20);

/// How often a flush tries to find replicas for an extent before it reports that there is no room.
pub(super) const PLACEMENT_ATTEMPTS: usize = 8;

/// Maximum pages that a member lists in one reply to the coordinator of a cut.
pub(super) const CUT_LIST_PAGES_MAX: usize = 1 << 16;

/// Maximum steps of cuts that a member performs at once.
pub(super) const CUT_STEPS_MAX: usize = 16;

/// The pages that a cut or a restoration copies and flushes together, and the most in one read or write.
pub(super) const CUT_BATCH_PAGES: usize = 2048;
pub(super) const CUT_RUN_PAGES_MAX: usize = 256;

/// A cut copies pages while the writers run, until this few are left or for this many rounds.
pub(super) const CUT_FROZEN_PAGES_TARGET: u64 = 256;
pub(super) const CUT_PRECOPY_ROUNDS_MAX: usize = 3;

/// How long the first attempt at a cut waits for a member to freeze. Each further one waits twice as long.
pub(super) const CUT_STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// The bounds of the interval at which a thread checks on a cut that it waits for.
pub(super) const CUT_POLL_INTERVAL_MIN: Duration = Duration::from_micros(100);
pub(super) const CUT_POLL_INTERVAL_MAX: Duration = Duration::from_millis(5);
