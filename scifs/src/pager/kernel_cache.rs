//! The kernel's page cache behind the mount, as pages need it.

use std::sync::Arc;

use scios::memory::{Hold, RegionSlice};

use super::file::File;

/// Pages of a file for the cache, from an offset on.
#[derive(Debug)]
pub struct ForKernel {
    pub offset: u64,
    pub frames: Vec<RegionSlice>,
    pub(super) _kept: Option<Hold>,
}

/// Implemented over the mount's notifications; a node without a mount has [`NoKernelCache`].
pub trait KernelCache: Send + Sync + 'static {
    /// Makes the kernel write back what is dirty in the range and drop all of it. Waits until that is done, so for
    /// `Pages::write_back` to be called by another worker.
    fn drop_pages(&self, inode: u64, offset: u64, bytes: u64);

    /// As `drop_pages`, of a file that programs can write to.
    fn take_pages(&self, file: &Arc<File>, offset: u64, bytes: u64) {
        self.drop_pages(file.inode(), offset, bytes);
    }

    /// Puts pages into the cache that nobody has asked for. `grant` says which, after the engine has let the kernel have them: a
    /// `drop_pages` of what was granted begins when they are there. Waits for who reads one of them. A cache that takes nothing
    /// unasked doesn't call it.
    fn give(&self, _inode: u64, _grant: &mut dyn FnMut() -> Option<ForKernel>) {}

    /// Whether the calling thread is one of those that serve the kernel's requests and do nothing else.
    fn is_worker(&self) -> bool;

    /// What the kernel asks for next is for them, if this thread has served it as well.
    fn leave_to_workers(&self) {}

    /// How many of those there are.
    fn workers(&self) -> usize;
}

/// For a node that nothing is mounted on.
#[derive(Clone, Copy, Debug)]
pub struct NoKernelCache;

impl KernelCache for NoKernelCache {
    fn drop_pages(&self, _: u64, _: u64, _: u64) {}

    fn is_worker(&self) -> bool {
        false
    }

    fn workers(&self) -> usize {
        0
    }
}
