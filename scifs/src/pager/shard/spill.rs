//! Moves pages to and from the spill file, under the shard lock (`MapperId::DISK`).
//!
//! The engine revokes this mapper before anything else may use a page. Its frame stays valid while it is
//! being written, so a revocation then only cancels the spill. Afterwards it has to read the page back.

use std::sync::Arc;

use scios::limits::PAGE_BYTES;
use scios::memory::SpillBlock;

use super::page_states::PageStates;
use super::section::{FileCache, FollowUps};
use super::twins::Twins;
use super::{DeferredActions, ShardContext, ShardEnv};
use crate::coherence::{Effect, MapperId, Mode, PageId};
use crate::pager::file::{File, Run, SpilledPage, coalesce};

/// The caller must apply the follow-up inputs after `finish_spill`, `finish_load` and `tidy`.
pub(crate) struct SpillHandler<'s, 'a> {
    env: &'a ShardEnv,
    pages: &'s PageStates,
    twins: &'s Twins,
    files: &'s mut FileCache<'a>,
    follow_ups: &'s mut FollowUps,
    deferred: &'s mut DeferredActions,
}

impl<'s, 'a> SpillHandler<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self {
            env: context.env,
            pages: &context.shard.pages,
            twins: &context.shard.twins,
            files: &mut context.files,
            follow_ups: &mut context.follow_ups,
            deferred: context.deferred,
        }
    }
}

impl SpillHandler<'_, '_> {
    /// Returns the pages of a run that the disk can have at once, with their contents at the start of
    /// `copies`.
    pub(crate) fn copy_idle_pages(&mut self, run: Run, copies: &mut [[u8; PAGE_BYTES]]) -> Vec<PageId> {
        let mut pages = Vec::new();
        let Some(file) = self.files.get(run.first).cloned() else { return pages };
        for page in run.iter() {
            let is_idle = self.pages.is_accessible(page, MapperId::DISK, Mode::Read)
                && self.pages.is_unmapped(page)
                && !self.twins.contains(page);
            if !is_idle {
                continue;
            }
            // A poisoned page stays poisoned, whatever its block contains.
            if file.frames().is_poisoned(page) || file.frames().read(page, &mut copies[pages.len()]) {
                pages.push(page);
            }
        }
        pages
    }

    /// Returns the block that has the page's contents, if its frame does not.
    pub(crate) fn block(&mut self, page: PageId) -> Option<Arc<SpillBlock>> {
        self.files.get(page)?.frames().spilled().get(page)
    }

    /// Replaces the frames of the pages that the disk has got with their blocks. Returns the number of frames
    /// freed.
    pub(crate) fn finish_spill(&mut self, pages: &[PageId], blocks: &[Arc<SpillBlock>]) -> usize {
        debug_assert!(pages.iter().all(|page| page.extent() == pages[0].extent()));
        let Some(first) = pages.first() else { return 0 };
        let Some(file) = self.files.get(*first) else { return 0 };
        let frames = file.frames();
        let mut spilled = Vec::new();
        for (&page, block) in pages.iter().zip(blocks) {
            // A revocation has cancelled the spill, and the block may be outdated.
            if self.pages.mode_of(page, MapperId::DISK).is_none() {
                continue;
            }
            frames.while_current(page, 1, |_| {
                frames.spilled().insert(page, Arc::clone(block));
                spilled.push(page);
            });
        }
        for run in coalesce(&mut spilled) {
            frames.free(run);
        }
        // The pages that could not be written stay in memory.
        for page in pages.iter().skip(blocks.len()) {
            self.follow_ups.released(*page, MapperId::DISK, None);
        }
        spilled.len()
    }

    /// Handles a page that reclaim has found with a frame. Returns whether the disk had it.
    pub(crate) fn tidy(&mut self, file: &File, page: PageId) -> bool {
        if !self.pages.get(page).is_some_and(|view| view.is_spilled() && !view.busy) {
            return false;
        }
        if file.frames().spilled().get(page).is_some() {
            // A request reserved the frame and did not use it.
            file.frames().free(Run::single(page));
        } else {
            // A grant has replaced a retained copy.
            self.follow_ups.released(page, MapperId::DISK, None);
        }
        true
    }

    pub(super) fn revoke(&mut self, page: PageId) {
        match self.block(page) {
            Some(block) => self.deferred.loads.push(SpilledPage { page, block }),
            None => self.follow_ups.released(page, MapperId::DISK, None),
        }
    }

    /// Moves a page from its block to a frame, or poisons it if there are no `bytes`.
    pub(crate) fn finish_load(&mut self, loaded: &SpilledPage, bytes: Option<&[u8]>) {
        // The pages of a retired engine, with their blocks, belong to the next membership.
        if self.pages.engine().is_none() {
            return;
        }
        let page = loaded.page;
        let Some(file) = self.files.get(page) else { return };
        let frames = file.frames();
        match frames.spilled().get(page) {
            // The page was spilled again meanwhile.
            Some(block) if !Arc::ptr_eq(&block, &loaded.block) => return,
            Some(_) => {
                frames.put(page, bytes.unwrap_or(&[0; PAGE_BYTES]));
                if bytes.is_none() {
                    frames.poison(page);
                }
                frames.spilled().remove(page);
            }
            // The page was truncated meanwhile.
            None => {}
        }
        self.follow_ups.released(page, MapperId::DISK, None);
    }

    /// Poisons a page whose block cannot be repaired, unless the page has left that block meanwhile.
    pub(crate) fn poison(&mut self, damaged: &SpilledPage) {
        if self.block(damaged.page).is_some_and(|block| Arc::ptr_eq(&block, &damaged.block))
            && let Some(file) = self.files.get(damaged.page)
        {
            file.frames().poison(damaged.page);
        }
    }

    /// Prepares for the effects that change a retained copy, for which the engine revokes no mapper.
    pub(super) fn discard_blocks(&mut self, effects: &[Effect]) {
        if self.env.files.memory().spill().is_none() {
            return;
        }
        for effect in effects {
            match *effect {
                Effect::Fill { page } | Effect::Zero { page } | Effect::Free { page } => {
                    if let Some(file) = self.files.get(page) {
                        file.frames().spilled().remove(page);
                    }
                }
                Effect::Patch { page, .. } => {
                    // Recovery replays a diff, which cannot wait for the disk and must not be missing.
                    if let Some(file) = self.files.get(page)
                        && file.frames().spilled().get(page).is_some()
                    {
                        file.frames().poison(page);
                    }
                }
                _ => {}
            }
        }
    }
}
