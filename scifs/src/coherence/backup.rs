//! Keeps the frames of replicated pages as backups. "Replicas" in `PROTOCOL.md` describes the protocol.

use std::fmt;

use super::engine::{Context, Engine};
use super::ids::{ExtentId, PageId};
use super::input::{Effect, View};
use super::local_page::IN_DOUBT;

/// Tells a home which extents it may restore from backups.
pub trait Replicas: fmt::Debug + Send + Sync {
    /// Returns whether the members of `view` have every flushed write to the extent.
    fn is_recoverable(&self, extent: ExtentId, view: &View) -> bool;
}

/// The policy of a cluster without replicated files.
#[derive(Clone, Copy, Debug)]
pub struct NoReplicas;

impl Replicas for NoReplicas {
    fn is_recoverable(&self, _: ExtentId, _: &View) -> bool {
        false
    }
}

/// Why a node must not evict its copy of a page, and what happens to the frame when it loses the copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Keep {
    /// The frame is freed.
    No,
    /// Like `No`, but this node was the owner when the page became shared, so its copy is the one to retain.
    /// Only a local estimate of the directory's `Entry::primary`.
    Primary,
    /// The frame becomes a backup.
    Yes,
    /// The frame is a backup: a retained copy that nothing but this flag needs.
    Backup,
}

impl Keep {
    pub(super) fn is_kept(self) -> bool {
        matches!(self, Self::Yes | Self::Backup)
    }

    pub(super) fn set_primary(&mut self, is_primary: bool) {
        if !self.is_kept() {
            *self = if is_primary { Self::Primary } else { Self::No };
        }
    }
}

impl Engine {
    /// Keeps a page for an access that needed no `Fault` (see [`Engine::is_accessible`]).
    pub fn keep(&mut self, page: PageId) {
        if let Some(held) = self.held.get_mut(&page).filter(|held| held.state.has_frame()) {
            held.keep = Keep::Yes;
        }
    }

    /// Frees the frame of a copy that this node has lost, or turns it into a backup.
    pub(super) fn drop_frame(&mut self, cx: &mut Context, page: PageId) {
        let held = self.held.get_or_default(page);
        if !held.keep.is_kept() {
            return cx.effects.push(Effect::Free { page });
        }
        held.keep = Keep::Backup;
        if held.retained.replace(IN_DOUBT).is_none() {
            *self.retained_counts.entry(page.extent()).or_default() += 1;
        }
    }

    pub(super) fn unkeep(&mut self, cx: &mut Context, page: PageId) {
        let Some(held) = self.held.get_mut(&page).filter(|held| held.keep.is_kept()) else { return };
        // A replica has become the primary sharer.
        if std::mem::replace(&mut held.keep, Keep::No) == Keep::Backup {
            self.take_retained(page);
            cx.effects.push(Effect::Free { page });
            self.tidy(page);
        }
    }

    /// Drops the adopted copies in recoverable extents, and returns their pages for the driver to free.
    pub fn forget_recovered(&mut self) -> Vec<PageId> {
        let is_recovered = |extent: &&ExtentId| self.config.replicas.is_recoverable(**extent, &self.view);
        let retained =
            self.retained_counts.keys().filter(is_recovered).flat_map(|extent| self.retained_in(*extent));
        let is_adopted = |page: &PageId| self.held.get(page).is_some_and(|held| !held.keep.is_kept());
        let pages: Vec<_> = retained.filter(is_adopted).collect();
        for &page in &pages {
            self.take_retained(page);
            self.tidy(page);
        }
        pages
    }

    /// Makes the backups of an extent outlast `Unkeep` until the home has decided about them.
    pub(super) fn offer_backups(&mut self, extent: ExtentId) {
        for page in self.retained_in(extent).collect::<Vec<_>>() {
            let held = self.held.get_or_default(page);
            if held.keep == Keep::Backup {
                held.keep = Keep::Yes;
            }
        }
    }
}
