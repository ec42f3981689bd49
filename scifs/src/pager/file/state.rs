//! The local state of one file: its frames, layout, cached size and writer count.
//!
//! Frames are indexed by file offset, whereas a `PageId` also names a generation. Truncation moves offsets to
//! a new generation. A page of the old generation is then *stale*, and its frame belongs to the *current*
//! page at that offset.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{ControlFlow, RangeInclusive};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard, RwLock};
use scios::limits::PAGE_BYTES;
use scios::memory::{Memory, MemoryError, MetadataCharge, RegionSlice, SegmentMemory};
use smallvec::SmallVec;

use super::fence::Fences;
use super::layout::{self, generation_of};
use super::pins::Pins;
use super::poison::PoisonedPages;
use super::readahead::Readahead;
use super::spilled::SpilledPages;
use crate::coherence::PageId;
use crate::coherence::limits::EXTENT_PAGES;
use crate::failpoint::{self, Step};
use crate::namespace::Layout;
use crate::pager::error::PagerError;
use crate::pager::limits::{DIFF_UNIT_RANGES_MAX, FILE_HEAP_BYTES, INLINE_REVOCATION_TIMEOUT};

/// The maximum file size in pages, limited by the 32-bit page index.
pub(in crate::pager) const FILE_PAGES: u64 = 1 << 32;

/// A scatter list of frames. It usually has one entry.
pub(in crate::pager) type Frames = SmallVec<[RegionSlice; 1]>;

/// An offset beyond the maximum file size.
const NO_TRUNCATION: u64 = u64::MAX;

/// Stands for a layout that has several generations or is being changed.
const MIXED: u32 = u32::MAX;

/// The first page and length of each run in a range.
pub type Runs = Vec<(PageId, u32)>;

pub struct File {
    inode: u64,
    memory: SegmentMemory,
    /// Changed under the `generations` lock.
    charge: MetadataCharge,
    generations: RwLock<GenerationMap>,
    /// The generation shared by all pages, or `MIXED`. Most files are never truncated, so this spares the hot
    /// path the `generations` lock.
    generation: AtomicU32,
    size: AtomicU64,
    size_state: Mutex<SizeState>,
    /// The offset at which a page was truncated while in the page cache, or `NO_TRUNCATION`.
    tail_truncation: AtomicU64,
    /// The number of local handles open for writing.
    writers: AtomicU32,
    readahead: Mutex<Readahead>,
    /// Blocks later writers until the first has invalidated the read-only pages in the page cache.
    opening: Mutex<()>,
    /// Set for good by the kernel's first resize request. See `prepare_resize`.
    resizing: AtomicBool,
    /// Read-locked by each FUSE worker or receive thread that is invalidating pages of this file.
    inline_revocations: RwLock<()>,
    /// A deleted file can still be open here, through a handle from an earlier membership.
    deleted: AtomicBool,
    fences: Fences,
    poisoned: PoisonedPages,
    spilled: SpilledPages,
    lazy: AtomicBool,
    /// Whether the file is replicated (the lowest bit), as of the log index in the other bits.
    replicated: AtomicU64,
    pins: RwLock<Pins>,
    /// The ranges of pages whose diffs consist of words, and the size of those. Later entries take
    /// precedence.
    diff_units: RwLock<Vec<(RangeInclusive<u32>, u8)>>,
    /// Held until a change of `lazy` or `pins` has reached the shards.
    pinning: Mutex<()>,
}

/// The inputs from which the cached size is computed.
#[derive(Default)]
struct SizeState {
    /// The Raft log index at which `committed` was read. Replies with a lower index are outdated.
    index: u64,
    committed: u64,
    /// A local size extension that has not been committed yet.
    uncommitted: Option<u64>,
}

impl SizeState {
    fn update(&mut self, index: u64, size: u64) {
        if index >= self.index {
            (self.index, self.committed) = (index, size);
        }
    }

    fn size(&self) -> u64 {
        self.committed.max(self.uncommitted.unwrap_or(0))
    }
}

/// Maps page indexes to generations. It is read-locked during each frame access, so that data of a stale page
/// never reaches the frame of its successor.
struct GenerationMap {
    layout: Layout,
    /// Pages that arrived with a generation newer than `layout`, and that generation.
    newer: BTreeMap<u32, u32>,
    /// Inclusive page ranges that changed generation and still need a page cache invalidation.
    stale_ranges: Vec<(u32, u32)>,
    /// The file had frames when `stale_ranges` grew, so the page cache may really hold stale pages.
    has_stale_cache: bool,
}

impl GenerationMap {
    /// Estimates the heap memory. The nodes of `newer` are half full, and the namespace pays for the layout.
    fn heap_bytes(&self) -> usize {
        2 * self.newer.len() * size_of::<(u32, u32)>()
    }

    fn generation(&self, page: u32) -> u32 {
        let known = self.layout.generation(page);
        if self.newer.is_empty() {
            known
        } else {
            self.newer.get(&page).map_or(known, |newer| known.max(*newer))
        }
    }

    /// Returns the generation of `page` and the end of the run that shares it, capped at `last`.
    fn piece(&self, page: u32, last: u32) -> (u32, u32) {
        let (generation, end) = (self.generation(page), last.min(self.layout.piece_end(page)));
        if self.newer.is_empty() {
            return (generation, end);
        }
        let other = (page..=end).find(|page| self.generation(*page) != generation);
        (generation, other.map_or(end, |other| other - 1))
    }
}

impl File {
    pub(in crate::pager) fn new(inode: u64, memory: &Memory) -> Self {
        let generations = GenerationMap {
            layout: Layout::default(),
            newer: BTreeMap::new(),
            stale_ranges: Vec::new(),
            has_stale_cache: false,
        };
        Self {
            inode,
            memory: memory.segment(inode),
            charge: memory.charge_metadata(FILE_HEAP_BYTES),
            generations: RwLock::new(generations),
            generation: AtomicU32::new(0),
            size: AtomicU64::new(0),
            size_state: Mutex::default(),
            tail_truncation: AtomicU64::new(NO_TRUNCATION),
            writers: AtomicU32::new(0),
            readahead: Mutex::default(),
            opening: Mutex::default(),
            resizing: AtomicBool::new(false),
            inline_revocations: RwLock::default(),
            deleted: AtomicBool::new(false),
            fences: Fences::default(),
            poisoned: PoisonedPages::default(),
            spilled: SpilledPages::default(),
            lazy: AtomicBool::new(false),
            replicated: AtomicU64::new(0),
            pins: RwLock::default(),
            diff_units: RwLock::default(),
            pinning: Mutex::default(),
        }
    }

    pub fn inode(&self) -> u64 {
        self.inode
    }

    pub fn is_deleted(&self) -> bool {
        self.deleted.load(Ordering::Acquire)
    }

    pub(in crate::pager) fn mark_deleted(&self) {
        self.deleted.store(true, Ordering::Release);
    }

    pub fn fences(&self) -> &Fences {
        &self.fences
    }

    pub(in crate::pager) fn readahead(&self) -> MutexGuard<'_, Readahead> {
        self.readahead.lock()
    }

    pub fn is_replicated(&self) -> bool {
        self.replicated.load(Ordering::SeqCst) & 1 == 1
    }

    /// Records whether the file is replicated as of Raft log index `index`, unless newer state is known.
    pub(in crate::pager) fn set_replicated(&self, index: u64, is_replicated: bool) {
        self.replicated.fetch_max(index << 1 | u64::from(is_replicated), Ordering::SeqCst);
    }

    pub fn is_lazy(&self) -> bool {
        self.lazy.load(Ordering::SeqCst)
    }

    /// Sets the consistency model and forgets all pins. Calls `make_strict` if the file was lazy and no
    /// longer is.
    pub(in crate::pager) fn set_lazy(&self, lazy: bool, make_strict: impl FnOnce()) {
        let _pinning = self.pinning.lock();
        let was_lazy = self.lazy.swap(lazy, Ordering::SeqCst);
        *self.pins.write() = Pins::default();
        self.diff_units.write().clear();
        if was_lazy && !lazy {
            make_strict();
        }
    }

    /// Pins pages of a lazy file, and calls `make_strict` unless they already were.
    pub(in crate::pager) fn pin(
        &self,
        pages: &RangeInclusive<u32>,
        make_strict: impl FnOnce(&RangeInclusive<u32>),
    ) {
        let _pinning = self.pinning.lock();
        if self.is_lazy() && !self.pins.read().contains(pages) {
            let added = self.pins.write().insert(pages.clone());
            make_strict(&added);
        }
    }

    /// Returns whether a page of a lazy file is not pinned, and how many of the `pages` from it on are alike.
    pub(in crate::pager) fn lazy_run(&self, first: u32, pages: u32) -> (bool, u32) {
        let (is_pinned, pages) = self.pins.read().run(first, pages);
        (!is_pinned, pages)
    }

    /// Makes this node's diffs for some pages consist of aligned words of `unit` bytes, so that racing stores
    /// to a word do not mix. This lasts as long as a pin.
    pub fn set_diff_unit(&self, pages: RangeInclusive<u32>, unit: u8) -> Result<(), PagerError> {
        let mut units = self.diff_units.write();
        units.retain(|(other, _)| *other != pages);
        if units.len() >= DIFF_UNIT_RANGES_MAX || !matches!(unit, 1 | 2 | 4 | 8) {
            return Err(PagerError::Range);
        }
        units.push((pages, unit));
        Ok(())
    }

    pub(in crate::pager) fn diff_unit(&self, page: u32) -> u8 {
        self.diff_units.read().iter().rfind(|(pages, _)| pages.contains(&page)).map_or(1, |(_, unit)| *unit)
    }

    /// Returns the cached size.
    pub fn size(&self) -> u64 {
        self.size.load(Ordering::Acquire)
    }

    /// Records the size as of Raft log index `index`, unless a newer size is known.
    pub fn update_size(&self, index: u64, size: u64) {
        let mut size_state = self.size_state.lock();
        size_state.update(index, size);
        self.size.store(size_state.size(), Ordering::Release);
    }

    /// Combines the size as of log index `index` with any newer local knowledge, without recording it.
    pub fn size_at(&self, index: u64, size: u64) -> u64 {
        let size_state = self.size_state.lock();
        if index < size_state.index { self.size() } else { size.max(size_state.uncommitted.unwrap_or(0)) }
    }

    /// Extends the file without a commit. This node must hold the size delegation.
    pub fn extend_locally(&self, size: u64) {
        let mut size_state = self.size_state.lock();
        if size > self.size() {
            size_state.uncommitted = Some(size);
            self.size.store(size, Ordering::Release);
        }
    }

    /// Returns the log index on which an uncommitted extension is based, and the extended size.
    pub fn uncommitted_size(&self) -> Option<(u64, u64)> {
        let size_state = self.size_state.lock();
        size_state.uncommitted.map(|size| (size_state.index, size))
    }

    /// Records the result of committing the size `proposed`. A later extension remains uncommitted.
    pub fn on_size_committed(&self, proposed: u64, (index, size): (u64, u64)) {
        let mut size_state = self.size_state.lock();
        size_state.update(index, size);
        size_state.uncommitted = size_state.uncommitted.filter(|uncommitted| *uncommitted != proposed);
        self.size.store(size_state.size(), Ordering::Release);
    }

    /// Records a truncation inside a page that the kernel caches and cannot write back now. The tail is
    /// zeroed again when the writeback arrives.
    pub(in crate::pager) fn set_tail_truncation(&self, offset: u64) {
        self.tail_truncation.store(offset, Ordering::SeqCst);
    }

    /// Clears and returns the truncation offset if it lies in `page`. Called when the kernel writes back or
    /// rereads the page.
    pub(in crate::pager) fn take_tail_truncation(&self, page: u32) -> Option<u64> {
        let clear = |offset| (offset / PAGE_BYTES as u64 == u64::from(page)).then_some(NO_TRUNCATION);
        self.tail_truncation.fetch_update(Ordering::SeqCst, Ordering::SeqCst, clear).ok()
    }

    /// Clears the recorded offset after a failed truncation.
    pub fn cancel_tail_truncation(&self) {
        self.tail_truncation.store(NO_TRUNCATION, Ordering::SeqCst);
    }

    /// Drains the inclusive ranges of stale pages that the caller must invalidate in the page cache.
    pub fn take_stale_ranges(&self) -> Vec<(u32, u32)> {
        let mut generations = self.generations.write();
        generations.has_stale_cache = false;
        std::mem::take(&mut generations.stale_ranges)
    }

    pub fn layout(&self) -> Layout {
        self.generations.read().layout.clone()
    }

    /// Returns whether the file is open for writing on this node.
    pub fn has_writers(&self) -> bool {
        self.writers.load(Ordering::SeqCst) > 0
    }

    /// Counts a new writer. The first one runs `on_first`, and later ones wait until it has returned.
    pub(in crate::pager) fn add_writer(&self, on_first: impl FnOnce()) {
        let _opening = self.opening.lock();
        if self.writers.fetch_add(1, Ordering::SeqCst) == 0 {
            on_first();
        }
    }

    /// Records that a writable handle was closed.
    pub fn end_writing(&self) {
        // An unbalanced close is a bug in the caller, but must not wrap the counter.
        let decrement = |writers: u32| writers.checked_sub(1);
        if self.writers.fetch_update(Ordering::SeqCst, Ordering::SeqCst, decrement).is_err() {
            tracing::error!(inode = self.inode, "writer count underflow");
        }
    }

    /// Disables inline revocation before a resize, and returns whether the resize may proceed.
    ///
    /// The kernel suspends writeback of a file until its resize request is answered, so an invalidation may
    /// block for that long and needs a dedicated thread. The switch is permanent because writeback stops
    /// before the request reaches the daemon.
    ///
    /// Returns false while an inline revocation is running. If that persists, the revoking thread is waiting
    /// for the reply, which may depend on that thread. The caller must then make the kernel retry.
    pub fn prepare_resize(&self) -> bool {
        self.resizing.store(true, Ordering::SeqCst);
        self.inline_revocations.try_write().is_some()
    }

    /// Runs `revoke` on this thread unless it could block on a resize or layout change. Returns whether it
    /// ran.
    pub(in crate::pager) fn try_revoke_inline(&self, revoke: impl FnOnce()) -> bool {
        let Some(_guard) = self.inline_revocations.try_read() else { return false };
        let allowed = !self.resizing.load(Ordering::SeqCst);
        if allowed {
            revoke();
        }
        allowed
    }

    /// Returns whether an inline revocation is running, and whether a layout change is waiting for it.
    #[cfg(test)]
    pub(in crate::pager) fn inline_revocation_state(&self) -> (bool, bool) {
        (self.inline_revocations.is_locked(), self.inline_revocations.is_locked_exclusive())
    }

    /// Returns the index of the last page, according to the cached size.
    pub(in crate::pager) fn last_page(&self) -> u32 {
        u32::try_from(self.size().saturating_sub(1) / PAGE_BYTES as u64).unwrap_or(u32::MAX)
    }

    /// Returns the file's frames. Access their contents only through `with_frame`, under the shard lock.
    pub fn memory(&self) -> &SegmentMemory {
        &self.memory
    }

    /// Returns the pages in the spill file. Change them under the shard lock, and add only current ones.
    pub(in crate::pager) fn spilled(&self) -> &SpilledPages {
        &self.spilled
    }

    /// Counts the pages in frames and in the spill file.
    pub fn stored_pages(&self) -> u64 {
        self.memory.resident_pages() + self.spilled.count() as u64
    }

    /// Takes one step of [`SegmentMemory::close_memfd`].
    pub(super) fn close_memfd(&mut self, from: u64) -> ControlFlow<bool, u64> {
        self.memory.close_memfd(from).unwrap_or_else(|error| {
            tracing::warn!(%error, inode = self.inode, "failed to close idle memfd");
            ControlFlow::Break(false)
        })
    }

    /// Returns whether all of this state can be rebuilt from the namespace.
    pub(super) fn is_disposable(&mut self) -> bool {
        self.stored_pages() == 0
            && self.size_state.get_mut().uncommitted.is_none()
            && !self.has_writers()
            && !self.has_poisoned_pages()
            && !self.generations.get_mut().has_stale_cache
    }

    pub(in crate::pager) fn page(&self, page: u32) -> PageId {
        PageId { segment: layout::segment(self.inode, self.generation(page)), index: page }
    }

    fn generation(&self, page: u32) -> u32 {
        // `lock_if_current` explains the recursive lock.
        self.uniform_generation().unwrap_or_else(|| self.generations.read_recursive().generation(page))
    }

    fn uniform_generation(&self) -> Option<u32> {
        Some(self.generation.load(Ordering::Acquire)).filter(|generation| *generation != MIXED)
    }

    /// Changes the generation map. Concurrent lookups block until the change is complete.
    fn update_generations<T>(&self, change: impl FnOnce(&mut GenerationMap) -> T) -> T {
        let mut generations = self.generations.write();
        self.generation.store(MIXED, Ordering::Release);
        let changed = change(&mut generations);
        self.charge.set(FILE_HEAP_BYTES + generations.heap_bytes());
        if generations.layout.piece_count() == 1 && generations.newer.is_empty() {
            self.generation.store(generations.layout.newest(), Ordering::Release);
        }
        changed
    }

    /// Returns the runs that make up a byte range. If they differ before and after a write, a truncation
    /// raced with the write and may have discarded part of it.
    pub fn runs(&self, offset: u64, bytes: usize) -> Runs {
        let Some((first, last)) = page_range(offset, bytes as u64) else { return Vec::new() };
        let mut at = Some(first);
        let next = || {
            let run = self.chunk(at.filter(|at| *at <= last)?, last);
            at = run.0.index.checked_add(run.1);
            Some(run)
        };
        std::iter::from_fn(next).collect()
    }

    /// Returns the longest run that starts at `page`, ends by `last` and lies in one segment and extent.
    pub(in crate::pager) fn chunk(&self, page: u32, last: u32) -> (PageId, u32) {
        let last = last.min(page | (EXTENT_PAGES - 1));
        let (generation, end) = match self.uniform_generation() {
            Some(uniform) => (uniform, last),
            None => self.generations.read().piece(page, last),
        };
        (PageId { segment: layout::segment(self.inode, generation), index: page }, end - page + 1)
    }

    /// Returns whether the page's frame lacks its contents and must not be read.
    pub fn is_poisoned(&self, page: PageId) -> bool {
        self.poisoned.contains(page)
    }

    pub(in crate::pager) fn has_poisoned_pages(&self) -> bool {
        !self.poisoned.is_empty()
    }

    /// Returns the first poisoned page in a non-empty range. It may have left this node since.
    pub(in crate::pager) fn first_poisoned_in(&self, range: RangeInclusive<PageId>) -> Option<PageId> {
        self.poisoned.first_in(range)
    }

    /// Makes accesses to a page fail, unless it is stale.
    pub(in crate::pager) fn poison(&self, page: PageId) {
        if self.is_current(page) {
            tracing::error!(inode = self.inode, page = page.index, "page is poisoned; overwrite all of it");
            self.poisoned.insert(page);
        }
    }

    /// Clears the poison of a page whose contents are about to be replaced.
    pub(in crate::pager) fn clear_poison(&self, page: PageId) {
        self.poisoned.remove(page);
    }

    /// Calls `with` on the page's frame. Returns `None` if the page is stale or poisoned, or the access
    /// fails.
    pub(in crate::pager) fn with_frame<T>(
        &self,
        page: PageId,
        with: impl FnOnce(&RegionSlice) -> Result<T, MemoryError>,
    ) -> Option<T> {
        let generations = self.lock_if_current(page).filter(|_| !self.is_poisoned(page))?;
        let done = self.memory.page(u64::from(page.index)).and_then(|frame| with(&frame));
        drop(generations);
        done.inspect_err(|error| tracing::error!(%error, ?page, "failed to access frame")).ok()
    }

    /// Zeroes a page from file offset `offset` to its end. Returns false where `with_frame` fails.
    pub(in crate::pager) fn zero_tail(&self, page: PageId, offset: u64) -> bool {
        let from = (offset % PAGE_BYTES as u64) as usize;
        self.with_frame(page, |frame| frame.write_at(from, &[0; PAGE_BYTES][from..])).is_some()
    }

    /// Fills the frames of a run in one call. Returns false without writing if a page may be stale; the
    /// caller then proceeds page by page.
    pub(in crate::pager) fn fill(&self, first: PageId, bytes: &[u8]) -> bool {
        let generations = self.generations.read_recursive();
        let (index, pages) = (first.index, bytes.len() / PAGE_BYTES);
        let last = u32::try_from(pages).ok().and_then(|pages| index.checked_add(pages)?.checked_sub(1));
        let same = generations.newer.is_empty()
            && generations.layout.generation(index) == generation_of(first)
            && last.is_some_and(|last| last <= generations.layout.piece_end(index));
        same && self.memory.fill(u64::from(index), bytes).is_ok()
    }

    /// Stores a page that probably has no frame yet, or poisons it if that fails.
    pub(in crate::pager) fn put(&self, page: PageId, bytes: &[u8]) {
        let stored = !failpoint::fails(Step::Store)
            && (self.fill(page, bytes) || {
                self.while_current(page, 1, |_| _ = self.memory.populate_from_reserve(page.index.into()));
                self.with_frame(page, |frame| frame.write_from(bytes)).is_some()
            });
        if !stored {
            self.poison(page);
        }
    }

    /// Stores `bytes` at `offset` in a page's existing frame, or poisons the page if that fails.
    pub(in crate::pager) fn store(&self, page: PageId, offset: usize, bytes: &[u8], step: Step) {
        // Unlike `with_frame`, `fill` does not have to map the memfd.
        let stored = !failpoint::fails(step)
            && (self.with_frame(page, |frame| frame.write_at(offset, bytes)).is_some()
                || (bytes.len() == PAGE_BYTES && self.fill(page, bytes)));
        if !stored {
            self.poison(page);
        }
    }

    /// Allocates a zero-filled frame if the memfd has a hole at `index`. Returns whether it may be mapped.
    pub fn allocate_frame(&self, index: u32) -> bool {
        self.with_frame(self.page(index), |frame| frame.read_to(&mut [0])).is_some()
    }

    /// Unmaps a page from all processes, preserving its contents. Returns whether it may be mapped again.
    pub fn unmap_frame(&self, index: u32) -> bool {
        let page = self.page(index);
        self.punch_out(page, 1, false, |_, _| false) == 1 && !self.is_poisoned(page)
    }

    pub(in crate::pager) fn is_current(&self, page: PageId) -> bool {
        self.generation(page.index) <= generation_of(page)
    }

    /// Returns whether the whole segment of `generation` is stale.
    pub(in crate::pager) fn has_dropped(&self, generation: u32) -> bool {
        if let Some(uniform) = self.uniform_generation() {
            return generation < uniform;
        }
        let generations = self.generations.read();
        generation < generations.layout.newest() && !generations.layout.has(generation)
    }

    /// Moves frames into the memfd, where processes can map them. If `empty`, they hold no data yet.
    pub(in crate::pager) fn expose(&self, first: PageId, pages: u32, empty: bool) {
        let index = u64::from(first.index);
        self.while_current(first, pages, |pages| {
            let pages = index..index + u64::from(pages);
            if empty {
                self.memory.expose_empty(pages);
            } else if let Err(error) = self.memory.expose(pages) {
                tracing::error!(%error, ?first, "failed to move frames into the memfd");
            }
        });
    }

    /// Collects the frames of a run for sending, with `zeros` in place of stale and poisoned pages. The
    /// caller must pin the frames (`Memory::defer_reuse`), because a truncation can free them afterwards.
    pub(in crate::pager) fn gather(&self, first: PageId, run: u16, zeros: &RegionSlice) -> Option<Frames> {
        let _generations = self.generations.read_recursive();
        let pages = || (0..u32::from(run)).map_while(|n| first.offset_in_extent(n));
        let is_valid = |page| self.is_current(page) && !self.is_poisoned(page);
        if pages().all(is_valid) {
            let mut frames = Frames::new();
            self.memory.run(first.index.into(), run.into(), |piece| frames.push(piece)).ok()?;
            return Some(frames);
        }
        let frames = pages().map(|page| {
            if is_valid(page) { self.memory.page(u64::from(page.index)).ok() } else { Some(zeros.clone()) }
        });
        frames.collect()
    }

    /// Punches a run out of the memfd, which unmaps it from all processes.
    ///
    /// `keep` receives each page's final contents and returns whether it saved them. If not, they go into a
    /// new frame, which with `to_pool` is not in the memfd. Returns the number of pages handled, or 0 if the
    /// first could not be punched out.
    pub(in crate::pager) fn punch_out(
        &self,
        first: PageId,
        pages: u32,
        to_pool: bool,
        mut keep: impl FnMut(PageId, &[u8]) -> bool,
    ) -> u32 {
        let mut done = 1;
        // A stale page counts as handled: whatever is mapped at its offset is its successor.
        self.while_current(first, pages, |pages| {
            done = self.punch_frames(first, pages, to_pool, &mut keep).unwrap_or_else(|error| {
                tracing::error!(%error, ?first, "failed to unmap frames from processes");
                0
            });
        });
        done
    }

    fn punch_frames(
        &self,
        first: PageId,
        pages: u32,
        to_pool: bool,
        keep: &mut dyn FnMut(PageId, &[u8]) -> bool,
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
            if !keep(page, bytes) {
                self.put(page, bytes);
            }
        }
        Ok(punched)
    }

    /// Calls `run` with the number of leading pages that are current, unless that is 0. The layout cannot
    /// change during the call.
    pub(in crate::pager) fn while_current(&self, first: PageId, pages: u32, run: impl FnOnce(u32)) {
        // An empty run may start past the end of its piece. Locking it would claim that offset for the run's
        // generation and discard the frame of the page that is really there.
        let Some(generations) = (pages > 0).then(|| self.lock_if_current(first)).flatten() else { return };
        let is_current = |n: &u32| generations.generation(first.index + n) == generation_of(first);
        run(1 + (1..pages).take_while(is_current).count() as u32);
        drop(generations);
    }

    /// Frees the frames of a run, skipping stale pages.
    pub(in crate::pager) fn release(&self, first: PageId, pages: u32) {
        let (mut at, end) = (u64::from(first.index), u64::from(first.index) + u64::from(pages));
        while at < end {
            let mut done = 1;
            let page = PageId { index: at as u32, ..first };
            self.while_current(page, (end - at) as u32, |current| {
                done = u64::from(current);
                if let Err(error) = self.memory.release(at..at + done) {
                    tracing::error!(%error, ?page, pages = done, "failed to release frames");
                }
            });
            at += done;
        }
    }

    /// Drops the accounting for a page that was punched out and has left this node.
    pub(in crate::pager) fn forget(&self, page: PageId) {
        self.while_current(page, 1, |_| self.memory.uncharge(page.index.into()));
    }

    /// Read-locks the generation map, unless the page is stale.
    fn lock_if_current(&self, page: PageId) -> Option<parking_lot::RwLockReadGuard<'_, GenerationMap>> {
        let generation = generation_of(page);
        // Another reader may be mapping a frame into a process that is in turn waiting for this thread.
        // Queuing behind a writer would deadlock, hence the recursive lock.
        let generations = self.generations.read_recursive();
        match generations.generation(page.index) {
            newer if newer > generation => None,
            same if same == generation => Some(generations),
            _ => {
                drop(generations);
                self.advance_generation(page, generation);
                let generations = self.generations.read();
                (generations.generation(page.index) == generation).then_some(generations)
            }
        }
    }

    /// Handles a page that arrived before its layout. Processes may still map the frame as the older page, so
    /// the frame is discarded.
    fn advance_generation(&self, page: PageId, generation: u32) {
        self.update_generations(|generations| {
            if generations.generation(page.index) < generation {
                if self.memory.is_resident(page.index.into())
                    && let Err(error) = self.memory.discard(page.index.into())
                {
                    tracing::error!(%error, ?page, "failed to release frame");
                }
                generations.newer.insert(page.index, generation);
            }
        });
    }

    /// Installs a layout and frees the frames of pages that changed generation. Returns the previous layout
    /// and the changed ranges, which may still be in the page cache.
    pub(in crate::pager) fn relayout(&self, layout: &Layout) -> (Layout, Vec<(u32, u32)>) {
        if self.generations.read().layout == *layout {
            return (layout.clone(), Vec::new());
        }
        // An invalidation completes only if this node answers the kernel's pending READ. After the change,
        // that READ may need a remote page, whose grant the invalidating receive thread could never process.
        let _no_revocations = self.inline_revocations.try_write_for(INLINE_REVOCATION_TIMEOUT);
        self.update_generations(|generations| self.relayout_locked(generations, layout))
    }

    fn relayout_locked(&self, generations: &mut GenerationMap, layout: &Layout) -> (Layout, Vec<(u32, u32)>) {
        let before = generations.layout.clone();
        if layout.newest() < before.newest() {
            return (before, Vec::new());
        }
        let changes = layout.changes(&before);
        generations.stale_ranges.extend(&changes);
        generations.has_stale_cache |= !changes.is_empty() && self.memory.resident_pages() > 0;
        for (first, last) in &changes {
            self.spilled.remove_stale((*first, *last), layout);
            // Keep the pages of the new generation that have already arrived.
            let kept: Vec<u32> = generations.newer.range(first..=last).map(|(page, _)| *page).collect();
            let mut at = u64::from(*first);
            for keep in kept.into_iter().map(u64::from).chain([u64::from(*last) + 1]) {
                if let Err(error) = self.memory.release(at..keep) {
                    tracing::error!(%error, inode = self.inode, "failed to release frames");
                }
                at = keep + 1;
            }
        }
        generations.newer.retain(|page, newer| layout.generation(*page) < *newer);
        generations.layout = layout.clone();
        (before, changes)
    }

    /// Forgets the cached size at the end of a membership, and returns its uncommitted part.
    pub fn take_uncommitted_size(&self) -> Option<(u64, u64)> {
        let size_state = std::mem::take(&mut *self.size_state.lock());
        size_state.uncommitted.map(|size| (size_state.index, size))
    }

    /// Frees all frames and clears the state that belongs to one cluster.
    pub(in crate::pager) fn reset(&self) {
        self.update_generations(|generations| {
            generations.newer.clear();
            self.spilled.clear();
            // Another cluster has a different Raft log.
            self.replicated.store(0, Ordering::SeqCst);
            *self.size_state.lock() = SizeState::default();
            if let Err(error) = self.memory.release(0..FILE_PAGES) {
                tracing::error!(%error, inode = self.inode, "failed to release frames");
            }
        });
    }
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("File").field("inode", &self.inode).field("size", &self.size()).finish_non_exhaustive()
    }
}

/// Returns the first and last page of a byte range, or `None` if it is empty or out of bounds.
pub(in crate::pager) fn page_range(offset: u64, bytes: u64) -> Option<(u32, u32)> {
    let last = offset.checked_add(bytes)?.checked_sub(1)?;
    let page = |at: u64| u32::try_from(at / PAGE_BYTES as u64).ok();
    if bytes == 0 { None } else { Some((page(offset)?, page(last)?)) }
}
