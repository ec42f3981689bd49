//! Stores the contents of a file's pages, in frames or in the spill file.
//!
//! Every access names a page and is ignored if that page is stale. The caller holds the page's shard lock,
//! unless a method says otherwise.
//!
//! A page whose contents could not be stored is *poisoned*. The coherence engine treats it like any other,
//! and the mark travels with it to other nodes. Accesses fail with EIO or SIGBUS until the page is completely
//! overwritten or truncated away.

use std::fmt;
use std::ops::{ControlFlow, Range, RangeInclusive};

use scios::limits::PAGE_BYTES;
use scios::memory::{Memory, MemoryError, RegionSlice, SegmentMemory};
use scios::sync::RecursiveReadGuard;
use smallvec::SmallVec;

use super::generations::{GenerationMap, Generations};
use super::run::Run;
use super::segment::{FILE_PAGES, generation_of};
use super::sparse_map::SparseMap;
use super::spilled::SpilledPages;
use crate::coherence::PageId;
use crate::failpoint::{self, Step};
use crate::namespace::Layout;

/// A scatter list of frames. It usually has one entry.
pub(crate) type FrameList = SmallVec<RegionSlice, 1>;

pub struct FileFrames {
    memory: SegmentMemory,
    generations: Generations,
    poisoned: SparseMap<PageId, ()>,
    spilled: SpilledPages,
}

/// The effect of a new layout.
pub(crate) struct LayoutChange {
    pub(crate) before: Layout,
    /// The inclusive ranges of pages that changed generation. They may still be in the page cache.
    pub(crate) ranges: Vec<(u32, u32)>,
}

impl FileFrames {
    pub(super) fn new(inode: u64, memory: &Memory) -> Self {
        Self {
            memory: memory.segment(inode),
            generations: Generations::new(inode, memory),
            poisoned: SparseMap::default(),
            spilled: SpilledPages::default(),
        }
    }

    pub(super) fn memory(&self) -> &SegmentMemory {
        &self.memory
    }

    pub(super) fn generations(&self) -> &Generations {
        &self.generations
    }

    /// Returns the pages in the spill file. Change them under the shard lock, and add only current ones.
    pub(in crate::pager) fn spilled(&self) -> &SpilledPages {
        &self.spilled
    }

    /// Counts the pages in frames and in the spill file. Needs no lock.
    pub fn stored_pages(&self) -> u64 {
        self.memory.resident_pages() + self.spilled.count() as u64
    }

    /// Returns whether a request may wait for the page: it is current, and the frame that was reserved for it
    /// has not been reclaimed since.
    pub(in crate::pager) fn is_reserved(&self, page: PageId) -> bool {
        self.generations.is_current(page) && self.memory.is_resident(page.index.into())
    }

    /// Calls `run` with the number of leading pages that are current, unless that is 0. The layout cannot
    /// change during the call.
    pub(in crate::pager) fn while_current(&self, first: PageId, pages: u32, run: impl FnOnce(u32)) {
        // An empty run may start past the end of its piece. Locking it would claim that offset for the run's
        // generation and discard the frame of the page that is really there.
        if pages == 0 {
            return;
        }
        let Some(map) = self.lock_if_current(first) else { return };
        if pages > 1 && map.is_surely_current(first, first.index + (pages - 1)) {
            return run(pages);
        }
        let is_current = |n: &u32| map.generation(first.index + n) == generation_of(first);
        run(1 + (1..pages).take_while(is_current).count() as u32);
    }

    fn lock_if_current(&self, page: PageId) -> Option<RecursiveReadGuard<'_, GenerationMap>> {
        self.generations.lock_if_current(page, || {
            // Processes may still map the frame as the older page.
            if self.memory.is_resident(page.index.into())
                && let Err(error) = self.memory.discard(Run::single(page).frames())
            {
                tracing::error!(%error, ?page, "failed to release frame");
            }
        })
    }
}

/// Poison.
impl FileFrames {
    /// Returns whether the page's frame lacks its contents and must not be read.
    pub(in crate::pager) fn is_poisoned(&self, page: PageId) -> bool {
        self.poisoned.get(&page).is_some()
    }

    pub(in crate::pager) fn has_poisoned_pages(&self) -> bool {
        !self.poisoned.is_empty()
    }

    /// Returns the first poisoned page in a non-empty range. It may have left this node since.
    pub(in crate::pager) fn first_poisoned_in(&self, range: RangeInclusive<PageId>) -> Option<PageId> {
        self.poisoned.read(|pages| pages.range(range).next().map(|(page, _)| *page))
    }

    /// Makes accesses to a page fail, unless it is stale.
    pub(in crate::pager) fn poison(&self, page: PageId) {
        if self.generations.is_current(page) {
            let inode = self.generations.inode();
            tracing::error!(inode, page = page.index, "page is poisoned; overwrite all of it");
            self.poisoned.insert(page, ());
        }
    }

    /// Clears the poison of a page whose contents are about to be replaced.
    pub(in crate::pager) fn clear_poison(&self, page: PageId) {
        self.poisoned.remove(&page);
    }
}

/// Reading and writing.
impl FileFrames {
    /// Calls `with` on the page's frame. Returns `None` if the page is stale or poisoned, or the access
    /// fails.
    pub(in crate::pager) fn with_frame<T>(
        &self,
        page: PageId,
        with: impl FnOnce(&RegionSlice) -> Result<T, MemoryError>,
    ) -> Option<T> {
        let map = self.lock_if_current(page)?;
        if self.is_poisoned(page) {
            return None;
        }
        let result = self.memory.page(page.index.into()).and_then(|frame| with(&frame));
        drop(map);
        result.inspect_err(|error| tracing::error!(%error, ?page, "failed to access frame")).ok()
    }

    /// Copies the start of a page. Returns false where `with_frame` fails.
    pub(in crate::pager) fn read(&self, page: PageId, into: &mut [u8]) -> bool {
        self.with_frame(page, |frame| frame.read_to(into)).is_some()
    }

    /// Zeroes a page from file offset `offset` to its end. Returns false where `with_frame` fails.
    pub(in crate::pager) fn zero_tail(&self, page: PageId, offset: u64) -> bool {
        let from = (offset % PAGE_BYTES as u64) as usize;
        self.with_frame(page, |frame| frame.write_at(from, &[0; PAGE_BYTES][from..])).is_some()
    }

    /// Fills the frames of a run in one call. Returns false without writing if a page may be stale; the
    /// caller then proceeds page by page.
    pub(in crate::pager) fn fill(&self, first: PageId, bytes: &[u8]) -> bool {
        let Ok(pages) = u32::try_from(bytes.len() / PAGE_BYTES) else { return false };
        let Some(last) = first.index.checked_add(pages).and_then(|end| end.checked_sub(1)) else {
            return false;
        };
        let map = self.generations.lock();
        map.is_surely_current(first, last) && self.memory.fill(first.index.into(), bytes).is_ok()
    }

    /// Returns whether a run is in a new huge folio, which the kernel has zeroed already.
    pub(in crate::pager) fn take_zeroed(&self, run: Run) -> bool {
        let map = self.generations.lock();
        run.last().is_some_and(|last| map.is_surely_current(run.first, last.index))
            && self.memory.take_zeroed(run.frames())
    }

    /// Stores a page that probably has no frame yet, or poisons it if that fails.
    pub(in crate::pager) fn put(&self, page: PageId, bytes: &[u8]) {
        if failpoint::fails(Step::Store) {
            self.poison(page);
            return;
        }
        if self.fill(page, bytes) {
            return;
        }
        // If no frame can be allocated, the write below fails.
        self.while_current(page, 1, |_| _ = self.memory.populate_from_reserve(page.index.into()));
        if self.with_frame(page, |frame| frame.write_from(bytes)).is_none() {
            self.poison(page);
        }
    }

    /// Stores `bytes` at `offset` in a page's existing frame, or poisons the page if that fails.
    pub(in crate::pager) fn store(&self, page: PageId, offset: usize, bytes: &[u8], step: Step) {
        if failpoint::fails(step) {
            self.poison(page);
            return;
        }
        if self.with_frame(page, |frame| frame.write_at(offset, bytes)).is_some() {
            return;
        }
        // Unlike `with_frame`, `fill` does not have to map the memfd, so it may still succeed.
        if bytes.len() != PAGE_BYTES || !self.fill(page, bytes) {
            self.poison(page);
        }
    }

    /// Collects the frames of a run for sending, with `zeros` in place of stale and poisoned pages. The
    /// caller must call `Memory::defer_reuse` first, because a truncation can free the frames afterwards.
    pub(in crate::pager) fn gather(&self, run: Run, zeros: &RegionSlice) -> Option<FrameList> {
        let _map = self.generations.lock();
        let is_valid = |page| self.generations.is_current(page) && !self.is_poisoned(page);
        let mut frames = FrameList::new();
        if run.iter().all(is_valid) {
            self.memory.run(run.first.index.into(), run.pages.into(), |piece| frames.push(piece)).ok()?;
            return Some(frames);
        }
        for page in run.iter() {
            let frame =
                if is_valid(page) { self.memory.page(page.index.into()).ok()? } else { zeros.clone() };
            frames.push(frame);
        }
        Some(frames)
    }
}

/// One-sided transfers, during which a NIC uses frames while no lock is held.
impl FileFrames {
    /// Lends the frames of a run to `pin`, unless a NIC must not use them. The layout cannot change during
    /// the call.
    ///
    /// Whatever frees or replaces a pinned frame leaves it to the NIC: the loan keeps it out of the pool, and
    /// a punch only removes it from the memfd.
    pub(in crate::pager) fn pin<T>(&self, run: Run, pin: impl FnOnce(FrameList) -> Option<T>) -> Option<T> {
        let map = self.generations.lock();
        // A punch zeroes part of a pinned huge page in place.
        if self.memory.may_have_huge_pages()
            || !map.is_surely_current(run.first, run.last()?.index)
            || self.memory.resident_pages_in(run.frames()) != u64::from(run.pages)
        {
            return None;
        }
        let mut frames = FrameList::new();
        let lend = |piece| frames.push(self.memory.lend(piece));
        self.memory.run(run.first.index.into(), run.pages.into(), lend).ok()?;
        pin(frames)
    }

    /// Makes sure that a run has the contents that a NIC has written to its `pinned` frames. Returns false if
    /// that fails for a current page.
    pub(in crate::pager) fn adopt(&self, run: Run, pinned: &[RegionSlice]) -> bool {
        let written = pinned.iter().flat_map(|piece| {
            (0..piece.bytes()).step_by(PAGE_BYTES).map(|offset| piece.part(offset, PAGE_BYTES))
        });
        for (page, written) in run.iter().zip(written) {
            self.clear_poison(page);
            // The fault of a process moves a page from the pool to the memfd, even before it has arrived.
            let adopted = self.with_frame(page, |frame| {
                let written = written?;
                if frame.base() == written.base() { Ok(()) } else { frame.copy_from(&written) }
            });
            if adopted.is_none() && self.generations.is_current(page) {
                return false;
            }
        }
        true
    }

    /// Gives new frames to pages that have not arrived, so that a late write misses them. Returns false if
    /// that fails.
    pub(in crate::pager) fn detach(&self, run: Run) -> bool {
        let mut is_detached = true;
        self.for_current(run, |frames| is_detached &= self.memory.discard(frames).is_ok());
        is_detached
    }
}

/// The memfd, through which processes map frames.
impl FileFrames {
    /// Allocates a zero-filled frame if the memfd has a hole at `index`. Returns whether it may be mapped.
    pub fn allocate_frame(&self, index: u32) -> bool {
        self.read(self.generations.page(index), &mut [0])
    }

    /// Unmaps a page from all processes, preserving its contents. Returns whether it may be mapped again.
    pub fn unmap_frame(&self, index: u32) -> bool {
        let page = self.generations.page(index);
        self.stop_stores_to_huge_pages(|| false);
        self.punch_out(page, 1, false, |_| {}) == 1 && !self.is_poisoned(page)
    }

    /// Prepares pages for `punch_out`, which would miss a concurrent store to part of a huge page. The caller
    /// must keep them from being mapped again in between, and needs no shard lock.
    ///
    /// If `write_protect` returns false, the whole file is unmapped, which is slow but waits for no process.
    pub(in crate::pager) fn stop_stores_to_huge_pages(&self, write_protect: impl FnOnce() -> bool) {
        if self.memory.may_have_huge_pages()
            && !write_protect()
            && let Err(error) = self.memory.unmap_all()
        {
            // The punch that follows is refused for the same reason, and its caller handles that.
            tracing::error!(%error, inode = self.generations.inode(), "failed to unmap a file");
        }
    }

    /// Moves frames into the memfd. If `is_empty`, they hold no data yet.
    pub(in crate::pager) fn expose(&self, first: PageId, pages: u32, is_empty: bool) {
        let index = u64::from(first.index);
        self.while_current(first, pages, |pages| {
            let frames = index..index + u64::from(pages);
            if is_empty {
                self.memory.expose_empty(frames);
            } else if let Err(error) = self.memory.expose(frames) {
                tracing::error!(%error, ?first, "failed to move frames into the memfd");
            }
        });
    }

    /// Punches a run out of the memfd, which unmaps it from all processes.
    ///
    /// The final contents go into new frames, which with `to_pool` are not in the memfd. Returns the number
    /// of pages handled, or 0 if the first could not be punched out.
    pub(in crate::pager) fn punch_out(
        &self,
        first: PageId,
        pages: u32,
        to_pool: bool,
        mut on_unmapped: impl FnMut(PageId),
    ) -> u32 {
        // A stale page counts as handled: whatever is mapped at its offset is its successor.
        let mut handled = 1;
        self.while_current(first, pages, |pages| {
            handled = self.punch_frames(first, pages, to_pool, &mut on_unmapped).unwrap_or_else(|error| {
                tracing::error!(%error, ?first, "failed to unmap frames from processes");
                0
            });
        });
        handled
    }

    fn punch_frames(
        &self,
        first: PageId,
        pages: u32,
        to_pool: bool,
        on_unmapped: &mut dyn FnMut(PageId),
    ) -> Result<u32, MemoryError> {
        if failpoint::fails(Step::Punch) {
            return Ok(0);
        }
        let mut bytes = vec![0; pages as usize * PAGE_BYTES];
        let punched = self.memory.extract(first.index.into(), &mut bytes)? as u32;
        if to_pool {
            self.memory.withdraw(first.index.into()..u64::from(first.index) + u64::from(punched));
        }
        for (n, bytes) in (0..punched).zip(bytes.chunks(PAGE_BYTES)) {
            let page = PageId { index: first.index + n, ..first };
            on_unmapped(page);
            self.put(page, bytes);
        }
        Ok(punched)
    }

    /// Takes one step of [`SegmentMemory::close_memfd`].
    pub(super) fn close_memfd(&mut self, from: u64) -> ControlFlow<bool, u64> {
        self.memory.close_memfd(from).unwrap_or_else(|error| {
            tracing::warn!(%error, inode = self.generations.inode(), "failed to close idle memfd");
            ControlFlow::Break(false)
        })
    }
}

/// Freeing.
impl FileFrames {
    /// Frees the frames of a run, skipping stale pages.
    pub(in crate::pager) fn free(&self, run: Run) {
        self.for_current(run, |frames| self.free_frames(frames));
    }

    /// Calls `each` with the frames of every part of a run that is current.
    fn for_current(&self, run: Run, mut each: impl FnMut(Range<u64>)) {
        let Range { start: mut next, end } = run.frames();
        while next < end {
            let mut handled = 1;
            let page = PageId { index: next as u32, ..run.first };
            self.while_current(page, (end - next) as u32, |current| {
                handled = u64::from(current);
                each(next..next + handled);
            });
            next += handled;
        }
    }

    /// Installs a layout, unless it is outdated, and frees the pages that it makes stale. Needs no shard
    /// lock.
    pub(in crate::pager) fn apply_layout(&self, layout: &Layout) -> Option<LayoutChange> {
        self.generations.change(|map| {
            let before = map.layout().clone();
            if layout.newest() < before.newest() {
                return None;
            }
            let ranges = layout.changes(&before);
            let had_frames = self.memory.resident_pages() > 0;
            for &(first, last) in &ranges {
                self.spilled.remove_stale(first..=last, layout);
                // Keep the pages of the new generation that have already arrived.
                let mut next = u64::from(first);
                for kept in map.early_arrivals(first..=last) {
                    self.free_frames(next..kept.into());
                    next = u64::from(kept) + 1;
                }
                self.free_frames(next..u64::from(last) + 1);
            }
            map.install(layout, &ranges, had_frames);
            Some(LayoutChange { before, ranges })
        })
    }

    /// Frees all pages. Needs no shard lock.
    pub(super) fn clear(&self) {
        self.generations.change(|map| {
            map.forget_early_arrivals();
            self.spilled.clear();
            self.free_frames(0..FILE_PAGES);
        });
    }

    fn free_frames(&self, frames: Range<u64>) {
        if let Err(error) = self.memory.release(frames.clone()) {
            tracing::error!(%error, inode = self.generations.inode(), ?frames, "failed to release frames");
        }
    }
}

impl fmt::Debug for FileFrames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileFrames").field("stored_pages", &self.stored_pages()).finish_non_exhaustive()
    }
}
