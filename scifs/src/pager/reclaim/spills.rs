//! Collects the pages that one pass sends to the spill file, so that they are written together.

use std::collections::BTreeSet;
use std::sync::Arc;

use scios::limits::PAGE_BYTES;
use scios::memory::{Memory, SpillStatus};

use crate::coherence::PageId;
use crate::pager::dispatch::Dispatcher;
use crate::pager::file::Run;

pub(super) struct Spills {
    pages: BTreeSet<PageId>,
    free_pages: u64,
}

impl Spills {
    pub(super) fn new(status: SpillStatus) -> Self {
        Self { pages: BTreeSet::new(), free_pages: status.free_bytes / PAGE_BYTES as u64 }
    }

    pub(super) fn has_room(&self) -> bool {
        self.free_pages > 0
    }

    /// Adds as much of a run as fits, and returns the number of pages.
    pub(super) fn push(&mut self, run: Run) -> u16 {
        let pages = self.free_pages.min(run.pages.into()) as u16;
        self.free_pages -= u64::from(pages);
        self.pages.extend(Run { pages, ..run }.iter());
        pages
    }

    /// Writes the pages, and returns whether that has freed memory. Blocks.
    pub(super) fn write(self, dispatcher: &Arc<Dispatcher>, memory: &Memory) -> bool {
        let Some(file) = memory.spill() else { return false };
        !self.pages.is_empty() && dispatcher.spill(file, self.pages) > 0
    }
}
