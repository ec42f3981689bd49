//! Determines how much memory a leaving node needs, and how much the other members can provide.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use scios::limits::PAGE_BYTES;
use scios::memory::Memory;
use scios::rpc::{Request, Responder};
use scios::{NodeId, WorkerPool};
use serde::{Deserialize, Serialize};

use super::Queries;
use crate::coherence::{Engine, PageId, SegmentId};
use crate::pager::limits::{CAPACITY_QUERIES_MAX, HELD_SCAN_PAGES_MAX, QUERY_TIMEOUT, SHARDS};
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

impl Queries {
    /// Counts this node's pages. Blocks.
    pub fn usage(&self) -> Usage {
        usage(self.shards())
    }

    /// Returns whether this node records the home of any extent.
    pub fn knows_extents(&self) -> bool {
        let mut extents = 0;
        self.shards().for_each_engine(|engine| extents += engine.extents_known());
        extents > 0
    }

    /// Returns the capacity of each other member, or `None` if it did not reply in time. `reclaimable` adds
    /// the memory of redundant copies, which is expensive to count. Blocks.
    pub fn query_capacity(&self, reclaimable: bool) -> Vec<(NodeId, Option<Capacity>)> {
        self.peers.query(&CapacityQuery { reclaimable }, &[], QUERY_TIMEOUT)
    }

    /// Tells the members that query this node's capacity that it is waiting to leave.
    pub fn announce_stopping(&self) {
        self.capacity.stopping.store(true, Ordering::Release);
    }

    /// Returns by how many bytes the cluster is too small if this node's budget were `budget_bytes` and it
    /// had to store `added_bytes` more. Blocks.
    pub fn shortage(&self, budget_bytes: u64, added_bytes: u64) -> u64 {
        let memory = self.shards().files().memory();
        let status = memory.status();
        let spill = memory.spill_status();
        let capacity = budget_bytes + spill.used_bytes + spill.free_bytes;
        let overhead = status.metadata_bytes + status.reserve_bytes + read_reserve(budget_bytes);
        let excess = |stored: u64| (stored + added_bytes + overhead).saturating_sub(capacity);

        // Redundant copies can be dropped, but counting them is expensive. So assume that there are none,
        // here and elsewhere, until that would result in a shortage.
        let excess_max = excess(status.segments_bytes + spill.used_bytes);
        if excess_max == 0 || self.room_elsewhere(false) >= excess_max {
            return 0;
        }
        let room = self.room_elsewhere(true);
        if room >= excess_max {
            return 0;
        }
        excess(self.usage().retained_bytes).saturating_sub(room)
    }

    /// Returns how many bytes of pages the other contributors can take over. Blocks.
    fn room_elsewhere(&self, reclaimable: bool) -> u64 {
        let replies =
            self.peers.query(&CapacityQuery { reclaimable }, self.peers.roster().clients(), QUERY_TIMEOUT);
        let replies = replies.into_iter().filter_map(|(_, capacity)| capacity);
        replies.filter(|capacity| !capacity.stopping).map(|capacity| capacity.bytes).sum()
    }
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

    pub(crate) fn respond(&self, query: CapacityQuery, responder: Responder<CapacityQuery>) {
        let status = self.memory.status();
        let spill = self.memory.spill_status();
        let stopping = self.stopping.load(Ordering::Acquire);
        if self.shards.files().is_client() {
            responder.reply(&Capacity { bytes: 0, stopping });
            return;
        }
        let capacity = move |reclaimable: u64| {
            let free = status.available_bytes() + reclaimable + spill.free_bytes;
            Capacity { bytes: free.saturating_sub(read_reserve(status.budget_bytes)), stopping }
        };
        if !query.reclaimable {
            responder.reply(&capacity(0));
            return;
        }
        let shards = Arc::clone(&self.shards);
        responder.reply_from(&self.scanner, move || {
            let stored = status.segments_bytes + spill.used_bytes;
            capacity(stored.saturating_sub(usage(&shards).retained_bytes))
        });
    }
}

/// Visits the pages of one shard in batches, so that its lock can be released in between.
pub(crate) struct PageScan {
    next: Option<PageId>,
}

impl PageScan {
    pub(crate) fn new() -> Self {
        Self { next: Some(PageId { segment: SegmentId(0), index: 0 }) }
    }

    /// Returns the next batch of held pages, or `None` at the end.
    pub(crate) fn next_batch(&mut self, engine: &Engine) -> Option<Vec<PageId>> {
        self.take_batch(|range| engine.pages_in(range).map(|view| view.page))
    }

    /// Returns the next batch of the pages that are homed here, or `None` at the end.
    pub(crate) fn next_homed_batch(&mut self, engine: &Engine) -> Option<Vec<PageId>> {
        self.take_batch(|range| engine.homes_in(range).map(|view| view.page))
    }

    fn take_batch<I: Iterator<Item = PageId>>(
        &mut self,
        pages_in: impl FnOnce(RangeInclusive<PageId>) -> I,
    ) -> Option<Vec<PageId>> {
        let mut pages = pages_in(self.next?..=PageId { segment: SegmentId(u64::MAX), index: u32::MAX });
        let batch = pages.by_ref().take(HELD_SCAN_PAGES_MAX).collect();
        self.next = pages.next();
        Some(batch)
    }
}

/// Counts this node's pages.
fn usage(shards: &Shards) -> Usage {
    let mut usage = Usage::default();
    for index in 0..SHARDS {
        let mut scan = PageScan::new();
        let mut count_batch = |engine: &Engine| {
            let Some(pages) = scan.next_batch(engine) else { return false };
            for page in pages {
                if engine.must_retain(page) {
                    usage.retained_bytes += PAGE_BYTES as u64;
                }
                if engine.handover_state(page).is_some() {
                    usage.handover_bytes += PAGE_BYTES as u64;
                }
            }
            true
        };
        while shards.inspect(index, &mut count_batch) == Some(true) {}
    }
    usage
}
