//! The reclaim thread, which frees memory when this node runs low.
//!
//! It releases spare frames first, and then evicts the pages that were used least recently (`clock`). A
//! redundant copy is dropped. Any other page moves to its home or, since a page need not be stored there, to
//! the member with the most free memory. If all are full, it goes to the spill file, or to a member that has
//! one. Eviction is asynchronous and starts in the background, before any request has to wait. Requests stay
//! parked for as long as it makes progress. Metadata cannot be evicted, so pages make room for it.

mod clock;
mod exchange;
mod pass;
mod spills;
mod transfers;

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use scios::limits::PAGE_BYTES;

use self::clock::Clock;
use self::exchange::Exchange;
use self::pass::{Demand, Pass};
use self::spills::Spills;
use self::transfers::Transfers;
use super::dispatch::{Admission, Dispatcher};
use super::error::PagerError;
use super::file::{FileTable, Run};
use super::limits::{
    EVICTING_PAGES_MAX, FULL_HOME_PROBES_MAX, SHARDS, SPARE_FRAMES_MAX, SPARE_FRAMES_STEP,
    URGENT_RECLAIM_PAGES, WRITE_PARK_TIMEOUT,
};
use super::memory::watermarks::{
    high_watermark, is_exhausted, low_watermark, only_reserve_left, read_reserve,
};
use super::memory::{FreeMemory, PASS_INTERVAL, Parked, Progress, ReclaimQueue};
use super::shard::{DeferredActions, ShardContext, Shards, shard_of};

pub(super) struct Reclaimer {
    queue: Arc<ReclaimQueue>,
    shards: Arc<Shards>,
    dispatcher: Arc<Dispatcher>,
    admission: Arc<Admission>,
    files: Arc<FileTable>,
    free: Arc<FreeMemory>,
    state: Mutex<(Clock, Transfers, Exchange)>,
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
            state: Mutex::default(),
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
        self.queue.poll_watermark(memory);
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
        let (is_waiting, for_peers) = self.queue.begin_pass();
        let progressed = self.reclaim(is_waiting, for_peers);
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
        if has_memory {
            for request in self.queue.unpark(|parked| self.admission.may_resume(parked)) {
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
    /// Returns whether there were any.
    fn trim(&self, keep: usize) -> bool {
        let step = |shard: &mut ShardContext<'_>| {
            shard.release_spare(shard.spare_frames().saturating_sub(SPARE_FRAMES_STEP).max(keep))
        };
        let mut has_released = false;
        for index in 0..SHARDS {
            while self.shards.with(index, &mut DeferredActions::default(), step) > 0 {
                has_released = true;
            }
        }
        has_released
    }

    /// Frees frames and starts evictions. Returns whether memory was freed or soon will be.
    ///
    /// `is_waiting` means that a request is parked. `for_peers` raises the target, so that this node can
    /// accept pages from other members.
    pub(super) fn reclaim(&self, is_waiting: bool, for_peers: bool) -> bool {
        let (memory, mut state) = (self.files.memory(), self.state.lock());
        let (clock, transfers, exchange) = &mut *state;
        let remaining = |run: Run| {
            let count =
                |shard: &mut ShardContext<'_>| run.iter().filter(|page| shard.is_unmapped(*page)).count();
            self.dispatcher.with_shard(shard_of(run.first), count)
        };
        let in_flight = transfers.poll(remaining);
        // The frames of evicted pages count as free only after a trim.
        let has_released = self.trim(0);
        let (spill, before) = (memory.spill_status(), memory.budget_bytes());
        // A shrinking budget leaves programs as much memory as they have while reclaim keeps up with them.
        memory.shrink(low_watermark(before).midpoint(high_watermark(before, spill)));
        let (budget, reserve) = (memory.budget_bytes(), read_reserve(memory.budget_bytes()));
        let missing = |target: u64| {
            let pages = target.saturating_sub(memory.available_bytes()).div_ceil(PAGE_BYTES as u64) as usize;
            pages.min(EVICTING_PAGES_MAX).saturating_sub(in_flight)
        };
        let urgent_bytes = (URGENT_RECLAIM_PAGES * PAGE_BYTES as u64).min(reserve);
        let urgent =
            if is_waiting || only_reserve_left(memory) { missing(reserve + urgent_bytes) } else { 0 };
        let pages =
            missing(high_watermark(budget, spill).max(if for_peers { 2 * reserve } else { 0 })).max(urgent);
        let (dispatcher, files, free) = (&self.dispatcher, &*self.files, &*self.free);
        let exchanged = missing(exchange.begin_pass(memory));
        let probes =
            if is_waiting && exchange.allows_probes() { FULL_HOME_PROBES_MAX.min(urgent) } else { 0 };
        let demand = Demand { pages, urgent, probes, exchange: exchanged, is_waiting };
        // Parked requests keep waiting if there is enough memory but new ones take it first.
        let progressed = has_released || pages == 0;
        let spills = Spills::new(spill);
        let progressed = Pass { dispatcher, files, free, clock, transfers, spills, demand, progressed }.run();
        let is_stuck = clock.is_exhausted(memory.status().segments_bytes / PAGE_BYTES as u64)
            && !exchange.try_start()
            && transfers.is_idle();
        self.queue.end_pass(!transfers.is_idle(), is_stuck && pages > 0);
        progressed || !is_stuck
    }
}

impl Drop for Reclaimer {
    fn drop(&mut self) {
        self.queue.stop();
    }
}
