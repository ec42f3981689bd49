//! In-flight page faults on the FUSE path and the fast path.

use std::ops::Range;
use std::sync::Arc;

use scios::Nanos;

use super::WritePermit;
use crate::coherence::{Mode, PageId};
use crate::pager::error::PagerError;
use crate::pager::file::File;

type CacheFaultDone = Box<dyn FnOnce(Result<&[u8], PagerError>) + Send>;
type ProcessFaultDone = Box<dyn FnOnce(Result<MapGrant<'_>, PagerError>) + Send>;

/// A FUSE READ that fills one page of the page cache.
pub(crate) struct CacheFault {
    pub(crate) file: Arc<File>,
    pub(crate) page: u32,
    pub(crate) started_at: Nanos,
    /// Cleared if the fault cannot be served immediately from local state.
    pub(crate) local: bool,
    pub(crate) permit: Option<WritePermit>,
    pub(crate) done: CacheFaultDone,
}

impl CacheFault {
    /// Returns the permission to request.
    pub(crate) fn mode(&self) -> Mode {
        self.file.kernel().cache_mode()
    }
}

/// A page fault reported through userfaultfd.
pub(crate) struct ProcessFault {
    pub(crate) file: Arc<File>,
    pub(crate) range: FaultRange,
    /// The pages that the process is expected to access, if that is known. They replace the fault-around
    /// limits.
    pub(crate) expected: Option<Range<u32>>,
    pub(crate) mode: Mode,
    pub(crate) started_at: Nanos,
    /// Cleared if the fault cannot be served immediately from local state.
    pub(crate) local: bool,
    pub(crate) permit: Option<WritePermit>,
    pub(crate) done: ProcessFaultDone,
}

impl ProcessFault {
    /// Returns the limits for the faulting page and those after it.
    pub(crate) fn limits(&self) -> FaultRange {
        let Some(expected) = &self.expected else { return self.range };
        FaultRange { pages_max: expected.end.saturating_sub(self.range.page).max(1), ..self.range }
    }
}

/// The faulting page and the fault-around limits, which include that page.
#[derive(Clone, Copy, Debug)]
pub struct FaultRange {
    pub page: u32,
    /// The limit for pages that are available locally.
    pub pages_max: u32,
    /// The limit for pages that other processes already map. Mapping those adds no revocation work.
    pub shared_max: u32,
    /// The process has stored to the file before, so one of its loads may be treated as a store.
    pub has_stored: bool,
}

/// Permission to map a run that starts at the faulting page.
#[derive(Debug)]
pub struct MapGrant<'a> {
    pub mode: Mode,
    pub pages: u32,
    /// The number of pages before the faulting page that may be mapped too.
    pub pages_before: u32,
    /// The contents of the page, if it has just arrived and has no frame yet.
    pub arrived: Option<ReceivedPage<'a>>,
    /// Whether the fault was served without another node.
    pub local: bool,
}

/// A received page that has no frame yet. Dropping it stores the contents in a new frame.
#[derive(Debug)]
pub struct ReceivedPage<'a> {
    file: &'a File,
    page: PageId,
    bytes: &'a [u8],
}

impl<'a> ReceivedPage<'a> {
    pub(in crate::pager) fn new(file: &'a File, page: PageId, bytes: &'a [u8]) -> Self {
        Self { file, page, bytes }
    }

    pub fn bytes(&self) -> &[u8] {
        self.bytes
    }

    /// Stores the contents now. Returns false if that failed, in which case the frame must not be mapped.
    pub fn store(self) -> bool {
        let Self { file, page, .. } = self;
        drop(self);
        !file.frames().is_poisoned(page)
    }

    /// Records that the caller has created the frame with these contents.
    pub fn mark_stored(self) {
        std::mem::forget(self);
    }
}

impl Drop for ReceivedPage<'_> {
    fn drop(&mut self) {
        self.file.frames().put(self.page, self.bytes);
    }
}
