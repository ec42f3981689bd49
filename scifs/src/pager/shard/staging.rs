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
    pages: Vec<(PageId, RegionSlice)>,
}

impl StagingBuffer {
    /// Divides `memory` into page-sized slots.
    pub(super) fn new(memory: &RegionSlice) -> Self {
        let slots = (0..memory.bytes() / PAGE_BYTES).map(|n| memory.part(n * PAGE_BYTES, PAGE_BYTES));
        Self { free_slots: slots.filter_map(Result::ok).collect(), pages: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// Stages a page. Returns false if the buffer is full.
    pub(super) fn put(&mut self, page: PageId, bytes: &[u8]) -> bool {
        let Some(slot) = self.free_slots.pop() else { return false };
        let put = slot.write_from(bytes).is_ok();
        self.pages.push((page, slot));
        put
    }

    pub(super) fn get(&self, page: PageId) -> Option<&RegionSlice> {
        self.pages.iter().find(|(staged, _)| *staged == page).map(|(_, bytes)| bytes)
    }

    pub(super) fn pages(&self) -> impl Iterator<Item = PageId> {
        self.pages.iter().map(|(page, _)| *page)
    }

    /// Removes a page. The returned slice is valid until the next `put`.
    pub(super) fn take(&mut self, page: PageId) -> Option<RegionSlice> {
        let at = self.pages.iter().position(|(staged, _)| *staged == page)?;
        let (_, bytes) = self.pages.swap_remove(at);
        self.free_slots.push(bytes.clone());
        Some(bytes)
    }
}
