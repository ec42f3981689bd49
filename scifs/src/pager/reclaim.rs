//! The reclaim thread, which frees memory when this node runs low.
//!
//! It releases spare frames and the state of idle, empty files first. Then it evicts read copies, and pages
//! that can return to a remote home. If that is not enough, it spills pages to any member with free memory,
//! since a page need not be stored at its home. Eviction is asynchronous, so requests stay parked for as long
//! as it makes progress. Metadata cannot be evicted, so pages make room for it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use scios::limits::PAGE_BYTES;

use super::dispatch::{Admission, Dispatcher};
use super::error::PagerError;
use super::file::{File, FileTable, coalesce};
use super::limits::{
    FULL_HOME_PROBES_MAX, OFFERED_PAGES_MAX, SHARDS, SPARE_FRAMES_MAX, SPARE_FRAMES_STEP,
    URGENT_RECLAIM_AFTER, WRITE_PARK_TIMEOUT,
};
use super::memory::watermarks::{is_exhausted, is_low, low_watermark, read_reserve};
use super::memory::{FreeMemory, PASS_INTERVAL, Parked, Progress, ReclaimQueue};
use super::shard::{DeferredActions, ShardContext, Shards, shard_of};
use crate::coherence::{Input, Mode, PageId, PageState};

pub(super) struct Reclaimer {
    queue: Arc<ReclaimQueue>,
    shards: Arc<Shards>,
    dispatcher: Arc<Dispatcher>,
    admission: Arc<Admission>,
    files: Arc<FileTable>,
    free: Arc<FreeMemory>,
}

impl Reclaimer {
    pub(super) fn new(
        queue: &Arc<ReclaimQueue>,
        shards: &Arc<Shards>,
        dispatcher: &Arc<Dispatcher>,
        admission: &Arc<Admission>,
        files: &Arc<FileTable>,
        free: &Arc<FreeMemory>,
    ) -> Self {
        Self {
            queue: Arc::clone(queue),
            shards: Arc::clone(shards),
            dispatcher: Arc::clone(dispatcher),
            admission: Arc::clone(admission),
            files: Arc::clone(files),
            free: Arc::clone(free),
        }
    }

    /// Starts the thread. It exits when the queue is stopped or the reclaimer is dropped.
    pub(super) fn start(self) -> Arc<Self> {
        let reclaimer = Arc::new(self);
        let (weak, queue) = (Arc::downgrade(&reclaimer), Arc::clone(&reclaimer.queue));
        let run = move || loop {
            let work = queue.wait();
            let Some(this) = weak.upgrade() else { return };
            if work.stop {
                return this.reject_parked(|_| true);
            }
            if work.trim {
                this.trim(SPARE_FRAMES_MAX);
                this.files.close_excess_memfds();
                this.files.memory().trim();
                queue.set_under_pressure(is_low(this.files.memory()));
            }
            if work.pass {
                this.run_pass();
            }
        };
        if let Err(error) = std::thread::Builder::new().name("reclaim".into()).spawn(run) {
            tracing::error!(%error, "failed to start the reclaim thread; pages will not be evicted");
        }
        reclaimer
    }

    /// Triggers background reclaim before any request has to wait for it.
    pub(super) fn tick(&self) {
        let memory = self.files.memory();
        if memory.needs_trim() || self.files.has_excess_memfds() {
            self.queue.request_trim();
        }
        if is_low(memory) {
            self.queue.request_background_pass(memory.available_bytes());
        }
    }

    /// Blocks until metadata may grow, or fails if reclaim cannot make room in time.
    pub(super) fn wait_for_metadata_room(&self) -> Result<(), PagerError> {
        let start = Instant::now();
        while is_exhausted(self.files.memory()) {
            if start.elapsed() >= WRITE_PARK_TIMEOUT {
                return Err(PagerError::Full);
            }
            self.queue.request_pass();
            std::thread::sleep(PASS_INTERVAL);
        }
        Ok(())
    }

    /// Reclaims memory, then resumes or times out the parked requests.
    fn run_pass(&self) {
        let start = Instant::now();
        let (waited, for_peers) = self.queue.begin_pass();
        let progressed = self.reclaim(waited, for_peers);
        if for_peers {
            self.queue.end_peer_pass(start.elapsed(), progressed);
        }
        let progress = if progressed {
            Progress::Evicting
        } else if self.shards.local_member().is_some_and(|me| self.free.others_have_room(me.0)) {
            Progress::PeersHaveRoom
        } else {
            Progress::None
        };
        self.trim(SPARE_FRAMES_MAX);
        let has_memory = self.files.memory().available_bytes() > 0;
        self.queue.set_under_pressure(is_low(self.files.memory()));
        if has_memory {
            let fits = |parked: &Parked| !self.admission.is_blocked_by_reserve(parked.page, parked.mode);
            for request in self.queue.unpark(fits) {
                self.dispatcher.run(|deferred| self.admission.resume(request, deferred));
            }
        }
        self.reject_parked(|parked| parked.has_timed_out(progress));
    }

    fn reject_parked(&self, matches: impl Fn(&Parked) -> bool) {
        for request in self.queue.unpark(matches) {
            self.dispatcher.run(|deferred| self.admission.reject(request, deferred));
        }
    }

    /// Releases all but `keep` spare frames per shard, in small steps to limit the lock hold time.
    fn trim(&self, keep: usize) {
        let step = |shard: &mut ShardContext<'_>| {
            shard.release_spare(shard.spare_frames().saturating_sub(SPARE_FRAMES_STEP).max(keep))
        };
        for index in 0..SHARDS {
            while self.shards.with(index, &mut DeferredActions::default(), step) > 0 {}
        }
    }

    /// Frees frames and starts evictions. Returns whether memory was freed or soon will be.
    ///
    /// `waited` is the age of the oldest parked request. `for_peers` raises the target above the read
    /// reserve, so that this node can accept pages from other members.
    pub(super) fn reclaim(&self, waited: Option<Duration>, for_peers: bool) -> bool {
        let memory = self.files.memory();
        let budget = memory.budget_bytes();
        let (spare_frames, target) = match for_peers {
            true => (0, low_watermark(budget).max(2 * read_reserve(budget))),
            false => (SPARE_FRAMES_MAX, low_watermark(budget)),
        };
        let urgent = waited.is_some_and(|waited| waited >= URGENT_RECLAIM_AFTER);
        // Evict only redundant copies for a peer, or two full members would swap pages forever.
        let mut scan = Scan { urgent, copies_only: for_peers && waited.is_none(), ..Scan::default() };
        self.dispatcher.run(|deferred| {
            let mut progressed = false;
            for index in 0..SHARDS {
                self.shards.with(index, deferred, |shard| {
                    shard.retire_freed_frames();
                    progressed |= shard.release_spare(0) > 0;
                });
            }
            self.files.remove_disposable();
            for file in self.files.all() {
                if memory.available_bytes() >= target {
                    // Report progress, so that parked requests keep waiting if new ones take this memory
                    // first.
                    progressed = true;
                    break;
                }
                if self.reclaim_file(&file, &mut scan, deferred) {
                    progressed = true;
                    // The frames of evicted pages only count as free after a trim.
                    self.trim(spare_frames);
                }
            }
            let awaits_flush = scan.awaits_flush;
            // Other members add metadata without waiting for this one, so no request need be parked.
            let is_displaced = !scan.copies_only && is_exhausted(memory);
            if (waited.is_some() || is_displaced) && (urgent || !progressed) {
                progressed |= self.spill(scan, deferred);
            }
            if is_displaced && progressed {
                self.queue.reset_backoff();
            }
            if awaits_flush {
                self.shards.writes().request_flush();
            }
            progressed || awaits_flush
        })
    }

    /// Offers another member some of the pages that cannot be evicted to their home.
    fn spill(&self, scan: Scan, deferred: &mut DeferredActions) -> bool {
        let status = self.files.memory().status();
        let target = read_reserve(status.budget_bytes) + (OFFERED_PAGES_MAX * PAGE_BYTES) as u64;
        let wanted = target.saturating_sub(status.available_bytes()) as usize / PAGE_BYTES;
        let pages: Vec<_> =
            scan.unmapped.into_iter().chain(scan.mapped).take(wanted.min(OFFERED_PAGES_MAX)).collect();
        let bytes = (pages.len() * PAGE_BYTES) as u64;
        let me = self.shards.local_member().filter(|_| bytes > 0);
        let Some(to) = me.and_then(|me| self.free.assign_spill(me, bytes)) else { return false };
        for run in coalesce(pages) {
            let offer = Input::Offer { page: run.first, run: run.pages, to };
            self.shards.with(shard_of(run.first), deferred, |shard| shard.input(offer));
        }
        true
    }

    fn reclaim_file(&self, file: &File, scan: &mut Scan, deferred: &mut DeferredActions) -> bool {
        let (mut progressed, mut mapped) = (false, Vec::new());
        for index in file.memory().resident_runs(0).flatten() {
            let Ok(index) = u32::try_from(index) else { break };
            let (page, _) = file.chunk(index, index);
            match self.shards.with(shard_of(page), deferred, |shard| self.try_evict(shard, file, page, scan))
            {
                Outcome::Evicting => progressed = true,
                Outcome::Mapped => mapped.push(page),
                Outcome::Flushing => scan.awaits_flush = true,
                Outcome::Kept => {}
            }
        }
        // Mapped pages are the last resort, because they are likely to fault back in.
        if (scan.urgent || !progressed) && !mapped.is_empty() {
            self.evict_mapped(mapped, deferred);
            progressed = true;
        }
        progressed
    }

    fn evict_mapped(&self, mut pages: Vec<PageId>, deferred: &mut DeferredActions) {
        let (mut in_cache, mut in_processes) = (Vec::new(), Vec::new());
        pages.retain(|&page| {
            self.shards.with(shard_of(page), deferred, |shard| {
                if shard.is_invalidating(page) {
                    return false;
                }
                // Invalidating an uncached page could block on a READ that is waiting for this reclaim pass.
                if shard.is_cached(page, Mode::Read) && shard.claim_invalidation(page) {
                    in_cache.push(page);
                }
                if shard.process_mode(page).is_some() && shard.claim_unmap(page) {
                    in_processes.push(page);
                }
                true
            })
        });
        self.dispatcher.revoke_claimed(in_cache, in_processes, deferred);
        for page in pages {
            self.shards.with(shard_of(page), deferred, |shard| shard.input(Input::Evict { page }));
        }
    }

    /// Evicts an unmapped page if it is a redundant copy or its remote home may accept it.
    fn try_evict(&self, shard: &mut ShardContext<'_>, file: &File, page: PageId, scan: &mut Scan) -> Outcome {
        let Some(engine) = shard.engine() else { return Outcome::Kept };
        let Some(view) = engine.page(page) else {
            file.release(page, 1);
            return Outcome::Evicting;
        };
        if view.is_kept {
            let is_unflushed = self.shards.writes().is_unflushed(file.inode(), page.index);
            return if is_unflushed { Outcome::Flushing } else { Outcome::Kept };
        }
        if let Some(new_owner) = engine.transfer_recipient(page) {
            shard.request_ack_flush(new_owner, page);
            return Outcome::Evicting;
        }
        if view.busy {
            return Outcome::Evicting;
        }
        if !matches!(view.state, PageState::Shared | PageState::Exclusive) {
            return Outcome::Kept;
        }
        let evictable = !engine.must_retain(page)
            || !scan.copies_only
                && match engine.home(page) {
                    Some(home) if home == engine.me() => false,
                    Some(home) if self.free.is_full(home) => scan.may_probe_full_home(),
                    _ => true,
                };
        if !evictable {
            scan.add_spill_candidate(page, !view.mappers.is_empty());
            return Outcome::Kept;
        }
        if view.mappers.is_empty() {
            shard.input(Input::Evict { page });
            return Outcome::Evicting;
        }
        if shard.is_invalidating(page) { Outcome::Kept } else { Outcome::Mapped }
    }
}

impl Drop for Reclaimer {
    fn drop(&mut self) {
        self.queue.stop();
    }
}

/// The state of one scan over the resident pages.
#[derive(Default)]
struct Scan {
    urgent: bool,
    /// Whether to evict only pages that another member also holds.
    copies_only: bool,
    awaits_flush: bool,
    /// The number of pages seen whose home is probably full.
    probes: usize,
    /// Spill candidates. The unmapped ones are offered first.
    unmapped: Vec<PageId>,
    mapped: Vec<PageId>,
}

impl Scan {
    /// Allows a few evictions to homes last reported as full, since they may have freed memory.
    fn may_probe_full_home(&mut self) -> bool {
        self.probes += 1;
        self.probes <= FULL_HOME_PROBES_MAX
    }

    fn add_spill_candidate(&mut self, page: PageId, is_mapped: bool) {
        let pages = if is_mapped { &mut self.mapped } else { &mut self.unmapped };
        if pages.len() < OFFERED_PAGES_MAX {
            pages.push(page);
        }
    }
}

enum Outcome {
    /// The frame was released, or the page is in transit.
    Evicting,
    /// The page is evictable once it is revoked from the page cache and from processes.
    Mapped,
    /// The page may become evictable once its replicas have it.
    Flushing,
    Kept,
}
