//! Tracks write access to pages, and keeps the pages of replicated files.

use super::ShardContext;
use crate::coherence::{Input, MapperId, Mode, PageId, Protection};
use crate::pager::file::inode_of;

impl ShardContext<'_> {
    /// Runs before a mapper first stores to a page under a new permission, and before each direct write.
    pub(super) fn on_write(&mut self, page: PageId) {
        self.track_write(page);
        if self.open_file(page).is_some_and(|file| file.is_replicated()) {
            self.keep(page);
            self.env.writes.mark_dirty(inode_of(page), page.index, self.env.files.memory().available_bytes());
        }
    }

    pub(super) fn keep(&mut self, page: PageId) {
        self.shard.engine.iter_mut().for_each(|engine| engine.keep(page));
    }

    pub(crate) fn is_kept(&self, page: PageId) -> bool {
        self.engine().and_then(|engine| engine.page(page)).is_some_and(|view| view.is_kept)
    }

    /// Stops keeping a page, unless this node has unflushed writes to it.
    pub(crate) fn unkeep(&mut self, page: PageId) {
        if self.is_kept(page) && !self.env.writes.is_unflushed(inode_of(page), page.index) {
            self.input(Input::Unkeep { page });
        }
    }

    pub(crate) fn is_writable(&self, page: PageId) -> bool {
        [MapperId::VM, MapperId::FILE].iter().any(|mapper| self.mode_of(page, *mapper) == Some(Mode::Write))
    }

    /// Starts to revoke the write access to a page. Returns whether a mapper had it.
    pub(crate) fn protect(&mut self, page: PageId) -> bool {
        let is_writable = self.is_writable(page);
        if is_writable {
            self.input(Input::Protect { page, scope: Protection::All });
        }
        is_writable
    }

    /// Returns whether a revocation of write access is in progress.
    pub(crate) fn is_protecting(&self, page: PageId) -> bool {
        (self.shard.unmapping.contains(&page) || self.is_invalidating(page)) && self.is_writable(page)
    }
}
