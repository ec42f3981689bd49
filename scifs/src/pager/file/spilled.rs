//! Records which pages of a file are in the spill file.
//!
//! A frame of such a page, which a request may have reserved, does not have its contents.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use scios::memory::SpillBlock;

use super::layout::{generation_of, segment};
use crate::coherence::PageId;
use crate::namespace::Layout;

/// Blocks by page index and generation.
type Blocks = BTreeMap<(u32, u32), Arc<SpillBlock>>;

#[derive(Default)]
pub(in crate::pager) struct SpilledPages {
    /// Lets lookups skip the lock in the common case.
    count: AtomicUsize,
    blocks: Mutex<Blocks>,
}

impl SpilledPages {
    pub(in crate::pager) fn count(&self) -> usize {
        self.count.load(Ordering::Acquire)
    }

    pub(in crate::pager) fn get(&self, page: PageId) -> Option<Arc<SpillBlock>> {
        (self.count() > 0).then(|| self.blocks.lock().get(&key(page)).cloned()).flatten()
    }

    /// Returns up to `count` pages that follow `previous`, or the first ones. `inode` is that of this file.
    pub(in crate::pager) fn after(
        &self,
        inode: u64,
        previous: Option<PageId>,
        count: usize,
    ) -> Vec<(PageId, Arc<SpillBlock>)> {
        let start = previous.map_or(Bound::Unbounded, |page| Bound::Excluded(key(page)));
        let entry = |(&(index, generation), block)| {
            (PageId { segment: segment(inode, generation), index }, Arc::clone(block))
        };
        self.blocks.lock().range((start, Bound::Unbounded)).take(count).map(entry).collect()
    }

    pub(in crate::pager) fn insert(&self, page: PageId, block: Arc<SpillBlock>) {
        self.change(|blocks| drop(blocks.insert(key(page), block)));
    }

    pub(in crate::pager) fn remove(&self, page: PageId) {
        if self.count() > 0 {
            self.change(|blocks| drop(blocks.remove(&key(page))));
        }
    }

    /// Removes the pages in an inclusive range that `layout` has made stale.
    pub(super) fn remove_stale(&self, (first, last): (u32, u32), layout: &Layout) {
        let is_stale = |&(index, generation): &(u32, u32), _: &mut _| generation < layout.generation(index);
        self.change(|blocks| blocks.extract_if((first, 0)..=(last, u32::MAX), is_stale).for_each(drop));
    }

    pub(super) fn clear(&self) {
        self.change(Blocks::clear);
    }

    fn change(&self, change: impl FnOnce(&mut Blocks)) {
        let mut blocks = self.blocks.lock();
        change(&mut blocks);
        self.count.store(blocks.len(), Ordering::Release);
    }
}

fn key(page: PageId) -> (u32, u32) {
    (page.index, generation_of(page))
}
