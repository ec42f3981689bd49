//! This node's view of a file's size: the committed size, and any local extension of it.

use std::sync::atomic::{AtomicU64, Ordering};

use scios::limits::PAGE_BYTES;
use scios::sync::Mutex;

#[derive(Debug, Default)]
pub struct CachedSize {
    /// The result of `State::size`, which readers get without the lock.
    bytes: AtomicU64,
    state: Mutex<State>,
}

/// A size that this node has not committed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalExtension {
    /// The Raft log index of the size that it extends.
    pub index: u64,
    pub size: u64,
}

#[derive(Debug, Default)]
struct State {
    /// The Raft log index at which `committed` was read. Replies with a lower index are outdated.
    index: u64,
    committed: u64,
    /// A local extension that has not been committed yet.
    uncommitted: Option<u64>,
}

impl State {
    fn update(&mut self, index: u64, size: u64) {
        if index >= self.index {
            self.index = index;
            self.committed = size;
        }
    }

    fn extension(&self) -> Option<LocalExtension> {
        Some(LocalExtension { index: self.index, size: self.uncommitted? })
    }

    fn size(&self) -> u64 {
        self.committed.max(self.uncommitted.unwrap_or(0))
    }
}

impl CachedSize {
    pub(super) fn get(&self) -> u64 {
        self.bytes.load(Ordering::Acquire)
    }

    pub(in crate::pager) fn last_page(&self) -> u32 {
        u32::try_from(self.get().saturating_sub(1) / PAGE_BYTES as u64).unwrap_or(u32::MAX)
    }

    /// Records the size as of Raft log index `index`, unless a newer size is known.
    pub fn update(&self, index: u64, size: u64) {
        let mut state = self.state.lock();
        state.update(index, size);
        self.bytes.store(state.size(), Ordering::Release);
    }

    /// Combines the size as of log index `index` with any newer local knowledge, without recording it.
    pub fn combined_with(&self, index: u64, size: u64) -> u64 {
        let state = self.state.lock();
        if index < state.index { self.get() } else { size.max(state.uncommitted.unwrap_or(0)) }
    }

    /// Extends the file without a commit. This node must hold the size delegation.
    pub fn extend_locally(&self, size: u64) {
        let mut state = self.state.lock();
        if size > self.get() {
            state.uncommitted = Some(size);
            self.bytes.store(size, Ordering::Release);
        }
    }

    pub fn uncommitted(&self) -> Option<LocalExtension> {
        self.state.lock().extension()
    }

    /// Records that committing the size `proposed` has resulted in `size` at log index `index`.
    pub fn on_committed(&self, proposed: u64, index: u64, size: u64) {
        let mut state = self.state.lock();
        state.update(index, size);
        // An extension that came after the proposal remains uncommitted.
        if state.uncommitted == Some(proposed) {
            state.uncommitted = None;
        }
        self.bytes.store(state.size(), Ordering::Release);
    }

    /// Works like `uncommitted` at the end of a membership, and lets the next update replace the size.
    pub fn take_uncommitted(&self) -> Option<LocalExtension> {
        std::mem::take(&mut *self.state.lock()).extension()
    }
}
