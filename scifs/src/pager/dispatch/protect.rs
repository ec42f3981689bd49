//! Write-protects pages, so that the next store to each is reported to the pager.

use std::sync::Arc;

use super::{Dispatcher, find_mapped};
use crate::coherence::{Mode, PageId};
use crate::pager::error::PagerError;
use crate::pager::file::segments;
use crate::pager::request::Release;
use crate::pager::shard::shard_of;

impl Dispatcher {
    /// Blocks until the write access that mappers now have to some sorted pages has ended. They may have
    /// obtained new access by then.
    pub(crate) fn protect(self: &Arc<Self>, pages: impl IntoIterator<Item = PageId>) {
        let (mut pages, mut pending) = (pages.into_iter().peekable(), Vec::new());
        while let Some(first) = pages.peek().copied() {
            let same_extent = std::iter::from_fn(|| pages.next_if(|page| page.extent() == first.extent()));
            // The iterator may lock the file's layout.
            let mut batch: Vec<_> = same_extent.collect();
            self.with_shard(shard_of(first), |shard| batch.retain(|page| shard.protect(*page)));
            pending.extend((!batch.is_empty()).then_some(batch));
        }
        pending.into_iter().for_each(|batch| self.wait_until_protected(batch));
    }

    /// Blocks until the revocations of write access that are in progress for some pages of a shard have
    /// ended.
    pub(super) fn wait_until_protected(self: &Arc<Self>, mut pages: Vec<PageId>) {
        while let Some(index) = pages.first().copied().map(shard_of) {
            self.with_shard(index, |shard| pages.retain(|page| shard.is_protecting(*page)));
            if !pages.is_empty() {
                self.cache.wait_for_progress();
            }
        }
    }

    /// Works like `protect` for all pages of a file.
    pub(crate) fn protect_file(self: &Arc<Self>, inode: u64) {
        let writable =
            self.with_each_shard(|shard| find_mapped(shard, &segments(inode), |_, mode| mode == Mode::Write));
        self.protect(writable.into_iter().flat_map(|(cached, mapped)| cached.into_iter().chain(mapped)));
    }

    /// Performs a release and waits for it. Lost diffs are left for the next request to report.
    pub(crate) fn release_and_wait(self: &Arc<Self>) -> Result<(), PagerError> {
        if self.shards.releases().count() == 0 {
            return Ok(());
        }
        let (sender, receiver) = crossbeam_channel::bounded(1);
        self.release(Release::Internal(Box::new(move || _ = sender.send(()))));
        receiver.recv().map_err(|_| PagerError::MembershipEnded)
    }
}
