//! Collects the pages of one read from a snapshot.

use std::slice::IterMut;

use scios::limits::PAGE_BYTES;

use crate::coherence::PageId;
use crate::pager::error::SnapshotError;
use crate::pager::file::{Extent, PageMask, SpilledPage, inode_of};
use crate::pager::net::repair::PageBytes;

pub(crate) struct Batch<'a> {
    pages: Vec<(Extent, PageMask)>,
    /// The pages of one mask must be added in ascending order.
    last: Option<PageId>,
    free: IterMut<'a, [u8; PAGE_BYTES]>,
    /// The pages that `finish` still has to read, and at the same positions the places for their contents.
    spilled: Vec<SpilledPage>,
    gaps: Vec<&'a mut [u8]>,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(data: &'a mut [u8]) -> Self {
        let free = data.as_chunks_mut().0.iter_mut();
        Self { pages: Vec::new(), last: None, free, spilled: Vec::new(), gaps: Vec::new() }
    }

    pub(crate) fn room(&self) -> usize {
        self.free.len()
    }

    /// Adds a page, and returns the place for its contents. There must be room.
    pub(super) fn push(&mut self, page: PageId) -> &'a mut [u8] {
        let extent = Extent::of(page);
        match self.pages.last_mut() {
            Some((last, pages)) if *last == extent && Some(page) > self.last => {
                *pages = *pages | PageMask::of(page);
            }
            _ => self.pages.push((extent, PageMask::of(page))),
        }
        self.last = Some(page);
        self.free.next().map_or_default(|page| page.as_mut_slice())
    }

    pub(super) fn push_spilled(&mut self, spilled: SpilledPage) {
        let gap = self.push(spilled.page);
        self.spilled.push(spilled);
        self.gaps.push(gap);
    }

    /// Reads the spilled pages, and returns all pages. `repair` supplies the contents of damaged blocks. The
    /// caller must hold no shard lock.
    pub(crate) fn finish(
        self,
        repair: impl FnOnce(&[SpilledPage]) -> Option<Vec<Option<PageBytes>>>,
    ) -> Result<Vec<(Extent, PageMask)>, SnapshotError> {
        let mut contents = SpilledPage::read_all(&self.spilled);
        let mut damaged = Vec::new();
        let mut damaged_gaps = Vec::new();
        for (n, (spilled, gap)) in self.spilled.into_iter().zip(self.gaps).enumerate() {
            match contents.get(n) {
                Some(bytes) => gap.copy_from_slice(bytes),
                None => {
                    damaged.push(spilled);
                    damaged_gaps.push(gap);
                }
            }
        }
        let copies = repair(&damaged).ok_or(SnapshotError::MembershipEnded)?;
        for (n, gap) in damaged_gaps.into_iter().enumerate() {
            let copy = copies[n].as_ref().ok_or(SnapshotError::Poisoned(inode_of(damaged[n].page)))?;
            gap.copy_from_slice(copy.as_slice());
        }
        Ok(self.pages)
    }
}
