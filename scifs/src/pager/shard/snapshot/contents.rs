//! The pages that a snapshot has in one shard, and the old contents of those that have changed since.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use scios::limits::PAGE_BYTES;
use scios::memory::SpillBlock;

use super::history::{SnapshotId, WriteHistory};
use crate::coherence::{Engine, PageId, PageView, SegmentId};
use crate::pager::error::SnapshotError;
use crate::pager::file::{Extent, PageMask, PageSet};

/// The old contents of a frame, or the reason why it could not be read.
pub(super) type FrameCopy = Result<Box<[u8]>, SnapshotError>;

#[derive(Default)]
pub(super) struct Contents {
    base: Option<SnapshotId>,
    /// Whether `pages` has been computed. That is put off until just before the shard next changes, so that
    /// writers need not wait for a scan of all pages.
    is_scanned: bool,
    /// Whether pages that arrive may be newer than the snapshot.
    is_sealed: bool,
    pages: Inventory,
    /// An unread page is in at most one of these maps. They are separate so that the copies, which take up
    /// memory, can be read first.
    copies: BTreeMap<PageId, FrameCopy>,
    blocks: BTreeMap<PageId, Arc<SpillBlock>>,
}

#[derive(Default)]
pub(crate) struct Inventory {
    /// The pages of the snapshot that may still be read.
    pub(crate) unread: PageSet,
    /// The pages that this node has written between the base and the snapshot.
    pub(crate) changed: PageSet,
    /// The pages of the snapshot that never had a writer. They are holes that this node has merely read.
    pub(crate) holes: PageSet,
}

/// The old contents of a page.
pub(super) enum Preserved {
    Copy(FrameCopy),
    /// Keeping the block of a spilled page takes the place of a copy.
    Block(Arc<SpillBlock>),
}

impl Contents {
    pub(super) fn new(base: Option<SnapshotId>) -> Self {
        Self { base, ..Self::default() }
    }

    /// Finds the pages of the snapshot, unless that has been done. Must be called before the engine changes.
    pub(super) fn scan(&mut self, engine: Option<&Engine>, history: &WriteHistory) {
        if self.is_scanned {
            return;
        }
        self.is_scanned = true;
        if let Some(base) = self.base
            && let Some(written) = history.written_since(base)
        {
            self.pages.changed = written.clone();
        }
        let Some(engine) = engine else { return };
        let mut held = Vec::new();
        for view in engine.pages() {
            // The recipient of a transfer may have written the page since.
            if !view.state.has_frame() || view.state.is_in_transfer() {
                continue;
            }
            held.push(view.page);
            if is_hole(&view) {
                self.pages.holes.insert(view.page);
            }
        }
        self.pages.unread = held.into_iter().collect();
    }

    /// Adds a page that has arrived, unless it may be newer than the snapshot.
    pub(super) fn on_arrived(&mut self, view: &PageView<'_>) {
        if self.is_sealed || !view.state.has_frame() {
            return;
        }
        self.pages.unread.insert(view.page);
        if is_hole(view) {
            self.pages.holes.insert(view.page);
        }
    }

    pub(super) fn seal(&mut self) {
        self.is_sealed = true;
    }

    /// Returns the pages. Only the first call reports the changed ones and the holes.
    pub(super) fn take_inventory(&mut self) -> Inventory {
        let unread = self.pages.unread.clone();
        std::mem::replace(&mut self.pages, Inventory { unread, ..Inventory::default() })
    }

    pub(super) fn unread_in(&self, segments: &RangeInclusive<SegmentId>) -> impl Iterator<Item = PageId> {
        self.pages.unread.pages_in(segments)
    }

    /// Returns whether the snapshot still has to read a page from its present frame or block.
    pub(super) fn needs(&self, page: PageId) -> bool {
        self.pages.unread.contains(page)
            && !self.copies.contains_key(&page)
            && !self.blocks.contains_key(&page)
    }

    pub(super) fn preserve(&mut self, page: PageId, preserved: Preserved) {
        debug_assert!(self.needs(page), "{page:?} was read or preserved before");
        match preserved {
            Preserved::Copy(copy) => drop(self.copies.insert(page, copy)),
            Preserved::Block(block) => drop(self.blocks.insert(page, block)),
        }
    }

    pub(super) fn has_copies(&self) -> bool {
        !self.copies.is_empty()
    }

    pub(super) fn unread(&self, extent: Extent) -> PageMask {
        self.pages.unread.get(extent)
    }

    /// Marks pages as read, and returns those that were not. The caller must `take_preserved` each.
    pub(super) fn mark_read(&mut self, extent: Extent, pages: PageMask) -> PageMask {
        self.pages.unread.remove(extent, pages)
    }

    pub(super) fn take_preserved(&mut self, page: PageId) -> Option<Preserved> {
        match self.copies.remove(&page) {
            Some(copy) => Some(Preserved::Copy(copy)),
            None => self.blocks.remove(&page).map(Preserved::Block),
        }
    }

    /// Removes pages that will not be read.
    pub(super) fn skip(&mut self, extent: Extent, pages: PageMask) {
        let skipped = self.mark_read(extent, pages);
        if self.copies.is_empty() && self.blocks.is_empty() {
            return;
        }
        for offset in skipped.offsets() {
            self.take_preserved(extent.page(offset));
        }
    }

    /// Removes the first copied page, and marks it as read.
    pub(super) fn take_first_copy(&mut self) -> Option<(PageId, FrameCopy)> {
        let (page, copy) = self.copies.pop_first()?;
        self.mark_read(Extent::of(page), PageMask::of(page));
        Some((page, copy))
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.pages.unread.heap_bytes()
            + self.pages.changed.heap_bytes()
            + self.pages.holes.heap_bytes()
            + self.copies.len() * PAGE_BYTES
            + 2 * self.blocks.len() * size_of::<(PageId, Arc<SpillBlock>)>()
    }
}

fn is_hole(view: &PageView<'_>) -> bool {
    view.was_written() == Some(false)
}
