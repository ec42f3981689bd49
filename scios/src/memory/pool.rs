//! The frame pool, which reuses freed frames without returning their memory to the kernel.
//!
//! Filling newly allocated memory costs three times as much as the copy alone, and twenty times as much in a
//! virtual machine whose host allocates memory on first touch.

use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustc_hash::FxHashMap;

use super::{Region, RegionSlice};
use crate::Nanos;
use crate::limits::{FREE_FRAME_RETENTION, PAGE_BYTES};
use crate::sync::Mutex;

/// A page-to-frame map up to this capacity never shrinks, so that a migrating page causes no reallocation.
const MAP_CAPACITY_KEPT: usize = 16;

/// The number of newly freed frames from which they are sorted before reuse.
const SORTED_FRAMES_MIN: usize = 16;

/// A sparse private region as large as the largest budget. Callers charge the budget before taking a frame.
pub(super) struct FramePool {
    region: Arc<Region>,
    frames: Mutex<FreeList>,
}

struct FreeList {
    /// Free frames that are backed by memory. LIFO, since the last one freed may still be in the CPU cache.
    warm: Vec<u32>,
    /// The number of frames at the end of `warm` that have not been sorted.
    unsorted: usize,
    /// Free frames whose memory was returned to the kernel.
    unbacked: Vec<u32>,
    /// Frames from this index on have never been used.
    untouched: u32,
    count: u32,
    /// Frames freed while a guard was active, each with the newest guard ID at that time. Oldest first.
    deferred: VecDeque<(u64, u32)>,
    /// IDs of the active guards, in ascending order.
    guards: Vec<u64>,
    last_guard: u64,
    /// The frames of each loan, and those among them that have been freed.
    loans: Vec<(Range<u32>, Vec<u32>)>,
    /// The minimum length of `warm` in the current period, which is how many frames went unused.
    low_watermark: usize,
    period_start: Nanos,
}

impl FreeList {
    fn new(count: u32, period_start: Nanos) -> Self {
        Self {
            warm: Vec::new(),
            unsorted: 0,
            unbacked: Vec::new(),
            untouched: 0,
            count,
            deferred: VecDeque::new(),
            guards: Vec::new(),
            last_guard: 0,
            loans: Vec::new(),
            low_watermark: 0,
            period_start,
        }
    }

    fn is_due(&self, now: Nanos) -> bool {
        now.since(self.period_start) >= FREE_FRAME_RETENTION
    }

    /// Removes the warm frames that exceed the `free` budget or went unused for a whole period.
    fn trim(&mut self, free: u64, now: Nanos) -> Vec<u32> {
        let surplus = self.warm.len().saturating_sub(usize::try_from(free).unwrap_or(usize::MAX));
        let is_due = self.is_due(now);
        let low_watermark = if is_due { self.low_watermark } else { 0 };
        let trimmed: Vec<u32> = self.warm.drain(..surplus.max(low_watermark)).collect();
        self.low_watermark = self.low_watermark.saturating_sub(trimmed.len());
        if is_due {
            self.low_watermark = self.warm.len();
            self.period_start = now;
        }
        trimmed
    }

    /// Assigns frames to pages in order until none are left. The frames contain stale data.
    fn allocate(&mut self, pages: &[u64], mut assign: impl FnMut(u64, u32)) {
        // Hand out ascending frames, so that consecutive pages form one slice.
        let freed = if self.unsorted >= SORTED_FRAMES_MIN { std::mem::take(&mut self.unsorted) } else { 0 };
        let first = self.warm.len().saturating_sub(freed.max(pages.len()));
        self.warm[first..].sort_unstable_by(|a, b| b.cmp(a));
        self.unsorted = self.unsorted.saturating_sub(pages.len());
        self.low_watermark = self.low_watermark.min(self.warm.len().saturating_sub(pages.len()));
        for page in pages {
            let frame = self.warm.pop().or_else(|| self.unbacked.pop()).unwrap_or(self.untouched);
            if frame >= self.count {
                break;
            }
            self.untouched = self.untouched.max(frame + 1);
            assign(*page, frame);
        }
    }

    fn free(&mut self, frame: u32) {
        if self.guards.is_empty() {
            self.free_unless_lent(frame);
        } else {
            self.deferred.push_back((self.last_guard, frame));
        }
    }

    fn free_unless_lent(&mut self, frame: u32) {
        match self.loans.iter_mut().find(|(frames, _)| frames.contains(&frame)) {
            Some((_, freed)) => freed.push(frame),
            None => {
                self.warm.push(frame);
                self.unsorted += 1;
            }
        }
    }

    fn end_loan(&mut self, frames: &Range<u32>) {
        let Some(at) = self.loans.iter().position(|(lent, _)| lent == frames) else { return };
        let (_, freed) = self.loans.swap_remove(at);
        for frame in freed {
            self.free_unless_lent(frame);
        }
    }

    fn guard(&mut self) -> u64 {
        self.last_guard += 1;
        self.guards.push(self.last_guard);
        self.last_guard
    }

    fn drop_guard(&mut self, id: u64) {
        self.guards.retain(|guard| *guard != id);
        let oldest = self.guards.first().copied().unwrap_or(u64::MAX);
        while let Some((_, frame)) = self.deferred.pop_front_if(|(guard, _)| *guard < oldest) {
            self.free_unless_lent(frame);
        }
    }
}

impl FramePool {
    /// Returns `None` if the address space cannot be reserved. All frames then live in memfds.
    pub(super) fn new(frames: u64) -> Option<Arc<Self>> {
        let count = u32::try_from(frames).unwrap_or(u32::MAX);
        let region = Region::private(u64::from(count) * PAGE_BYTES as u64);
        let region = region.inspect_err(|error| tracing::info!(%error, "frame pool disabled")).ok()?;
        Some(Arc::new(Self { region, frames: Mutex::new(FreeList::new(count, Nanos::monotonic())) }))
    }

    /// Defers the reuse of freed frames until the guard is dropped.
    pub(super) fn guard(self: &Arc<Self>) -> ReuseGuard {
        ReuseGuard { pool: Arc::clone(self), id: self.frames.lock().guard() }
    }

    /// Returns whether `trim` has work to do, given `free` frames left in the budget.
    pub(super) fn needs_trim(&self, free: u64) -> bool {
        let frames = self.frames.lock();
        frames.warm.len() as u64 > free || !frames.warm.is_empty() && frames.is_due(Nanos::monotonic())
    }

    /// Returns excess memory to the kernel. May be slow.
    pub(super) fn trim(&self, free: u64) {
        let mut trimmed = self.frames.lock().trim(free, Nanos::monotonic());
        trimmed.sort_unstable();
        for run in trimmed.chunk_by(|a, b| a + 1 == *b) {
            let offset = run.first().map_or(0, |first| u64::from(*first) * PAGE_BYTES as u64);
            if let Err(error) = self.region.punch(offset, (run.len() * PAGE_BYTES) as u64) {
                tracing::warn!(%error, "failed to trim the frame pool");
            }
        }
        self.frames.lock().unbacked.extend(trimmed.into_iter().rev());
    }

    fn frame(&self, frame: u32) -> Option<RegionSlice> {
        // Cannot fail: every frame index is within the region.
        self.region.slice(u64::from(frame) * PAGE_BYTES as u64, PAGE_BYTES).ok()
    }
}

/// While this guard exists, freed pool frames keep their contents and are not reused.
pub struct ReuseGuard {
    pool: Arc<FramePool>,
    id: u64,
}

impl Drop for ReuseGuard {
    fn drop(&mut self) {
        self.pool.frames.lock().drop_guard(self.id);
    }
}

/// Keeps the frames of one slice from being reused, if they belong to the pool. Unlike a [`ReuseGuard`], it
/// holds back no other frames.
#[derive(Debug)]
pub(super) struct Loan {
    pooled: Option<(Arc<FramePool>, Range<u32>)>,
    _counter: Arc<()>,
}

impl Drop for Loan {
    fn drop(&mut self) {
        if let Some((pool, frames)) = &self.pooled {
            pool.frames.lock().end_loan(frames);
        }
    }
}

impl fmt::Debug for FramePool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FramePool").field("warm", &self.frames.lock().warm.len()).finish_non_exhaustive()
    }
}

impl fmt::Debug for ReuseGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReuseGuard")
    }
}

/// The pages of one segment that are stored in the pool and not in its memfd.
pub(super) struct PooledPages {
    pool: Option<Arc<FramePool>>,
    /// The length of `frames`. Usually 0, which lets lookups skip the lock.
    count: AtomicUsize,
    frames: Mutex<FxHashMap<u32, u32>>,
}

impl PooledPages {
    pub(super) fn new(pool: Option<Arc<FramePool>>) -> Self {
        Self { pool, count: AtomicUsize::new(0), frames: Mutex::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count() == 0
    }

    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire) as u64
    }

    /// Assigns frames to new pages, which must lie within the segment, until the pool runs out. The frames
    /// contain stale data.
    pub(super) fn add(&self, pages: &[u64]) {
        let Some(pool) = &self.pool else { return };
        let mut frames = self.frames.lock();
        pool.frames.lock().allocate(pages, |page, frame| _ = frames.insert(page as u32, frame));
        self.count.store(frames.len(), Ordering::Release);
    }

    pub(super) fn page(&self, page: u64) -> Option<RegionSlice> {
        if self.is_empty() {
            return None;
        }
        let frame = self.frames.lock().get(&page.try_into().ok()?).copied();
        self.pool.as_ref()?.frame(frame?)
    }

    /// Starts a loan of `slice`, which holds `counter` until it ends.
    pub(super) fn lend(&self, slice: &RegionSlice, counter: Arc<()>) -> Loan {
        let pool = self.pool.as_ref().filter(|pool| Arc::ptr_eq(&pool.region, slice.region()));
        let pooled = pool.map(|pool| {
            let page = PAGE_BYTES as u64;
            let end = slice.offset() + slice.bytes() as u64;
            let frames = (slice.offset() / page) as u32..end.div_ceil(page) as u32;
            pool.frames.lock().loans.push((frames.clone(), Vec::new()));
            (Arc::clone(pool), frames)
        });
        Loan { pooled, _counter: counter }
    }

    /// Returns the frames of these pages to the pool, and reports how many there were.
    pub(super) fn remove(&self, pages: Range<u64>) -> u64 {
        let Some(pool) = &self.pool else { return 0 };
        if self.is_empty() {
            return 0;
        }
        let mut frames = self.frames.lock();
        let before = frames.len();
        let mut free = pool.frames.lock();
        for frame in pages.filter_map(|page| frames.remove(&page.try_into().ok()?)) {
            free.free(frame);
        }
        drop(free);
        if frames.capacity() > MAP_CAPACITY_KEPT.max(4 * frames.len()) {
            frames.shrink_to_fit();
        }
        self.count.store(frames.len(), Ordering::Release);
        (before - frames.len()) as u64
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn frequent_trims_do_not_postpone_freeing_unused_frames() {
        let begin = Nanos::monotonic();
        let mut frames = FreeList::new(8, begin);
        frames.allocate(&[0, 1, 2, 3], |_, _| {});
        for frame in 0..4 {
            frames.free(frame);
        }
        let mut trimmed = |seconds| frames.trim(100, begin + Duration::from_secs(seconds));
        assert!((0..20).all(|seconds| trimmed(seconds).is_empty()));
        assert_eq!(trimmed(20), [0, 1, 2, 3]);
    }
}
