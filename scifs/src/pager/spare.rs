//! Frames without a page, oldest first: each page once, as of when it went last. Pure.

use std::collections::VecDeque;

use rustc_hash::FxHashMap;

use crate::coherence::PageId;

#[derive(Debug, Default)]
pub(super) struct Spare {
    turn: u64,
    /// When each page went, and also when it went before, for as long as that isn't too much.
    went: VecDeque<(u64, PageId)>,
    last: FxHashMap<PageId, u64>,
}

/// So many times are kept that don't count any more, beside as many as do.
const STALE_MAX: usize = 64;

impl Spare {
    pub(super) fn len(&self) -> usize {
        self.last.len()
    }

    pub(super) fn push(&mut self, page: PageId) {
        self.turn += 1;
        self.went.push_back((self.turn, page));
        self.last.insert(page, self.turn);
        if self.went.len() > 2 * self.last.len() + STALE_MAX {
            self.went.retain(|(turn, page)| self.last.get(page) == Some(turn));
        }
    }

    /// The one that has been here for longest.
    pub(super) fn pop(&mut self) -> Option<PageId> {
        loop {
            let (turn, page) = self.went.pop_front()?;
            if self.last.get(&page) == Some(&turn) {
                self.last.remove(&page);
                return Some(page);
            }
        }
    }

    pub(super) fn clear(&mut self) {
        self.went.clear();
        self.last.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coherence::SegmentId;

    #[test]
    fn a_page_that_went_again_is_the_youngest_and_counts_once() {
        let page = |index| PageId { segment: SegmentId(1), index };
        let mut spare = Spare::default();
        [1, 2, 3, 1].map(page).into_iter().for_each(|page| spare.push(page));
        assert_eq!(spare.len(), 3);
        assert_eq!([2, 3, 1].map(|index| Some(page(index))), [(); 3].map(|()| spare.pop()));
        assert_eq!((spare.pop(), spare.len()), (None, 0));
        (0..10_000).for_each(|n| spare.push(page(n % 2)));
        assert!(spare.went.len() <= 4 + STALE_MAX);
        assert_eq!([spare.pop(), spare.pop(), spare.pop()], [Some(page(0)), Some(page(1)), None]);
    }
}
