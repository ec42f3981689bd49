//! An ordered map keyed by page, in which consecutive pages with equal values share one record.
//!
//! An extent whose pages all have the same history therefore costs one record. Changing a page splits it off
//! its record, and [`PageMap::merge_changed`] joins it to its neighbours again if they are equal. How the
//! pages are divided into records is invisible to all methods except [`PageMap::uniform_pages`].

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::ops::{Bound, Range, RangeBounds};

use smallvec::SmallVec;

use super::btree::btree_bytes;
use super::ids::{ExtentId, PageId, SegmentId, Segments};
use super::limits::EXTENT_PAGES;

/// Mirrors the API and iteration order of `BTreeMap<PageId, T>`.
#[derive(Clone, Debug)]
pub(super) struct PageMap<T> {
    /// Contains no empty extent.
    extents: BTreeMap<ExtentId, Extent<T>>,
    /// The pages that may have become equal to a neighbour.
    changed: SmallVec<PageId, 2>,
    pages: usize,
    records: usize,
}

/// The records of one extent. They are sorted and do not overlap.
#[derive(Clone, Debug)]
struct Extent<T>(SmallVec<Record<T>, 1>);

#[derive(Clone, Debug)]
struct Record<T> {
    /// The positions of the pages in their extent. Never empty.
    offsets: Range<u16>,
    /// Boxed, so that inserting a record moves few bytes.
    value: Box<T>,
}

impl<T> Default for PageMap<T> {
    fn default() -> Self {
        Self { extents: BTreeMap::new(), changed: SmallVec::new(), pages: 0, records: 0 }
    }
}

impl<T> PageMap<T> {
    pub(super) fn get(&self, page: &PageId) -> Option<&T> {
        let extent = self.extents.get(&page.extent())?;
        let index = extent.find(page.offset()).ok()?;
        Some(&extent.0[index].value)
    }

    /// Counts the pages from `first` to the end of its record, or of the gap in which it lies.
    pub(super) fn uniform_pages(&self, first: PageId) -> u16 {
        let mut end = EXTENT_PAGES as u16;
        if let Some(extent) = self.extents.get(&first.extent()) {
            end = match extent.find(first.offset()) {
                Ok(index) => extent.0[index].offsets.end,
                Err(next) => extent.0.get(next).map_or(end, |record| record.offsets.start),
            };
        }
        end - first.offset()
    }

    pub(super) fn len(&self) -> usize {
        self.pages
    }

    pub(super) fn records(&self) -> usize {
        self.records
    }

    /// Estimates the heap memory of the map, excluding any that the values own. A list of records is assumed
    /// to be half full.
    pub(super) fn heap_bytes(&self) -> usize {
        self.records * (2 * size_of::<Record<T>>() + size_of::<T>()) + btree_bytes(&self.extents)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (PageId, &T)> {
        self.range(..)
    }

    /// Iterates over the values of the records. A change applies to all pages of the record.
    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.extents.values_mut().flat_map(|extent| &mut extent.0).map(|record| &mut *record.value)
    }

    pub(super) fn range(&self, range: impl RangeBounds<PageId>) -> impl Iterator<Item = (PageId, &T)> {
        let first = page_of(range.start_bound(), PageId { segment: SegmentId(0), index: 0 });
        let last = page_of(range.end_bound(), PageId { segment: SegmentId(u64::MAX), index: u32::MAX });
        let extents = self.extents.range(first.extent()..=last.extent());
        let pages = extents.flat_map(move |(id, extent)| {
            let offsets = first.max(id.first()).offset()..last.min(id.last()).offset() + 1;
            extent.entries(id.first(), offsets)
        });
        // The bounds themselves may be excluded.
        pages.filter(move |(page, _)| range.contains(page))
    }

    pub(super) fn forget(&mut self, segments: Segments) {
        for (_, extent) in self.extents.extract_if(segments.extents(), |_, _| true) {
            self.records -= extent.0.len();
            self.pages -= count_pages(&extent.0);
        }
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&T) -> bool) {
        self.records = 0;
        self.pages = 0;
        for extent in self.extents.values_mut() {
            extent.0.retain(|record| keep(&record.value));
            self.records += extent.0.len();
            self.pages += count_pages(&extent.0);
        }
        self.extents.retain(|_, extent| !extent.0.is_empty());
    }

    fn note_change(&mut self, page: PageId) {
        if self.changed.last() != Some(&page) {
            self.changed.push(page);
        }
    }
}

impl<T: Clone + PartialEq> PageMap<T> {
    pub(super) fn get_mut(&mut self, page: &PageId) -> Option<&mut T> {
        let extent = self.extents.get_mut(&page.extent())?;
        let mut index = extent.find(page.offset()).ok()?;
        if extent.0[index].offsets.len() > 1 {
            let before = extent.0.len();
            index = extent.isolate(page.offset()..page.offset() + 1).start;
            self.records += extent.0.len() - before;
        }
        if self.changed.last() != Some(page) {
            self.changed.push(*page);
        }
        Some(&mut extent.0[index].value)
    }

    pub(super) fn get_or_insert_with(&mut self, page: PageId, value: impl FnOnce() -> T) -> &mut T {
        if self.get(&page).is_none() {
            self.assign(page, 1, Some(value()));
        }
        self.get_mut(&page).expect("the page has just been inserted")
    }

    pub(super) fn get_or_default(&mut self, page: PageId) -> &mut T
    where
        T: Default,
    {
        self.get_or_insert_with(page, T::default)
    }

    pub(super) fn remove(&mut self, page: &PageId) {
        self.assign(*page, 1, None);
    }

    /// Gives `pages` pages of one extent the value of the first, or removes them if it has none.
    pub(super) fn copy_first(&mut self, first: PageId, pages: u16) {
        let value = self.get(&first).cloned();
        self.assign(first, pages, value);
    }

    /// Replaces `pages` pages of one extent with a single record, or with a gap.
    fn assign(&mut self, first: PageId, pages: u16, value: Option<T>) {
        let offsets = first.offset()..first.offset() + pages;
        let extent = self.extents.entry(first.extent()).or_insert_with(|| Extent(SmallVec::new()));
        self.records -= extent.0.len();
        let replaced = extent.isolate(offsets.clone());
        self.pages -= count_pages(&extent.0[replaced.clone()]);
        extent.0.drain(replaced.clone());
        if let Some(value) = value {
            extent.0.insert(replaced.start, Record { offsets, value: Box::new(value) });
            self.pages += usize::from(pages);
        }
        self.records += extent.0.len();
        if extent.0.is_empty() {
            self.extents.remove(&first.extent());
        } else {
            // The record may be split before the next merge, so note both of its ends.
            self.note_change(first);
            self.note_change(PageId { index: first.index + u32::from(pages - 1), ..first });
        }
    }

    /// Joins the records of the pages that have changed to their equal neighbours.
    pub(super) fn merge_changed(&mut self) {
        for page in std::mem::take(&mut self.changed) {
            let Some(extent) = self.extents.get_mut(&page.extent()) else { continue };
            let before = extent.0.len();
            if let Ok(index) = extent.find(page.offset()) {
                extent.merge_with_previous(index + 1);
                extent.merge_with_previous(index);
            }
            self.records -= before - extent.0.len();
            extent.release_unused_capacity();
        }
    }
}

impl<T> Extent<T> {
    /// Returns the index of the record that contains a page, or else that of the next record.
    fn find(&self, offset: u16) -> Result<usize, usize> {
        let index = self.0.partition_point(|record| record.offsets.end <= offset);
        match self.0.get(index) {
            Some(record) if record.offsets.start <= offset => Ok(index),
            _ => Err(index),
        }
    }

    /// Iterates in order over some pages of the extent that starts at page `base`.
    fn entries(&self, base: PageId, offsets: Range<u16>) -> impl Iterator<Item = (PageId, &T)> {
        let Range { start, end } = offsets;
        let (Ok(first) | Err(first)) = self.find(start);
        let records = self.0[first..].iter().take_while(move |record| record.offsets.start < end);
        records.flat_map(move |record| {
            let offsets = record.offsets.start.max(start)..record.offsets.end.min(end);
            offsets
                .map(move |offset| (PageId { index: base.index + u32::from(offset), ..base }, &*record.value))
        })
    }

    fn release_unused_capacity(&mut self) {
        // A page that migrates within a uniform extent must not cause a reallocation each time.
        const CAPACITY_KEPT: usize = 8;
        if self.0.capacity() > CAPACITY_KEPT.max(4 * self.0.len()) {
            self.0.shrink_to_fit();
        }
    }
}

impl<T: Clone + PartialEq> Extent<T> {
    /// Splits records so that none crosses an end of `offsets`. Returns the indices of those inside.
    fn isolate(&mut self, offsets: Range<u16>) -> Range<usize> {
        let start = self.split_at(offsets.start);
        let end = self.split_at(offsets.end);
        start..end
    }

    /// Splits the record that crosses `offset`, if any. Returns the index of the first record from there on.
    fn split_at(&mut self, offset: u16) -> usize {
        match self.find(offset) {
            Ok(index) if self.0[index].offsets.start < offset => {
                let mut tail = self.0[index].clone();
                tail.offsets.start = offset;
                self.0[index].offsets.end = offset;
                self.0.insert(index + 1, tail);
                index + 1
            }
            Ok(index) | Err(index) => index,
        }
    }

    fn merge_with_previous(&mut self, index: usize) {
        if index == 0 || index >= self.0.len() {
            return;
        }
        let previous = &self.0[index - 1];
        let record = &self.0[index];
        if previous.offsets.end == record.offsets.start && previous.value == record.value {
            self.0[index - 1].offsets.end = self.0.remove(index).offsets.end;
        }
    }
}

/// Compares the entries and ignores how they are stored.
impl<T: PartialEq> PartialEq for PageMap<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: Eq> Eq for PageMap<T> {}

impl<T: Hash> Hash for PageMap<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.pages.hash(hasher);
        for entry in self.iter() {
            entry.hash(hasher);
        }
    }
}

fn count_pages<T>(records: &[Record<T>]) -> usize {
    records.iter().map(|record| record.offsets.len()).sum()
}

fn page_of(bound: Bound<&PageId>, unbounded: PageId) -> PageId {
    match bound {
        Bound::Included(page) | Bound::Excluded(page) => *page,
        Bound::Unbounded => unbounded,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(index: u32) -> PageId {
        PageId { segment: SegmentId(1), index }
    }

    /// Generates deterministic pseudo-random operations on pages near extent and segment boundaries.
    fn steps() -> impl Iterator<Item = (u64, PageId)> {
        let mut random = 1_u64;
        (0..20_000).map(move |_| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let index = [0, 508, u32::MAX - 8][(random >> 40) as usize % 3] + (random >> 50) as u32 % 9;
            (random >> 33, PageId { segment: SegmentId(random >> 60 & 1), index })
        })
    }

    /// Counts the records that a map needs at least.
    fn fewest_records(tree: &BTreeMap<PageId, u64>) -> usize {
        let ends_record = |(page, value): &(&PageId, &u64)| {
            page.offset_in_extent(1).and_then(|next| tree.get(&next)) != Some(value)
        };
        tree.iter().filter(ends_record).count()
    }

    #[test]
    fn behaves_like_a_btree_map_and_merges_all_equal_neighbours() {
        let mut map = PageMap::default();
        let mut tree = BTreeMap::new();
        for (op, page) in steps() {
            let value = op / 8 % 2;
            match op % 8 {
                0 => {
                    map.remove(&page);
                    tree.remove(&page);
                }
                1 if op % 256 == 1 => {
                    map.forget(Segments::from(page.segment..=page.segment));
                    tree.retain(|other: &PageId, _| other.segment != page.segment);
                }
                2 => {
                    map.copy_first(page, page.run(4).count() as u16);
                    let first = tree.get(&page).copied();
                    for page in page.run(4) {
                        match first {
                            Some(value) => tree.insert(page, value),
                            None => tree.remove(&page),
                        };
                    }
                }
                3 => {
                    map.merge_changed();
                    assert_eq!(map.records(), fewest_records(&tree));
                }
                4 => assert_eq!(map.get_mut(&page), tree.get_mut(&page)),
                _ => {
                    *map.get_or_default(page) = value;
                    tree.insert(page, value);
                }
            }
            assert_eq!(map.get(&page), tree.get(&page));
            assert_eq!(map.len(), tree.len());
            assert!(page.run(map.uniform_pages(page)).all(|other| tree.get(&other) == tree.get(&page)));
            let later = (Bound::Excluded(page), Bound::Unbounded);
            assert!(map.range(later).eq(tree.range(later).map(|(page, value)| (*page, value))));
            assert!(map.range(..=page).eq(tree.range(..=page).map(|(page, value)| (*page, value))));
        }
        map.retain(|value| *value == 0);
        tree.retain(|_, value| *value == 0);
        assert!(map.iter().eq(tree.iter().map(|(page, value)| (*page, value))));
    }

    #[test]
    fn an_extent_returns_to_one_record_when_its_pages_are_equal_again() {
        let mut map = PageMap::default();
        let mut bytes = Vec::new();
        for value_of in [|_| 7, |index| index, |_| 9] {
            for index in 0..EXTENT_PAGES {
                *map.get_or_default(page(index)) = value_of(index);
                map.merge_changed();
            }
            bytes.push(map.heap_bytes());
        }
        assert_eq!((map.records(), map.uniform_pages(page(0))), (1, EXTENT_PAGES as u16));
        assert!(bytes[0] == bytes[2] && bytes[1] > 100 * bytes[0], "{bytes:?}");
    }

    #[test]
    fn equality_ignores_how_pages_are_divided_into_records() {
        let mut split = PageMap::default();
        for index in [900, 3, 4] {
            *split.get_or_default(page(index)) = 1;
        }
        split.remove(&page(900));
        let mut merged = split.clone();
        merged.merge_changed();
        assert_eq!((split.records(), merged.records()), (2, 1));
        assert_eq!(split, merged);
    }
}
