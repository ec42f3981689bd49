//! Starts direct accesses, in which the daemon itself copies the data.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use scios::limits::PAGE_BYTES;

use super::readahead::Holes;
use super::{PageIo, Permitted, next_batch, truncate};
use crate::coherence::Mode;
use crate::pager::error::PagerError;
use crate::pager::file::{File, page_range};
use crate::pager::limits::{ACCESS_PAGES_MAX, READAHEAD_WRITE_PAGES_MAX};
use crate::pager::memory::WriteRoom;
use crate::pager::request::{Access, AccessDone, AccessKind, PendingWrite};

impl PageIo {
    /// Reads a range coherently.
    pub fn read(
        self: &Arc<Self>,
        file: &Arc<File>,
        offset: u64,
        bytes: usize,
        done: impl FnOnce(Result<Vec<u8>, PagerError>) + Send + 'static,
    ) {
        let done = Box::new(|result: Result<(), _>, buffer| done(result.map(|()| buffer)));
        self.copy(file, AccessKind::Read, offset, self.buffers.take(bytes), done);
    }

    /// Works like `read`, but fetches no other pages. `done` must return at once, because even for a long read
    /// it runs on whichever thread has copied the last page.
    pub fn read_exactly(
        self: &Arc<Self>,
        file: &Arc<File>,
        offset: u64,
        bytes: usize,
        done: impl FnOnce(Result<(), PagerError>, Vec<u8>) + Send + 'static,
    ) {
        self.copy(file, AccessKind::ExactRead, offset, self.buffers.take(bytes), Box::new(done));
    }

    /// Returns where this node would find the room to keep a range of pages after writing them.
    pub fn room_for(&self, file: &File, offset: u64, bytes: usize) -> WriteRoom {
        match page_range(offset, bytes as u64) {
            Some(pages) => self.admission.room_for(file, pages),
            None => WriteRoom::None,
        }
    }

    /// Returns a buffer that may contain the data of another request. The caller must overwrite all of it.
    pub fn take_buffer(&self, bytes: usize) -> Vec<u8> {
        self.buffers.take(bytes)
    }

    /// Makes the buffer of a completed read available for reuse.
    pub fn recycle_buffer(&self, buffer: Vec<u8>) {
        self.buffers.recycle(buffer);
    }

    /// Writes a range coherently.
    pub fn write(
        self: &Arc<Self>,
        file: &Arc<File>,
        offset: u64,
        data: Vec<u8>,
        done: impl FnOnce(Result<(), PagerError>) + Send + 'static,
    ) {
        self.begin_write(file, offset, data, done);
    }

    /// Works like `write`, and returns a cancellation handle unless the write is empty or invalid.
    pub fn begin_write(
        self: &Arc<Self>,
        file: &Arc<File>,
        offset: u64,
        data: Vec<u8>,
        done: impl FnOnce(Result<(), PagerError>) + Send + 'static,
    ) -> Option<PendingWrite> {
        self.write_returning_buffer(file, offset, data, |result, _| done(result))
    }

    /// Works like `begin_write`, and passes the buffer back to `done`.
    pub fn write_returning_buffer(
        self: &Arc<Self>,
        file: &Arc<File>,
        offset: u64,
        data: Vec<u8>,
        done: impl FnOnce(Result<(), PagerError>, Vec<u8>) + Send + 'static,
    ) -> Option<PendingWrite> {
        self.copy(file, AccessKind::Write, offset, data, Box::new(done))
    }

    /// Zeroes part of a file's last page, even when memory is short.
    pub fn zero_past_eof(
        self: &Arc<Self>,
        file: &Arc<File>,
        offset: u64,
        bytes: usize,
        done: impl FnOnce(Result<(), PagerError>) + Send + 'static,
    ) -> Option<PendingWrite> {
        self.copy(file, AccessKind::ZeroPastEof, offset, vec![0; bytes], Box::new(|result, _| done(result)))
    }

    /// Zeroes from `offset` to the end of its page for a local truncation. A writable page in the page cache
    /// stays there, so the caller must not pass on the writeback of its tail.
    pub fn truncate_tail(
        self: &Arc<Self>,
        file: &Arc<File>,
        offset: u64,
        done: impl FnOnce(Result<(), PagerError>) + Send + 'static,
    ) -> Option<PendingWrite> {
        let remaining = truncate::zero_cached_tail(self.dispatcher.shards(), file, offset);
        self.zero_past_eof(file, offset, remaining, done)
    }

    /// Overwrites a few pages with zeros, even lost ones. Large ranges are punched out with a new layout
    /// instead.
    pub fn zero(
        self: &Arc<Self>,
        file: &Arc<File>,
        pages: Range<u32>,
        done: impl FnOnce(Result<(), PagerError>) + Send + 'static,
    ) {
        let offset = u64::from(pages.start) * PAGE_BYTES as u64;
        self.write(file, offset, vec![0; pages.len() * PAGE_BYTES], done);
    }

    /// Gives a non-empty range of pages memory, without changing them.
    pub fn allocate(
        self: &Arc<Self>,
        file: &Arc<File>,
        pages: RangeInclusive<u32>,
        done: impl FnOnce(Result<(), PagerError>) + Send + 'static,
    ) {
        let done = Box::new(|result, _| done(result));
        self.submit_when_permitted(Arc::new(Access::without_buffer(file, AccessKind::Allocate, pages, done)));
    }

    /// Fetches a non-empty range of pages, and keeps them until `ReplicaPages::unkeep`.
    pub fn fetch_replicas(
        self: &Arc<Self>,
        file: &Arc<File>,
        pages: RangeInclusive<u32>,
        done: impl FnOnce(Result<(), PagerError>) + Send + 'static,
    ) {
        let done = Box::new(|result, _| done(result));
        self.submit_when_permitted(Arc::new(Access::without_buffer(
            file,
            AccessKind::Replicate,
            pages,
            done,
        )));
    }

    /// Starts a read or write. Returns `None` if it completed without touching any page.
    fn copy(
        self: &Arc<Self>,
        file: &Arc<File>,
        kind: AccessKind,
        offset: u64,
        buffer: Vec<u8>,
        done: AccessDone,
    ) -> Option<PendingWrite> {
        if buffer.is_empty() {
            done(Ok(()), buffer);
            return None;
        }
        let pages = match page_range(offset, buffer.len() as u64) {
            Some(pages) if u64::from(pages.end() - pages.start()) < ACCESS_PAGES_MAX => pages,
            _ => {
                done(Err(PagerError::Range), buffer);
                return None;
            }
        };
        let (first, last) = pages.clone().into_inner();
        let count = last - first + 1;
        let access = Arc::new(Access::new(file, kind, pages, offset, buffer, done));

        // A large write requests all its pages at once. Like a write of whole pages, it is usually followed
        // by writes that do not need the old contents.
        let is_partial = access.mode() == Mode::Write && !(access.covers(first) && access.covers(last));
        let benefits = kind == AccessKind::Read || (is_partial && count <= READAHEAD_WRITE_PAGES_MAX);
        // A partial first page was counted by the previous access. This keeps a stream sequential when the
        // kernel splits a large read in the middle of a page.
        let counted = u32::from(!offset.is_multiple_of(PAGE_BYTES as u64));
        let mut fetch = None;
        if benefits && count > counted {
            let mut readahead = file.readahead();
            fetch = readahead.on_read(first + counted, count - counted);
            fetch = fetch.and_then(|fetch| readahead.stop_at_hole(first, fetch));
        }

        self.submit_when_permitted(Arc::clone(&access));
        if let Some(fetch) = fetch {
            self.read_ahead(file, fetch, access.mode(), Holes::Stop);
        }
        Some(PendingWrite(access))
    }

    fn submit_when_permitted(self: &Arc<Self>, access: Arc<Access>) {
        let file = Arc::clone(&access.file);
        self.when_permitted(&file, access.mode(), self.gate.now(), move |permitted| match permitted {
            Some(Permitted { io, permit }) => {
                if let Some(permit) = permit {
                    access.set_permit(permit);
                }
                io.submit(&access);
            }
            None => access.abort(),
        });
    }

    pub(super) fn submit(&self, access: &Arc<Access>) {
        self.dispatcher.run(|deferred| {
            let mut next = Some(*access.pages.start());
            while let Some(run) = next_batch(&access.file, next, *access.pages.end()) {
                self.admission.submit_access(access, run, deferred);
                next = run.next_index();
            }
            // The submission counts as a part, so that the access cannot complete before it has ended.
            deferred.finish_part(access);
        });
    }
}
