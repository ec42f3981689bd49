//! Handles explicit prefetch hints. Pages are requested in windows, so that a huge hint neither overflows the
//! link queues nor takes memory that other requests need.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use scios::limits::PAGE_BYTES;

use super::requests::PageIo;
use crate::coherence::Mode;
use crate::pager::file::{File, page_range};
use crate::pager::limits::{PREFETCH_WINDOW_PAGES, PREFETCH_WINDOWS};
use crate::pager::request::Access;

/// Schedules a job outside the current call stack. Local pages complete synchronously, so starting the next
/// window from a completion would recurse without bound.
pub type PrefetchExecutor = dyn Fn(Box<dyn FnOnce() + Send>) + Send + Sync;

struct Prefetch {
    io: Arc<PageIo>,
    executor: Arc<PrefetchExecutor>,
    file: Arc<File>,
    mode: Mode,
    /// The pages `next..=last` have not been requested yet.
    next: AtomicU32,
    last: u32,
}

/// Requests the first windows of a byte range.
pub(crate) fn prefetch(
    io: &Arc<PageIo>,
    file: &Arc<File>,
    (offset, bytes): (u64, u64),
    mode: Mode,
    executor: &Arc<PrefetchExecutor>,
) {
    let bytes = bytes.min(file.size().saturating_sub(offset));
    let Some((first, last)) = page_range(offset, bytes) else { return };
    let (io, executor, file) = (Arc::clone(io), Arc::clone(executor), Arc::clone(file));
    let prefetch = Arc::new(Prefetch { io, executor, file, mode, next: AtomicU32::new(first), last });
    for _ in 0..PREFETCH_WINDOWS {
        prefetch.request_window();
    }
}

impl Prefetch {
    fn request_window(self: &Arc<Self>) {
        let advance = |next: u32| (next <= self.last).then(|| next.saturating_add(PREFETCH_WINDOW_PAGES));
        let Ok(first) = self.next.fetch_update(Ordering::Relaxed, Ordering::Relaxed, advance) else { return };
        if !self.io.may_prefetch() {
            return;
        }
        let pages = (self.last - first).min(PREFETCH_WINDOW_PAGES - 1) + 1;
        let this = Arc::clone(self);
        let done = move |result: Result<(), _>, _| {
            if result.is_ok() {
                let executor = Arc::clone(&this.executor);
                executor(Box::new(move || this.request_window()));
            }
        };
        // An access with an empty buffer acquires the pages without copying anything.
        let offset = u64::from(first) * PAGE_BYTES as u64;
        let access =
            Access::new(&self.file, (self.mode, self.mode), offset, Vec::new(), pages, Box::new(done));
        self.io.submit(&access, first, first + (pages - 1));
    }
}
