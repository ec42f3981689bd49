//! Local storage for the resident pages of one segment.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::{ControlFlow, Range};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use super::budget::{Budget, Priority, retry_with_eviction};
use super::file::MemoryFile;
use super::pool::PooledPages;
use super::resident::ResidentSet;
use super::windows::{Clock, Windows};
use super::{Memory, MemoryError, RegionSlice};
use crate::limits::{
    CLOSE_STEP_PAGES_MAX, HUGE_FOLIO_PAGES, MEMFD_START, PAGE_BYTES, RELEASE_RUN_PAGES_MAX, SEGMENT_BYTES_MAX,
};
use crate::sync::{Mutex, MutexGuard};

const SEGMENT_PAGES: u64 = SEGMENT_BYTES_MAX / PAGE_BYTES as u64;

/// Returns the first page from `page` on with which a huge folio can start.
pub fn next_huge_folio(page: u64) -> u64 {
    let displacement = MEMFD_START / PAGE_BYTES as u64;
    (page + displacement).next_multiple_of(HUGE_FOLIO_PAGES) - displacement
}

/// The IDs of the segments whose memfd is open.
pub(super) type OpenMemfds = Mutex<BTreeSet<u64>>;

/// A sparse memfd of the maximum segment size, in which the segment begins at [`MEMFD_START`].
///
/// Until a client maps the memfd, frames come from the frame pool instead. This is transparent to callers,
/// except that pages must be [exposed](Self::expose) before a client accesses them. The memfd is created on
/// first use, and an idle segment can [close](Self::close_memfd) it again.
///
/// Memory is charged by [`populate`](Self::populate), not on first touch. The caller must populate a page
/// before writing it and must not write it after release. A newly populated page may contain stale data from
/// any other page. Dropping the segment frees all pages, and clients that still map it then see zeros.
pub struct SegmentMemory {
    budget: Arc<Budget>,
    clock: Arc<Clock>,
    memfds: Arc<OpenMemfds>,
    id: u64,
    window_bytes: u64,
    mapped: OnceLock<Mapped>,
    resident: Mutex<ResidentSet>,
    /// Held while a huge folio is being allocated, and taken before `resident`.
    allocating: Mutex<()>,
    /// The first page of that folio, or `SEGMENT_PAGES`. Changed under the `resident` lock.
    allocating_at: AtomicU64,
    /// The pages of new huge folios that still hold the kernel's zeros. A page leaves this set as soon as
    /// anything populates, accesses, exposes or releases it.
    untouched: Mutex<ResidentSet>,
    /// Modified under the `resident` lock, or with exclusive access to the page.
    pooled: PooledPages,
    /// Clients map the memfd, so new frames no longer come from the pool.
    exposed: AtomicBool,
    /// Each loan holds a clone.
    loans: Arc<()>,
}

struct Mapped {
    file: Arc<MemoryFile>,
    windows: Arc<Windows>,
}

impl SegmentMemory {
    pub(super) fn new(memory: &Memory, id: u64, window_bytes: u64) -> Self {
        Self {
            budget: Arc::clone(&memory.budget),
            clock: Arc::clone(&memory.windows),
            memfds: Arc::clone(&memory.memfds),
            id,
            window_bytes,
            mapped: OnceLock::new(),
            resident: Mutex::default(),
            allocating: Mutex::default(),
            allocating_at: AtomicU64::new(SEGMENT_PAGES),
            untouched: Mutex::default(),
            pooled: PooledPages::new(memory.pool.clone()),
            exposed: AtomicBool::new(false),
            loans: Arc::default(),
        }
    }

    fn mapped(&self) -> Result<&Mapped, MemoryError> {
        if let Some(mapped) = self.mapped.get() {
            return Ok(mapped);
        }
        let file = Arc::new(MemoryFile::for_segment(&format!("scifs-{}", self.id))?);
        let windows = Windows::new(Arc::clone(&file), self.window_bytes, &self.clock);
        self.memfds.lock().insert(self.id);
        Ok(self.mapped.get_or_init(|| Mapped { file, windows }))
    }

    /// Returns the memfd for clients to map, or `None` while it is closed.
    pub fn file(&self) -> Option<BorrowedFd<'_>> {
        Some((*self.mapped.get()?.file).as_fd())
    }

    /// Returns the memfd, creating it if it is closed.
    pub fn open_memfd(&self) -> Result<BorrowedFd<'_>, MemoryError> {
        Ok((*self.mapped()?.file).as_fd())
    }

    /// Records that a client maps the memfd at an address where the kernel can form huge pages. This lasts
    /// until the memfd is closed.
    pub fn expect_huge_pages(&self) {
        if let Some(mapped) = self.mapped.get() {
            mapped.file.expect_huge_pages();
        }
    }

    pub fn may_have_huge_pages(&self) -> bool {
        self.mapped.get().is_some_and(|mapped| mapped.file.may_have_huge_pages())
    }

    /// Unmaps all pages from every process and keeps their contents. The processes need not cooperate, but
    /// have to fault on each page again.
    pub fn unmap_all(&self) -> Result<(), MemoryError> {
        self.mapped.get().map_or(Ok(()), |mapped| mapped.file.unmap_all())
    }

    /// Takes one step towards closing the memfd, which no client may have mapped: moves the next pages at or
    /// after `from` to the frame pool.
    ///
    /// Continues with the `from` of the next step, or breaks with whether the memfd is closed. It stays open
    /// if a slice of it exists or the pool is exhausted. The segment may be used between steps.
    pub fn close_memfd(&mut self, from: u64) -> Result<ControlFlow<bool, u64>, MemoryError> {
        let Some(Mapped { file, windows }) = self.mapped.get_mut() else {
            return Ok(ControlFlow::Break(true));
        };
        // Once the windows are dropped, only they and slices refer to the file.
        *windows = Windows::new(Arc::clone(file), self.window_bytes, &self.clock);
        if Arc::strong_count(file) > 2 {
            return Ok(ControlFlow::Break(false));
        }
        *self.untouched.get_mut() = ResidentSet::default();
        let resident = self.resident.get_mut();
        if resident.count() == self.pooled.count() {
            self.mapped.take();
            self.memfds.lock().remove(&self.id);
            *self.exposed.get_mut() = false;
            return Ok(ControlFlow::Break(true));
        }
        let Some(run) = resident.next_run(from..SEGMENT_PAGES) else { return Ok(ControlFlow::Break(false)) };
        let run = run.start..run.end.min(run.start + CLOSE_STEP_PAGES_MAX);
        let mut bytes = [0; PAGE_BYTES];
        for page in run.clone().filter(|page| self.pooled.page(*page).is_none()) {
            let offset = page * PAGE_BYTES as u64;
            file.read(offset, &mut bytes)?;
            self.pooled.add(&[page]);
            let Some(frame) = self.pooled.page(page) else { return Ok(ControlFlow::Break(false)) };
            frame.write_from(&bytes)?;
            file.punch(offset, PAGE_BYTES as u64)?;
        }
        Ok(ControlFlow::Continue(run.end))
    }

    /// Returns the bytes of a page, whether or not it is populated. The slice's region may differ between
    /// calls.
    pub fn page(&self, page: u64) -> Result<RegionSlice, MemoryError> {
        self.pooled.page(page).map_or_else(|| self.run_in_file(page, 1), Ok)
    }

    /// Calls `piece` for each contiguous slice of a run of pages within one extent.
    pub fn run(
        &self,
        first: u64,
        pages: usize,
        mut piece: impl FnMut(RegionSlice),
    ) -> Result<(), MemoryError> {
        let mut last: Option<RegionSlice> = None;
        for (pages, frame) in self.locate(first..first.saturating_add(pages as u64)) {
            let next = match frame {
                Some(frame) => frame,
                None => self.run_in_file(pages.start, (pages.end - pages.start) as usize)?,
            };
            if let Some(both) = last.as_ref().and_then(|last| last.joined(&next)) {
                last = Some(both);
            } else if let Some(before) = last.replace(next) {
                piece(before);
            }
        }
        last.into_iter().for_each(piece);
        Ok(())
    }

    /// Marks a slice from [`run`](Self::run) as stable, so that a NIC can use it while no lock is held.
    ///
    /// Pool frames are not reused until the last clone of the result is dropped. Until then, the caller must
    /// neither modify the frames nor remove them from the memfd.
    pub fn lend(&self, frames: RegionSlice) -> RegionSlice {
        let loan = self.pooled.lend(&frames, Arc::clone(&self.loans));
        frames.with_loan(loan)
    }

    /// Returns whether any lent slice still exists.
    pub fn has_loans(&self) -> bool {
        Arc::strong_count(&self.loans) > 1
    }

    /// Splits a range into runs stored in the memfd (`None`) and single pages with their pool frame.
    fn locate(&self, pages: Range<u64>) -> impl Iterator<Item = (Range<u64>, Option<RegionSlice>)> {
        let mut at = pages.start;
        std::iter::from_fn(move || {
            let frame = self.pooled.page(at);
            let end = match &frame {
                _ if at >= pages.end => return None,
                Some(_) => at + 1,
                None if self.pooled.is_empty() => pages.end,
                None => (at..pages.end).find(|page| self.pooled.page(*page).is_some()).unwrap_or(pages.end),
            };
            Some((std::mem::replace(&mut at, end)..end, frame))
        })
    }

    fn run_in_file(&self, first: u64, pages: usize) -> Result<RegionSlice, MemoryError> {
        check(first)?;
        let (window, offset) = self.mapped()?.windows.at(first * PAGE_BYTES as u64)?;
        let slice = window.into_slice(offset, pages.saturating_mul(PAGE_BYTES))?;
        self.touch(first..first + pages as u64);
        Ok(slice)
    }

    /// Charges a frame for the page, evicting if necessary. Returns false if it was already resident. The
    /// caller must not hold any lock that the evictor takes.
    pub fn populate(&self, page: u64) -> Result<bool, MemoryError> {
        check(page)?;
        let mut new = false;
        retry_with_eviction(&self.budget, 1, || {
            let charged = self.charge(page, Priority::Normal);
            new = charged == Some(true);
            charged.is_some()
        })?;
        Ok(new)
    }

    /// Populates a page without evicting, so it is safe to call with locks held.
    pub fn try_populate(&self, page: u64) -> Result<bool, MemoryError> {
        check(page)?;
        self.charge(page, Priority::Normal).ok_or_else(|| self.budget.refuse(1))
    }

    /// Populates either all of the pages or none, without evicting. Returns whether it succeeded.
    pub fn try_populate_run(&self, pages: Range<u64>) -> bool {
        pages.end <= SEGMENT_PAGES && self.charge_run(pages, Priority::Normal)
    }

    /// Populates the pages of the [huge folio](next_huge_folio) that starts with `first`, without evicting.
    /// Returns false, and does nothing, unless clients map the segment, none of those pages is resident, and the
    /// kernel has such a folio.
    pub fn try_populate_huge_folio(&self, first: u64) -> bool {
        debug_assert_eq!(next_huge_folio(first), first);
        let pages = first..first + HUGE_FOLIO_PAGES;
        let Some(Mapped { file, .. }) = self.mapped.get() else { return false };
        if !file.is_on_huge_tmpfs() || !self.exposed.load(Ordering::Acquire) || pages.end > SEGMENT_PAGES {
            return false;
        }
        let _allocating = self.allocating.lock();
        let mut resident = self.resident.lock();
        if resident.count_in(pages.clone()) > 0
            || !self.budget.try_reserve(HUGE_FOLIO_PAGES, Priority::Normal)
        {
            return false;
        }
        // The kernel may have to compact memory, for which the segment's other pages must not wait.
        self.allocating_at.store(first, Ordering::Relaxed);
        let is_allocated =
            MutexGuard::unlocked(&mut resident, || file.allocate_in_bulk(first * PAGE_BYTES as u64));
        self.allocating_at.store(SEGMENT_PAGES, Ordering::Relaxed);
        if is_allocated {
            self.untouched.lock().insert_run(first + 1..pages.end);
            resident.insert_run(pages);
        } else {
            self.budget.credit(HUGE_FOLIO_PAGES);
            static NOTICE: std::sync::Once = std::sync::Once::new();
            NOTICE.call_once(|| {
                tracing::info!("bulk transfers are slower whenever the kernel has no huge folio")
            });
        }
        is_allocated
    }

    /// Returns whether some pages are known to be resident and to hold zeros. They are not known afterwards.
    pub fn take_zeroed(&self, pages: Range<u64>) -> bool {
        let mut untouched = self.untouched.lock();
        let is_zeroed = !pages.is_empty() && untouched.count_in(pages.clone()) == pages.end - pages.start;
        untouched.remove(pages);
        is_zeroed
    }

    fn touch(&self, pages: Range<u64>) {
        self.untouched.lock().remove(pages);
    }

    /// Moves pages from the pool into the memfd so that clients can map them. Requires exclusive access to
    /// them.
    pub fn expose(&self, pages: Range<u64>) -> Result<(), MemoryError> {
        self.exposed.store(true, Ordering::Release);
        self.touch(pages.clone());
        self.move_to_memfd(pages)
    }

    /// Exposes pages without preserving their contents. An empty range only directs future frames to the
    /// memfd.
    pub fn expose_empty(&self, pages: Range<u64>) {
        self.exposed.store(true, Ordering::Release);
        self.touch(pages.clone());
        self.pooled.remove(pages);
    }

    fn move_to_memfd(&self, pages: Range<u64>) -> Result<(), MemoryError> {
        if self.pooled.is_empty() {
            return Ok(());
        }
        let mut bytes = [0; PAGE_BYTES];
        for page in pages {
            if let Some(frame) = self.pooled.page(page) {
                frame.read_to(&mut bytes)?;
                self.mapped()?.file.write(page * PAGE_BYTES as u64, &bytes)?;
                self.pooled.remove(page..page + 1);
            }
        }
        Ok(())
    }

    /// Populates a page that this node must accept, without evicting. This uses the emergency reserve and
    /// then overdraws the budget. The next `populate` refills the reserve.
    pub fn populate_from_reserve(&self, page: u64) -> Result<bool, MemoryError> {
        check(page)?;
        Ok(self.charge(page, Priority::Mandatory) == Some(true))
    }

    /// Writes consecutive pages, populating them from the reserve if necessary. Each memfd run takes one
    /// pwrite, which avoids zeroing and mapping new frames.
    pub fn fill(&self, first: u64, bytes: &[u8]) -> Result<(), MemoryError> {
        let pages = (bytes.len() / PAGE_BYTES) as u64;
        check(first.saturating_add(pages.saturating_sub(1)))?;
        // For frames that exist already, a copy through the window takes half as long as pwrite.
        if self.take_zeroed(first..first + pages)
            && let Ok(frames) = self.run_in_file(first, pages as usize)
        {
            // A load maps the neighbouring frames too, whereas a store would fault on each.
            for offset in (0..bytes.len()).step_by(PAGE_BYTES) {
                frames.part(offset, 1)?.read_to(std::hint::black_box(&mut [0]))?;
            }
            return frames.write_from(bytes);
        }
        self.charge_run(first..first + pages, Priority::Mandatory);
        if self.pooled.is_empty() {
            return self.mapped()?.file.write(first * PAGE_BYTES as u64, bytes);
        }
        let mut rest = bytes;
        for (pages, frame) in self.locate(first..first + pages) {
            let (now, later) = rest.split_at((pages.end - pages.start) as usize * PAGE_BYTES);
            rest = later;
            match frame {
                Some(frame) => frame.write_from(now)?,
                None => self.mapped()?.file.write(pages.start * PAGE_BYTES as u64, now)?,
            }
        }
        Ok(())
    }

    /// Locks the resident set once no huge folio is being allocated for any of the pages.
    fn lock_for_charge(&self, pages: &Range<u64>) -> MutexGuard<'_, ResidentSet> {
        loop {
            let resident = self.resident.lock();
            let first = self.allocating_at.load(Ordering::Relaxed);
            if pages.end <= first || first + HUGE_FOLIO_PAGES <= pages.start {
                return resident;
            }
            drop(resident);
            drop(self.allocating.lock());
        }
    }

    /// Returns whether the page was newly charged, or `None` if no frame is available.
    fn charge(&self, page: u64, priority: Priority) -> Option<bool> {
        // Charge under the lock, so that concurrent callers charge a page only once.
        let mut resident = self.lock_for_charge(&(page..page + 1));
        if resident.contains(page) {
            self.touch(page..page + 1);
            return Some(false);
        }
        let charged = self.budget.try_reserve(1, priority);
        charged.then(|| {
            self.assign_pool_frames(&[page]);
            resident.insert(page)
        })
    }

    fn charge_run(&self, pages: Range<u64>, priority: Priority) -> bool {
        let mut resident = self.lock_for_charge(&pages);
        self.touch(pages.clone());
        if resident.count_in(pages.clone()) == pages.end.saturating_sub(pages.start) {
            return true;
        }
        let missing: Vec<u64> = pages.filter(|page| !resident.contains(*page)).collect();
        let charged = missing.is_empty() || self.budget.try_reserve(missing.len() as u64, priority);
        if charged {
            self.assign_pool_frames(&missing);
            for page in missing {
                let _ = resident.insert(page);
            }
        }
        charged
    }

    /// Assigns pool frames to newly resident pages. Pages without one get a memfd frame on first touch.
    fn assign_pool_frames(&self, pages: &[u64]) {
        if !self.exposed.load(Ordering::Acquire) {
            self.pooled.add(pages);
        }
    }

    #[cfg(test)]
    pub(super) fn windows_mapped(&self) -> usize {
        self.mapped.get().map_or(0, |mapped| mapped.windows.count())
    }

    pub fn is_resident(&self, page: u64) -> bool {
        self.resident.lock().contains(page)
    }

    pub fn resident_pages(&self) -> u64 {
        self.resident.lock().count()
    }

    /// Counts the resident pages in a range. Holes cost nothing.
    pub fn resident_pages_in(&self, pages: Range<u64>) -> u64 {
        self.resident.lock().count_in(pages)
    }

    /// Removes resident pages from the memfd, which unmaps them from every process, and copies their final
    /// contents into `bytes`. The pages stay charged. Concurrent stores through userfaultfd mappings are not
    /// lost. Returns the number of pages removed, which is at least one but may not fill `bytes`.
    ///
    /// If the segment [may have huge pages](Self::may_have_huge_pages), the caller must first stop the
    /// stores, by write-protecting the pages or with [`unmap_all`](Self::unmap_all).
    pub fn extract(&self, first: u64, bytes: &mut [u8]) -> Result<usize, MemoryError> {
        let end = first.saturating_add((bytes.len() / PAGE_BYTES) as u64);
        check(end.saturating_sub(1))?;
        self.move_to_memfd(first..end)?;
        Ok(self.mapped()?.file.take(first * PAGE_BYTES as u64, bytes)? / PAGE_BYTES)
    }

    /// Gives pool frames to pages that were just extracted, so that refilling them leaves holes in the memfd.
    pub fn withdraw(&self, pages: Range<u64>) {
        let resident = self.resident.lock();
        self.pooled.add(&pages.filter(|page| resident.contains(*page)).collect::<Vec<_>>());
    }

    /// Unmaps pages from every process and discards their contents. They stay charged but get new frames, so
    /// a NIC that has pinned the old ones no longer reaches them.
    pub fn discard(&self, pages: Range<u64>) -> Result<(), MemoryError> {
        check(pages.end.saturating_sub(1))?;
        let _resident = self.resident.lock();
        let pooled: Vec<u64> = pages.clone().filter(|page| self.pooled.page(*page).is_some()).collect();
        self.pooled.remove(pages.clone());
        self.pooled.add(&pooled);
        let Some(Mapped { file, .. }) = self.mapped.get() else { return Ok(()) };
        file.punch(pages.start * PAGE_BYTES as u64, (pages.end - pages.start) * PAGE_BYTES as u64)
    }

    /// Discards the resident pages in the range and returns their number.
    pub fn release(&self, pages: Range<u64>) -> Result<u64, MemoryError> {
        let mut released = 0;
        let mut at = pages.start;
        while at < pages.end {
            // Punch under the lock, or a concurrently repopulated page could lose its new contents. The
            // kernel serializes hole punching per file anyway.
            let mut resident = self.resident.lock();
            let Some(run) = resident.next_run(at..pages.end) else { break };
            let run = run.start..run.end.min(run.start + RELEASE_RUN_PAGES_MAX);
            let count = run.end - run.start;
            self.touch(run.clone());
            if self.pooled.remove(run.clone()) < count
                && let Some(Mapped { file, .. }) = self.mapped.get()
            {
                file.punch(run.start * PAGE_BYTES as u64, count * PAGE_BYTES as u64)?;
            }
            at = run.end;
            resident.remove(run);
            self.budget.credit(count);
            released += count;
        }
        Ok(released)
    }

    /// Iterates over runs of resident pages, starting at `from`. Concurrent changes may or may not be
    /// observed.
    pub fn resident_runs(&self, from: u64) -> impl Iterator<Item = Range<u64>> {
        let mut at = from;
        std::iter::from_fn(move || {
            let run = self.resident.lock().next_run(at..SEGMENT_PAGES)?;
            at = run.end;
            Some(run)
        })
    }
}

fn check(page: u64) -> Result<(), MemoryError> {
    if page < SEGMENT_PAGES {
        return Ok(());
    }
    Err(MemoryError::Page { page, pages: SEGMENT_PAGES })
}

impl Drop for SegmentMemory {
    fn drop(&mut self) {
        // Otherwise slices and client mappings would keep the memory alive after it is credited.
        if let Err(error) = self.release(0..SEGMENT_PAGES) {
            let pages = self.resident_pages();
            tracing::error!(%error, pages, "failed to free a segment's pages; they stay charged");
        }
        if self.mapped.get().is_some() {
            self.memfds.lock().remove(&self.id);
        }
    }
}

impl fmt::Debug for SegmentMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SegmentMemory")
            .field("id", &self.id)
            .field("memfd_closed", &self.mapped.get().is_none())
            .field("resident_pages", &self.resident_pages())
            .finish_non_exhaustive()
    }
}
