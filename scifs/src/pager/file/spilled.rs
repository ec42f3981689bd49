//! Records which pages of a file are in the spill file.
//!
//! A frame of such a page, which a request may have reserved, does not have its contents.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use scios::limits::PAGE_BYTES;
use scios::memory::{SpillBlock, SpillBuffer};

use super::segment::{generation_of, segment};
use super::sparse_map::SparseMap;
use crate::coherence::PageId;
use crate::namespace::Layout;

/// A page and the block that has its contents.
#[derive(Clone)]
pub(crate) struct SpilledPage {
    pub(crate) page: PageId,
    pub(crate) block: Arc<SpillBlock>,
}

/// The contents of several blocks.
pub(crate) struct BlockContents {
    buffer: SpillBuffer,
    is_intact: Vec<bool>,
}

impl SpilledPage {
    /// Reads the blocks of some pages. Blocks, so the caller must hold no shard lock.
    pub(crate) fn read_all(pages: &[Self]) -> BlockContents {
        let blocks: Vec<&SpillBlock> = pages.iter().map(|spilled| &*spilled.block).collect();
        let (buffer, is_intact) = SpillBlock::read_all(&blocks);
        BlockContents { buffer, is_intact }
    }
}

impl BlockContents {
    /// Returns the contents of the `n`th block, unless it is damaged.
    pub(crate) fn get(&mut self, n: usize) -> Option<&[u8; PAGE_BYTES]> {
        if self.is_intact[n] { Some(&self.buffer.pages()[n]) } else { None }
    }
}

#[derive(Default)]
pub(in crate::pager) struct SpilledPages(SparseMap<Key, Arc<SpillBlock>>);

/// Sorts by index first, so that a truncation finds all generations of a range together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    index: u32,
    generation: u32,
}

impl Key {
    fn of(page: PageId) -> Self {
        Self { index: page.index, generation: generation_of(page) }
    }
}

impl SpilledPages {
    pub(in crate::pager) fn count(&self) -> usize {
        self.0.len()
    }

    pub(in crate::pager) fn get(&self, page: PageId) -> Option<Arc<SpillBlock>> {
        self.0.get(&Key::of(page))
    }

    /// Returns up to `count` pages that follow `previous`, or the first ones. `inode` is that of this file.
    pub(in crate::pager) fn after(
        &self,
        inode: u64,
        previous: Option<PageId>,
        count: usize,
    ) -> Vec<SpilledPage> {
        let start = previous.map_or(Bound::Unbounded, |page| Bound::Excluded(Key::of(page)));
        self.0.read(|blocks| {
            let mut pages = Vec::new();
            for (key, block) in blocks.range((start, Bound::Unbounded)).take(count) {
                let page = PageId { segment: segment(inode, key.generation), index: key.index };
                pages.push(SpilledPage { page, block: Arc::clone(block) });
            }
            pages
        })
    }

    pub(in crate::pager) fn insert(&self, page: PageId, block: Arc<SpillBlock>) {
        self.0.insert(Key::of(page), block);
    }

    pub(in crate::pager) fn remove(&self, page: PageId) {
        self.0.remove(&Key::of(page));
    }

    /// Removes the pages at some indexes that `layout` has made stale.
    pub(super) fn remove_stale(&self, indexes: RangeInclusive<u32>, layout: &Layout) {
        let first = Key { index: *indexes.start(), generation: 0 };
        let last = Key { index: *indexes.end(), generation: u32::MAX };
        let is_stale = |key: &Key, _: &mut _| key.generation < layout.generation(key.index);
        self.0.change(|blocks| {
            for stale in blocks.extract_if(first..=last, is_stale) {
                drop(stale);
            }
        });
    }

    pub(super) fn clear(&self) {
        self.0.change(BTreeMap::clear);
    }
}
