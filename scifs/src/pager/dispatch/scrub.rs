//! Reads all spilled pages in the background, to find damage before a program does.
//!
//! A damaged block is repaired, or else its page is poisoned, which makes `scifs check` list it.

use std::sync::Arc;

use parking_lot::Mutex;
use scios::memory::SpillBlock;

use super::Dispatcher;
use crate::coherence::PageId;
use crate::pager::file::inode_of;
use crate::pager::limits::SPILL_LOAD_PAGES_MAX;
use crate::pager::net::repair::{ScrubProgress, ScrubQuery};
use crate::pager::shard::shard_of;

/// Runs one scrub at a time, and lets all requests that arrive meanwhile share the next.
#[derive(Default)]
pub(super) struct Scrubs(Mutex<ScrubProgress>);

impl Scrubs {
    /// Requests a scrub that has not begun yet. Returns whether the caller must begin it.
    fn request(&self) -> bool {
        let mut progress = self.0.lock();
        let is_idle = progress.requested == progress.completed;
        progress.requested = progress.completed + if is_idle { 1 } else { 2 };
        is_idle
    }

    /// Counts a completed scrub. Returns whether the caller must begin another.
    fn complete(&self) -> bool {
        let mut progress = self.0.lock();
        progress.completed += 1;
        progress.requested > progress.completed
    }
}

/// What a scrub has left to read.
struct Cursor {
    /// The last is the current file.
    inodes: Vec<u64>,
    /// The last page that was read of the current file.
    after: Option<PageId>,
}

impl Dispatcher {
    pub(crate) fn scrub(self: &Arc<Self>, query: ScrubQuery) -> ScrubProgress {
        if query.start && self.shards.files().memory().spill().is_some() && self.scrubs.request() {
            let this = Arc::clone(self);
            self.repair_thread.execute(move || this.begin_scrub());
        }
        *self.scrubs.0.lock()
    }

    fn begin_scrub(self: Arc<Self>) {
        let files = self.shards.files().all();
        let spilled = files.into_iter().filter(|file| file.spilled().count() > 0);
        self.continue_scrub(Cursor { inodes: spilled.map(|file| file.inode()).collect(), after: None });
    }

    /// Reads one batch and queues the next, so that a repair for which a program waits can run in between.
    fn continue_scrub(self: Arc<Self>, mut cursor: Cursor) {
        let this = Arc::clone(&self);
        let Some(&inode) = cursor.inodes.last() else {
            if self.scrubs.complete() {
                self.repair_thread.execute(move || this.begin_scrub());
            }
            return;
        };
        let file = self.shards.files().get(inode);
        let batch = file.map(|file| file.spilled().after(inode, cursor.after, SPILL_LOAD_PAGES_MAX));
        let batch = batch.unwrap_or_default();
        cursor.after = batch.last().map(|(page, _)| *page);
        if batch.is_empty() {
            cursor.inodes.pop();
        }
        self.scrub_blocks(batch);
        self.repair_thread.execute(move || this.continue_scrub(cursor));
    }

    fn scrub_blocks(self: &Arc<Self>, mut blocks: Vec<(PageId, Arc<SpillBlock>)>) {
        let files = self.shards.files();
        blocks.retain(|(page, _)| files.get(inode_of(*page)).is_some_and(|file| !file.is_poisoned(*page)));
        let (_, intact) = SpillBlock::read_all(&Vec::from_iter(blocks.iter().map(|(_, block)| &**block)));
        let damaged = blocks.into_iter().zip(intact).filter(|(_, is_intact)| !is_intact);
        let damaged: Vec<_> = damaged.map(|(spilled, _)| spilled).collect();
        let Some(copies) = self.repair(&damaged) else { return };
        for ((page, block), copy) in damaged.iter().zip(copies) {
            if copy.is_none() {
                self.with_shard(shard_of(*page), |shard| shard.poison_spilled(*page, block));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_during_a_scrub_share_the_next_one() {
        let scrubs = Scrubs::default();
        assert_eq!([scrubs.request(), scrubs.request(), scrubs.request()], [true, false, false]);
        assert_eq!([scrubs.complete(), scrubs.complete()], [true, false]);
        assert!(scrubs.request());
    }
}
