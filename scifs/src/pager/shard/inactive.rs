//! Records which pages have had no direct access since reclaim deactivated them.
//!
//! A page fault needs no such record, because it leaves a mapper behind.

use rustc_hash::FxHashSet;

use crate::coherence::PageId;
use crate::pager::file::Run;

#[derive(Default)]
pub(crate) struct InactivePages(FxHashSet<PageId>);

impl InactivePages {
    /// Returns false if the page is already inactive.
    pub(crate) fn insert(&mut self, page: PageId) -> bool {
        self.0.insert(page)
    }

    /// Returns whether the page was still inactive.
    pub(crate) fn remove(&mut self, page: PageId) -> bool {
        self.0.remove(&page)
    }

    pub(super) fn on_access(&mut self, run: Run) {
        if self.0.is_empty() {
            return;
        }
        for page in run.iter() {
            self.0.remove(&page);
        }
    }
}
