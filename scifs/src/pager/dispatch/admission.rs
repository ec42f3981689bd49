//! Reserves frames for a request and passes it to its shard, or parks it until reclaim frees memory.
//!
//! When memory is short, a write to a hole has to wait, but a write to a page that exists does not: it frees
//! the page's frame on another member, to which reclaim can move a page in turn. A node finds out which it is
//! by fetching the page for reading.

use std::ops::RangeInclusive;
use std::sync::Arc;

use scios::Nanos;
use scios::limits::{HUGE_FOLIO_BYTES, HUGE_FOLIO_PAGES, PAGE_BYTES};
use scios::memory::{Memory, SpillStatus, next_huge_folio};

use crate::coherence::{Engine, Mode, PageId};
use crate::pager::error::PagerError;
use crate::pager::file::{File, Run};
use crate::pager::limits::{HOLE_CHECK_DELAY, SHARDS, SPILL_LOAD_DELAY_MAX, WRITE_TOTAL_TIMEOUT};
use crate::pager::memory::{FreeMemory, PASS_INTERVAL, Parked, ReclaimQueue, WriteRoom, watermarks};
use crate::pager::request::{Access, CacheFault, PageRequest, ProcessFault};
use crate::pager::shard::{DeferredActions, Shards, shard_of};

pub(crate) struct Admission {
    shards: Arc<Shards>,
    memory: Arc<Memory>,
    free: Arc<FreeMemory>,
    queue: Arc<ReclaimQueue>,
}

impl Admission {
    pub(crate) fn new(
        shards: &Arc<Shards>,
        memory: &Arc<Memory>,
        free: &Arc<FreeMemory>,
        queue: &Arc<ReclaimQueue>,
    ) -> Self {
        Self {
            shards: Arc::clone(shards),
            memory: Arc::clone(memory),
            free: Arc::clone(free),
            queue: Arc::clone(queue),
        }
    }

    /// Submits one run of an access. Pages from the first that has no frame onwards are parked.
    pub(crate) fn submit_access(&self, access: &Arc<Access>, run: Run, deferred: &mut DeferredActions) {
        let file = &access.file;
        let mode = access.admission_mode();
        let is_replica = access.fetches_replicas();
        // Reads may use all free memory, so they can skip the per-page check.
        let is_unrestricted =
            access.mode() == Mode::Read && !(is_replica && watermarks::is_low(&self.memory));
        let mut admitted = run;
        if !is_unrestricted || !file.memory().try_populate_run(run.frames()) {
            admitted.pages = 0;
            for page in run.iter() {
                if !self.reserve_frame(file, page, mode, !is_replica) {
                    break;
                }
                admitted.pages += 1;
            }
        }
        self.shards.with_run(admitted, deferred, |shard| shard.direct().start_access(access, admitted));
        for PageId { index, .. } in run.iter().skip(admitted.pages.into()) {
            let page = file.generations().page_for_request(index);
            self.park(page, mode, access.started_at, access.part(index), deferred);
        }
    }

    pub(crate) fn submit_cache_fault(&self, fault: CacheFault, deferred: &mut DeferredActions) {
        let page = fault.file.generations().page_for_request(fault.page);
        let mode = fault.mode();
        if self.reserve_frame(&fault.file, page, mode, true) {
            self.shards.with_run(Run::single(page), deferred, |shard| {
                shard.cache_requests().start_cache_fault(page, fault)
            });
        } else {
            self.park(page, mode, fault.started_at, PageRequest::Cache(fault), deferred);
        }
    }

    pub(crate) fn submit_process_fault(&self, fault: ProcessFault, deferred: &mut DeferredActions) {
        let page = fault.file.generations().page_for_request(fault.range.page);
        if self.reserve_frame(&fault.file, page, fault.mode, true) {
            self.shards.with_run(Run::single(page), deferred, |shard| {
                shard.process_requests().start_process_fault(page, fault)
            });
        } else {
            self.park(page, fault.mode, fault.started_at, PageRequest::Process(fault), deferred);
        }
    }

    /// Submits a request again, under the file's current layout.
    pub(crate) fn resubmit(&self, request: PageRequest, deferred: &mut DeferredActions) {
        match request {
            PageRequest::Access(access, index) => {
                let page = access.file.generations().page_for_request(index);
                self.submit_access(&access, Run::single(page), deferred);
            }
            PageRequest::Cache(fault) => self.submit_cache_fault(fault, deferred),
            PageRequest::Process(fault) => self.submit_process_fault(fault, deferred),
        }
    }

    /// Fails a parked request for which no memory could be freed.
    pub(crate) fn reject(&self, request: PageRequest, deferred: &mut DeferredActions) {
        if self.reclaim_snapshot(deferred) {
            self.resubmit(request, deferred);
        } else {
            deferred.fail(request, PagerError::Full);
        }
    }

    /// Returns whether a parked request should be retried, provided that some memory is free.
    pub(crate) fn may_resume(&self, parked: &Parked) -> bool {
        !self.is_blocked_by_reserve(parked.page, parked.mode)
            || (parked.may_exist && self.is_hole_check_due(parked.started_at))
    }

    /// Returns whether waiting for reclaim is unlikely to help a write.
    fn is_hole_check_due(&self, started_at: Nanos) -> bool {
        started_at.elapsed() >= HOLE_CHECK_DELAY
            || self.shards.local_member().is_some_and(|me| !self.free.others_have_room(me.0))
    }

    /// Fails a snapshot that has copied pages, because programs come first. Returns whether there was one.
    fn reclaim_snapshot(&self, deferred: &mut DeferredActions) -> bool {
        if !self.shards.snapshot().exists() {
            return false;
        }
        let mut has_freed = false;
        for index in 0..SHARDS {
            has_freed |= self.shards.with(index, deferred, |shard| shard.snapshot().reclaim());
        }
        has_freed
    }

    /// Lets reclaim catch up with the spilled pages that other members request, for which no frames are
    /// reserved. Blocks, but only briefly, because reclaim may depend on one of them.
    pub(super) fn wait_until_not_overdrawn(&self) {
        let start = Nanos::monotonic();
        while self.memory.status().free_bytes == 0 && start.elapsed() < SPILL_LOAD_DELAY_MAX {
            self.queue.request_pass();
            scios::sync::sleep(PASS_INTERVAL);
        }
    }

    /// Returns whether there is enough memory to fetch pages speculatively.
    pub(crate) fn allows_prefetch(&self) -> bool {
        !watermarks::only_reserve_left(&self.memory)
    }

    /// Returns whether memory is ample, or enough for all the rest of a file.
    pub(crate) fn has_room_for(&self, file: &File) -> bool {
        let budget = self.memory.budget_bytes();
        let room = self.memory.available_bytes().saturating_sub(watermarks::low_watermark(budget));
        room >= budget / 2 || room + file.memory().resident_pages() * PAGE_BYTES as u64 >= file.size()
    }

    /// Returns where this node has room for some pages, if it does not count on other members.
    pub(crate) fn room_for(&self, file: &File, pages: RangeInclusive<u32>) -> WriteRoom {
        // Reclaim must start now, because a fast writer would use up the headroom before the next tick.
        self.queue.poll_watermark(&self.memory);
        let bytes = (u64::from(pages.end() - pages.start()) + 1) * PAGE_BYTES as u64;
        let fits = |spill| watermarks::storable_bytes(&self.memory, spill) >= bytes;
        let is_resident = |index: u32| file.memory().is_resident(index.into());
        let is_held = |index| is_resident(index) || file.frames().spilled().get(file.page(index)).is_some();
        if fits(SpillStatus::default()) || pages.clone().all(is_resident) {
            WriteRoom::Memory
        } else if fits(self.memory.spill_status()) || pages.into_iter().all(is_held) {
            WriteRoom::Spill
        } else {
            WriteRoom::None
        }
    }

    /// Reserves huge folios for pages that are all about to be requested, from the first one on. Returns the
    /// end of the pages that have got one.
    pub(crate) fn reserve_huge_folios(&self, file: &File, first: u32, last: u32) -> u64 {
        // A node that is short of memory must not use up its reserve in such large steps.
        let has_room = || {
            self.memory.available_bytes()
                >= watermarks::low_watermark(self.memory.budget_bytes()) + HUGE_FOLIO_BYTES
        };
        let mut end = u64::from(first);
        while next_huge_folio(end) == end
            && end + HUGE_FOLIO_PAGES <= u64::from(last) + 1
            && has_room()
            && file.memory().try_populate_huge_folio(end)
        {
            self.shards.metrics().huge_folios.increment();
            end += HUGE_FOLIO_PAGES;
        }
        self.queue.poll_watermark(&self.memory);
        end
    }

    /// Returns whether readahead may fetch a page. It may borrow from the read reserve like a write, since
    /// single faults would take even more time away from reclaim.
    pub(crate) fn allows_readahead(&self, page: PageId) -> bool {
        self.queue.poll_watermark(&self.memory);
        !self.is_blocked_by_reserve(page, Mode::Write)
    }

    /// Returns whether a request would need the read reserve but may not use it. A write may borrow from the
    /// reserve if the page can be evicted to a remote home.
    fn is_blocked_by_reserve(&self, page: PageId, mode: Mode) -> bool {
        if mode == Mode::Read || !watermarks::only_reserve_left(&self.memory) {
            return false;
        }
        let is_evictable = |engine: &Engine| match engine.home(page) {
            Some(home) => home != engine.me() && self.free.has_room(home.0),
            None => self.free.others_have_room(engine.me().0),
        };
        watermarks::is_critical(&self.memory)
            || self.shards.inspect(shard_of(page), is_evictable) == Some(false)
    }

    /// Gives a page a frame if the request may have one.
    ///
    /// `moves` means that the request takes the page from its holders, instead of adding a replica.
    fn reserve_frame(&self, file: &File, page: PageId, mode: Mode, moves: bool) -> bool {
        if self.is_blocked_by_reserve(page, mode) {
            // Moving a written page here frees its frame on another member.
            let needs_no_memory = |engine: &Engine| {
                watermarks::is_already_charged(file, engine, page)
                    || (moves && was_written(engine, page) == Some(true))
            };
            if self.shards.inspect(shard_of(page), needs_no_memory) != Some(true) {
                return false;
            }
        }
        file.memory().populate(page.index.into()).is_ok()
    }

    fn park(
        &self,
        page: PageId,
        mut mode: Mode,
        started_at: Nanos,
        request: PageRequest,
        deferred: &mut DeferredActions,
    ) {
        let may_exist = request.is_write()
            && started_at.elapsed() < WRITE_TOTAL_TIMEOUT
            && self.shards.inspect(shard_of(page), |engine| was_written(engine, page)) == Some(None);
        if may_exist && self.is_hole_check_due(started_at) {
            if request.file().memory().populate(page.index.into()).is_ok() {
                self.shards
                    .with_run(Run::single(page), deferred, |shard| shard.check_for_hole(page, request));
                return;
            }
            // The check is a read, and waits for memory like one.
            mode = Mode::Read;
        }
        if let Some(rejected) = self.queue.park(Parked::new(page, mode, started_at, may_exist, request)) {
            deferred.fail(rejected, PagerError::Full);
        }
    }
}

/// Returns `None` if this node does not know.
fn was_written(engine: &Engine, page: PageId) -> Option<bool> {
    engine.page(page)?.was_written()
}
