//! Acked diffs that a backup may lack. "Restoring a page" in `PROTOCOL.md` explains why they are needed.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use scios::memory::Diff;

use super::btree::remove_keys;
use super::ids::PageId;

/// Diffs, ordered by page and then by the version that each produced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct DiffLog {
    diffs: BTreeMap<LogKey, Diff>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LogKey {
    pub(super) page: PageId,
    pub(super) version: u64,
}

impl DiffLog {
    pub(super) fn insert(&mut self, page: PageId, version: u64, diff: Diff) {
        self.diffs.insert(LogKey { page, version }, diff);
    }

    pub(super) fn range(&self, pages: RangeInclusive<PageId>) -> impl Iterator<Item = (&LogKey, &Diff)> {
        self.diffs.range(keys_of(pages))
    }

    pub(super) fn remove(&mut self, pages: RangeInclusive<PageId>) {
        remove_keys(&mut self.diffs, keys_of(pages));
    }
}

fn keys_of(pages: RangeInclusive<PageId>) -> RangeInclusive<LogKey> {
    LogKey { page: *pages.start(), version: 0 }..=LogKey { page: *pages.end(), version: u64::MAX }
}
