//! Page versions, which tell recovery which of several copies is the newest.
//!
//! A write grant produces an even version and a diff an odd one. The upper bits hold the epoch of the write,
//! so versions keep increasing even if a failure has erased a page's previous version.

use crate::peers::Epoch;

/// The version of a page that has never had a writer. It reads as zeros even if every copy is dropped.
pub(super) const NEVER_WRITTEN: u64 = 0;

const VERSION_EPOCH_SHIFT: u32 = 32;

/// Returns the next even version.
pub(super) fn next_version(version: u64, epoch: Epoch) -> u64 {
    let first_of_epoch = epoch.0 << VERSION_EPOCH_SHIFT;
    first_of_epoch.max(with_diffs(version).saturating_add(1))
}

/// Returns the odd version that marks a page as written by diffs.
pub(super) fn with_diffs(version: u64) -> u64 {
    version | 1
}

/// Returns whether a copy was written by diffs. It then differs from other copies while one is in flight.
pub(super) fn contains_diffs(version: u64) -> bool {
    version == with_diffs(version)
}

pub(super) fn epoch_of_version(version: u64) -> Epoch {
    Epoch(version >> VERSION_EPOCH_SHIFT)
}
