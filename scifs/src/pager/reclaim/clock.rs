//! The order in which pages are evicted: a two-handed CLOCK.
//!
//! The daemon does not see accesses to mapped pages. The front hand therefore *deactivates* each page that it
//! passes by unmapping it, and appends it to a queue, which takes the place of the back hand. A page that is
//! used before it leaves the queue stays in memory, at the cost of one local fault.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::pager::file::{File, FileTable, Run};
use crate::pager::limits::RECLAIM_RUN_PAGES_MAX;

#[derive(Default)]
pub(super) struct Clock {
    /// The files that the hand has yet to pass in this revolution. It is in the last one.
    inodes: Vec<u64>,
    next_page: u64,
    inactive: VecDeque<Run>,
    inactive_pages: usize,
    /// The pages that the hand has passed since it last deactivated one.
    passed_pages: u64,
}

impl Clock {
    /// Moves the hand over the next run of resident pages. Returns `None` if there are none at all.
    pub(super) fn advance(&mut self, files: &FileTable) -> Option<(Arc<File>, Run)> {
        if let Some(next) = self.next_run(files) {
            return Some(next);
        }
        // Begin the next revolution.
        files.remove_disposable();
        self.inodes = files.all().iter().map(|file| file.inode()).collect();
        self.inodes.sort_unstable_by(|a, b| b.cmp(a));
        self.next_run(files)
    }

    fn next_run(&mut self, files: &FileTable) -> Option<(Arc<File>, Run)> {
        while let Some(inode) = self.inodes.last() {
            if let Some(file) = files.get(*inode)
                && let Some(resident) = { file.memory().resident_runs(self.next_page).next() }
            {
                // The page numbers of a file fit in 32 bits.
                let last = resident.end.min(resident.start + RECLAIM_RUN_PAGES_MAX) - 1;
                let run = file.generations().run(resident.start as u32, last as u32);
                self.next_page = resident.start + u64::from(run.pages);
                self.passed_pages += u64::from(run.pages);
                return Some((file, run));
            }
            self.inodes.pop();
            self.next_page = 0;
        }
        None
    }

    pub(super) fn push(&mut self, run: Run) {
        self.inactive_pages += usize::from(run.pages);
        self.inactive.push_back(run);
        self.passed_pages = 0;
    }

    /// Removes the run that was deactivated first.
    pub(super) fn pop(&mut self) -> Option<Run> {
        let run = self.inactive.pop_front()?;
        self.inactive_pages -= usize::from(run.pages);
        Some(run)
    }

    pub(super) fn inactive_pages(&self) -> usize {
        self.inactive_pages
    }

    /// Returns whether the hand has gone all the way round without finding a page to deactivate.
    pub(super) fn is_exhausted(&self, resident_pages: u64) -> bool {
        self.passed_pages >= resident_pages
    }
}
