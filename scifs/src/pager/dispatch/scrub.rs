//! Reads all spilled pages in the background, to find damage before a program does.
//!
//! A damaged block is repaired, or else its page is poisoned, which makes `scifs check` list it.

use std::sync::Arc;

use scios::sync::Mutex;

use scifs_control::reports::damage::ScrubProgress;

use super::Dispatcher;
use crate::coherence::PageId;
use crate::pager::file::{SpilledPage, inode_of};
use crate::pager::limits::SPILL_LOAD_PAGES_MAX;
use crate::pager::net::repair::ScrubQuery;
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
    /// The files, of which the last is being read.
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
        let spilled = files.into_iter().filter(|file| file.frames().spilled().count() > 0);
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
        let batch = match self.shards.files().get(inode) {
            Some(file) => file.frames().spilled().after(inode, cursor.after, SPILL_LOAD_PAGES_MAX),
            None => Vec::new(),
        };
        cursor.after = batch.last().map(|spilled| spilled.page);
        if batch.is_empty() {
            cursor.inodes.pop();
        }
        self.scrub_blocks(batch);
        self.repair_thread.execute(move || this.continue_scrub(cursor));
    }

    fn scrub_blocks(self: &Arc<Self>, mut pages: Vec<SpilledPage>) {
        let files = self.shards.files();
        pages.retain(|SpilledPage { page, .. }| {
            files.get(inode_of(*page)).is_some_and(|file| !file.frames().is_poisoned(*page))
        });
        let mut contents = SpilledPage::read_all(&pages);
        let mut damaged = Vec::new();
        for (n, spilled) in pages.into_iter().enumerate() {
            if contents.get(n).is_none() {
                damaged.push(spilled);
            }
        }
        let Some(copies) = self.repair(&damaged) else { return };
        for (spilled, copy) in damaged.iter().zip(copies) {
            if copy.is_none() {
                self.with_shard(shard_of(spilled.page), |shard| shard.spill().poison(spilled));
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
