//! Follows the contents of pages on their way out: from the memfd to the pool, into a message, and finally to
//! a spare frame that is freed.

use scios::limits::PAGE_BYTES;

use super::page_states::PageStates;
use super::section::FileCache;
use super::spare_frames::SpareFrames;
use super::{ShardContext, ShardEnv};
use crate::coherence::PageId;
use crate::failpoint::{self, Step};
use crate::pager::file::{File, FrameList, Run, coalesce, inode_of};
use crate::pager::limits::{PUNCH_PAGES_MAX, SPARE_FRAMES_MAX, SPARE_FRAMES_STEP};

/// Where the contents of a page go when it is unmapped, which takes its frame out of the memfd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnmapTo {
    /// The page is about to be mapped again.
    Memfd,
    /// The page will probably leave this node. The kernel then has no frame to allocate and free.
    Pool,
}

pub(crate) struct FrameHandler<'s, 'a> {
    env: &'a ShardEnv,
    pages: &'s PageStates,
    files: &'s mut FileCache<'a>,
    spare: &'s mut SpareFrames,
}

impl<'s, 'a> FrameHandler<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self {
            env: context.env,
            pages: &context.shard.pages,
            files: &mut context.files,
            spare: &mut context.shard.spare,
        }
    }
}

/// Unmapping and sending.
impl FrameHandler<'_, '_> {
    /// Unmaps a claimed run from all processes and returns the pages for which that failed.
    pub(crate) fn unmap(&mut self, run: Run, to: UnmapTo) -> Vec<PageId> {
        let Some(file) = self.env.files.get(inode_of(run.first)) else { return Vec::new() };
        let processes = &self.env.processes;
        let mut stuck = Vec::new();
        let mut rest = Some(run);
        while let Some(run) = rest {
            let may_be_mapped = |page: &PageId| processes.may_be_mapped(file.inode(), page.index);
            let mapped = run.iter().take(PUNCH_PAGES_MAX as usize).take_while(may_be_mapped).count() as u32;
            let mut handled = 0;
            if mapped > 0 {
                handled = file.frames().punch_out(run.first, mapped, to == UnmapTo::Pool, |page| {
                    processes.on_unmapped(file.inode(), page.index);
                });
                if handled == 0 {
                    stuck.push(run.first);
                }
            }
            rest = run.skip(handled.max(1) as u16);
        }
        self.env.metrics.pages_revoked.add(run.pages.into());
        stuck
    }

    /// Collects the payload of an outgoing message from frames and the staging buffer. Returns `None` if a
    /// frame is inaccessible.
    pub(super) fn gather(&mut self, run: Run) -> Option<FrameList> {
        let file = self.files.get_or_create(run.first)?;
        if failpoint::fails(Step::Gather) {
            return None;
        }
        let frames = file.frames();
        let mut payload = frames.gather(run, &self.env.zeros)?;
        if run.iter().any(|page| frames.is_poisoned(page)) {
            for page in run.iter() {
                payload.push(self.env.flags[usize::from(frames.is_poisoned(page))].clone());
            }
        }
        self.env.metrics.pages_sent.add(run.pages.into());
        Some(payload)
    }

    /// Copies whatever this node has in memory of a page, without any permission. The bytes may be outdated
    /// or torn, so only a checksum can tell what they are worth. Returns false if there are none.
    pub(crate) fn peek(&mut self, page: PageId, into: &mut [u8; PAGE_BYTES]) -> bool {
        // A spare frame counts, because the write that finds a block damaged may have invalidated this copy.
        if !self.pages.has_data(page) && !self.spare.contains(page) {
            return false;
        }
        let Some(file) = self.files.get(page) else { return false };
        file.memory().is_resident(page.index.into()) && file.frames().read(page, into)
    }
}

/// Spare frames.
impl FrameHandler<'_, '_> {
    /// Performs a `Free` effect. The frame becomes spare, since a contended page is likely to return soon.
    pub(super) fn on_page_left(&mut self, page: PageId) {
        // Do not recreate a deleted file.
        let Some(file) = self.files.get(page) else { return };
        if file.is_lazy() {
            // Readahead in a lazy file takes no pages from other nodes, so it need not back off.
            file.readahead().on_invalidated(page.index);
        } else {
            file.readahead().on_page_lost(page.index);
        }
        if file.memory().is_resident(page.index.into()) {
            self.spare.push(page);
        }
    }

    /// Keeps the spare list short. Runs when the critical section ends, and no effect can need a frame.
    pub(super) fn limit_spare(&mut self) {
        if !self.spare.take_has_grown() {
            return;
        }
        let count = self.spare.len();
        if count > 2 * SPARE_FRAMES_MAX {
            // The reclaim thread is falling behind, possibly because it needs these frames.
            self.trim_spare(count - SPARE_FRAMES_STEP);
        } else if count > SPARE_FRAMES_MAX + SPARE_FRAMES_STEP {
            self.env.reclaim.request_trim();
        }
    }

    pub(crate) fn spare_count(&self) -> usize {
        self.spare.len()
    }

    /// Returns the indexes at which a file has frames although the pages have left.
    pub(crate) fn spare_indexes(&self, file: &File) -> Vec<u32> {
        let is_spare = |page: &PageId| {
            inode_of(*page) == file.inode() && self.pages.get(*page).is_none() && file.is_current(*page)
        };
        self.spare.iter().filter(is_spare).map(|page| page.index).collect()
    }

    /// Shrinks the spare list to `keep` entries, oldest first, and returns the number removed.
    pub(crate) fn trim_spare(&mut self, keep: usize) -> usize {
        let excess = self.spare.len().saturating_sub(keep);
        let mut unused = Vec::new();
        for _ in 0..excess {
            // A page that has returned stays in the list, so its frame may be in use again.
            if let Some(page) = self.spare.pop()
                && self.pages.get(page).is_none()
            {
                unused.push(page);
            }
        }
        for run in coalesce(unused) {
            if let Some(file) = self.env.files.get(inode_of(run.first)) {
                file.frames().free(run);
            }
        }
        excess
    }
}
