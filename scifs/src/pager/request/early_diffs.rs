//! Decides which barriers send their diffs early, and remembers the shards that have such diffs. "Reductions"
//! in `coherence/PROTOCOL.md` describes the protocol.
//!
//! That pays in a program such as k-means, whose pages have many copies. In a stencil, whose pages have two, it
//! would only make the barrier slower.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use crate::pager::limits::{EARLY_BARRIERS, SHARDS};

const _: () = assert!(SHARDS <= u64::BITS as usize);

#[derive(Default)]
pub(crate) struct EarlyDiffs {
    barriers_left: AtomicU8,
    /// One bit for each shard that has sent early diffs since its last `Input::Propagate`.
    shards: AtomicU64,
}

impl EarlyDiffs {
    pub(crate) fn on_widely_shared(&self) {
        self.barriers_left.store(EARLY_BARRIERS, Ordering::Relaxed);
    }

    /// Returns whether an arrival at a barrier should send its diffs early.
    pub(crate) fn are_worthwhile(&self) -> bool {
        // The other parties of this node must not cut short the wait of the first.
        self.are_waiting() || self.barriers_left.load(Ordering::Relaxed) > 0
    }

    /// Records early diffs. The caller must keep the shard locked until it has submitted them.
    pub(crate) fn on_sending(&self, shard: usize) {
        let is_first = self.shards.fetch_or(1 << shard, Ordering::SeqCst) == 0;
        if is_first {
            // A race only changes a prediction.
            let left = self.barriers_left.load(Ordering::Relaxed);
            self.barriers_left.store(left.saturating_sub(1), Ordering::Relaxed);
        }
    }

    pub(crate) fn are_waiting(&self) -> bool {
        self.shards.load(Ordering::SeqCst) != 0
    }

    /// Returns the shards that need `Input::Propagate`, and forgets them.
    pub(crate) fn take_shards(&self) -> impl Iterator<Item = usize> {
        let shards = self.shards.swap(0, Ordering::SeqCst);
        (0..SHARDS).filter(move |shard| shards >> shard & 1 != 0)
    }
}
