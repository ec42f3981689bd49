//! Frames that outlive their copy: retained copies, and among them the backups of replicated pages.
//! "Retained copies" and "Replicas" in `PROTOCOL.md` describe the protocol.

use std::collections::btree_map;
use std::ops::RangeInclusive;

use scios::memory::Diff;

use super::Holder;
use super::local_page::{FALLBACK, IN_DOUBT, Keep, LocalPage};
use crate::coherence::context::{Context, Environment, mutant};
use crate::coherence::ids::{ExtentId, PageId};
use crate::coherence::input::Effect;

impl Holder {
    pub(crate) fn is_retained(&self, page: PageId) -> bool {
        self.get(page).is_some_and(|held| held.retained.is_some())
    }

    /// Iterates over the extents that have retained copies.
    pub(crate) fn retained_extents(&self) -> impl Iterator<Item = ExtentId> {
        self.retained_counts.keys().copied()
    }

    pub(crate) fn retained_in(&self, extent: ExtentId) -> impl Iterator<Item = (PageId, &LocalPage)> {
        self.range(extent.pages()).filter(|(_, held)| held.retained.is_some())
    }

    /// Retains the frame of a copy that this node has lost, without any claim that it is current.
    pub(super) fn retain_in_doubt(&mut self, page: PageId) {
        let held = self.pages.get_or_default(page);
        if held.retained.is_none() {
            *self.retained_counts.entry(page.extent()).or_default() += 1;
        }
        held.retained = Some(IN_DOUBT);
    }

    /// Retains the frame of a copy that this node has lost to a client. Only the home can end that.
    pub(super) fn retain_as_fallback(&mut self, page: PageId) {
        self.retain_in_doubt(page);
        self.pages.get_or_default(page).retained = Some(FALLBACK);
    }

    /// Forgets the recipient of a page that was in transfer. Returns whether the frame is to be a fallback.
    pub(super) fn end_transfer(&mut self, page: PageId) -> bool {
        let busy = self.pages.get_or_default(page).busy();
        busy.recipient = None;
        std::mem::take(&mut busy.keeps_fallback)
    }

    /// Disposes of the frame of a copy that has passed to another member.
    pub(super) fn give_up_frame(&mut self, cx: &mut Context, page: PageId, keeps_fallback: bool) {
        if keeps_fallback {
            self.retain_as_fallback(page);
        } else {
            self.drop_frame(cx, page);
        }
    }

    /// Stops treating a page's frame as a retained copy, because it is being restored, replaced or freed.
    pub(super) fn end_retention(&mut self, page: PageId) {
        let Some(held) = self.pages.get_mut(&page) else { return };
        if held.keep == Keep::Backup {
            held.keep = Keep::Yes;
        }
        if held.retained.is_none() {
            return;
        }
        held.retained = None;
        self.diff_log.remove(page..=page);
        if let btree_map::Entry::Occupied(mut count) = self.retained_counts.entry(page.extent()) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    /// Drops the retained copies in a range, without freeing their frames.
    pub(crate) fn forget_retained(&mut self, pages: RangeInclusive<PageId>) {
        let extents = self.retained_counts.range(pages.start().extent()..=pages.end().extent());
        let retained: Vec<_> = extents
            .flat_map(|(extent, _)| self.retained_in(*extent))
            .map(|(page, _)| page)
            .filter(|page| pages.contains(page))
            .collect();
        for page in retained {
            self.end_retention(page);
            self.tidy(page);
        }
    }

    /// Frees the frame of a lost or discarded copy, or turns it into a backup if the page is kept.
    pub(super) fn drop_frame(&mut self, cx: &mut Context, page: PageId) {
        let held = self.pages.get_or_default(page);
        if held.keep.is_kept() && !mutant!(cx.env, FreeKeptFrame) {
            held.keep = Keep::Backup;
            self.retain_in_doubt(page);
        } else {
            self.end_retention(page);
            cx.emit(Effect::Free { page });
        }
    }

    pub(crate) fn keep(&mut self, page: PageId) {
        if let Some(held) = self.pages.get_mut(&page)
            && held.state.has_frame()
        {
            held.keep = Keep::Yes;
        }
        // No step of the engine follows.
        self.merge_changed();
    }

    pub(crate) fn unkeep(&mut self, cx: &mut Context, page: PageId) {
        let Some(held) = self.pages.get_mut(&page) else { return };
        // A replica has become the primary sharer, so the page does not go back to `Keep::Primary`.
        match held.keep {
            Keep::No | Keep::Primary => {}
            Keep::Yes => held.keep = Keep::No,
            Keep::Backup => {
                held.keep = Keep::No;
                self.end_retention(page);
                cx.emit(Effect::Free { page });
                self.tidy(page);
            }
        }
    }

    /// Makes the backups of an extent outlast `Unkeep` until the home has decided about them.
    pub(super) fn offer_backups(&mut self, extent: ExtentId) {
        let retained: Vec<_> = self.retained_in(extent).map(|(page, _)| page).collect();
        for page in retained {
            let held = self.pages.get_or_default(page);
            if held.keep == Keep::Backup {
                held.keep = Keep::Yes;
            }
        }
    }

    /// Logs an acked diff if this node has only a backup of the page. The valid copies have the diff, but
    /// their holders may not keep them.
    pub(super) fn log_diff(&mut self, env: &Environment, page: PageId, version: u64, diff: Diff) {
        if self.get(page).is_some_and(LocalPage::is_backup) && !mutant!(env, DontLogDiffs) {
            self.diff_log.insert(page, version, diff);
        }
    }
}
