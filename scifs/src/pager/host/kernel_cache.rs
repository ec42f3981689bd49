//! The pager's interface to the kernel page cache of the FUSE mount.

use std::sync::Arc;

use scios::memory::{Hold, RegionSlice};

use crate::pager::file::File;

/// Consecutive pages to store in the page cache.
#[derive(Debug)]
// RENAME: PrefillPages
pub struct ForKernel {
    pub offset: u64,
    pub frames: Vec<RegionSlice>,
    /// Prevents reuse of the frames while the kernel copies them.
    pub(in crate::pager) _pin: Option<Hold>,
}

/// Page cache operations, implemented with FUSE notifications.
pub trait KernelCache: Send + Sync + 'static {
    /// Makes the kernel write back and drop a range. Blocks until it has, so another FUSE worker must be free
    /// to call `Pager::write_back`.
    // RENAME: invalidate
    fn drop_pages(&self, inode: u64, offset: u64, bytes: u64);

    /// Invalidates a range of a file that is open for writing, which needs a writeback barrier.
    // RENAME: invalidate_writable
    fn take_pages(&self, file: &Arc<File>, offset: u64, bytes: u64) {
        self.drop_pages(file.inode(), offset, bytes);
    }

    /// Stores pages in the cache before the kernel requests them. Blocks while one of them is being read.
    ///
    /// `grant` obtains the engine's permission and returns the pages. Any later invalidation of them must
    /// wait until they are stored. An implementation that does not prefill must not call `grant`.
    // RENAME: prefill
    fn give(&self, _inode: u64, _grant: &mut dyn FnMut() -> Option<ForKernel>) {}

    /// Returns whether the calling thread is a FUSE worker.
    fn is_worker(&self) -> bool;

    /// Returns the number of FUSE workers.
    fn workers(&self) -> usize;
}
