//! An LRU list of frames that are still allocated although their page has left this node.
//!
//! An entry is only a hint. The page may have returned since, or may never have had a frame.

use std::collections::VecDeque;

use rustc_hash::FxHashMap;

use crate::coherence::PageId;

#[derive(Debug, Default)]
pub(super) struct SpareFrames {
    sequence: u64,
    /// Entries in insertion order. One is stale unless its sequence number matches `latest`.
    queue: VecDeque<(u64, PageId)>,
    latest: FxHashMap<PageId, u64>,
    has_grown: bool,
}

/// The queue is compacted when stale entries outnumber live ones by more than this.
const STALE_MAX: usize = 64;

impl SpareFrames {
    pub(super) fn len(&self) -> usize {
        self.latest.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = PageId> {
        self.latest.keys().copied()
    }

    pub(super) fn contains(&self, page: PageId) -> bool {
        self.latest.contains_key(&page)
    }

    pub(super) fn push(&mut self, page: PageId) {
        self.has_grown = true;
        self.sequence += 1;
        self.queue.push_back((self.sequence, page));
        self.latest.insert(page, self.sequence);
        if self.queue.len() > 2 * self.latest.len() + STALE_MAX {
            self.queue.retain(|(sequence, page)| self.latest.get(page) == Some(sequence));
        }
    }

    /// Returns whether a page was pushed since the previous call.
    pub(super) fn take_has_grown(&mut self) -> bool {
        std::mem::take(&mut self.has_grown)
    }

    /// Removes the oldest entry.
    pub(super) fn pop(&mut self) -> Option<PageId> {
        loop {
            let (sequence, page) = self.queue.pop_front()?;
            if self.latest.get(&page) == Some(&sequence) {
                self.latest.remove(&page);
                return Some(page);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coherence::SegmentId;

    #[test]
    fn pushing_a_page_again_moves_it_to_the_back() {
        let page = |index| PageId { segment: SegmentId(1), index };
        let mut spare = SpareFrames::default();
        for index in [1, 2, 3, 1] {
            spare.push(page(index));
        }
        assert_eq!(spare.len(), 3);
        assert_eq!([2, 3, 1].map(|index| Some(page(index))), [(); 3].map(|()| spare.pop()));
        assert_eq!((spare.pop(), spare.len()), (None, 0));
        for n in 0..10_000 {
            spare.push(page(n % 2));
        }
        assert!(spare.queue.len() <= 4 + STALE_MAX);
        assert_eq!([spare.pop(), spare.pop(), spare.pop()], [Some(page(0)), Some(page(1)), None]);
    }
}
