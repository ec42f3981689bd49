//! Limits that keep the cost of a sample independent of the number of files, pages and locks.

use std::time::Duration;

/// A member that takes longer is reported as silent.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_millis(500);
pub(super) const QUEUED_QUERIES_MAX: usize = 16;

/// The hot files in a member's reply, and in a sample.
pub(super) const HOT_FILES_MAX: usize = 32;
/// A page that has not moved for this long no longer counts towards a rate.
pub(super) const HOT_IDLE_MAX: Duration = Duration::from_secs(2);

/// The file locks in a member's reply, and likewise its waits and its claims.
pub(super) const MEMBER_LOCKS_MAX: usize = 256;
pub(super) const LOCK_ROWS_MAX: usize = 512;

/// The mappings on the slow path in a member's reply, and in a sample.
pub(super) const SLOW_MAPPINGS_MAX: usize = 64;

/// The number of equal parts into which a page map divides a file.
pub(super) const MAP_BUCKETS_MAX: usize = 128;
/// The entries in one page of a directory listing.
pub(super) const LISTING_ENTRIES_MAX: u32 = 100;

pub(super) const CACHED_PATHS_MAX: usize = 4096;
/// Deeper files are not named, or any user could make the cache and each sample arbitrarily expensive.
pub(super) const PATH_DEPTH_MAX: usize = 64;
/// Longer paths lose their beginning.
pub(super) const PATH_BYTES_MAX: usize = 4096;

/// Work that grows with the file system is followed by a pause of this many times its CPU time.
pub(super) const PAUSE_FACTOR: u32 = 200;
/// How long a request that is made only once waits for the end of such a pause.
pub(super) const PAUSE_WAIT_MAX: Duration = Duration::from_secs(3);

/// A longer note about a job is left out of a member's reply.
pub(super) const JOB_NOTE_BYTES_MAX: usize = 4096;

/// The links that drop large packets in the sample of one member.
pub(super) const STALLED_PEERS_MAX: usize = 16;
