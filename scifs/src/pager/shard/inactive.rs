//! Records which pages have not been used since reclaim deactivated them.

use super::ShardContext;
use crate::coherence::PageId;
use crate::pager::file::Run;

impl ShardContext<'_> {
    /// Returns false if the page is already inactive.
    pub(crate) fn deactivate(&mut self, page: PageId) -> bool {
        self.shard.inactive.insert(page)
    }

    /// Records a direct access, which leaves no mapper behind.
    pub(super) fn activate(&mut self, run: Run) {
        if !self.shard.inactive.is_empty() {
            run.iter().for_each(|page| _ = self.shard.inactive.remove(&page));
        }
    }

    /// Returns whether a deactivated page is still unused, and forgets that it was deactivated.
    pub(crate) fn take_inactive(&mut self, page: PageId) -> bool {
        self.shard.inactive.remove(&page) && self.is_unmapped(page)
    }

    /// Returns whether this node holds a page that has no mapper.
    pub(crate) fn is_unmapped(&self, page: PageId) -> bool {
        self.engine().and_then(|engine| engine.page(page)).is_some_and(|view| view.mappers.is_empty())
    }
}
