//! Keeps the frames of replicated pages as backups. "Replicas" in `PROTOCOL.md` describes the protocol.

use std::collections::BTreeMap;
use std::fmt;

use super::Diff;
use super::engine::{Context, Engine, mutant};
use super::ids::{ExtentId, MemberNo, PageId};
use super::input::{Effect, View, Violation};
use super::local_page::IN_DOUBT;
use super::message::DiffMessage;

/// Acked diffs by page and by the version that each produced.
pub(super) type DiffLog = BTreeMap<(PageId, u64), Diff>;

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

    /// Frees the frame of a lost or discarded copy, or turns it into a backup.
    pub(super) fn drop_frame(&mut self, cx: &mut Context, page: PageId) {
        let is_ignored = mutant!(self, FreeKeptFrame);
        let held = self.held.get_or_default(page);
        if !held.keep.is_kept() || is_ignored {
            self.take_retained(page);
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

    /// Makes the backups of an extent outlast `Unkeep` until the home has decided about them.
    pub(super) fn offer_backups(&mut self, extent: ExtentId) {
        for page in
            self.retained_in(extent).filter(|_| !mutant!(self, UnkeepOfferedBackup)).collect::<Vec<_>>()
        {
            let held = self.held.get_or_default(page);
            if held.keep == Keep::Backup {
                held.keep = Keep::Yes;
            }
        }
    }

    /// Logs an acked diff if this node has only a backup of the page, because no kept frame may reflect it.
    pub(super) fn log_diff(&mut self, page: PageId, version: u64, diff: Diff) {
        let has_backup = self.held.get(&page).is_some_and(|held| held.is_backup());
        if has_backup && !mutant!(self, DontLogDiffs) {
            self.diff_log.insert((page, version), diff);
        }
    }

    /// Sends the logged diffs of an extent to the home that is rebuilding it.
    pub(super) fn offer_logged_diffs(&self, cx: &mut Context, home: MemberNo, extent: ExtentId) {
        for (&(page, version), diff) in self.diff_log.range((extent.first(), 0)..=(extent.last(), u64::MAX)) {
            self.send_diff_message(cx, home, page, DiffMessage::Logged { diff: diff.clone(), version });
        }
    }

    /// Applies a logged diff to the copy that the home is about to restore.
    pub(super) fn on_replay(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        page: PageId,
        diff: Diff,
        version: u64,
    ) {
        match self.held.get(&page).is_some_and(|held| held.retained.is_some()) {
            true => self.patch(cx, page, diff, version),
            false => cx.violation(from, page, Violation::Unsolicited),
        }
    }
}
