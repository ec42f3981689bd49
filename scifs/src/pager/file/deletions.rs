//! The files whose memory will become free without any eviction.
//!
//! A file keeps its pages for about a second after it has lost its last name and its last descriptor. A
//! program that deletes one file to make room for the next must not find the cluster full meanwhile.

use rustc_hash::FxHashSet;
use scios::Nanos;
use scios::sync::Mutex;

use crate::pager::limits::FREED_MEMORY_DELAY;

#[derive(Debug, Default)]
pub struct Deletions(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The files that have no name. That includes open ones, because the daemon hears of a close only after
    /// the call has returned.
    orphans: FxHashSet<u64>,
    last_discard: Option<Nanos>,
}

impl Deletions {
    pub fn on_orphaned(&self, inode: u64) {
        self.0.lock().orphans.insert(inode);
    }

    /// Records that this node has discarded the pages of a file.
    pub fn on_discarded(&self, inode: u64) {
        let mut state = self.0.lock();
        if state.orphans.remove(&inode) {
            state.last_discard = Some(Nanos::monotonic());
        }
    }

    /// Replaces the orphans after events have been skipped.
    pub fn reset(&self, orphans: &[u64]) {
        self.0.lock().orphans = orphans.iter().copied().collect();
    }

    pub(in crate::pager) fn may_free_memory(&self) -> bool {
        let state = self.0.lock();
        !state.orphans.is_empty() || state.last_discard.is_some_and(|at| at.elapsed() < FREED_MEMORY_DELAY)
    }
}
