//! The engine shards and everything that runs under a shard lock.
//!
//! Extents are hashed to shards. [`Shards`] locks one and lends it out as a [`ShardContext`], which steps the
//! engine and performs its effects (`effects`), exchanges messages (`messages`), stores page data (`frames`)
//! and serves the mappers (`direct`, `page_cache`, `processes`, `spill`), whose lazy writes it tracks
//! (`twins`). It never calls a higher layer of the pager, and records such work in [`DeferredActions`]
//! instead.

mod acks;
mod contention;
mod deferred;
mod direct;
mod effects;
mod frames;
mod inactive;
mod messages;
mod page_cache;
mod processes;
mod snapshot;
mod spare_frames;
mod spill;
mod staging;
mod tokens;
mod twins;
mod writeback;
mod writes;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use rustc_hash::{FxHashMap, FxHashSet};
use scios::limits::PAGE_BYTES;
use scios::memory::{MemoryError, MetadataCharge, Region, RegionSlice};
use scios::rpc::EarlyMessages;
use scios::{Nanos, NodeId};
use smallvec::SmallVec;

use self::acks::{IncomingAcks, OutgoingAcks};
pub(super) use self::contention::ContentionTracker;
pub use self::contention::{ByteMask, PageActivity};
pub(super) use self::deferred::{DeferredActions, ProcessRevocation};
pub(super) use self::processes::UnmapTo;
use self::snapshot::SnapshotFlags;
pub(super) use self::snapshot::{Batch, SnapshotId};
use self::spare_frames::SpareFrames;
use self::staging::StagingBuffer;
use self::tokens::TokenSlab;
use self::writeback::{Writeback, WritebackQueue};
use crate::coherence::{Engine, Input, MemberNo, Message, PageId, Retained};
use crate::pager::error::PagerError;
use crate::pager::file::{File, FileTable, Run, page_range};
use crate::pager::host::ProcessMappings;
use crate::pager::limits::{EARLY_MESSAGES_MAX, FRAME_INDEX_BYTES, SHARDS, STAGING_PAGES};
use crate::pager::memory::ReclaimQueue;
use crate::pager::metrics::Metrics;
use crate::pager::request::{PageRequest, ProcessFault, Releases, WriteGate, part_of};
use crate::peers::{Peers, Roster};

/// The state behind one shard lock.
#[derive(Default)]
struct Shard {
    /// Exists from the first view that contains this node until its pages are retired.
    engine: Option<Engine>,
    /// The pages of earlier memberships, until the engine adopts them.
    retained: Retained,
    ended: bool,
    /// The faults pending in the engine. A speculative fault has no request.
    waiting: TokenSlab<Option<PageRequest>>,
    roster: Arc<Roster>,
    /// Messages from nodes that have not appeared in a view yet, in arrival order.
    early_messages: EarlyMessages<NodeId, Message, EARLY_MESSAGES_MAX>,
    incoming_acks: IncomingAcks,
    outgoing_acks: OutgoingAcks,
    /// Pages being invalidated in the page cache, and whether the kernel has reread each since.
    invalidating: FxHashMap<PageId, bool>,
    /// Pages being revoked from processes, each by one thread. They cannot be mapped until it finishes.
    unmapping: FxHashSet<PageId>,
    /// The pages in the queue of the reclaim thread that have had no direct access since.
    inactive: FxHashSet<PageId>,
    spare: SpareFrames,
    staging: StagingBuffer,
    twins: twins::Twins,
    tracking: snapshot::Tracking,
}

/// The services that may be used under a shard lock.
pub(super) struct ShardEnv {
    pub(super) files: Arc<FileTable>,
    pub(super) peers: Arc<Peers>,
    pub(super) processes: Arc<dyn ProcessMappings>,
    pub(super) reclaim: Arc<ReclaimQueue>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) releases: Arc<Releases>,
    pub(super) writes: Arc<WriteGate>,
    pub(super) snapshot: SnapshotFlags,
    /// Whether each shard has twins. Changed under its lock.
    pub(super) has_twins: [AtomicBool; SHARDS],
    pub(super) contention: ContentionTracker,
    /// One page of zeros, sent in place of stale pages.
    pub(super) zeros: RegionSlice,
    /// The bytes 0 and 1, from which the poison flags of a message are gathered.
    pub(super) flags: [RegionSlice; 2],
}

/// A locked shard, and the scratch state of that critical section.
pub(super) struct ShardContext<'a> {
    env: &'a ShardEnv,
    index: usize,
    shard: &'a mut Shard,
    deferred: &'a mut DeferredActions,
    /// The time, read on first use.
    now: Option<Nanos>,
    /// The most recently used file.
    file: Option<Arc<File>>,
    /// The first page and the payload of the message being handled.
    payload: Option<(PageId, &'a [u8])>,
    /// Inputs caused by effects. They are applied after all effects of the current step.
    follow_ups: VecDeque<Input>,
    /// Pages whose frames become spare when the critical section ends.
    freed: SmallVec<[PageId; 2]>,
    filled: frames::Filled,
    /// The page that was zeroed last, until a direct access uses it.
    zeroed: Option<PageId>,
    /// A received page that is passed to its only waiter before it is stored in a frame.
    unstored: Option<(PageId, &'a [u8])>,
    /// Granted faults that may map several pages. They complete after all effects of the current step.
    fault_arounds: Vec<(PageId, ProcessFault)>,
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
    env: ShardEnv,
}

pub(super) fn shard_of(page: PageId) -> usize {
    page.extent().hash() as usize % SHARDS
}

impl Shards {
    pub(super) fn new(env: ShardEnv) -> Result<Self, MemoryError> {
        let bytes = STAGING_PAGES * PAGE_BYTES;
        let region = Region::new("scifs-staging", (SHARDS * bytes) as u64)?;
        let shard = |index: usize| {
            let staging = StagingBuffer::new(&region.slice((index * bytes) as u64, bytes)?);
            Ok(Mutex::new(Shard { staging, ..Shard::default() }))
        };
        let shards = (0..SHARDS).map(shard).collect::<Result<_, MemoryError>>()?;
        Ok(Self {
            shards,
            charges: (0..SHARDS).map(|_| env.files.memory().charge_metadata(0)).collect(),
            writebacks: (0..SHARDS).map(|_| WritebackQueue::default()).collect(),
            entered: [const { AtomicBool::new(false) }; SHARDS],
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
            now: None,
            file: None,
            payload: None,
            follow_ups: VecDeque::new(),
            freed: SmallVec::new(),
            filled: Default::default(),
            zeroed: None,
            unstored: None,
            fault_arounds: Vec::new(),
        };
        for Writeback { file, page, offset, bytes } in self.writebacks[index].take() {
            context.apply_writeback(&file, page, offset, &bytes);
        }
        context.process_queued_acks(scope);
        context.payload = scope.map(|run| run.first).zip(payload);
        let result = f(&mut context);
        context.retire_freed_frames();
        let engine_bytes = context.engine().map_or(0, |engine| engine.heap_bytes(FRAME_INDEX_BYTES));
        let Shard { twins, tracking, .. } = &context.shard;
        self.charges[index].set(engine_bytes + twins.len() * PAGE_BYTES + tracking.heap_bytes());
        if !context.deferred.invalidations.is_empty() {
            context.deferred.file_hint = context.file.take();
        }
        result
    }

    /// Inspects a shard's engine, if it is serving, without applying queued work.
    pub(super) fn inspect<T>(&self, index: usize, f: impl FnOnce(&Engine) -> T) -> Option<T> {
        let shard = self.shards[index].lock();
        shard.engine.as_ref().filter(|_| !shard.ended).map(f)
    }

    pub(super) fn for_each_engine(&self, mut f: impl FnMut(&Engine)) {
        for index in 0..SHARDS {
            self.inspect(index, &mut f);
        }
    }

    pub(super) fn files(&self) -> &FileTable {
        &self.env.files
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

    pub(super) fn local_member(&self) -> Option<MemberNo> {
        self.inspect(0, Engine::me)
    }

    /// Returns whether a thread has entered the shard since the previous call.
    pub(super) fn take_entered(&self, index: usize) -> bool {
        self.entered[index].swap(false, Ordering::Relaxed)
    }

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
        if shard.may_queue(&message) {
            return shard.incoming_acks.push(node, message);
        }
        let scope = message.is_urgent().then_some(Run { first: message.page, pages: message.run });
        self.enter(shard, index, scope, Some(payload), deferred, |shard| {
            shard.on_message(node, message, payload)
        });
    }

    /// Processes the queued acks of every shard that can be locked without blocking.
    pub(super) fn process_queued_acks(&self, deferred: &mut DeferredActions) {
        for (index, shard) in self.shards.iter().enumerate() {
            if let Some(shard) = shard.try_lock().filter(|shard| !shard.incoming_acks.is_empty()) {
                self.enter(shard, index, None, None, deferred, |_| {});
            }
        }
    }

    /// Stores data that the kernel wrote back. Waits for a shard lock only if its writeback queue is full.
    pub(super) fn write_back(&self, file: &Arc<File>, offset: u64, data: &[u8]) -> Result<(), PagerError> {
        let (first, last) = page_range(offset, data.len() as u64).ok_or(PagerError::Range)?;
        for index in first..=last {
            let Some(part) = part_of(offset, data.len(), index) else { continue };
            let Some(bytes) = data.get(part.in_range..part.in_range + part.bytes) else { continue };
            let page = file.page(index);
            let index = shard_of(page);
            let deferred = &mut DeferredActions::default();
            let apply = |shard: &mut ShardContext<'_>| shard.apply_writeback(file, page, part.in_page, bytes);
            if let Some(shard) = self.shards[index].try_lock() {
                self.enter(shard, index, Some(Run::single(page)), None, deferred, apply);
                continue;
            }
            let writeback =
                Writeback { file: Arc::clone(file), page, offset: part.in_page, bytes: bytes.to_vec() };
            if !self.writebacks[index].push(writeback) {
                self.with(index, deferred, apply);
            }
        }
        Ok(())
    }
}
