//! The local state of one file.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use scios::memory::{Memory, SegmentMemory};
use scios::sync::{Mutex, MutexGuard};

use super::consistency::FileConsistency;
use super::doubts::Doubts;
use super::fence::Fences;
use super::frames::FileFrames;
use super::generations::Generations;
use super::kernel::KernelState;
use super::readahead::Readahead;
use super::rival::Rival;
use super::size::CachedSize;
use crate::coherence::PageId;

pub struct File {
    inode: u64,
    size: CachedSize,
    pub(super) frames: FileFrames,
    consistency: FileConsistency,
    doubts: Doubts,
    kernel: KernelState,
    readahead: Mutex<Readahead>,
    rival: Mutex<Rival>,
    fences: Fences,
    prefers_spilling: AtomicBool,
    /// A deleted file can still be open here, through a handle from an earlier membership.
    deleted: AtomicBool,
}

/// The parts of a file.
impl File {
    pub(in crate::pager) fn new(inode: u64, memory: &Memory) -> Self {
        Self {
            inode,
            size: CachedSize::default(),
            frames: FileFrames::new(inode, memory),
            consistency: FileConsistency::default(),
            doubts: Doubts::default(),
            kernel: KernelState::default(),
            readahead: Mutex::default(),
            rival: Mutex::default(),
            fences: Fences::default(),
            prefers_spilling: AtomicBool::new(false),
            deleted: AtomicBool::new(false),
        }
    }

    pub fn inode(&self) -> u64 {
        self.inode
    }

    pub fn cached_size(&self) -> &CachedSize {
        &self.size
    }

    pub fn generations(&self) -> &Generations {
        self.frames.generations()
    }

    pub fn frames(&self) -> &FileFrames {
        &self.frames
    }

    pub fn consistency(&self) -> &FileConsistency {
        &self.consistency
    }

    pub fn doubts(&self) -> &Doubts {
        &self.doubts
    }

    pub fn kernel(&self) -> &KernelState {
        &self.kernel
    }

    pub fn fences(&self) -> &Fences {
        &self.fences
    }

    pub(in crate::pager) fn readahead(&self) -> MutexGuard<'_, Readahead> {
        self.readahead.lock()
    }

    pub(in crate::pager) fn rival(&self) -> MutexGuard<'_, Rival> {
        self.rival.lock()
    }

    /// Makes reclaim move the file's pages to other members only when this node cannot spill them.
    pub fn prefer_spilling(&self) {
        self.prefers_spilling.store(true, Ordering::Relaxed);
    }

    pub(in crate::pager) fn prefers_spilling(&self) -> bool {
        self.prefers_spilling.load(Ordering::Relaxed)
    }

    pub fn is_deleted(&self) -> bool {
        self.deleted.load(Ordering::Acquire)
    }

    pub(in crate::pager) fn mark_deleted(&self) {
        self.deleted.store(true, Ordering::Release);
    }

    /// Returns whether all of this state can be rebuilt from the namespace.
    pub(super) fn is_disposable(&self) -> bool {
        self.frames.stored_pages() == 0
            && self.size.uncommitted().is_none()
            && !self.has_writers()
            && !self.frames.has_poisoned_pages()
            && !self.generations().has_stale_cache()
    }

    /// Frees all frames and clears the state that belongs to one cluster.
    pub(in crate::pager) fn reset(&self) {
        // Another cluster has a different Raft log, so the recorded log indexes would hide its updates.
        self.consistency.forget_replication();
        self.size.take_uncommitted();
        self.frames.clear();
    }
}

/// Shorthands for the questions that most requests ask.
impl File {
    /// Returns the cached size.
    pub fn size(&self) -> u64 {
        self.size.get()
    }

    pub fn is_lazy(&self) -> bool {
        self.consistency.is_lazy()
    }

    pub fn is_replicated(&self) -> bool {
        self.consistency.is_replicated()
    }

    /// Returns whether the file is open for writing on this node.
    pub fn has_writers(&self) -> bool {
        self.kernel.has_writers()
    }

    /// Returns the memory of the frames. Access their contents only through [`Self::frames`].
    pub fn memory(&self) -> &SegmentMemory {
        self.frames.memory()
    }

    /// Returns the current page at an index.
    pub(in crate::pager) fn page(&self, index: u32) -> PageId {
        self.generations().page(index)
    }

    pub(in crate::pager) fn is_current(&self, page: PageId) -> bool {
        self.generations().is_current(page)
    }
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("File").field("inode", &self.inode).field("size", &self.size()).finish_non_exhaustive()
    }
}
