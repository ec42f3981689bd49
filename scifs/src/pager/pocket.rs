//! Pages that were taken from programs. That takes a page's frame out of the file; its bytes are kept here until it is known where
//! they go. Mostly to another node, which then costs no new frame to send them from.

use scios::limits::PAGE_BYTES;
use scios::memory::RegionSlice;

use crate::coherence::PageId;

#[derive(Debug, Default)]
pub(super) struct Pocket {
    empty: Vec<RegionSlice>,
    pages: Vec<(PageId, RegionSlice)>,
}

impl Pocket {
    /// With room for as many pages as fit into `memory`.
    pub(super) fn new(memory: &RegionSlice) -> Self {
        let rooms = (0..memory.bytes() / PAGE_BYTES).map(|n| memory.part(n * PAGE_BYTES, PAGE_BYTES));
        Self { empty: rooms.filter_map(Result::ok).collect(), pages: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// False when there is no room.
    pub(super) fn put(&mut self, page: PageId, bytes: &[u8]) -> bool {
        let Some(room) = self.empty.pop() else { return false };
        let put = room.write_from(bytes).is_ok();
        self.pages.push((page, room));
        put
    }

    pub(super) fn get(&self, page: PageId) -> Option<&RegionSlice> {
        self.pages.iter().find(|(kept, _)| *kept == page).map(|(_, bytes)| bytes)
    }

    pub(super) fn pages(&self) -> impl Iterator<Item = PageId> {
        self.pages.iter().map(|(page, _)| *page)
    }

    /// Forgets a page; its bytes are good until the next `put`.
    pub(super) fn take(&mut self, page: PageId) -> Option<RegionSlice> {
        let at = self.pages.iter().position(|(kept, _)| *kept == page)?;
        let (_, bytes) = self.pages.swap_remove(at);
        self.empty.push(bytes.clone());
        Some(bytes)
    }

    pub(super) fn clear(&mut self) {
        self.empty.extend(self.pages.drain(..).map(|(_, room)| room));
    }
}
