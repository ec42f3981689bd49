//! The free-memory thresholds that control admission and reclaim.

use scios::memory::{Memory, SpillStatus};

use crate::coherence::{Engine, PageId};
use crate::pager::file::File;
use crate::pager::limits::{
    CRITICAL_RESERVE_DIVISOR, METADATA_RESERVE_DIVISOR, READ_RESERVE_BYTES_MAX, READ_RESERVE_DIVISOR,
    SPILL_HEADROOM_BYTES_MAX, SPILL_HEADROOM_DIVISOR, STORE_MARGIN_BYTES,
};

const LOW_WATERMARK_DIVISOR: u64 = 16;

const RECLAIM_HEADROOM_BYTES_MAX: u64 = 32 << 20;

/// Returns the free memory that background reclaim maintains.
pub(crate) fn high_watermark(budget_bytes: u64, spill: SpillStatus) -> u64 {
    let spill_headroom =
        (budget_bytes / SPILL_HEADROOM_DIVISOR).min(SPILL_HEADROOM_BYTES_MAX).min(spill.free_bytes);
    low_watermark(budget_bytes)
        + (low_watermark(budget_bytes) / 2).min(RECLAIM_HEADROOM_BYTES_MAX)
        + spill_headroom
}

/// Where a node has room for the pages of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteRoom {
    Memory,
    /// The write may have to wait until reclaim has freed memory.
    Spill,
    None,
}

/// Returns how much more data a node can take before reclaim would have to move some to other members.
pub(crate) fn storable_bytes(memory: &Memory, spill: SpillStatus) -> u64 {
    let budget = memory.budget_bytes();
    let still_to_shrink = budget.saturating_sub(memory.target_bytes());
    let kept_free = high_watermark(budget, SpillStatus::default()) + STORE_MARGIN_BYTES + still_to_shrink;
    (memory.available_bytes() + spill.free_bytes).saturating_sub(kept_free)
}

/// Returns the free memory below which a node counts as short of memory.
pub(crate) fn low_watermark(budget_bytes: u64) -> u64 {
    budget_bytes / LOW_WATERMARK_DIVISOR
}

/// Returns the memory reserved for read copies, so that a full node can still read remote pages.
pub(crate) fn read_reserve(budget_bytes: u64) -> u64 {
    (budget_bytes / READ_RESERVE_DIVISOR).min(READ_RESERVE_BYTES_MAX)
}

pub(crate) fn is_low(memory: &Memory) -> bool {
    memory.available_bytes() < low_watermark(memory.budget_bytes())
}

pub(crate) fn only_reserve_left(memory: &Memory) -> bool {
    memory.available_bytes() < read_reserve(memory.budget_bytes())
}

/// Returns whether the read reserve is too depleted even for written pages that can be evicted to their home.
pub(crate) fn is_critical(memory: &Memory) -> bool {
    memory.available_bytes() < read_reserve(memory.budget_bytes()) / CRITICAL_RESERVE_DIVISOR
}

/// Returns whether the read reserve is too depleted even for metadata.
pub(crate) fn is_exhausted(memory: &Memory) -> bool {
    memory.available_bytes() < read_reserve(memory.budget_bytes()) / METADATA_RESERVE_DIVISOR
}

/// Returns whether this node already has to keep the page, so that writing or accepting it costs no memory.
///
/// A resident frame is not enough, since it may be a read copy or a spare frame. A full home that accepted
/// pages into those would fill its read reserve for good.
pub(crate) fn is_already_charged(file: &File, engine: &Engine, page: PageId) -> bool {
    let resident = file.memory().is_resident(u64::from(page.index)) && engine.page(page).is_some();
    resident && engine.must_retain(page)
}
