//! Performs releases: sends the diffs of all twinned pages, and waits until every copy has them.

use std::ops::RangeInclusive;
use std::sync::Arc;

use scios::sync::wait_for_reply;

use super::Dispatcher;
use crate::coherence::Input;
use crate::pager::error::PagerError;
use crate::pager::file::{File, pages_in_generation};
use crate::pager::limits::{EARLY_PAGES_MAX, INLINE_FLUSH_PAGES_MAX, SHARDS, SHORT_FLUSH_PAGES_MAX};
use crate::pager::request::Release;
use crate::pager::shard::{HeldBackPage, shard_of};

impl Dispatcher {
    /// Starts a release. A small one is sent from the calling thread, which must hold no lock.
    pub(crate) fn release(self: &Arc<Self>, release: Release) {
        self.shards.releases().begin(release);
        if self.shards.releases().count() > SHORT_FLUSH_PAGES_MAX {
            // This takes several messages. A receive thread would preempt an ordinary sender for each of
            // them, because the kernel does not move a real-time thread to an idle core for its sake.
            scios::priority::while_raised(|| self.flush(false));
        } else {
            self.flush(false);
        }
    }

    /// Performs a release and waits for it. Lost diffs are left for the next request to report.
    pub(crate) fn release_and_wait(self: &Arc<Self>) -> Result<(), PagerError> {
        if self.shards.releases().count() == 0 {
            return Ok(());
        }
        wait_for_reply(|reply| self.release(Release::Internal(Box::new(|| reply.send(())))))
            .ok_or(PagerError::MembershipEnded)
    }

    /// Sends the diffs before a barrier early, if that is likely to pay. Returns whether any are waiting.
    pub(crate) fn send_early_diffs(self: &Arc<Self>) -> bool {
        let releases = self.shards.releases();
        if !(1..=EARLY_PAGES_MAX).contains(&releases.count()) || !releases.early_diffs().are_worthwhile() {
            return false;
        }
        for index in (0..SHARDS).filter(|index| self.shards.has_twins(*index)) {
            self.with_shard(index, |shard| shard.diffs().send_early_diffs());
        }
        releases.early_diffs().are_waiting()
    }

    fn flush_on_thread(self: &Arc<Self>) {
        let this = Arc::clone(self);
        self.flush_thread.execute(move || this.flush(true));
    }

    /// Starts a release that nothing waits for, unless there is no need or one is running.
    pub(crate) fn release_in_background(self: &Arc<Self>) {
        let releases = self.shards.releases();
        // A release follows early diffs soon, and an earlier one would keep them from being combined.
        if releases.count() > 0 && releases.is_idle() && !releases.early_diffs().are_waiting() {
            releases.begin(Release::Internal(Box::new(|| ())));
            self.flush_on_thread();
        }
    }

    /// Performs a release on behalf of strict pages that other nodes have requested.
    pub(super) fn release_before_sharing(self: &Arc<Self>, pages: Vec<HeldBackPage>) {
        let this = Arc::downgrade(self);
        self.release(Release::Internal(Box::new(move || {
            let Some(this) = this.upgrade() else { return };
            for batch in pages.chunk_by(|a, b| a.page.extent() == b.page.extent() && a.epoch == b.epoch) {
                let HeldBackPage { page: first, epoch } = batch[0];
                let pages = batch.iter().map(|held| held.page).collect();
                this.with_shard(shard_of(first), |shard| shard.input(Input::Flushed { pages, epoch }));
            }
        })));
    }

    /// Submits the stores that preceded the releases which have begun.
    fn flush(self: &Arc<Self>, may_block: bool) {
        let releases = self.shards.releases();
        let Some(newest) = releases.begin_scan() else { return };
        let cached = releases.cached_files();
        if !may_block && (releases.count() > INLINE_FLUSH_PAGES_MAX || !cached.is_empty()) {
            self.flush_on_thread();
            return;
        }
        // The kernel has written back a file without writers.
        let (open, closed): (Vec<_>, Vec<_>) = cached.into_iter().partition(|file| file.has_writers());
        for file in &open {
            if self.cache.write_back(file) {
                continue;
            }
            for invalidating in self.flush_page_cache(file) {
                self.wait_until_protected(invalidating);
            }
        }
        for index in 0..SHARDS {
            // With cached files, a writeback may be queued for a shard, and create its twin only when that is
            // locked. The flush thread therefore visits all shards.
            if !may_block && !self.shards.has_twins(index) {
                continue;
            }
            let mut after = None;
            loop {
                if may_block {
                    releases.wait_for_window();
                }
                after = self.with_shard(index, |shard| shard.diffs().flush_twins(after));
                if after.is_none() {
                    break;
                }
            }
        }
        releases.end_scan(newest, &closed);
        // The releases now wait for a fixed set of diffs, none of which may stay at its home.
        for index in releases.early_diffs().take_shards() {
            self.with_shard(index, |shard| shard.input(Input::Propagate));
        }
    }

    /// Blocks until no page in a range is written through a twin. The file must already report them as
    /// strict.
    pub(crate) fn pin(self: &Arc<Self>, file: &File, pages: &RangeInclusive<u32>) {
        let mut generations: Vec<_> =
            file.generations().layout().pieces().map(|piece| piece.generation).collect();
        generations.sort_unstable();
        generations.dedup();
        for generation in generations {
            let pages = pages_in_generation(file.inode(), generation, pages);
            let pin = || self.with_each_shard(|shard| shard.diffs().pin(pages.clone())).contains(&true);
            // A pass reports the revocations that it starts. They have usually completed by the next one, so
            // only wait after that.
            while pin() && pin() {
                self.cache.wait_for_progress();
            }
        }
    }
}
