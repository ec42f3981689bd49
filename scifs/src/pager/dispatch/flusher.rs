//! Performs releases: sends the diffs of all twinned pages, and waits until every copy has them.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::Dispatcher;
use crate::coherence::{Epoch, Input, PageId};
use crate::pager::file::{File, segment};
use crate::pager::limits::{INLINE_FLUSH_PAGES_MAX, SHARDS};
use crate::pager::request::Release;
use crate::pager::shard::shard_of;

impl Dispatcher {
    /// Starts a release. A small one is sent from the calling thread, which must hold no lock.
    pub(crate) fn release(self: &Arc<Self>, release: Release) {
        self.shards.releases().begin(release);
        self.flush(false);
    }

    fn flush_on_thread(self: &Arc<Self>) {
        let this = Arc::clone(self);
        self.flush_thread.execute(move || this.flush(true));
    }

    /// Starts a release that nothing waits for, unless there is no need or one is running.
    pub(crate) fn release_in_background(self: &Arc<Self>) {
        let releases = self.shards.releases();
        if releases.count() > 0 && releases.is_idle() {
            releases.begin(Release::Internal(Box::new(|| ())));
            self.flush_on_thread();
        }
    }

    /// Performs a release on behalf of strict pages that other nodes have requested.
    pub(super) fn release_before_sharing(self: &Arc<Self>, pages: Vec<(PageId, Epoch)>) {
        let this = Arc::downgrade(self);
        self.release(Release::Internal(Box::new(move || {
            let Some(this) = this.upgrade() else { return };
            for same in pages.chunk_by(|a, b| (a.0.extent(), a.1) == (b.0.extent(), b.1)) {
                let input =
                    Input::Flushed { pages: same.iter().map(|(page, _)| *page).collect(), epoch: same[0].1 };
                this.with_shard(shard_of(same[0].0), |shard| shard.input(input));
            }
        })));
    }

    /// Submits the stores that preceded the releases which have begun.
    fn flush(self: &Arc<Self>, may_block: bool) {
        let releases = self.shards.releases();
        let Some(newest) = releases.begin_scan() else { return };
        let cached = releases.cached_files();
        if !may_block && (releases.count() > INLINE_FLUSH_PAGES_MAX || !cached.is_empty()) {
            return self.flush_on_thread();
        }
        // The kernel has written back a file without writers.
        let (open, closed): (Vec<_>, Vec<_>) = cached.into_iter().partition(|file| file.has_writers());
        for file in open.iter().filter(|file| !self.cache.write_back(file)) {
            self.flush_page_cache(file).into_iter().for_each(|pages| self.wait_until_protected(pages));
        }
        // A writeback may be queued for its shard, and create its twin only when that is locked.
        for index in (0..SHARDS).filter(|index| may_block || self.shards.has_twins(*index)) {
            let mut after = None;
            loop {
                if may_block {
                    releases.wait_for_window();
                }
                after = self.with_shard(index, |shard| shard.flush_twins(after));
                if after.is_none() {
                    break;
                }
            }
        }
        releases.end_scan(newest, &closed);
    }

    /// Blocks until no page in a range is written through a twin. The file must already report them as
    /// strict.
    pub(crate) fn pin(self: &Arc<Self>, file: &File, pages: &RangeInclusive<u32>) {
        let mut generations: Vec<_> = file.layout().pieces().map(|piece| piece.generation).collect();
        generations.sort_unstable();
        generations.dedup();
        for segment in generations.into_iter().map(|generation| segment(file.inode(), generation)) {
            let pages = PageId { segment, index: *pages.start() }..=PageId { segment, index: *pages.end() };
            let pin = || self.with_each_shard(|shard| shard.pin(pages.clone())).contains(&true);
            // The first pass usually completes the revocations.
            while pin() && pin() {
                self.cache.wait_for_progress();
            }
        }
    }
}
