//! Records which generation each page of a file belongs to.
//!
//! Frames are indexed by file offset, whereas a `PageId` also names a generation. Truncation moves offsets to
//! a new generation. A page of the old generation is then *stale*, and its frame belongs to the *current*
//! page at that offset.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};

use scios::memory::{Memory, MetadataCharge};
use scios::sync::{RecursiveReadGuard, RecursiveRwLock};

use super::run::Run;
use super::segment::{generation_of, page_range, segment};
use crate::coherence::PageId;
use crate::coherence::limits::EXTENT_PAGES;
use crate::namespace::Layout;
use crate::pager::limits::FILE_HEAP_BYTES;

/// Stands for a layout that has several generations or is being changed.
const MIXED: u32 = u32::MAX;

pub struct Generations {
    inode: u64,
    /// Read-locked during each frame access, so that data of a stale page never reaches the frame of its
    /// successor.
    map: RecursiveRwLock<GenerationMap>,
    /// The generation shared by all pages, or `MIXED`. Most files are never truncated, so this spares the hot
    /// path the lock.
    uniform: AtomicU32,
    /// The heap memory of the whole file, of which only the map varies. Changed under its lock.
    charge: MetadataCharge,
}

#[derive(Default)]
pub(super) struct GenerationMap {
    layout: Layout,
    /// Pages that arrived with a generation newer than `layout`, and that generation.
    newer: BTreeMap<u32, u32>,
    /// Inclusive page ranges that changed generation and still need a page cache invalidation.
    stale_ranges: Vec<(u32, u32)>,
    /// The file had frames when `stale_ranges` grew, so the page cache may really hold stale pages.
    has_stale_cache: bool,
    /// Alive while ranges that have been taken are being invalidated.
    invalidation: Weak<()>,
}

/// Inclusive ranges of stale pages, which must be invalidated in the page cache.
#[derive(Debug)]
pub struct StaleRanges {
    pub ranges: Vec<(u32, u32)>,
    /// This must not be dropped until the invalidation has ended.
    pub in_progress: Arc<()>,
}

impl Generations {
    pub(super) fn new(inode: u64, memory: &Memory) -> Self {
        Self {
            inode,
            map: RecursiveRwLock::default(),
            uniform: AtomicU32::new(0),
            charge: memory.charge_metadata(FILE_HEAP_BYTES),
        }
    }

    pub(super) fn inode(&self) -> u64 {
        self.inode
    }

    pub fn layout(&self) -> Layout {
        self.map.read().layout.clone()
    }

    pub(in crate::pager) fn has_layout(&self, layout: &Layout) -> bool {
        self.map.read().layout == *layout
    }

    pub(super) fn page(&self, index: u32) -> PageId {
        PageId { segment: segment(self.inode, self.generation(index)), index }
    }

    pub(super) fn is_current(&self, page: PageId) -> bool {
        self.generation(page.index) <= generation_of(page)
    }

    /// Returns whether any page is known to have become stale.
    pub(super) fn was_truncated(&self) -> bool {
        self.uniform() != Some(0)
    }

    /// Returns whether the whole segment of `generation` is stale.
    pub(in crate::pager) fn has_dropped(&self, generation: u32) -> bool {
        if let Some(uniform) = self.uniform() {
            return generation < uniform;
        }
        let map = self.map.read();
        generation < map.layout.newest() && !map.layout.has(generation)
    }

    /// Returns the longest run of current pages that starts at `first`, ends by `last` and lies in one
    /// segment and extent. Waits for a pending layout change.
    pub(in crate::pager) fn run(&self, first: u32, last: u32) -> Run {
        let mut last = last.min(first | (EXTENT_PAGES - 1));
        let generation = match self.uniform() {
            Some(uniform) => uniform,
            None => {
                let map = self.map.read();
                last = map.end_of_generation(first, last);
                map.generation(first)
            }
        };
        let pages = (last - first + 1) as u16;
        Run { first: PageId { segment: segment(self.inode, generation), index: first }, pages }
    }

    /// Returns the current page at an index. Unlike `File::page`, this lets a pending layout change go first,
    /// so that a stream of requests cannot starve it. The caller must hold no lock.
    pub(in crate::pager) fn page_for_request(&self, index: u32) -> PageId {
        self.run(index, index).first
    }

    /// Returns the runs that make up a byte range. If they differ before and after a write, a truncation
    /// raced with the write and may have discarded part of it.
    pub fn runs(&self, offset: u64, bytes: usize) -> Vec<Run> {
        let mut runs = Vec::new();
        let Some(pages) = page_range(offset, bytes as u64) else { return runs };
        let mut next = Some(*pages.start());
        while let Some(first) = next
            && first <= *pages.end()
        {
            let run = self.run(first, *pages.end());
            next = run.next_index();
            runs.push(run);
        }
        runs
    }

    pub fn take_stale_ranges(&self) -> StaleRanges {
        let mut map = self.map.write();
        map.has_stale_cache = false;
        let in_progress = map.invalidation.upgrade().unwrap_or_default();
        map.invalidation = Arc::downgrade(&in_progress);
        StaleRanges { ranges: std::mem::take(&mut map.stale_ranges), in_progress }
    }

    /// Returns false if the page cache is certain to have only current pages.
    pub(in crate::pager) fn may_cache_stale_pages(&self) -> bool {
        let map = self.lock();
        map.has_stale_cache || !map.newer.is_empty() || map.invalidation.strong_count() > 0
    }

    pub(super) fn has_stale_cache(&self) -> bool {
        self.map.read().has_stale_cache
    }

    /// Keeps the generations from changing while the guard exists.
    pub(super) fn lock(&self) -> RecursiveReadGuard<'_, GenerationMap> {
        // Another reader may be mapping a frame into a process that is in turn waiting for this thread.
        // Queuing behind a writer would deadlock, hence the recursive lock.
        self.map.read_recursive()
    }

    /// Works like `lock` unless the page is stale. If the page has arrived before its layout, it becomes the
    /// current one, and `discard_frame` is called first.
    pub(super) fn lock_if_current(
        &self,
        page: PageId,
        discard_frame: impl FnOnce(),
    ) -> Option<RecursiveReadGuard<'_, GenerationMap>> {
        let generation = generation_of(page);
        let map = self.lock();
        let current = map.generation(page.index);
        if current > generation {
            return None;
        }
        if current == generation {
            return Some(map);
        }
        drop(map);
        self.change(|map| {
            // The layout may have arrived while the map was unlocked.
            if map.generation(page.index) < generation {
                discard_frame();
                map.newer.insert(page.index, generation);
            }
        });
        let map = self.map.read();
        (map.generation(page.index) == generation).then_some(map)
    }

    /// Changes the map. Concurrent lookups and frame accesses block until the change is complete.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut GenerationMap) -> T) -> T {
        let mut map = self.map.write();
        self.uniform.store(MIXED, Ordering::Release);
        let result = change(&mut map);
        self.charge.set(FILE_HEAP_BYTES + map.heap_bytes());
        if map.layout.piece_count() == 1 && map.newer.is_empty() {
            self.uniform.store(map.layout.newest(), Ordering::Release);
        }
        result
    }

    fn generation(&self, index: u32) -> u32 {
        self.uniform().unwrap_or_else(|| self.lock().generation(index))
    }

    fn uniform(&self) -> Option<u32> {
        let generation = self.uniform.load(Ordering::Acquire);
        (generation != MIXED).then_some(generation)
    }
}

impl GenerationMap {
    pub(super) fn layout(&self) -> &Layout {
        &self.layout
    }

    pub(super) fn generation(&self, index: u32) -> u32 {
        let in_layout = self.layout.generation(index);
        match self.newer.get(&index) {
            Some(newer) => in_layout.max(*newer),
            None => in_layout,
        }
    }

    /// Returns the last index up to `last` until which all pages have the generation of `first`.
    fn end_of_generation(&self, first: u32, last: u32) -> u32 {
        let end = last.min(self.layout.piece_end(first));
        if self.newer.is_empty() {
            return end;
        }
        let generation = self.generation(first);
        match (first..=end).find(|index| self.generation(*index) != generation) {
            Some(other) => other - 1,
            None => end,
        }
    }

    /// Returns true only if all pages from `first` to the index `last` are current. Does not look at them one
    /// by one, and so may return false although they are.
    pub(super) fn is_surely_current(&self, first: PageId, last: u32) -> bool {
        self.newer.is_empty()
            && self.layout.generation(first.index) == generation_of(first)
            && last <= self.layout.piece_end(first.index)
    }

    /// Returns the pages in a range that have arrived before their layout, in ascending order.
    pub(super) fn early_arrivals(&self, indexes: RangeInclusive<u32>) -> impl Iterator<Item = u32> {
        self.newer.range(indexes).map(|(index, _)| *index)
    }

    pub(super) fn forget_early_arrivals(&mut self) {
        self.newer.clear();
    }

    /// Installs a layout that differs from the previous one in the `changes`.
    pub(super) fn install(&mut self, layout: &Layout, changes: &[(u32, u32)], had_frames: bool) {
        self.stale_ranges.extend(changes);
        if had_frames && !changes.is_empty() {
            self.has_stale_cache = true;
        }
        self.newer.retain(|index, newer| layout.generation(*index) < *newer);
        self.layout = layout.clone();
    }

    /// Estimates the heap memory. The nodes of `newer` are half full, and the namespace pays for the layout.
    fn heap_bytes(&self) -> usize {
        2 * self.newer.len() * size_of::<(u32, u32)>()
    }
}

impl fmt::Debug for Generations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Generations").field("uniform", &self.uniform()).finish_non_exhaustive()
    }
}
