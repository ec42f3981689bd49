//! Determines how much memory a leaving node needs, and how much the other members can provide.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use scios::WorkerPool;
use scios::limits::PAGE_BYTES;
use scios::memory::Memory;
use scios::rpc::{Request, Responder};
use serde::{Deserialize, Serialize};

use crate::coherence::{Engine, PageId, SegmentId};
use crate::pager::limits::{CAPACITY_QUERIES_MAX, HELD_SCAN_PAGES_MAX, SHARDS};
use crate::pager::memory::watermarks::read_reserve;
use crate::pager::shard::Shards;
use crate::peers::MessageKind;

/// Asks a member for its [`Capacity`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct CapacityQuery {
    /// Also counts the memory of redundant copies, which requires a scan of all pages.
    pub(crate) reclaimable: bool,
}

/// A member's ability to take over pages.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Capacity {
    pub bytes: u64,
    /// The member is itself waiting to leave.
    pub stopping: bool,
}

/// The pages that this node holds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// The pages that are not redundant copies.
    pub retained_bytes: u64,
    /// The pages that a handover has to move or drop.
    pub handover_bytes: u64,
}

impl Request for CapacityQuery {
    const KIND: u16 = MessageKind::CapacityQuery as u16;
    const IDEMPOTENT: bool = true;
    type Reply = Capacity;
}

/// Answers [`CapacityQuery`].
pub(crate) struct CapacityReporter {
    shards: Arc<Shards>,
    memory: Arc<Memory>,
    stopping: AtomicBool,
    /// Keeps scans off the receive thread.
    scanner: WorkerPool,
}

impl CapacityReporter {
    pub(crate) fn new(shards: &Arc<Shards>, memory: &Arc<Memory>) -> Self {
        Self {
            shards: Arc::clone(shards),
            memory: Arc::clone(memory),
            stopping: AtomicBool::new(false),
            scanner: WorkerPool::new("capacity", 1, CAPACITY_QUERIES_MAX),
        }
    }

    pub(crate) fn set_stopping(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    pub(crate) fn respond(&self, query: CapacityQuery, responder: Responder<CapacityQuery>) {
        let status = self.memory.status();
        let spill = self.memory.spill_status();
        let stopping = self.stopping.load(Ordering::Acquire);
        let capacity = move |reclaimable: u64| {
            let free = status.available_bytes() + reclaimable + spill.free_bytes;
            Capacity { bytes: free.saturating_sub(read_reserve(status.budget_bytes)), stopping }
        };
        if !query.reclaimable {
            return responder.reply(&capacity(0));
        }
        let shards = Arc::clone(&self.shards);
        responder.reply_from(&self.scanner, move || {
            let stored = status.segments_bytes + spill.used_bytes;
            capacity(stored.saturating_sub(usage(&shards).retained_bytes))
        });
    }
}

/// Visits the held pages of one shard in batches, so that its lock can be released in between.
pub(crate) struct PageScan {
    next: Option<PageId>,
}

impl PageScan {
    pub(crate) fn new() -> Self {
        Self { next: Some(PageId { segment: SegmentId(0), index: 0 }) }
    }

    /// Returns the next batch, or `None` at the end.
    pub(crate) fn next_batch(&mut self, engine: &Engine) -> Option<Vec<PageId>> {
        let range = self.next?..=PageId { segment: SegmentId(u64::MAX), index: u32::MAX };
        let mut pages = engine.pages_in(range).map(|view| view.page);
        let batch = pages.by_ref().take(HELD_SCAN_PAGES_MAX).collect();
        self.next = pages.next();
        Some(batch)
    }
}

/// Counts this node's pages.
pub(crate) fn usage(shards: &Shards) -> Usage {
    let mut usage = Usage::default();
    for index in 0..SHARDS {
        let mut scan = PageScan::new();
        let mut count_batch = |engine: &Engine| {
            for page in scan.next_batch(engine)? {
                usage.retained_bytes += u64::from(engine.must_retain(page)) * PAGE_BYTES as u64;
                usage.handover_bytes += u64::from(engine.handover_state(page).is_some()) * PAGE_BYTES as u64;
            }
            Some(())
        };
        while shards.inspect(index, &mut count_batch).flatten().is_some() {}
    }
    usage
}
