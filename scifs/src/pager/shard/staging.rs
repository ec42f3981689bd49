//! Holds the contents of pages that were revoked from processes.
//!
//! Revocation punches the frame out of the memfd. The page usually goes to another node next, and sending it
//! from this buffer avoids allocating a new frame.

use scios::limits::PAGE_BYTES;
use scios::memory::RegionSlice;

use crate::coherence::PageId;

#[derive(Debug, Default)]
pub(super) struct StagingBuffer {
    free_slots: Vec<RegionSlice>,
    staged: Vec<StagedPage>,
}

#[derive(Debug)]
struct StagedPage {
    page: PageId,
    slot: RegionSlice,
}

impl StagingBuffer {
    /// Divides `memory` into page-sized slots.
    pub(super) fn new(memory: &RegionSlice) -> Self {
        let slots = (0..memory.bytes() / PAGE_BYTES).map(|n| memory.part(n * PAGE_BYTES, PAGE_BYTES));
        Self { free_slots: slots.filter_map(Result::ok).collect(), staged: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.staged.is_empty()
    }

    /// Stages a page. Returns false if the caller must store it elsewhere.
    pub(super) fn put(&mut self, page: PageId, bytes: &[u8]) -> bool {
        let Some(slot) = self.free_slots.pop() else { return false };
        if slot.write_from(bytes).is_err() {
            self.free_slots.push(slot);
            return false;
        }
        self.staged.push(StagedPage { page, slot });
        true
    }

    pub(super) fn get(&self, page: PageId) -> Option<&RegionSlice> {
        self.staged.iter().find(|staged| staged.page == page).map(|staged| &staged.slot)
    }

    pub(super) fn pages(&self) -> Vec<PageId> {
        self.staged.iter().map(|staged| staged.page).collect()
    }

    /// Removes a page. The returned slice is valid until the next `put`.
    pub(super) fn take(&mut self, page: PageId) -> Option<RegionSlice> {
        let position = self.staged.iter().position(|staged| staged.page == page)?;
        let slot = self.staged.swap_remove(position).slot;
        self.free_slots.push(slot.clone());
        Some(slot)
    }
}
