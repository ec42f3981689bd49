//! Handles explicit prefetches. Pages are requested in windows, so that a huge prefetch neither overflows the
//! link queues nor takes memory that other requests need.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use scios::limits::PAGE_BYTES;

use super::requests::PageIo;
use crate::coherence::Mode;
use crate::pager::error::PagerError;
use crate::pager::file::{File, page_range};
use crate::pager::limits::{PREFETCH_WINDOW_PAGES, PREFETCH_WINDOWS};
use crate::pager::membership::Gate;
use crate::pager::request::Access;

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
    gate: Arc<Gate>,
    executor: Arc<PrefetchExecutor>,
    file: Arc<File>,
    state: Mutex<State>,
}

struct State {
    /// The first page, last page and mode of the ranges that have not been requested yet.
    queue: VecDeque<(u32, u32, Mode)>,
    error: Option<PagerError>,
    done: Option<Done>,
}

/// Shared by the accesses of one window. Dropping it schedules the next one.
struct Window(Arc<Prefetch>);

/// Requests the first windows of some byte ranges.
pub(crate) fn prefetch(
    (io, gate): (&Arc<PageIo>, &Arc<Gate>),
    file: &Arc<File>,
    ranges: &[PrefetchRange],
    executor: &Arc<PrefetchExecutor>,
    done: Done,
) {
    let pages = |&PrefetchRange { offset, bytes, mode }| {
        let (first, last) = page_range(offset, bytes.min(file.size().saturating_sub(offset)))?;
        Some((first, last, mode))
    };
    let state =
        Mutex::new(State { queue: ranges.iter().filter_map(pages).collect(), error: None, done: Some(done) });
    let (io, gate, executor, file) =
        (Arc::clone(io), Arc::clone(gate), Arc::clone(executor), Arc::clone(file));
    let prefetch = Arc::new(Prefetch { io, gate, executor, file, state });
    for _ in 0..PREFETCH_WINDOWS {
        prefetch.request_window();
    }
}

impl Prefetch {
    fn request_window(self: &Arc<Self>) {
        let window = Arc::new(Window(Arc::clone(self)));
        let mut room = PREFETCH_WINDOW_PAGES;
        while let Some((first, pages, mode)) = self.take(room) {
            if !self.io.may_prefetch() {
                return self.fail(if self.gate.is_open() {
                    PagerError::Full
                } else {
                    PagerError::MembershipEnded
                });
            }
            room -= pages;
            let window = Arc::clone(&window);
            let done = move |result: Result<(), _>, _| result.unwrap_or_else(|error| window.0.fail(error));
            // An access with an empty buffer acquires the pages without copying anything.
            let offset = u64::from(first) * PAGE_BYTES as u64;
            let access = Access::new(&self.file, (mode, mode), offset, Vec::new(), pages, Box::new(done));
            self.io.submit(&Arc::new(access), first, first + (pages - 1));
        }
    }

    /// Dequeues up to `room` adjacent pages, and returns the first, their number and their mode.
    fn take(&self, room: u32) -> Option<(u32, u32, Mode)> {
        let (further, queue) = (room.checked_sub(1)?, &mut self.state.lock().queue);
        let (first, last, mode) = queue.pop_front()?;
        if last - first > further {
            queue.push_front((first + room, last, mode));
        }
        Some((first, (last - first).min(further) + 1, mode))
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
        let State { queue, error, done } = self.state.get_mut();
        // Pages remain only if the executor has dropped a job.
        let error = error.or((!queue.is_empty()).then_some(PagerError::Busy));
        if let Some(done) = done.take() {
            done(error.map_or(Ok(()), Err));
        }
    }
}
