//! Takes pages away from their mappers without a request from the engine.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::Dispatcher;
use crate::coherence::{MapperId, Mode, PageId, SegmentId};
use crate::pager::file::{ALL_SEGMENTS, File, coalesce, segments};
use crate::pager::limits::SHARDS;
use crate::pager::shard::{DeferredActions, MappedPages, shard_of};

impl Dispatcher {
    /// Revokes pages that reclaim has claimed, first from the page cache and then from processes. Blocks.
    pub(crate) fn revoke_claimed(self: &Arc<Self>, claimed: MappedPages) {
        self.run(|deferred| {
            self.invalidate_claimed(claimed.in_cache, deferred);
            self.processes.unmap(claimed.in_processes, deferred);
        });
    }

    fn invalidate_claimed(&self, pages: Vec<PageId>, deferred: &mut DeferredActions) {
        // An invalidation can block on a pending READ, which may depend on a peer receiving the delayed acks.
        self.peers.flush();
        for run in coalesce(pages) {
            self.cache.revoke(run, deferred);
        }
    }

    /// Revokes every page from the page cache and from processes. Blocks.
    pub(crate) fn revoke_all(self: &Arc<Self>) {
        self.revoke_matching(ALL_SEGMENTS, |_, _| true);
    }

    /// Revokes the matching permissions within `segments`, and blocks until none is left.
    pub(crate) fn revoke_matching(
        self: &Arc<Self>,
        segments: RangeInclusive<SegmentId>,
        matches: impl Fn(MapperId, Mode) -> bool,
    ) {
        loop {
            let mut deferred = DeferredActions::default();
            let mut claimed = MappedPages::default();
            let mut found_any = false;
            for index in 0..SHARDS {
                self.shards.with(index, &mut deferred, |shard| {
                    let found = shard.pages().find_mapped(&segments, &matches);
                    found_any |= !found.is_empty();
                    for page in found.in_cache {
                        if shard.revocations().claim(page, MapperId::FILE) {
                            claimed.in_cache.push(page);
                        }
                    }
                    for page in found.in_processes {
                        if shard.revocations().claim(page, MapperId::VM) {
                            claimed.in_processes.push(page);
                        }
                    }
                });
            }
            let claimed_any = !claimed.is_empty();
            self.processes.unmap(claimed.in_processes, &mut deferred);
            self.invalidate_claimed(claimed.in_cache, &mut deferred);
            self.execute(&mut deferred);
            if !found_any {
                return;
            }
            if !claimed_any {
                // Other threads are revoking the remaining pages.
                self.cache.wait_for_progress();
            }
        }
    }

    /// Makes the kernel write back a file's writable pages, without revoking its permission. Blocks. Returns
    /// the pages that it has left to an invalidation in progress, by shard.
    pub(crate) fn flush_page_cache(self: &Arc<Self>, file: &Arc<File>) -> Vec<Vec<PageId>> {
        let mut skipped = Vec::new();
        self.run(|deferred| {
            for index in 0..SHARDS {
                let (invalidating, others): (Vec<_>, Vec<_>) = self.shards.with(index, deferred, |shard| {
                    let writable = shard.pages().find_mapped(&segments(file.inode()), is_write);
                    writable.in_cache.into_iter().partition(|page| shard.revocations().is_invalidating(*page))
                });
                skipped.push(invalidating);
                for run in coalesce(others) {
                    self.cache.invalidate(run, Some(file));
                }
            }
        });
        skipped
    }

    /// Write-protects some sorted pages, so that the next store to each is reported to the pager. Blocks
    /// until the write access that mappers now have has ended. They may have obtained new access by then.
    pub(crate) fn protect(self: &Arc<Self>, pages: impl IntoIterator<Item = PageId>) {
        let mut pending = Vec::new();
        self.with_each_extent(pages, |shard, mut pages| {
            pages.retain(|page| shard.writes().protect(*page));
            if !pages.is_empty() {
                pending.push(pages);
            }
        });
        for pages in pending {
            self.wait_until_protected(pages);
        }
    }

    /// Works like `protect` for all pages of a file.
    pub(crate) fn protect_file(self: &Arc<Self>, inode: u64) {
        let writable = self.with_each_shard(|shard| shard.pages().find_mapped(&segments(inode), is_write));
        self.protect(
            writable.into_iter().flat_map(|pages| pages.in_cache.into_iter().chain(pages.in_processes)),
        );
    }

    /// Blocks until the revocations of write access that are in progress for some pages of a shard have
    /// ended.
    pub(super) fn wait_until_protected(self: &Arc<Self>, mut pages: Vec<PageId>) {
        while let Some(&first) = pages.first() {
            self.with_shard(shard_of(first), |shard| {
                pages.retain(|page| shard.writes().is_protecting(*page))
            });
            if !pages.is_empty() {
                self.cache.wait_for_progress();
            }
        }
    }
}

fn is_write(_: MapperId, mode: Mode) -> bool {
    mode == Mode::Write
}
