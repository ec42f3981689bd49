//! The pager's interface to the kernel page cache of the FUSE mount.

use std::sync::Arc;

use scios::memory::{RegionSlice, ReuseGuard};

use crate::pager::file::File;

/// Consecutive pages to store in the page cache.
#[derive(Debug)]
pub struct PrefillPages {
    /// Processes may store to the pages as soon as they are in the cache.
    pub is_writable: bool,
    pub frames: Vec<RegionSlice>,
    /// Prevents reuse of the frames while the kernel copies them.
    pub(in crate::pager) _reuse_guard: Option<ReuseGuard>,
}

/// Obtains the permission to cache at most the given number of pages, and returns them.
pub type PrefillGrant<'a> = dyn FnMut(u32) -> Option<PrefillPages> + 'a;

/// Page cache operations, implemented with FUSE notifications.
pub trait KernelCache: Send + Sync + 'static {
    /// Makes the kernel write back and drop a range. Blocks until it has, so another FUSE worker must be free
    /// to call `PageIo::write_back`.
    fn invalidate(&self, inode: u64, offset: u64, bytes: u64);

    /// Invalidates a range of a file that is open for writing, which needs a writeback barrier.
    fn invalidate_writable(&self, file: &Arc<File>, offset: u64, bytes: u64) {
        self.invalidate(file.inode(), offset, bytes);
    }

    /// Blocks until the kernel has written back the dirty pages of a file, without dropping any. Returns
    /// false if that is not possible.
    fn write_back(&self, _inode: u64) -> bool {
        false
    }

    /// Stores the pages from `first` on in the cache before the kernel requests them. May block.
    ///
    /// Any invalidation that follows `grant` must wait until the pages are stored. A writable page must not be
    /// stored once the kernel has read it, because it may be dirty. The cache need not store every granted page.
    fn prefill(&self, _inode: u64, _first: u32, _grant: &mut PrefillGrant<'_>) {}

    /// Returns whether the calling thread is a FUSE worker.
    fn is_worker(&self) -> bool;

    /// Returns the number of FUSE workers.
    fn workers(&self) -> usize;
}
