//! An interval map from a process's virtual addresses to file pages.

use std::ops::Range;

use rangemap::RangeMap;
use scios::limits::PAGE_BYTES;

use crate::vm::uffd::Span;

const PAGE: u64 = PAGE_BYTES as u64;

/// Consecutive pages of one file. All parts of a split range keep the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mapping {
    inode: u64,
    /// The address of `first_page`. It also keeps neighbouring mappings from being merged into one range.
    start: u64,
    first_page: u32,
}

impl Mapping {
    fn page(&self, address: u64) -> u32 {
        self.first_page.saturating_add(((address - self.start) / PAGE) as u32)
    }
}

/// The file page mapped at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FilePage {
    pub(crate) inode: u64,
    pub(crate) page: u32,
    /// Pages remaining in the range, including this one.
    pub(crate) pages: u32,
    pub(crate) pages_before: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ranges(RangeMap<u64, Mapping>);

impl Ranges {
    /// Inserts a page-aligned range, replacing whatever it overlaps.
    pub(super) fn insert(&mut self, start: u64, bytes: u64, inode: u64, first_page: u32) {
        let Some(end) = start.checked_add(bytes).filter(|end| *end > start) else { return };
        self.0.insert(start..end, Mapping { inode, start, first_page });
    }

    /// Removes an address range. Returns the inodes that are no longer mapped at all.
    pub(super) fn remove(&mut self, start: u64, end: u64) -> Vec<u64> {
        let mut gone: Vec<u64> =
            self.take(start, end).into_iter().map(|(_, mapping)| mapping.inode).collect();
        gone.sort_unstable();
        gone.dedup();
        gone.retain(|inode| !self.has(*inode));
        gone
    }

    /// Moves a range as mremap does. Returns the inodes whose last mapping it replaced.
    pub(super) fn relocate(&mut self, from: u64, to: u64, bytes: u64) -> Vec<u64> {
        let Some((end, to_end)) = from.checked_add(bytes).zip(to.checked_add(bytes)) else {
            return Vec::new();
        };
        let taken = self.take(from, end);
        let gone = self.remove(to, to_end);
        for (range, mapping) in taken {
            let start = range.start - from + to;
            let moved = Mapping { start, first_page: mapping.page(range.start), ..mapping };
            self.0.insert(start..range.end - from + to, moved);
        }
        gone
    }

    fn take(&mut self, start: u64, end: u64) -> Vec<(Range<u64>, Mapping)> {
        if start >= end {
            // `mremap` with an old size of 0 duplicates the mapping, and the event omits the new length.
            return Vec::new();
        }
        let clip = |range: &Range<u64>| range.start.max(start)..range.end.min(end);
        let taken = self.0.overlapping(start..end).map(|(range, mapping)| (clip(range), *mapping)).collect();
        self.0.remove(start..end);
        taken
    }

    pub(super) fn find(&self, address: u64) -> Option<FilePage> {
        let (range, mapping) = self.0.get_key_value(&address)?;
        let pages = u32::try_from((range.end - address) / PAGE).unwrap_or(u32::MAX);
        let page = mapping.page(address);
        Some(FilePage { inode: mapping.inode, page, pages, pages_before: page - mapping.page(range.start) })
    }

    /// Extends the range that ends at `address` by one page. Returns false if there is none.
    pub(super) fn extend(&mut self, address: u64) -> bool {
        match self.0.get(&address.saturating_sub(1)) {
            Some(&mapping) if !self.0.contains_key(&address) => {
                self.0.insert(address..address + PAGE, mapping);
                true
            }
            _ => false,
        }
    }

    /// Returns the gap between known ranges that contains `address`. It is empty if the address is known.
    pub(super) fn gap(&self, address: u64) -> Range<u64> {
        let before = self.0.overlapping(0..address + 1).next_back().map_or(0, |(range, _)| range.end);
        before..self.0.overlapping(address..u64::MAX).next().map_or(u64::MAX, |(range, _)| range.start)
    }

    pub(super) fn has(&self, inode: u64) -> bool {
        self.inodes().any(|mapped| mapped == inode)
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn inodes(&self) -> impl Iterator<Item = u64> {
        self.0.iter().map(|(_, mapping)| mapping.inode)
    }

    /// Returns the addresses of every mapping of these pages.
    pub(super) fn addresses(&self, inode: u64, first: u32, pages: u32) -> impl Iterator<Item = Span> {
        let wanted = u64::from(first)..u64::from(first) + u64::from(pages);
        let all = self.0.iter().filter(move |(_, mapping)| mapping.inode == inode);
        all.filter_map(move |(range, mapping)| {
            let base = u64::from(mapping.page(range.start));
            let from = wanted.start.max(base);
            let until = wanted.end.min(base + (range.end - range.start) / PAGE);
            let pages = until.checked_sub(from).filter(|pages| *pages > 0)?;
            Some(Span { start: range.start + (from - base) * PAGE, bytes: pages * PAGE })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ranges: &Ranges, page: u64) -> Option<(u64, u32)> {
        ranges.find(page * PAGE).map(|location| (location.inode, location.page))
    }

    fn ranges_of(parts: &[(u64, u64, u64, u32)]) -> Ranges {
        let mut ranges = Ranges::default();
        for (start, pages, inode, page) in parts {
            ranges.insert(start * PAGE, pages * PAGE, *inode, *page);
        }
        ranges
    }

    #[test]
    fn removing_the_middle_splits_a_range() {
        let mut ranges = ranges_of(&[(10, 10, 7, 100)]);
        assert!(ranges.remove(13 * PAGE, 15 * PAGE).is_empty());
        let found: Vec<_> = (9..21).map(|page| at(&ranges, page).map(|(_, page)| page)).collect();
        let expected = [
            None,
            Some(100),
            Some(101),
            Some(102),
            None,
            None,
            Some(105),
            Some(106),
            Some(107),
            Some(108),
            Some(109),
            None,
        ];
        assert_eq!(found, expected);
        assert_eq!(ranges.remove(0, u64::MAX), [7]);
        assert_eq!(ranges, Ranges::default());
    }

    #[test]
    fn insert_replaces_overlapping_ranges() {
        let ranges = ranges_of(&[(10, 10, 7, 0), (12, 2, 8, 5), (0, 11, 9, 0)]);
        assert_eq!(at(&ranges, 10), Some((9, 10)));
        assert_eq!(at(&ranges, 11), Some((7, 1)));
        assert_eq!(at(&ranges, 13), Some((8, 6)));
        assert_eq!(at(&ranges, 14), Some((7, 4)));
    }

    #[test]
    fn relocate_preserves_offsets_and_replaces_the_destination() {
        let mut ranges = ranges_of(&[(10, 4, 7, 0), (14, 2, 8, 0), (50, 3, 9, 0)]);
        assert_eq!(ranges.relocate(12 * PAGE, 50 * PAGE, 3 * PAGE), [9]);
        assert_eq!(at(&ranges, 12), None);
        assert_eq!(at(&ranges, 51), Some((7, 3)));
        assert_eq!(at(&ranges, 52), Some((8, 0)));
        assert_eq!(at(&ranges, 15), Some((8, 1)));
    }

    /// An empty range at the destination would make faults there retry forever.
    #[test]
    fn zero_length_relocate_changes_nothing() {
        let mut ranges = ranges_of(&[(10, 4, 7, 0)]);
        assert!(ranges.relocate(12 * PAGE, 50 * PAGE, 0).is_empty());
        assert_eq!(ranges, ranges_of(&[(10, 4, 7, 0)]));
    }

    #[test]
    fn an_extension_joins_its_range_but_not_the_next_mapping() {
        let mut ranges = ranges_of(&[(10, 4, 7, 0), (15, 2, 7, 5)]);
        assert!(ranges.extend(14 * PAGE));
        assert_eq!(ranges.find(14 * PAGE), Some(FilePage { inode: 7, page: 4, pages: 1, pages_before: 4 }));
        assert!(!ranges.extend(15 * PAGE) && !ranges.extend(18 * PAGE));
        assert!(ranges.gap(15 * PAGE).is_empty());
    }

    #[test]
    fn all_mappings_of_a_page_are_found() {
        let ranges = ranges_of(&[(10, 4, 7, 2), (30, 8, 7, 0), (50, 8, 8, 0)]);
        let addresses: Vec<_> = ranges.addresses(7, 3, 4).map(|span| (span.start, span.bytes)).collect();
        assert_eq!(addresses, [(11 * PAGE, 3 * PAGE), (33 * PAGE, 4 * PAGE)]);
        assert_eq!(ranges.addresses(7, 8, 4).count(), 0);
        assert_eq!(ranges.gap(40 * PAGE), 38 * PAGE..50 * PAGE);
    }

    #[test]
    fn empty_and_overflowing_ranges_are_ignored() {
        let mut ranges = ranges_of(&[(10, 4, 7, 2)]);
        ranges.insert(u64::MAX - PAGE + 1, 2 * PAGE, 9, 0);
        ranges.insert(0, 0, 9, 0);
        assert!(ranges.relocate(u64::MAX - PAGE, 0, 2 * PAGE).is_empty());
        assert_eq!(ranges, ranges_of(&[(10, 4, 7, 2)]));
    }
}
