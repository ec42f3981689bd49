//! Tracks the pages that are in the spill file, under the shard lock (`MapperId::DISK`).
//!
//! The engine revokes this mapper before anything else may use a page. Its frame stays valid while it is
//! being written, so a revocation then only cancels the spill. Afterwards it has to read the page back.

use std::sync::Arc;

use scios::limits::PAGE_BYTES;
use scios::memory::SpillBlock;

use super::ShardContext;
use crate::coherence::{Effect, MapperId, Mode, PageId};
use crate::pager::file::{File, Run, coalesce};

impl ShardContext<'_> {
    /// Returns the block that has the page's contents, if its frame does not.
    pub(crate) fn block(&mut self, page: PageId) -> Option<Arc<SpillBlock>> {
        self.existing_file(page)?.spilled().get(page)
    }

    /// Gives the idle pages of a run to the disk. Returns them, with their contents at the start of `copies`.
    pub(crate) fn begin_spill(&mut self, run: Run, copies: &mut [[u8; PAGE_BYTES]]) -> Vec<PageId> {
        let (Some(file), mut pages) = (self.existing_file(run.first).cloned(), Vec::new()) else {
            return Vec::new();
        };
        self.drain_staging(&[]);
        for page in run.iter() {
            let is_idle = self
                .serving_engine()
                .is_some_and(|engine| engine.is_accessible(page, MapperId::DISK, Mode::Read))
                && self.is_unmapped(page)
                && !self.shard.twins.contains_key(&page);
            // A poisoned page stays poisoned, whatever its block contains.
            if is_idle
                && (file.is_poisoned(page)
                    || file.with_frame(page, |frame| frame.read_to(&mut copies[pages.len()])).is_some())
            {
                pages.push(page);
            }
        }
        coalesce(&mut pages)
            .into_iter()
            .for_each(|run| self.speculative_fault(run, MapperId::DISK, Mode::Read));
        pages
    }

    /// Replaces the frames of the pages from `begin_spill` with their blocks, unless the spill was cancelled.
    /// Pages beyond the last block stay in memory. Returns the number of frames freed.
    pub(crate) fn finish_spill(&mut self, pages: &[PageId], blocks: &[Arc<SpillBlock>]) -> usize {
        let Some(file) = pages.first().and_then(|page| self.existing_file(*page)).cloned() else { return 0 };
        let mut spilled = Vec::new();
        for (&page, block) in
            pages.iter().zip(blocks).filter(|(page, _)| self.mode_of(**page, MapperId::DISK).is_some())
        {
            file.while_current(page, 1, |_| {
                file.spilled().insert(page, Arc::clone(block));
                spilled.push(page);
            });
        }
        coalesce(&mut spilled).into_iter().for_each(|run| file.release(run.first, run.pages.into()));
        pages.iter().skip(blocks.len()).for_each(|page| self.queue_release(*page, MapperId::DISK, None));
        self.apply_follow_ups();
        spilled.len()
    }

    /// Handles a page that reclaim has found with a frame. Returns whether the disk had it.
    pub(crate) fn tidy_spilled(&mut self, file: &File, page: PageId) -> bool {
        let view = self.engine().and_then(|engine| engine.page(page));
        if !view.is_some_and(|view| view.is_spilled() && !view.busy) {
            return false;
        }
        if file.spilled().get(page).is_some() {
            // A request reserved the frame and did not use it.
            file.release(page, 1);
        } else {
            // A grant has replaced a retained copy.
            self.queue_release(page, MapperId::DISK, None);
            self.apply_follow_ups();
        }
        true
    }

    pub(super) fn revoke_from_disk(&mut self, page: PageId) {
        match self.block(page) {
            Some(block) => self.deferred.loads.push((page, block)),
            None => self.queue_release(page, MapperId::DISK, None),
        }
    }

    /// Moves a page from its block to a frame, or poisons it if there are no `bytes`. The caller must then
    /// apply the follow-up inputs.
    pub(crate) fn finish_load(&mut self, page: PageId, block: &Arc<SpillBlock>, bytes: Option<&[u8]>) {
        // The pages of a retired engine, with their blocks, belong to the next membership.
        let Some(file) = self.existing_file(page).cloned().filter(|_| self.engine().is_some()) else {
            return;
        };
        match file.spilled().get(page) {
            Some(current) if !Arc::ptr_eq(&current, block) => return,
            Some(_) => {
                file.put(page, bytes.unwrap_or(&[0; PAGE_BYTES]));
                if bytes.is_none() {
                    file.poison(page);
                }
                file.spilled().remove(page);
            }
            // The page was truncated meanwhile.
            None => {}
        }
        self.queue_release(page, MapperId::DISK, None);
    }

    /// Poisons a page whose block cannot be repaired, unless the page has left that block meanwhile.
    pub(crate) fn poison_spilled(&mut self, page: PageId, block: &Arc<SpillBlock>) {
        if self.block(page).is_some_and(|current| Arc::ptr_eq(&current, block))
            && let Some(file) = self.existing_file(page)
        {
            file.poison(page);
        }
    }

    /// Copies whatever this node has in memory of a page, without any permission. The bytes may be outdated
    /// or torn, so only a checksum can tell what they are worth. Returns false if there are none.
    pub(crate) fn peek(&mut self, page: PageId, into: &mut [u8; PAGE_BYTES]) -> bool {
        if let Some(staged) = self.shard.staging.get(page) {
            return staged.read_to(into).is_ok();
        }
        // The write that finds a block damaged may already have invalidated this copy.
        let view = self.engine().and_then(|engine| engine.page(page));
        let has_frame = view.is_some_and(|view| view.state.has_frame() || view.is_retained)
            || self.shard.spare.contains(page);
        has_frame
            && self.existing_file(page).is_some_and(|file| {
                file.memory().is_resident(page.index.into())
                    && file.with_frame(page, |frame| frame.read_to(into)).is_some()
            })
    }

    /// Prepares for the effects that change a retained copy, for which the engine revokes no mapper.
    pub(super) fn discard_blocks(&mut self, effects: &[Effect]) {
        if self.env.files.memory().spill().is_none() {
            return;
        }
        for effect in effects {
            match *effect {
                Effect::Fill { page } | Effect::Zero { page } | Effect::Free { page } => {
                    self.existing_file(page).iter().for_each(|file| file.spilled().remove(page));
                }
                // Recovery replays a diff, which cannot wait for the disk and must not be missing.
                Effect::Patch { page, .. } if self.block(page).is_some() => {
                    self.existing_file(page).iter().for_each(|file| file.poison(page));
                }
                _ => {}
            }
        }
    }
}
