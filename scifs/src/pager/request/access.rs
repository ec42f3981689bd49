//! Direct reads and writes, where the daemon itself copies the data as each page becomes accessible.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use scios::limits::PAGE_BYTES;
use scios::memory::{MemoryError, RegionSlice};

use super::WritePermit;
use crate::coherence::{MapperId, Mode};
use crate::pager::error::PagerError;
use crate::pager::file::File;
use crate::pager::limits::LONG_READ_BYTES;

/// A completion callback. It receives the buffer that was written from or read into.
pub(crate) type AccessDone = Box<dyn FnOnce(Result<(), PagerError>, Vec<u8>) + Send>;

/// An in-flight read or write of a byte range.
pub(crate) struct Access {
    pub(crate) file: Arc<File>,
    pub(crate) mode: Mode,
    /// The mode used for memory admission. With `Read`, the access may use the read reserve.
    pub(crate) admission_mode: Mode,
    permit: Mutex<Option<WritePermit>>,
    /// Counts as a write to each page, although it changes no byte.
    is_allocation: bool,
    offset: u64,
    length: usize,
    bytes: Mutex<Vec<u8>>,
    /// The number of unfinished pages, plus one until all pages have been submitted.
    remaining: AtomicUsize,
    failed: Mutex<Option<PagerError>>,
    done: Mutex<Option<AccessDone>>,
    pub(crate) started_at: Instant,
}

impl Access {
    /// Creates an access that spans `pages` pages. `bytes` is the source or destination buffer.
    pub(crate) fn new(
        file: &Arc<File>,
        (mode, admission_mode): (Mode, Mode),
        offset: u64,
        bytes: Vec<u8>,
        pages: u32,
        done: AccessDone,
    ) -> Self {
        Self {
            is_allocation: false,
            file: Arc::clone(file),
            mode,
            admission_mode,
            permit: Mutex::new(None),
            offset,
            length: bytes.len(),
            bytes: Mutex::new(bytes),
            remaining: AtomicUsize::new(pages as usize + 1),
            failed: Mutex::new(None),
            done: Mutex::new(Some(done)),
            started_at: Instant::now(),
        }
    }

    /// Creates an access that gives `pages` pages memory of their own.
    pub(crate) fn allocation(file: &Arc<File>, pages: u32, done: AccessDone) -> Self {
        Self {
            is_allocation: true,
            ..Self::new(file, (Mode::Write, Mode::Write), 0, Vec::new(), pages, done)
        }
    }

    /// Copies between the buffer and the frame of `page`, in the direction given by the mode. Returns false
    /// if there was nothing to copy, because the access was aborted or cancelled.
    pub(crate) fn copy(&self, page: u32, frame: &RegionSlice) -> Result<bool, MemoryError> {
        let Some(part) = part_of(self.offset, self.length, page) else { return Ok(false) };
        let frame = frame.part(part.in_page, part.bytes)?;
        let mut bytes = self.bytes.lock();
        let Some(bytes) = bytes.get_mut(part.in_range..part.in_range + part.bytes) else { return Ok(false) };
        match self.mode {
            Mode::Read => frame.read_to(bytes)?,
            Mode::Write => frame.write_from(bytes)?,
        }
        Ok(true)
    }

    /// Reads this access's part of `page` from a copy of the page instead of its frame.
    pub(crate) fn read_from(&self, page: u32, from: &[u8]) -> Result<(), MemoryError> {
        let Some(part) = part_of(self.offset, self.length, page) else { return Ok(()) };
        let mut bytes = self.bytes.lock();
        let into = bytes.get_mut(part.in_range..part.in_range + part.bytes);
        if let (Some(into), Some(from)) = (into, from.get(part.in_page..part.in_page + part.bytes)) {
            into.copy_from_slice(from);
        }
        Ok(())
    }

    pub(crate) fn set_permit(&self, permit: WritePermit) {
        *self.permit.lock() = Some(permit);
    }

    /// Returns whether the access fetches replicas, which need memory for good like written pages.
    pub(crate) fn keeps(&self) -> bool {
        (self.mode, self.admission_mode) == (Mode::Read, Mode::Write)
    }

    pub(crate) fn mapper(&self) -> MapperId {
        if self.length == 0 && !self.is_allocation { MapperId::PREFETCH } else { MapperId::DIRECT }
    }

    /// Returns whether the access overwrites the whole page.
    pub(crate) fn covers(&self, page: u32) -> bool {
        self.mode == Mode::Write
            && part_of(self.offset, self.length, page).is_some_and(|part| part.bytes == PAGE_BYTES)
    }

    pub(crate) fn is_long_read(&self) -> bool {
        self.mode == Mode::Read && self.length >= LONG_READ_BYTES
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
        let bytes = std::mem::take(&mut *self.bytes.lock());
        done(failed.map_or(Ok(()), Err), bytes);
    }
}

/// A handle for cancelling an in-flight write.
#[derive(Debug)]
pub struct PendingWrite(pub(in crate::pager) Arc<Access>);

impl PendingWrite {
    /// Discards the data that has not been written yet. Do not cancel a write that covers a whole page: such
    /// a page is fetched without its old contents.
    pub fn cancel(&self) {
        self.0.bytes.lock().clear();
    }
}

pub(crate) struct Part {
    pub(crate) in_page: usize,
    pub(crate) in_range: usize,
    pub(crate) bytes: usize,
}

/// Intersects a byte range with a page.
pub(crate) fn part_of(offset: u64, length: usize, page: u32) -> Option<Part> {
    let page_start = u64::from(page) * PAGE_BYTES as u64;
    let start = offset.max(page_start);
    let end = (offset + length as u64).min(page_start + PAGE_BYTES as u64);
    let bytes = end.checked_sub(start).filter(|bytes| *bytes > 0)?;
    Some(Part {
        in_page: (start - page_start) as usize,
        in_range: (start - offset) as usize,
        bytes: bytes as usize,
    })
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access")
            .field("file", &self.file)
            .field("mode", &self.mode)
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
        let parts: Vec<_> =
            (0..4).map(|page| part_of(4000, 5000, page).map(|p| (p.in_page, p.in_range, p.bytes))).collect();
        assert_eq!(parts, [Some((4000, 0, 96)), Some((0, 96, 4096)), Some((0, 4192, 808)), None]);
    }
}
