//! The times and bounds of the cache of names and attributes.

use std::time::Duration;

/// The longest time for which one reply lets the kernel cache attributes.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(2);

/// A lease is returned when no request has needed it for this long. That exceeds the timeout, because the
/// daemon learns only afterwards whether the kernel still uses the fact.
pub(super) const IDLE_MAX: Duration = Duration::from_millis(2500);

/// A recalled fact is leased again once other nodes have left it alone for this long. That exceeds the
/// interval at which a node publishes the modification time of a file that it keeps writing.
pub const QUIET_MIN: Duration = Duration::from_millis(1500);

/// The facts that one node keeps track of. Each takes about 200 bytes, which are not charged to `memory=`.
pub(super) const FACTS_TRACKED_MAX: usize = 1 << 16;

/// The pause after a commit that has taken leases, in which a scan of a tree collects the next batch.
pub(super) const UPDATE_PAUSE: Duration = Duration::from_millis(4);

/// The pause before a step that has failed is repeated.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The inodes whose attributes the kernel may cache.
pub(super) const PURGE_LIST_MAX: usize = u16::MAX as usize;
