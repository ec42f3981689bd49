//! The reclaim thread, which frees memory when this node runs low.
//!
//! It releases spare frames first, and then evicts the pages that were used least recently (`clock`). A
//! redundant copy is dropped. Any other page moves to its home or, since a page need not be stored there, to
//! the member with the most free memory. If all are full, it goes to the spill file, or to a member that has
//! one. Eviction is asynchronous and starts in the background, before any request has to wait. Requests stay
//! parked for as long as it makes progress. Metadata cannot be evicted, so pages make room for it.

mod ack_requests;
mod clock;
mod exchange;
mod pass;
mod spills;
mod transfers;

use std::sync::Arc;
use std::time::Duration;

use scios::Nanos;
use scios::limits::PAGE_BYTES;
use scios::memory::SpillStatus;
use scios::sync::Mutex;

use self::ack_requests::AckRequests;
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
use super::memory::{FreeMemory, PASS_INTERVAL, Parked, Progress, ReclaimQueue, Waiters};
use super::patience::Patience;
use super::shard::{DeferredActions, ShardContext, Shards, shard_of};
use crate::expiry;

pub(super) struct Reclaimer {
    queue: Arc<ReclaimQueue>,
    shards: Arc<Shards>,
    dispatcher: Arc<Dispatcher>,
    admission: Arc<Admission>,
    files: Arc<FileTable>,
    free: Arc<FreeMemory>,
    patience: Patience,
    state: Mutex<State>,
    /// The start of the latest passes in which no page was on its way to a member or a disk with room.
    full_since: Mutex<Option<Nanos>>,
}

/// What lasts from one pass to the next.
#[derive(Default)]
struct State {
    clock: Clock,
    transfers: Transfers,
    ack_requests: AckRequests,
    exchange: Exchange,
}

impl Reclaimer {
    pub(super) fn new(
        queue: &Arc<ReclaimQueue>,
        shards: &Arc<Shards>,
        dispatcher: &Arc<Dispatcher>,
        admission: &Arc<Admission>,
        files: &Arc<FileTable>,
        free: &Arc<FreeMemory>,
        patience: Patience,
    ) -> Self {
        Self {
            queue: Arc::clone(queue),
            shards: Arc::clone(shards),
            dispatcher: Arc::clone(dispatcher),
            admission: Arc::clone(admission),
            files: Arc::clone(files),
            free: Arc::clone(free),
            patience,
            state: Mutex::default(),
            full_since: Mutex::default(),
        }
    }

    /// Starts the thread. It exits when the queue is stopped or the reclaimer is dropped.
    pub(super) fn start(self) -> Arc<Self> {
        let reclaimer = Arc::new(self);
        let weak = Arc::downgrade(&reclaimer);
        let queue = Arc::clone(&reclaimer.queue);
        let run = move || loop {
            let work = queue.wait();
            let Some(this) = weak.upgrade() else { return };
            if work.stop {
                this.reject_parked(|_| true);
                return;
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
        if let Err(error) = scios::sync::spawn("reclaim", run) {
            tracing::error!(%error, "failed to start the reclaim thread; pages will not be evicted");
        }
        reclaimer
    }

    /// Triggers background reclaim before any request has to wait for it.
    pub(super) fn tick(&self) {
        let memory = self.files.memory();
        memory.poll_host();
        if memory.needs_trim() || self.files.has_excess_memfds() {
            self.queue.request_trim();
        }
        self.queue.poll_watermark(memory);
    }

    /// Blocks until metadata may grow, or fails if reclaim cannot make room in time.
    pub(super) fn wait_for_metadata_room(&self) -> Result<(), PagerError> {
        let start = Nanos::monotonic();
        while is_exhausted(self.files.memory()) {
            let waited = start.elapsed();
            if waited.min(self.full_for()) >= WRITE_PARK_TIMEOUT || waited >= self.patience.for_members() {
                expiry::MEMORY.count();
                return Err(PagerError::Full);
            }
            self.queue.request_pass();
            scios::sync::sleep(PASS_INTERVAL);
        }
        Ok(())
    }

    /// Reclaims memory, then resumes or times out the parked requests.
    fn run_pass(&self) {
        let start = Nanos::monotonic();
        let waiters = self.queue.begin_pass();
        let progressed = self.reclaim(waiters);
        if waiters.peers {
            self.queue.end_peer_pass(start.elapsed(), progressed);
        }
        let progress = if self.files.deletions().may_free_memory() {
            Progress::Deleting
        } else if progressed {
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
                self.dispatcher.run(|deferred| self.admission.resubmit(request, deferred));
            }
        }
        let full_for = self.full_for();
        self.reject_parked(|parked| parked.has_timed_out(progress, full_for, self.patience.for_members()));
    }

    fn full_for(&self) -> Duration {
        self.full_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn reject_parked(&self, matches: impl Fn(&Parked) -> bool) {
        for request in self.queue.unpark(matches) {
            expiry::MEMORY.count();
            self.dispatcher.run(|deferred| self.admission.reject(request, deferred));
        }
    }

    /// Releases all but `keep` spare frames per shard, in small steps to limit the lock hold time.
    /// Returns whether there were any.
    fn trim(&self, keep: usize) -> bool {
        let step = |shard: &mut ShardContext<'_>| {
            let mut frames = shard.frames();
            frames.trim_spare(frames.spare_count().saturating_sub(SPARE_FRAMES_STEP).max(keep))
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
    pub(super) fn reclaim(&self, waiters: Waiters) -> bool {
        let memory = self.files.memory();
        let mut state = self.state.lock();
        let State { clock, transfers, ack_requests, exchange } = &mut *state;
        ack_requests.begin_pass(Nanos::monotonic());
        let in_flight = transfers.poll(|run| self.pages_left(run));
        // The frames of evicted pages count as free only after a trim.
        let has_released = self.trim(0);
        if memory.is_host_short() {
            // The host counts the free frames of the pool as used, until they are returned to the kernel.
            memory.trim();
            memory.measure_host();
        }
        let spill = memory.spill_status();
        // A shrinking budget leaves programs as much memory as they have while reclaim keeps up with them.
        let budget = memory.budget_bytes();
        memory.shrink(low_watermark(budget).midpoint(high_watermark(budget, spill)));

        let demand = self.demand(waiters, in_flight, spill, exchange);
        let pass = Pass {
            dispatcher: &self.dispatcher,
            files: &self.files,
            free: &self.free,
            clock,
            transfers,
            ack_requests,
            spills: Spills::new(spill),
            demand,
            // Parked requests keep waiting if there is enough memory but new ones take it first.
            progressed: has_released || demand.pages == 0,
        };
        let progressed = pass.run();
        let has_spilled = memory.spill_status().used_bytes > spill.used_bytes;
        if has_spilled || transfers.awaited_members().any(|member| self.free.has_room(member.0)) {
            *self.full_since.lock() = None;
        } else {
            self.full_since.lock().get_or_insert_with(Nanos::monotonic);
        }

        let mut is_stuck = false;
        if clock.is_exhausted(memory.status().segments_bytes / PAGE_BYTES as u64) {
            let has_begun_exchange = exchange.try_start();
            is_stuck = !has_begun_exchange && transfers.is_idle();
        }
        self.queue.end_pass(!transfers.is_idle(), is_stuck && demand.pages > 0);
        progressed || !is_stuck
    }

    /// Counts the pages of an eviction that have neither left nor been mapped again.
    fn pages_left(&self, run: Run) -> usize {
        self.dispatcher.with_shard(shard_of(run.first), |shard| {
            run.iter().filter(|page| shard.pages().is_unmapped(*page)).count()
        })
    }

    /// Decides how many pages a pass should evict, beyond those that are `in_flight`.
    fn demand(
        &self,
        waiters: Waiters,
        in_flight: usize,
        spill: SpillStatus,
        exchange: &mut Exchange,
    ) -> Demand {
        let memory = self.files.memory();
        let budget = memory.budget_bytes();
        let reserve = read_reserve(budget);
        let pages_until = |free_bytes: u64| {
            let pages = free_bytes.saturating_sub(memory.available_bytes()).div_ceil(PAGE_BYTES as u64);
            (pages as usize).min(EVICTING_PAGES_MAX).saturating_sub(in_flight)
        };

        let mut urgent = 0;
        if waiters.requests || only_reserve_left(memory) {
            urgent = pages_until(reserve + reserve.min(URGENT_RECLAIM_PAGES * PAGE_BYTES as u64));
        }
        let mut target = high_watermark(budget, spill);
        if waiters.peers {
            // This node accepts pages only while it has more than its reserve.
            target = target.max(2 * reserve);
        }
        let pages = pages_until(target).max(urgent);
        let exchanged = pages_until(exchange.begin_pass(memory));
        let may_probe = waiters.requests && exchange.allows_probes();
        let probes = if may_probe { FULL_HOME_PROBES_MAX.min(urgent) } else { 0 };
        Demand { pages, urgent, probes, exchange: exchanged, is_waiting: waiters.requests }
    }
}

impl Drop for Reclaimer {
    fn drop(&mut self) {
        self.queue.stop();
    }
}
