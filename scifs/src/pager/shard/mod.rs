//! The engine shards and everything that runs under a shard lock.
//!
//! Extents are hashed to shards. [`Shards`] locks one and lends it out as a [`ShardContext`]. The work is
//! divided as follows:
//!
//! - The parts of a `Shard` own its state, and keep their fields private.
//! - A *handler* borrows the few parts that one concern needs. It cannot step the engine, so it never causes
//!   an effect, and it is never reentered.
//! - An *operation* carries out one kind of request. It steps the engine, so any part may change meanwhile.
//! - `ShardContext` itself only hands these out (`context`), and passes the engine's effects to them
//!   (`effects`).
//!
//! A shard never calls a higher layer of the pager, and records such work in [`DeferredActions`] instead.
//! `../DESIGN.md` lists the states that a page can have.

mod acks;
mod arrival;
mod contention;
mod context;
mod deferred;
mod direct;
mod dropped;
mod effects;
mod frames;
mod inactive;
mod invariants;
mod lifecycle;
mod messages;
mod page_cache;
mod page_states;
mod pending;
mod processes;
mod revocations;
mod section;
mod snapshot;
mod spare_frames;
mod spill;
mod tokens;
mod transfers;
mod turns;
mod twins;
mod violations;
mod writeback;
mod writes;

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use scios::NodeId;
use scios::limits::PAGE_BYTES;
use scios::memory::{MemoryError, MetadataCharge, Region, RegionSlice};
use scios::sync::{Mutex, MutexGuard, RwLock};

use self::arrival::Arrival;
use self::contention::ContentionTracker;
pub use self::contention::{ByteMask, PageActivity};
pub(super) use self::deferred::{DeferredActions, HeldBackPage, PageTimer, ProcessRevocation};
use self::dropped::DroppedSegments;
pub(super) use self::frames::UnmapTo;
use self::inactive::InactivePages;
use self::invariants::UncheckedPages;
use self::messages::MessageQueues;
pub(super) use self::page_states::MappedPages;
use self::page_states::PageStates;
use self::pending::PendingFaults;
use self::processes::GrantedFault;
use self::revocations::Revocations;
use self::section::{Clock, FileCache, FollowUps};
pub(super) use self::snapshot::Batch;
pub use self::snapshot::SnapshotId;
use self::snapshot::{ShardSnapshot, SnapshotFlags};
use self::spare_frames::SpareFrames;
use self::transfers::{Landings, Outbox};
use self::turns::Turns;
use self::twins::Twins;
use self::writeback::{Writeback, WritebackQueue};
use crate::coherence::{Engine, MemberNo, Message, PageId, SegmentId};
use crate::pager::error::PagerError;
use crate::pager::file::{File, FileTable, Run, page_range};
use crate::pager::host::ProcessMappings;
use crate::pager::limits::{FRAME_INDEX_BYTES, SHARDS};
use crate::pager::memory::ReclaimQueue;
use crate::pager::metrics::Metrics;
use crate::pager::mutation::Mutated;
use crate::pager::request::{Releases, WriteGate, part_of};
use crate::peers::Peers;

/// The state behind one shard lock.
#[derive(Default)]
struct Shard {
    pages: PageStates,
    pending: PendingFaults,
    message_queues: MessageQueues,
    outbox: Outbox,
    landings: Landings,
    revocations: Revocations,
    inactive: InactivePages,
    spare: SpareFrames,
    twins: Twins,
    turns: Turns,
    snapshot: ShardSnapshot,
    unchecked: UncheckedPages,
}

/// The services that may be used under a shard lock.
struct ShardEnv {
    files: Arc<FileTable>,
    dropped: RwLock<DroppedSegments>,
    peers: Arc<Peers>,
    processes: Arc<dyn ProcessMappings>,
    reclaim: Arc<ReclaimQueue>,
    metrics: Arc<Metrics>,
    releases: Releases,
    writes: Arc<WriteGate>,
    snapshot: SnapshotFlags,
    /// Whether each shard has twins. Changed under its lock.
    has_twins: [AtomicBool; SHARDS],
    contention: ContentionTracker,
    /// The report of the first invariant that any shard has found broken.
    broken_invariant: OnceLock<String>,
    /// One page of zeros, sent in place of stale pages.
    zeros: RegionSlice,
    /// The bytes 0 and 1, from which the poison flags of a message are gathered.
    flags: [RegionSlice; 2],
    mutated: Mutated,
}

/// A locked shard, and the state that lasts for that critical section.
pub(super) struct ShardContext<'a> {
    env: &'a ShardEnv,
    index: usize,
    shard: &'a mut Shard,
    deferred: &'a mut DeferredActions,
    clock: Clock<'a>,
    files: FileCache<'a>,
    arrival: Arrival<'a>,
    /// The message that the engine is handling, for the report of a violation.
    received: Option<Message>,
    follow_ups: FollowUps,
    /// Granted faults that may map several pages. They complete after all effects of the current step.
    fault_arounds: Vec<GrantedFault>,
}

/// All shards of this node.
pub(super) struct Shards {
    shards: Box<[Mutex<Shard>]>,
    /// The memory of each engine, updated under its shard lock.
    charges: Vec<MetadataCharge>,
    /// One queue per shard, outside the shard lock.
    writebacks: Box<[WritebackQueue]>,
    /// Whether each shard was entered since the last call of [`Self::take_entered`].
    entered: [AtomicBool; SHARDS],
    /// The pages of each shard that were in transit when it was last unlocked.
    busy_pages: [AtomicUsize; SHARDS],
    env: ShardEnv,
}

pub(super) fn shard_of(page: PageId) -> usize {
    page.extent().hash() as usize % SHARDS
}

impl Shard {
    fn heap_bytes(&self) -> usize {
        let engine_bytes = self.pages.engine().map_or(0, |engine| engine.heap_bytes(FRAME_INDEX_BYTES));
        engine_bytes + self.twins.heap_bytes() + self.snapshot.heap_bytes()
    }
}

impl Shards {
    pub(super) fn new(
        files: &Arc<FileTable>,
        peers: &Arc<Peers>,
        processes: &Arc<dyn ProcessMappings>,
        reclaim: &Arc<ReclaimQueue>,
        metrics: &Arc<Metrics>,
        mutated: Mutated,
    ) -> Result<Self, MemoryError> {
        // The fabric sends only from regions, so even constants need one.
        let constants = Region::new("scifs-constants", 2 * PAGE_BYTES as u64)?.whole();
        constants.write_at(PAGE_BYTES, &[1])?;
        let env = ShardEnv {
            files: Arc::clone(files),
            dropped: RwLock::default(),
            peers: Arc::clone(peers),
            processes: Arc::clone(processes),
            reclaim: Arc::clone(reclaim),
            metrics: Arc::clone(metrics),
            releases: Releases::default(),
            writes: Arc::default(),
            snapshot: SnapshotFlags::default(),
            has_twins: [const { AtomicBool::new(false) }; SHARDS],
            contention: ContentionTracker::default(),
            broken_invariant: OnceLock::new(),
            zeros: constants.part(0, PAGE_BYTES)?,
            flags: [constants.part(0, 1)?, constants.part(PAGE_BYTES, 1)?],
            mutated,
        };

        Ok(Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            charges: (0..SHARDS).map(|_| files.memory().charge_metadata(0)).collect(),
            writebacks: (0..SHARDS).map(|_| WritebackQueue::default()).collect(),
            entered: [const { AtomicBool::new(false) }; SHARDS],
            busy_pages: [const { AtomicUsize::new(0) }; SHARDS],
            env,
        })
    }

    /// Locks a shard, applies its queued writebacks and acks, and calls `f`.
    pub(super) fn with<T>(
        &self,
        index: usize,
        deferred: &mut DeferredActions,
        f: impl FnOnce(&mut ShardContext<'_>) -> T,
    ) -> T {
        self.enter(self.shards[index].lock(), index, None, None, deferred, f)
    }

    /// Works like `with` for an operation limited to `run`. Acks stay queued unless one concerns the run.
    pub(super) fn with_run<T>(
        &self,
        run: Run,
        deferred: &mut DeferredActions,
        f: impl FnOnce(&mut ShardContext<'_>) -> T,
    ) -> T {
        let index = shard_of(run.first);
        self.enter(self.shards[index].lock(), index, Some(run), None, deferred, f)
    }

    /// Runs a critical section. `scope` limits it to some pages, and `payload` has their contents.
    fn enter<T>(
        &self,
        mut shard: MutexGuard<'_, Shard>,
        index: usize,
        scope: Option<Run>,
        payload: Option<&[u8]>,
        deferred: &mut DeferredActions,
        f: impl FnOnce(&mut ShardContext<'_>) -> T,
    ) -> T {
        // Load first, to keep the cache line shared.
        if !self.entered[index].load(Ordering::Relaxed) {
            self.entered[index].store(true, Ordering::Relaxed);
        }
        let mut context = ShardContext {
            env: &self.env,
            index,
            shard: &mut shard,
            deferred,
            clock: Clock::new(&self.env.peers),
            files: FileCache::new(&self.env.files),
            arrival: Arrival::new(&self.env.metrics, self.env.mutated),
            received: None,
            follow_ups: FollowUps::default(),
            fault_arounds: Vec::new(),
        };
        // The kernel considers these writebacks complete, so nothing may see the frames without them.
        for Writeback { file, page, offset, bytes } in self.writebacks[index].take() {
            context.cache_requests().apply_writeback(&file, page, offset, &bytes);
        }
        context.receiver().process_queued_acks(scope);
        // Only now, so that no effect of an ack can mistake the payload for its own.
        if let Some(run) = scope
            && let Some(payload) = payload
        {
            context.arrival.set_payload(run.first, payload);
        }

        let result = f(&mut context);

        context.sender().advance_outbox();
        context.frames().limit_spare();
        debug_assert!(context.fault_arounds.is_empty(), "a granted fault was never completed");
        context.invariants().check();
        self.charges[index].set(context.shard.heap_bytes());
        self.busy_pages[index].store(context.engine().map_or(0, Engine::busy_pages), Ordering::Relaxed);
        if !context.deferred.invalidations.is_empty() {
            context.deferred.file_hint = context.files.replace(None);
        }
        result
    }

    /// Inspects a shard's engine, if it is serving, without applying queued work.
    pub(super) fn inspect<T>(&self, index: usize, f: impl FnOnce(&Engine) -> T) -> Option<T> {
        self.shards[index].lock().pages.serving_engine().map(f)
    }

    pub(super) fn for_each_engine(&self, mut f: impl FnMut(&Engine)) {
        for index in 0..SHARDS {
            self.inspect(index, &mut f);
        }
    }

    /// Estimates the pages of this node that have an outstanding request or revocation.
    pub(super) fn busy_pages(&self) -> usize {
        self.busy_pages.iter().map(|pages| pages.load(Ordering::Relaxed)).sum()
    }

    pub(super) fn files(&self) -> &FileTable {
        &self.env.files
    }

    /// Ignores all further messages and readahead for some segments. Must precede `ShardLifecycle::forget`.
    pub(super) fn mark_dropped(&self, segments: RangeInclusive<SegmentId>) {
        self.env.dropped.write().insert(segments);
    }

    pub(super) fn metrics(&self) -> &Metrics {
        &self.env.metrics
    }

    #[cfg(test)]
    pub(super) fn broken_invariant(&self) -> Option<&String> {
        self.env.broken_invariant.get()
    }

    pub(super) fn releases(&self) -> &Releases {
        &self.env.releases
    }

    pub(super) fn writes(&self) -> &Arc<WriteGate> {
        &self.env.writes
    }

    pub(super) fn snapshot(&self) -> &SnapshotFlags {
        &self.env.snapshot
    }

    pub(super) fn has_twins(&self, index: usize) -> bool {
        self.env.has_twins[index].load(Ordering::SeqCst)
    }

    /// Returns the pages that have recently moved several times, in no particular order.
    pub(super) fn hot_pages(&self) -> Vec<(PageId, PageActivity)> {
        self.env.contention.hot_pages(self.env.peers.now())
    }

    pub(super) fn reset_hot_pages(&self) {
        self.env.contention.reset();
    }

    pub(super) fn local_member(&self) -> Option<MemberNo> {
        self.inspect(0, Engine::me)
    }

    /// Returns whether a thread has entered the shard since the previous call.
    pub(super) fn take_entered(&self, index: usize) -> bool {
        self.entered[index].swap(false, Ordering::Relaxed)
    }

    /// Returns whether a thread holds the shard's lock.
    pub(super) fn is_locked(&self, index: usize) -> bool {
        self.shards[index].try_lock().is_none()
    }

    /// Handles a coherence message, or queues it if it is a non-urgent ack.
    pub(super) fn on_message(
        &self,
        node: NodeId,
        message: Message,
        payload: &[u8],
        deferred: &mut DeferredActions,
    ) {
        let index = if messages::is_shard_wide(&message) {
            message.page.index as usize % SHARDS
        } else {
            shard_of(message.page)
        };
        let mut shard = self.shards[index].lock();
        if shard.message_queues.may_queue(&message, &shard.pages) {
            shard.message_queues.queue_ack(node, message);
            return;
        }
        // Only an urgent message may overtake the queued acks.
        let scope = message.is_urgent().then_some(Run::of_message(&message));
        self.enter(shard, index, scope, Some(payload), deferred, |shard| {
            shard.receiver().on_message(node, message, payload)
        });
    }

    /// Processes the queued acks of every shard that can be locked without blocking.
    pub(super) fn process_queued_acks(&self, deferred: &mut DeferredActions) {
        for (index, shard) in self.shards.iter().enumerate() {
            if let Some(shard) = shard.try_lock()
                && shard.message_queues.has_queued_acks()
            {
                self.enter(shard, index, None, None, deferred, |_| {});
            }
        }
    }

    /// Stores data that the kernel wrote back. Waits for a shard lock only if its writeback queue is full.
    pub(super) fn write_back(&self, file: &Arc<File>, offset: u64, data: &[u8]) -> Result<(), PagerError> {
        for index in page_range(offset, data.len() as u64).ok_or(PagerError::Range)? {
            if let Some(part) = part_of(offset, data.len(), index)
                && let Some(bytes) = data.get(part.in_buffer())
            {
                self.write_back_page(file, file.page(index), part.page_offset, bytes);
            }
        }
        Ok(())
    }

    fn write_back_page(&self, file: &Arc<File>, page: PageId, offset: usize, bytes: &[u8]) {
        let index = shard_of(page);
        // A writeback defers nothing, and neither do the queued acks, because nothing waits for them.
        let deferred = &mut DeferredActions::default();
        let apply =
            |shard: &mut ShardContext<'_>| shard.cache_requests().apply_writeback(file, page, offset, bytes);
        if let Some(shard) = self.shards[index].try_lock() {
            self.enter(shard, index, Some(Run::single(page)), None, deferred, apply);
            return;
        }
        let writeback = Writeback { file: Arc::clone(file), page, offset, bytes: bytes.to_vec() };
        if !self.writebacks[index].push(writeback) {
            self.with(index, deferred, apply);
        }
    }
}
