//! Direct reads and writes, where the daemon itself copies the data as each page becomes accessible.

use std::fmt;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use scios::Nanos;
use scios::limits::PAGE_BYTES;
use scios::memory::{MemoryError, RegionSlice};
use scios::sync::Mutex;

use super::{PageRequest, WritePermit};
use crate::coherence::{MapperId, Mode};
use crate::pager::error::PagerError;
use crate::pager::file::File;
use crate::pager::limits::LONG_READ_BYTES;

/// A completion callback. It receives the buffer that was written from or read into.
pub(crate) type AccessDone = Box<dyn FnOnce(Result<(), PagerError>, Vec<u8>) + Send>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessKind {
    Read,
    /// A read without readahead, whose callback is so short that any thread may run it.
    ExactRead,
    Write,
    /// A write that may use the read reserve, because the bytes beyond the end of a file must read as zeros
    /// even when memory is short.
    ZeroPastEof,
    /// Counts as a write to each page, so that the cluster has to retain it, but changes no byte.
    Allocate,
    /// Only acquires the pages.
    Prefetch(Mode),
    /// Fetches the pages and keeps them. Like written pages, they need memory for good.
    Replicate,
}

/// An in-flight request for a range of pages, which may copy from or to a buffer.
pub(crate) struct Access {
    pub(crate) file: Arc<File>,
    pub(crate) pages: RangeInclusive<u32>,
    pub(crate) started_at: Nanos,
    kind: AccessKind,
    /// The byte range of the buffer. Unlike the buffer, it is not affected by a cancellation.
    offset: u64,
    length: usize,
    buffer: Mutex<Vec<u8>>,
    permit: Mutex<Option<WritePermit>>,
    /// The number of unfinished pages, plus one until all pages have been submitted.
    remaining: AtomicUsize,
    failed: Mutex<Option<PagerError>>,
    done: Mutex<Option<AccessDone>>,
}

impl Access {
    /// Creates an access to the `pages` that `buffer` covers at `offset`.
    pub(crate) fn new(
        file: &Arc<File>,
        kind: AccessKind,
        pages: RangeInclusive<u32>,
        offset: u64,
        buffer: Vec<u8>,
        done: AccessDone,
    ) -> Self {
        let count = (pages.end() - pages.start()) as usize + 1;
        Self {
            file: Arc::clone(file),
            pages,
            started_at: Nanos::monotonic(),
            kind,
            offset,
            length: buffer.len(),
            buffer: Mutex::new(buffer),
            permit: Mutex::new(None),
            remaining: AtomicUsize::new(count + 1),
            failed: Mutex::new(None),
            done: Mutex::new(Some(done)),
        }
    }

    pub(crate) fn without_buffer(
        file: &Arc<File>,
        kind: AccessKind,
        pages: RangeInclusive<u32>,
        done: AccessDone,
    ) -> Self {
        Self::new(file, kind, pages, 0, Vec::new(), done)
    }

    /// Returns the permission that the access needs.
    pub(crate) fn mode(&self) -> Mode {
        match self.kind {
            AccessKind::Read | AccessKind::ExactRead | AccessKind::Replicate => Mode::Read,
            AccessKind::Write | AccessKind::ZeroPastEof | AccessKind::Allocate => Mode::Write,
            AccessKind::Prefetch(mode) => mode,
        }
    }

    /// Returns the mode used for memory admission. With `Read`, the access may use the read reserve.
    pub(crate) fn admission_mode(&self) -> Mode {
        match self.kind {
            AccessKind::ZeroPastEof => Mode::Read,
            AccessKind::Replicate => Mode::Write,
            _ => self.mode(),
        }
    }

    pub(crate) fn mapper(&self) -> MapperId {
        match self.kind {
            AccessKind::Prefetch(_) | AccessKind::Replicate => MapperId::PREFETCH,
            _ => MapperId::DIRECT,
        }
    }

    pub(crate) fn fetches_replicas(&self) -> bool {
        self.kind == AccessKind::Replicate
    }

    /// Returns the request for one of the pages.
    pub(crate) fn part(self: &Arc<Self>, page: u32) -> PageRequest {
        PageRequest::Access(Arc::clone(self), page)
    }

    /// Copies between the buffer and the frame of `page`, in the direction given by the mode. Returns false
    /// if there was nothing to copy, because the access has no buffer or was aborted or cancelled.
    pub(crate) fn copy(&self, page: u32, frame: &RegionSlice) -> Result<bool, MemoryError> {
        let Some(part) = part_of(self.offset, self.length, page) else { return Ok(false) };
        let frame = frame.part(part.page_offset, part.bytes)?;
        let mut buffer = self.buffer.lock();
        let Some(bytes) = buffer.get_mut(part.in_buffer()) else { return Ok(false) };
        match self.mode() {
            Mode::Read => frame.read_to(bytes)?,
            Mode::Write => frame.write_from(bytes)?,
        }
        Ok(true)
    }

    pub(crate) fn set_permit(&self, permit: WritePermit) {
        *self.permit.lock() = Some(permit);
    }

    /// Returns whether the access overwrites the whole page.
    pub(crate) fn covers(&self, page: u32) -> bool {
        self.mode() == Mode::Write
            && part_of(self.offset, self.length, page).is_some_and(|part| part.bytes == PAGE_BYTES)
    }

    pub(crate) fn is_long_read(&self) -> bool {
        self.kind == AccessKind::Read && self.length >= LONG_READ_BYTES
    }

    pub(crate) fn fail(&self, error: PagerError) {
        self.failed.lock().get_or_insert(error);
    }

    /// Fails the access without waiting for its outstanding pages. The caller must hold no lock.
    pub(crate) fn abort(&self) {
        self.fail(PagerError::MembershipEnded);
        self.finish();
    }

    /// Returns whether the access has completed without waiting for all its pages.
    pub(crate) fn is_aborted(&self) -> bool {
        self.done.lock().is_none()
    }

    /// Counts one part as finished and returns whether it was the last.
    pub(crate) fn finish_part(&self) -> bool {
        self.remaining.fetch_sub(1, Ordering::AcqRel) == 1
    }

    /// Runs the completion callback, unless it has already run. The caller must hold no lock.
    pub(crate) fn finish(&self) {
        let Some(done) = self.done.lock().take() else { return };
        // The callback may extend the file, which a freeze must wait for.
        let _permit = self.permit.lock().take().map(WritePermit::without_file);
        let failed = self.failed.lock().take();
        let buffer = std::mem::take(&mut *self.buffer.lock());
        done(failed.map_or(Ok(()), Err), buffer);
    }
}

/// A handle for cancelling an in-flight write.
#[derive(Debug)]
pub struct PendingWrite(pub(in crate::pager) Arc<Access>);

impl PendingWrite {
    /// Discards the data that has not been written yet. Do not cancel a write that covers a whole page: such
    /// a page is fetched without its old contents.
    pub fn cancel(&self) {
        self.0.buffer.lock().clear();
    }
}

/// The bytes of a buffer that belong to one page.
pub(crate) struct Part {
    pub(crate) page_offset: usize,
    buffer_offset: usize,
    bytes: usize,
}

impl Part {
    pub(crate) fn in_buffer(&self) -> Range<usize> {
        self.buffer_offset..self.buffer_offset + self.bytes
    }
}

/// Intersects a byte range with a page.
pub(crate) fn part_of(offset: u64, length: usize, page: u32) -> Option<Part> {
    let page_start = u64::from(page) * PAGE_BYTES as u64;
    let start = offset.max(page_start);
    let end = (offset + length as u64).min(page_start + PAGE_BYTES as u64);
    if start >= end {
        return None;
    }
    Some(Part {
        page_offset: (start - page_start) as usize,
        buffer_offset: (start - offset) as usize,
        bytes: (end - start) as usize,
    })
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access")
            .field("file", &self.file)
            .field("kind", &self.kind)
            .field("offset", &self.offset)
            .field("length", &self.length)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_split_at_page_boundaries() {
        let parts: Vec<_> = (0..4)
            .map(|page| part_of(4000, 5000, page).map(|p| (p.page_offset, p.buffer_offset, p.bytes)))
            .collect();
        assert_eq!(parts, [Some((4000, 0, 96)), Some((0, 96, 4096)), Some((0, 4192, 808)), None]);
    }
}
