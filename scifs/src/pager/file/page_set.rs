//! Sets of pages of many files, as one bitmap per extent.

use std::collections::BTreeMap;
use std::ops::{BitAnd, BitOr, Not, Range, RangeInclusive};

use serde::{Deserialize, Serialize};

use super::segment::{generation_of, inode_of, segment};
use crate::coherence::limits::EXTENT_PAGES;
use crate::coherence::{PageId, SegmentId};

/// An extent of one generation of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Extent {
    pub inode: u64,
    pub generation: u32,
    pub index: u32,
}

impl Extent {
    pub fn first_page(self) -> u32 {
        self.index.wrapping_mul(EXTENT_PAGES)
    }

    pub(in crate::pager) fn of(page: PageId) -> Self {
        Self { inode: inode_of(page), generation: generation_of(page), index: page.extent().index }
    }

    pub(in crate::pager) fn page(self, offset: u32) -> PageId {
        PageId { segment: segment(self.inode, self.generation), index: self.first_page() + offset }
    }
}

/// Some pages of an extent, identified by their offsets in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageMask([u64; EXTENT_PAGES as usize / 64]);

impl PageMask {
    /// Returns the part of a range of file pages that lies in `extent`.
    pub fn of_range(extent: Extent, pages: Range<u64>) -> Self {
        Self(std::array::from_fn(|word| {
            let first = u64::from(extent.first_page()) + word as u64 * 64;
            let bits_below = |page: u64| !u64::MAX.unbounded_shl(page.saturating_sub(first).min(64) as u32);
            bits_below(pages.end) & !bits_below(pages.start)
        }))
    }

    pub(in crate::pager) fn of(page: PageId) -> Self {
        let mut mask = Self::default();
        mask.insert(page.index % EXTENT_PAGES);
        mask
    }

    pub fn is_empty(self) -> bool {
        self == Self::default()
    }

    pub fn len(self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub(in crate::pager) fn offsets(self) -> impl Iterator<Item = u32> {
        self.runs().flatten()
    }

    /// Iterates in order over the maximal runs of offsets.
    pub fn runs(self) -> impl Iterator<Item = Range<u32>> {
        let next_run = move |from| {
            let start = self.next_from(from)?;
            let end = (!self).next_from(start).unwrap_or(EXTENT_PAGES);
            Some(start..end)
        };
        std::iter::successors(next_run(0), move |run| next_run(run.end))
    }

    /// Returns the first offset in the mask that is at least `from`.
    fn next_from(self, from: u32) -> Option<u32> {
        (from / 64..EXTENT_PAGES / 64).find_map(|word| {
            let bits = self.0[word as usize] & u64::MAX << from.saturating_sub(word * 64);
            (bits != 0).then(|| word * 64 + bits.trailing_zeros())
        })
    }

    /// Removes and returns the first `count` pages, or all if there are fewer.
    pub(in crate::pager) fn take_first(&mut self, count: usize) -> Self {
        let mut first = Self::default();
        for offset in self.offsets().take(count) {
            first.insert(offset);
        }
        *self = *self & !first;
        first
    }

    fn insert(&mut self, offset: u32) {
        self.0[offset as usize / 64] |= 1 << (offset % 64);
    }

    fn contains(&self, offset: u32) -> bool {
        self.0[offset as usize / 64] & 1 << (offset % 64) != 0
    }
}

impl BitAnd for PageMask {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] & other.0[word]))
    }
}

impl BitOr for PageMask {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] | other.0[word]))
    }
}

impl Not for PageMask {
    type Output = Self;

    fn not(self) -> Self {
        Self(self.0.map(|word| !word))
    }
}

/// A set of pages. It stores no empty mask.
#[derive(Clone, Debug, Default)]
pub(in crate::pager) struct PageSet(BTreeMap<Extent, PageMask>);

impl PageSet {
    pub(in crate::pager) fn insert(&mut self, page: PageId) {
        self.0.entry(Extent::of(page)).or_default().insert(page.index % EXTENT_PAGES);
    }

    pub(in crate::pager) fn contains(&self, page: PageId) -> bool {
        self.0.get(&Extent::of(page)).is_some_and(|mask| mask.contains(page.index % EXTENT_PAGES))
    }

    pub(in crate::pager) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::pager) fn get(&self, extent: Extent) -> PageMask {
        self.0.get(&extent).copied().unwrap_or_default()
    }

    /// Removes pages, and returns those that were present.
    pub(in crate::pager) fn remove(&mut self, extent: Extent, pages: PageMask) -> PageMask {
        let before = self.0.remove(&extent).unwrap_or_default();
        let left = before & !pages;
        if !left.is_empty() {
            self.0.insert(extent, left);
        }
        before & pages
    }

    pub(in crate::pager) fn remove_segments(&mut self, segments: &RangeInclusive<SegmentId>) {
        let extents = extents_of(segments);
        while let Some((&extent, _)) = self.0.range(extents.clone()).next() {
            self.0.remove(&extent);
        }
    }

    pub(in crate::pager) fn extents(&self) -> impl Iterator<Item = (Extent, PageMask)> {
        self.0.iter().map(|(extent, mask)| (*extent, *mask))
    }

    pub(in crate::pager) fn pages_in(
        &self,
        segments: &RangeInclusive<SegmentId>,
    ) -> impl Iterator<Item = PageId> {
        let extents = self.0.range(extents_of(segments));
        extents.flat_map(|(extent, mask)| mask.offsets().map(|offset| extent.page(offset)))
    }

    /// Estimates the heap memory. The nodes of the tree are half full.
    pub(in crate::pager) fn heap_bytes(&self) -> usize {
        2 * self.0.len() * size_of::<(Extent, PageMask)>()
    }
}

fn extents_of(segments: &RangeInclusive<SegmentId>) -> RangeInclusive<Extent> {
    let pages = super::pages_of(segments);
    Extent::of(*pages.start())..=Extent::of(*pages.end())
}

/// Collects pages in ascending order, with one tree operation per extent.
impl FromIterator<PageId> for PageSet {
    fn from_iter<I: IntoIterator<Item = PageId>>(pages: I) -> Self {
        let mut extents = Vec::<(Extent, PageMask)>::new();
        for page in pages {
            match extents.last_mut() {
                Some((last, mask)) if *last == Extent::of(page) => mask.insert(page.index % EXTENT_PAGES),
                _ => extents.push((Extent::of(page), PageMask::of(page))),
            }
        }
        Self(extents.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mask_is_clipped_to_its_extent_and_splits_into_runs() {
        let extent = Extent { inode: 7, generation: 0, index: 1 };
        let of = |pages| PageMask::of_range(extent, pages);
        let mut mask = of(3..515) | of(575..641) | of(1023..u64::MAX);
        assert_eq!(mask.runs().collect::<Vec<_>>(), [0..3, 63..129, 511..512]);
        assert_eq!(mask.take_first(5).runs().collect::<Vec<_>>(), [0..3, 63..65]);
        assert_eq!((mask.len(), of(0..512).is_empty(), of(0..1024).len()), (65, true, 512));
    }
}
