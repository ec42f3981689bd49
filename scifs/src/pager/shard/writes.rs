//! Reports write access to the snapshot and to replication, and takes it away again.

use super::ShardContext;
use crate::coherence::{Input, PageId, Protection};
use crate::failpoint::{self, Step};
use crate::pager::file::{Run, inode_of};

impl ShardContext<'_> {
    /// Runs before a mapper first stores to a page under a new permission, and before each direct write.
    /// This is the only source of both records of dirty pages.
    pub(super) fn on_write(&mut self, page: PageId) {
        self.snapshot().on_write(page);
        if self.files.get_or_create(page).is_some_and(|file| file.is_replicated()) {
            // A flush needs the page here, even if another node writes it first.
            if !failpoint::fails(Step::Keep) {
                self.shard.pages.keep(page);
            }
            self.shard.unchecked.add(Run::single(page));
            self.env.writes.mark_dirty(inode_of(page), page.index, self.env.files.memory().available_bytes());
        }
    }

    /// Stops keeping a page, unless this node has unflushed writes to it.
    pub(crate) fn unkeep(&mut self, page: PageId) {
        if self.shard.pages.is_kept(page) && !self.env.writes.is_unflushed(inode_of(page), page.index) {
            self.shard.unchecked.add(Run::single(page));
            self.input(Input::Unkeep { page });
        }
    }

    /// Starts to revoke the write access to a page. Returns whether a mapper had it.
    pub(crate) fn protect(&mut self, page: PageId) -> bool {
        let is_writable = self.shard.pages.is_writable(page);
        if is_writable {
            self.input(Input::Protect { page, scope: Protection::All });
        }
        is_writable
    }

    /// Returns whether a revocation of write access is in progress.
    pub(crate) fn is_protecting(&self, page: PageId) -> bool {
        let revocations = &self.shard.revocations;
        let is_claimed = revocations.is_unmapping(page) || revocations.is_invalidating(page);
        is_claimed && self.shard.pages.is_writable(page)
    }
}
