//! An ordered map keyed by page and optimized for runs of consecutive pages.
//!
//! The B-tree indexes chunks of 64 pages rather than single pages. The last lookup is cached, because the
//! engine usually accesses the same page several times in a row.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::ops::{Bound, RangeBounds};

use super::btree::btree_bytes;
use super::ids::PageId;

/// One page per bit of a chunk's bitmap.
const CHUNK_PAGES: u32 = u64::BITS;

/// The number of empty chunks that keep their allocation, so that a migrating page causes no reallocation.
const SPARE_CHUNKS_MAX: usize = 8;

/// An empty chunk with a larger capacity frees its values, because the map is charged for them.
const SPARE_CAPACITY_MAX: usize = 4;

/// Mirrors the API and iteration order of `BTreeMap<PageId, T>`.
#[derive(Clone, Debug)]
pub(super) struct PageMap<T> {
    /// Maps the base page of each non-empty chunk to its index in `chunks`.
    chunk_indices: BTreeMap<PageId, usize>,
    chunks: Vec<Chunk<T>>,
    /// Indices of empty chunks.
    free: Vec<usize>,
    /// The result of the last mutable lookup.
    cached: Option<Location>,
    /// The sum of the chunks' capacities.
    capacity: usize,
}

#[derive(Clone, Copy, Debug)]
struct Location {
    page: PageId,
    /// Index into `PageMap::chunks`.
    chunk_index: usize,
    /// Index into `Chunk::values`.
    slot: usize,
}

#[derive(Clone, Debug)]
struct Chunk<T> {
    /// Bitmap of the pages present.
    present: u64,
    /// Each present page's index in `values`. The values are unsorted, because a sorted insert would move
    /// kilobytes.
    slot: [u8; CHUNK_PAGES as usize],
    /// Bitmap of the occupied slots in `values`.
    occupied: u64,
    values: Vec<Option<T>>,
}

impl<T> Default for PageMap<T> {
    fn default() -> Self {
        Self {
            chunk_indices: BTreeMap::new(),
            chunks: Vec::new(),
            free: Vec::new(),
            cached: None,
            capacity: 0,
        }
    }
}

impl<T> PageMap<T> {
    pub(super) fn get(&self, page: &PageId) -> Option<&T> {
        let Location { chunk_index, slot, .. } = self.find(*page)?;
        self.chunks.get(chunk_index)?.get(slot)
    }

    pub(super) fn get_mut(&mut self, page: &PageId) -> Option<&mut T> {
        let found = self.find(*page)?;
        self.cached = Some(found);
        self.chunks.get_mut(found.chunk_index)?.values.get_mut(found.slot)?.as_mut()
    }

    pub(super) fn get_or_insert_with(&mut self, page: PageId, value: impl FnOnce() -> T) -> &mut T {
        let found = match self.find(page) {
            Some(found) => found,
            None => self.allocate_slot(page),
        };
        self.cached = Some(found);
        self.chunks[found.chunk_index].values[found.slot].get_or_insert_with(value)
    }

    pub(super) fn get_or_default(&mut self, page: PageId) -> &mut T
    where
        T: Default,
    {
        self.get_or_insert_with(page, T::default)
    }

    pub(super) fn remove(&mut self, page: &PageId) -> Option<T> {
        let Location { chunk_index, slot, .. } = self.find(*page)?;
        self.cached = None;
        let chunk = self.chunks.get_mut(chunk_index)?;
        chunk.present &= !bit_of(*page);
        chunk.occupied &= !(1 << slot);
        let value = chunk.values.get_mut(slot)?.take();
        if chunk.present == 0 {
            if self.free.len() >= SPARE_CHUNKS_MAX || chunk.capacity() > SPARE_CAPACITY_MAX {
                self.capacity -= chunk.capacity();
                chunk.values = Vec::new();
            }
            self.chunk_indices.remove(&chunk_of(*page));
            self.free.push(chunk_index);
            if self.free.len() > SPARE_CHUNKS_MAX + self.chunk_indices.len() {
                self.compact();
            }
        }
        value
    }

    /// Frees the empty chunks.
    fn compact(&mut self) {
        let mut old = std::mem::replace(&mut self.chunks, Vec::with_capacity(self.chunk_indices.len()));
        for chunk_index in self.chunk_indices.values_mut() {
            self.chunks.push(std::mem::take(&mut old[*chunk_index]));
            *chunk_index = self.chunks.len() - 1;
        }
        self.free = Vec::new();
        self.capacity = self.chunks.iter().map(Chunk::capacity).sum();
    }

    /// Returns the number of entries for which memory is allocated.
    pub(super) fn capacity(&self) -> usize {
        self.capacity
    }

    /// Estimates the heap memory of the map, excluding any that the values own.
    pub(super) fn heap_bytes(&self) -> usize {
        self.capacity * size_of::<Option<T>>()
            + self.chunks.capacity() * size_of::<Chunk<T>>()
            + btree_bytes(&self.chunk_indices)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (PageId, &T)> {
        self.range(..)
    }

    /// Iterates over the values in unspecified order.
    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.chunks.iter_mut().flat_map(|chunk| &mut chunk.values).flatten()
    }

    pub(super) fn range(&self, range: impl RangeBounds<PageId>) -> impl Iterator<Item = (PageId, &T)> {
        let chunks = self.chunk_indices.range(chunks_of(&range));
        let all = chunks.flat_map(|(first, chunk_index)| self.chunks[*chunk_index].entries(*first));
        // The first and the last chunk may extend beyond the range.
        all.filter(move |(page, _)| range.contains(page))
    }

    /// Removes and returns the entries in a range.
    pub(super) fn take(&mut self, range: impl RangeBounds<PageId>) -> Vec<(PageId, T)> {
        let pages: Vec<_> = self.range(range).map(|(page, _)| page).collect();
        let mut taken = Vec::with_capacity(pages.len());
        for page in pages {
            if let Some(value) = self.remove(&page) {
                taken.push((page, value));
            }
        }
        taken
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&T) -> bool) {
        let dropped: Vec<_> = self.iter().filter(|(_, value)| !keep(value)).map(|(page, _)| page).collect();
        for page in dropped {
            self.remove(&page);
        }
    }

    fn find(&self, page: PageId) -> Option<Location> {
        if let Some(cached) = self.cached
            && cached.page == page
        {
            return Some(cached);
        }
        let chunk_index = *self.chunk_indices.get(&chunk_of(page))?;
        let slot = self.chunks.get(chunk_index)?.find(page)?;
        Some(Location { page, chunk_index, slot })
    }

    /// Assigns an empty chunk to the pages around `page`, and returns its index.
    fn allocate_chunk(&mut self, page: PageId) -> usize {
        let chunk_index = self.free.pop().unwrap_or(self.chunks.len());
        if chunk_index == self.chunks.len() {
            self.chunks.push(Chunk::default());
        }
        self.chunk_indices.insert(chunk_of(page), chunk_index);
        chunk_index
    }

    /// Allocates a slot for an absent page. The caller must fill it.
    fn allocate_slot(&mut self, page: PageId) -> Location {
        let chunk_index = match self.chunk_indices.get(&chunk_of(page)) {
            Some(chunk_index) => *chunk_index,
            None => self.allocate_chunk(page),
        };
        let chunk = &mut self.chunks[chunk_index];
        let slot = chunk.occupied.trailing_ones() as usize;
        chunk.present |= bit_of(page);
        chunk.occupied |= 1 << slot;
        chunk.slot[(page.index % CHUNK_PAGES) as usize] = slot as u8;
        if slot == chunk.values.len() {
            let before = chunk.capacity();
            // Grow exactly as `Chunk::capacity` assumes.
            chunk.values.reserve_exact((slot + 1).next_power_of_two() - slot);
            chunk.values.push(None);
            self.capacity += chunk.capacity() - before;
        }
        Location { page, chunk_index, slot }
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
        self.chunk_indices.len().hash(hasher);
        for entry in self.iter() {
            entry.hash(hasher);
        }
    }
}

impl<T> Default for Chunk<T> {
    fn default() -> Self {
        Self { present: 0, slot: [0; CHUNK_PAGES as usize], occupied: 0, values: Vec::new() }
    }
}

impl<T> Chunk<T> {
    /// Returns the capacity of `values`, which doubles from 1. `Vec::capacity` would change in a clone.
    fn capacity(&self) -> usize {
        if self.values.is_empty() { 0 } else { self.values.len().next_power_of_two() }
    }

    /// Returns the page's index in `values`.
    fn find(&self, page: PageId) -> Option<usize> {
        let slot = self.slot.get((page.index % CHUNK_PAGES) as usize)?;
        (self.present & bit_of(page) != 0).then_some(usize::from(*slot))
    }

    fn get(&self, slot: usize) -> Option<&T> {
        self.values.get(slot)?.as_ref()
    }

    /// Iterates in order over the entries of the chunk that starts at page `first`.
    fn entries(&self, first: PageId) -> impl Iterator<Item = (PageId, &T)> {
        pages(first, self.present).filter_map(|page| Some((page, self.get(self.find(page)?)?)))
    }
}

fn bit_of(page: PageId) -> u64 {
    1 << (page.index % CHUNK_PAGES)
}

fn chunk_of(page: PageId) -> PageId {
    PageId { index: page.index - page.index % CHUNK_PAGES, ..page }
}

fn chunks_of(range: &impl RangeBounds<PageId>) -> (Bound<PageId>, Bound<PageId>) {
    let chunk = |bound: Bound<&PageId>| match bound {
        Bound::Included(page) | Bound::Excluded(page) => Bound::Included(chunk_of(*page)),
        Bound::Unbounded => Bound::Unbounded,
    };
    (chunk(range.start_bound()), chunk(range.end_bound()))
}

fn pages(first: PageId, present: u64) -> impl Iterator<Item = PageId> {
    let bits = (0..CHUNK_PAGES).filter(move |bit| present & (1 << bit) != 0);
    bits.map(move |bit| PageId { index: first.index + bit, ..first })
}

#[cfg(test)]
mod tests {
    use super::super::ids::SegmentId;
    use super::*;

    /// Generates deterministic pseudo-random operations on pages near chunk and segment boundaries.
    fn steps() -> impl Iterator<Item = (u64, PageId)> {
        let mut random = 1_u64;
        (0..20_000).map(move |_| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let index = [0, 60, 120, u32::MAX - 8][(random >> 40) as usize % 4] + (random >> 50) as u32 % 9;
            (random >> 33, PageId { segment: SegmentId(random >> 60 & 1), index })
        })
    }

    #[test]
    fn behaves_like_a_btree_map() {
        let mut map = PageMap::default();
        let mut tree = BTreeMap::new();
        for (op, page) in steps() {
            match op % 5 {
                0 | 1 => assert_eq!(map.remove(&page), tree.remove(&page)),
                2 if op % 64 == 7 => {
                    let occupied = tree.extract_if(page.., |_, _| true).collect::<Vec<_>>();
                    assert_eq!(map.take(page..), occupied);
                }
                _ => assert_eq!(map.get_or_insert_with(page, || op), tree.entry(page).or_insert(op)),
            }
            assert_eq!(map.get(&page), tree.get(&page));
            assert_eq!(map.get_mut(&page), tree.get_mut(&page));
            let later = (Bound::Excluded(page), Bound::Unbounded);
            assert!(map.range(later).eq(tree.range(later).map(|(page, value)| (*page, value))));
            assert!(map.range(..=page).eq(tree.range(..=page).map(|(page, value)| (*page, value))));
        }
        map.retain(|value| value % 2 == 0);
        tree.retain(|_, value| *value % 2 == 0);
        assert!(
            map.iter().map(|(page, _)| page).eq(tree.keys().copied())
                && map.iter().map(|(_, value)| value).eq(tree.values())
        );
    }

    #[test]
    fn memory_is_proportional_to_the_entries() {
        let page = |segment| PageId { segment: SegmentId(segment), index: 0 };
        let mut map = PageMap::default();
        for segment in 0..1000 {
            *map.get_or_default(page(segment)) = segment;
        }
        assert_eq!(map.capacity(), 1000);
        let full = map.heap_bytes();
        for segment in (0..1000).filter(|segment| segment % 100 != 7) {
            map.remove(&page(segment));
        }
        assert!(map.heap_bytes() < full / 20, "{} of {full} bytes remain", map.heap_bytes());
        assert!(map.iter().map(|(_, value)| *value).eq((7..1000).step_by(100)));
    }

    #[test]
    fn equality_ignores_insertion_history() {
        let page = |index| PageId { segment: SegmentId(1), index };
        let with = |numbers: &[u32]| {
            let mut map = PageMap::default();
            for n in numbers {
                *map.get_or_default(page(*n)) = *n;
            }
            map
        };
        let mut other = with(&[900, 3, 5]);
        assert_eq!((other.remove(&page(900)), other.remove(&page(5))), (Some(900), Some(5)));
        assert_eq!(with(&[3]), other);
    }
}
