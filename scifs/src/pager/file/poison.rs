//! Records the pages whose contents could not be stored in their frames.
//!
//! The coherence engine treats a poisoned page like any other, and the mark travels with it to other nodes.
//! Accesses fail with EIO or SIGBUS until the page is completely overwritten or truncated away.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::coherence::PageId;

#[derive(Default)]
pub(super) struct PoisonedPages {
    /// Lets lookups skip the lock in the common case.
    non_empty: AtomicBool,
    pages: Mutex<BTreeSet<PageId>>,
}

impl PoisonedPages {
    pub(super) fn is_empty(&self) -> bool {
        !self.non_empty.load(Ordering::Acquire)
    }

    pub(super) fn contains(&self, page: PageId) -> bool {
        !self.is_empty() && self.pages.lock().contains(&page)
    }

    pub(super) fn first_in(&self, range: RangeInclusive<PageId>) -> Option<PageId> {
        self.pages.lock().range(range).next().copied()
    }

    pub(super) fn insert(&self, page: PageId) {
        let mut pages = self.pages.lock();
        pages.insert(page);
        self.non_empty.store(true, Ordering::Release);
    }

    pub(super) fn remove(&self, page: PageId) {
        if !self.is_empty() {
            let mut pages = self.pages.lock();
            pages.remove(&page);
            self.non_empty.store(!pages.is_empty(), Ordering::Release);
        }
    }
}
