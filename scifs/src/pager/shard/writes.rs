//! Reports write access to the snapshot and to replication, and takes it away again.

use super::ShardContext;
use crate::coherence::{Input, PageId, Protection};
use crate::failpoint::{self, Step};
use crate::pager::file::{Run, inode_of};

/// Follows which pages may be written.
pub(crate) struct WriteTracker<'s, 'a> {
    context: &'s mut ShardContext<'a>,
}

impl<'s, 'a> WriteTracker<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self { context }
    }

    /// Runs before a mapper first stores to a page under a new permission, and before each direct write.
    /// This is the only source of both records of dirty pages.
    pub(super) fn on_write(&mut self, page: PageId) {
        self.context.snapshot().on_write(page);
        if self.context.files.get_or_create(page).is_some_and(|file| file.is_replicated()) {
            // A flush needs the page here, even if another node writes it first.
            if !failpoint::fails(Step::Keep) {
                self.context.shard.pages.keep(page);
            }
            self.context.shard.unchecked.add(Run::single(page));
            self.context.env.writes.mark_dirty(
                inode_of(page),
                page.index,
                self.context.env.files.memory().available_bytes(),
            );
        }
    }

    /// Stops keeping a page, unless this node has unflushed writes to it.
    pub(crate) fn unkeep(&mut self, page: PageId) {
        if self.context.shard.pages.is_kept(page)
            && !self.context.env.writes.is_unflushed(inode_of(page), page.index)
        {
            self.context.shard.unchecked.add(Run::single(page));
            self.context.input(Input::Unkeep { page });
        }
    }

    /// Starts to revoke the write access to a page. Returns whether a mapper had it.
    pub(crate) fn protect(&mut self, page: PageId) -> bool {
        let is_writable = self.context.shard.pages.is_writable(page);
        if is_writable {
            self.context.input(Input::Protect { page, scope: Protection::All });
        }
        is_writable
    }

    /// Returns whether a revocation of write access is in progress.
    pub(crate) fn is_protecting(&self, page: PageId) -> bool {
        let revocations = &self.context.shard.revocations;
        let is_claimed = revocations.is_unmapping(page) || revocations.is_invalidating(page);
        is_claimed && self.context.shard.pages.is_writable(page)
    }
}
