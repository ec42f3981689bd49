//! The pages of a lazy file that this node treats as strict, because processes use atomic instructions on
//! them.

use std::ops::RangeInclusive;

use rangemap::RangeInclusiveSet;

use crate::pager::limits::PINNED_RANGES_MAX;

#[derive(Debug, Default)]
pub(crate) struct Pins(RangeInclusiveSet<u32>);

/// Consecutive pages that are all pinned or all unpinned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PinRun {
    pub(crate) is_pinned: bool,
    pub(crate) pages: u32,
}

impl Pins {
    pub(super) fn contains(&self, pages: &RangeInclusive<u32>) -> bool {
        self.0.get(pages.start()).is_some_and(|range| range.end() >= pages.end())
    }

    /// Adds a range. Returns the pages that are pinned as a result, which may be more.
    pub(super) fn insert(&mut self, pages: RangeInclusive<u32>) -> RangeInclusive<u32> {
        let (mut first, mut last) = pages.into_inner();
        if self.0.len() >= PINNED_RANGES_MAX {
            // Also pin the gap to a neighbour, so that the ranges merge. That only costs performance.
            if let Some(previous) = self.0.overlapping(0..=first).next_back() {
                first = first.min(*previous.end());
            } else if let Some(next) = self.0.first() {
                last = last.max(*next.start());
            }
        }
        self.0.insert(first..=last);
        first..=last
    }

    /// Returns the longest run of at most `pages_max` pages that starts at `first`.
    pub(super) fn run(&self, first: u32, pages_max: u32) -> PinRun {
        if let Some(range) = self.0.get(&first) {
            return PinRun { is_pinned: true, pages: pages_max.min((range.end() - first).saturating_add(1)) };
        }
        let gap = self.0.overlapping(first..=u32::MAX).next().map_or(u32::MAX, |next| next.start() - first);
        PinRun { is_pinned: false, pages: pages_max.min(gap) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_merge_and_split_runs() {
        let mut pins = Pins::default();
        for range in [10..=12, 20..=20, 13..=14, 30..=u32::MAX, 19..=25] {
            pins.insert(range);
        }
        assert_eq!(pins.0.iter().cloned().collect::<Vec<_>>(), [10..=14, 19..=25, 30..=u32::MAX]);
        assert!(pins.contains(&(11..=14)) && !pins.contains(&(11..=15)) && !pins.contains(&(0..=0)));
        let runs = [0, 12, 15, 40].map(|first| pins.run(first, 64)).map(|run| (run.is_pinned, run.pages));
        assert_eq!(runs, [(false, 10), (true, 3), (false, 4), (true, 64)]);
    }

    #[test]
    fn the_number_of_ranges_is_bounded() {
        let mut pins = Pins::default();
        let pages = || (5..5 + 2 * PINNED_RANGES_MAX as u32).chain([1]).map(|n| 2 * n..=2 * n);
        for page in pages() {
            pins.insert(page);
        }
        assert_eq!(pins.0.len(), PINNED_RANGES_MAX);
        assert!(pages().all(|page| pins.contains(&page)));
    }
}
