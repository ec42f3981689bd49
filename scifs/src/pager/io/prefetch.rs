//! Handles explicit prefetches. Pages are requested in windows, so that a huge prefetch neither overflows the
//! link queues nor takes memory that other requests need.

use std::collections::VecDeque;
use std::sync::Arc;

use scios::limits::HUGE_FOLIO_PAGES;
use scios::memory::next_huge_folio;
use scios::sync::Mutex;

use super::PageIo;
use crate::coherence::Mode;
use crate::pager::error::PagerError;
use crate::pager::file::{File, page_range};
use crate::pager::limits::{PREFETCH_WINDOW_PAGES, PREFETCH_WINDOWS};
use crate::pager::request::{Access, AccessKind};

/// Schedules a job outside the current call stack. Local pages complete synchronously, so starting the next
/// window from a completion would recurse without bound.
pub type PrefetchExecutor = dyn Fn(Box<dyn FnOnce() + Send>) + Send + Sync;

#[derive(Clone, Copy, Debug)]
pub struct PrefetchRange {
    pub offset: u64,
    pub bytes: u64,
    pub mode: Mode,
}

type Done = Box<dyn FnOnce(Result<(), PagerError>) + Send>;

/// Completes when dropped, which is after its last window.
struct Prefetch {
    io: Arc<PageIo>,
    executor: Arc<PrefetchExecutor>,
    file: Arc<File>,
    state: Mutex<State>,
}

struct State {
    /// The pages that have not been requested yet.
    queue: VecDeque<Pages>,
    error: Option<PagerError>,
    done: Option<Done>,
}

#[derive(Clone, Copy)]
struct Pages {
    first: u32,
    last: u32,
    mode: Mode,
}

/// Shared by the accesses of one window. Dropping it schedules the next one.
struct Window(Arc<Prefetch>);

impl PageIo {
    /// Starts fetching byte ranges, clipped to the file size. Stops at the first error or when memory is low.
    pub fn prefetch(
        self: &Arc<Self>,
        file: &Arc<File>,
        ranges: &[PrefetchRange],
        executor: &Arc<PrefetchExecutor>,
        done: impl FnOnce(Result<(), PagerError>) + Send + 'static,
    ) {
        let mut queue = VecDeque::new();
        for &PrefetchRange { offset, bytes, mode } in ranges {
            if let Some(pages) = page_range(offset, bytes.min(file.size().saturating_sub(offset))) {
                let mode = self.speculative_mode(mode);
                queue.push_back(Pages { first: *pages.start(), last: *pages.end(), mode });
            }
        }
        let prefetch = Arc::new(Prefetch {
            io: Arc::clone(self),
            executor: Arc::clone(executor),
            file: Arc::clone(file),
            state: Mutex::new(State { queue, error: None, done: Some(Box::new(done)) }),
        });
        for _ in 0..PREFETCH_WINDOWS {
            prefetch.request_window();
        }
    }
}

impl Prefetch {
    fn request_window(self: &Arc<Self>) {
        let window = Arc::new(Window(Arc::clone(self)));
        let mut room = PREFETCH_WINDOW_PAGES;
        while room > 0
            && let Some(Pages { first, last, mode }) = self.take(room)
        {
            if !self.io.gate.is_open() {
                self.fail(PagerError::MembershipEnded);
                return;
            }
            if !self.io.admission.allows_prefetch() {
                self.fail(PagerError::Full);
                return;
            }
            room -= last - first + 1;
            if let Ok(folio) = next_huge_folio(first.into()).try_into() {
                self.io.admission.reserve_huge_folios(&self.file, folio, last);
            }
            self.file.readahead().on_prefetch(first..=last, mode);
            let window = Arc::clone(&window);
            let done = Box::new(move |result: Result<(), _>, _| {
                if let Err(error) = result {
                    window.0.fail(error);
                }
            });
            let access = Access::without_buffer(&self.file, AccessKind::Prefetch(mode), first..=last, done);
            self.io.submit(&Arc::new(access));
        }
    }

    /// Dequeues up to `room` adjacent pages.
    fn take(&self, room: u32) -> Option<Pages> {
        let mut state = self.state.lock();
        let mut pages = state.queue.pop_front()?;
        if pages.last - pages.first >= room {
            // The range is cut between two huge folios, because one must be reserved as a whole.
            let cut =
                next_huge_folio(u64::from(pages.first + room) + 1).saturating_sub(HUGE_FOLIO_PAGES) as u32;
            state.queue.push_front(Pages { first: cut.max(pages.first), ..pages });
            if cut <= pages.first {
                return None;
            }
            pages.last = cut - 1;
        }
        Some(pages)
    }

    fn fail(&self, error: PagerError) {
        let mut state = self.state.lock();
        state.error.get_or_insert(error);
        state.queue.clear();
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        if !self.0.state.lock().queue.is_empty() {
            let prefetch = Arc::clone(&self.0);
            (self.0.executor)(Box::new(move || prefetch.request_window()));
        }
    }
}

impl Drop for Prefetch {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        let result = match state.error {
            Some(error) => Err(error),
            // Pages remain only if the executor has dropped a job.
            None if !state.queue.is_empty() => Err(PagerError::Busy),
            None => Ok(()),
        };
        if let Some(done) = state.done.take() {
            done(result);
        }
    }
}
