//! The pages of a lazy file that this node treats as strict, because processes use atomic instructions on
//! them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::pager::limits::PINNED_RANGES_MAX;

/// Maps the first page of each range to its last. The ranges neither overlap nor touch.
#[derive(Debug, Default)]
pub(crate) struct Pins(BTreeMap<u32, u32>);

impl Pins {
    pub(super) fn contains(&self, pages: &RangeInclusive<u32>) -> bool {
        self.0.range(..=pages.start()).next_back().is_some_and(|(_, last)| last >= pages.end())
    }

    /// Adds a range. With too many ranges it also pins the gap before it, which only costs performance.
    /// Returns the range including that gap.
    pub(super) fn insert(&mut self, pages: RangeInclusive<u32>) -> RangeInclusive<u32> {
        let (mut first, mut last) = pages.into_inner();
        let previous = self.0.range(..=first).next_back().map(|(start, end)| (*start, *end));
        match previous {
            _ if self.0.len() < PINNED_RANGES_MAX => {}
            Some((_, end)) => first = first.min(end),
            None => last = last.max(self.0.keys().next().copied().unwrap_or(last)),
        }
        let added = first..=last;
        if let Some((start, _)) = previous.filter(|(_, end)| end.saturating_add(1) >= first) {
            first = start;
        }
        let merged = self.0.extract_if(first..=last.saturating_add(1), |_, _| true);
        last = merged.fold(last, |last, (_, end)| last.max(end));
        self.0.insert(first, last);
        added
    }

    /// Returns whether `first` is pinned, and how many of the `pages` from there on are alike.
    pub(super) fn run(&self, first: u32, pages: u32) -> (bool, u32) {
        match self.0.range(..=first).next_back().filter(|(_, last)| **last >= first) {
            Some((_, last)) => (true, pages.min((last - first).saturating_add(1))),
            None => (false, self.0.range(first..).next().map_or(pages, |(next, _)| pages.min(next - first))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_merge_and_split_runs() {
        let mut pins = Pins::default();
        [10..=12, 20..=20, 13..=14, 30..=u32::MAX, 19..=25]
            .into_iter()
            .for_each(|range| _ = pins.insert(range));
        assert_eq!(pins.0.iter().collect::<Vec<_>>(), [(&10, &14), (&19, &25), (&30, &u32::MAX)]);
        assert!(pins.contains(&(11..=14)) && !pins.contains(&(11..=15)) && !pins.contains(&(0..=0)));
        let runs = [0, 12, 15, 40].map(|first| pins.run(first, 64));
        assert_eq!(runs, [(false, 10), (true, 3), (false, 4), (true, 64)]);
    }

    #[test]
    fn the_number_of_ranges_is_bounded() {
        let mut pins = Pins::default();
        let pages = || (5..5 + 2 * PINNED_RANGES_MAX as u32).chain([1]).map(|n| 2 * n..=2 * n);
        pages().for_each(|page| _ = pins.insert(page));
        assert_eq!(pins.0.len(), PINNED_RANGES_MAX);
        assert!(pages().all(|page| pins.contains(&page)));
    }
}
