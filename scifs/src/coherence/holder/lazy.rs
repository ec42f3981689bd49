//! The holder side of lazy release consistency: sends this node's diffs and applies those of other nodes.
//! "Lazy pages" in `PROTOCOL.md` describes the protocol.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use scios::memory::Diff;

use super::local_page::{LocalPage, PendingUpdate};
use super::{HolderHandler, UnackedDiff};
use crate::coherence::consistency::Consistency;
use crate::coherence::context::{Context, Environment, mutant};
use crate::coherence::ids::{Mode, PageId, Token};
use crate::coherence::input::{Effect, Protection, Violation};
use crate::coherence::message::{Body, DiffMessage};
use crate::coherence::page_state::{PageEvent, PageState};
use crate::coherence::version::contains_diffs;
use crate::peers::{Epoch, MemberNo};

impl HolderHandler<'_> {
    fn send_diff_message_home(&self, cx: &mut Context, page: PageId, item: DiffMessage) {
        if let Some(home) = self.home_of(page) {
            cx.send_diff_message(home, page, item);
        }
    }

    /// Sends a local diff to the page's home, and keeps it until the ack.
    pub(crate) fn submit_diff(
        &mut self,
        cx: &mut Context,
        page: PageId,
        diff: Diff,
        token: Token,
        message: fn(Diff) -> DiffMessage,
    ) {
        match self.holder.pages.get_mut(&page) {
            Some(held) if held.needs_twin() => held.has_diffs = true,
            // No other copy needs the diff.
            _ => return cx.emit(Effect::DiffDone { token, lost: false }),
        }
        self.holder.diffs.entry(page).or_default().push(UnackedDiff { token, diff: diff.clone() });
        self.send_diff_message_home(cx, page, message(diff));
    }

    /// Sends `Propagate` for each extent with unacked diffs. It follows them, so none is left waiting.
    pub(crate) fn propagate(&self, cx: &mut Context) {
        let extents: BTreeSet<_> = self.holder.diffs.keys().map(|page| page.extent()).collect();
        for extent in extents {
            self.send_diff_message_home(cx, extent.first(), DiffMessage::Propagate);
        }
    }

    /// Sends the unacked diffs again in a new epoch. They must precede this node's report, so that the home
    /// has them before it serves any request.
    pub(crate) fn resend_diffs(&self, cx: &mut Context) {
        if mutant!(cx.env, DontResendDiffs) {
            return;
        }
        for (page, unacked) in &self.holder.diffs {
            let mut unacked = unacked.clone();
            if mutant!(cx.env, ResendDiffsInReverse) {
                unacked.reverse();
            }
            for UnackedDiff { diff, .. } in unacked {
                self.send_diff_message_home(cx, *page, DiffMessage::Diff(diff));
            }
        }
    }

    /// Completes the oldest diff of a page, which produced `version`. With `alone`, no other copy is left.
    pub(crate) fn on_diff_ack(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        page: PageId,
        version: u64,
        alone: bool,
    ) {
        let Some(UnackedDiff { token, diff }) = self.take_oldest_diff(cx, from, page) else { return };
        cx.emit(Effect::DiffDone { token, lost: false });
        self.holder.log_diff(cx.env, page, version, diff);
        let has_more_diffs = self.holder.diffs.contains_key(&page);
        let held = self.holder.pages.get_or_default(page);
        if held.state.permits(Mode::Read) {
            // A later grant from another holder may have overtaken this ack.
            if version > held.version || mutant!(cx.env, RegressVersion) {
                held.version = version;
            }
            if alone && held.state != PageState::Exclusive {
                held.keep.set_primary(true);
            }
        }
        // The only holder needs no twin once it owns the page.
        if alone && !has_more_diffs && held.state == PageState::Shared && !self.is_leaving {
            self.holder.transition(cx, cx.me(), page, PageEvent::Request(Mode::Write));
            self.send_home(cx, page, Body::Get { mode: Mode::Write, overwrite: false, is_for_cache: false });
        }
        self.advance(cx, page);
    }

    /// Fails the oldest diff of a page that has no holder left.
    pub(crate) fn on_diff_lost(&mut self, cx: &mut Context, from: MemberNo, page: PageId) {
        let Some(UnackedDiff { token, .. }) = self.take_oldest_diff(cx, from, page) else { return };
        cx.emit(Effect::DiffDone { token, lost: true });
        self.advance(cx, page);
    }

    /// Removes the diff that a reply from the home refers to. Reports a violation if there is none.
    fn take_oldest_diff(&mut self, cx: &mut Context, from: MemberNo, page: PageId) -> Option<UnackedDiff> {
        let Some(unacked) = self.holder.diffs.get_mut(&page) else {
            cx.violation(from, page, Violation::Unsolicited);
            return None;
        };
        let oldest = unacked.remove(0);
        if unacked.is_empty() {
            self.holder.diffs.remove(&page);
            self.holder.pages.get_or_default(page).has_diffs = false;
        }
        Some(oldest)
    }

    /// Handles another node's diff. The home permits dropping the copy instead if `update.drop` is set.
    pub(crate) fn on_update(
        &mut self,
        cx: &mut Context,
        page: PageId,
        mut update: PendingUpdate,
        is_crowded: bool,
    ) {
        let held = self.holder.pages.get_or_default(page);
        if !held.state.permits(Mode::Read) || held.has_request_from_home() {
            cx.violation(update.from, page, Violation::Unsolicited);
            return self.holder.tidy(page);
        }
        if held.is_in_use() {
            update.drop = false;
        } else if held.is_being_written() {
            // If all writers of a crowded page kept their copies, each would receive the diffs of all others.
            update.drop &= is_crowded && !held.keep.is_kept();
        } else {
            // A copy that shows no sign of use lasts as long as its credit.
            let had_credit = held.consistency.use_credit();
            update.drop &= !had_credit;
        }
        let is_ready = held.busy.is_none() && held.update_conflicts(&update).is_empty();
        if !update.drop && (is_ready || mutant!(cx.env, PatchBehindPageCache)) {
            // A patch changes no page state, so no other step can have become possible.
            return self.apply_update(cx, page, update);
        }
        if is_ready {
            self.apply_update(cx, page, update);
        } else {
            held.busy().update = Some(update);
        }
        self.advance(cx, page);
    }

    /// Performs an update after the conflicting mappers have released the page.
    pub(super) fn apply_update(&mut self, cx: &mut Context, page: PageId, update: PendingUpdate) {
        let PendingUpdate { from, diff, version, drop } = update;
        if drop {
            self.holder.transition(cx, from, page, PageEvent::Drop);
            self.holder.drop_frame(cx, page);
        } else {
            self.patch(cx, page, diff, version);
        }
        cx.send_diff_message(from, page, DiffMessage::UpdateAck { dropped: drop });
    }

    /// Applies a logged diff to the copy that the home is about to restore.
    pub(crate) fn on_replay(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        page: PageId,
        diff: Diff,
        version: u64,
    ) {
        if !self.holder.is_retained(page) {
            return cx.violation(from, page, Violation::Unsolicited);
        }
        self.patch(cx, page, diff, version);
    }

    /// Applies a diff to this node's frame, which raises it to `version`.
    fn patch(&mut self, cx: &mut Context, page: PageId, mut diff: Diff, version: u64) {
        // The home orders this node's unacked diffs after this one, so their bytes must stay.
        if let Some(unacked) = self.holder.diffs.get(&page)
            && !mutant!(cx.env, OverwriteOwnDiff)
        {
            for own in unacked {
                diff = diff.without(&own.diff);
            }
        }
        self.holder.pages.get_or_default(page).version = version;
        if !mutant!(cx.env, AckWithoutPatch) {
            cx.emit(Effect::Patch { page, diff });
        }
    }

    /// Acks an invalidation. With unacked diffs the ack goes through the home, which then has them queued
    /// before the transaction ends.
    pub(super) fn ack_invalidation(&self, cx: &mut Context, page: PageId, to: MemberNo) {
        if self.holder.diffs.contains_key(&page) && !mutant!(cx.env, DontRelayInvAck) {
            self.send_diff_message_home(cx, page, DiffMessage::RelayInvAck { to });
        } else {
            cx.send(to, page, Body::InvAck);
        }
    }

    /// Resumes the forwarded request that was waiting for a flush that began in `epoch`.
    pub(crate) fn flushed(&mut self, cx: &mut Context, page: PageId, epoch: Epoch) {
        // The page may have been written again since a flush of an earlier epoch began.
        if epoch != cx.env.epoch() && !mutant!(cx.env, AcceptStaleFlush) {
            return;
        }
        let Some(busy) = self.holder.busy_mut(page) else { return };
        if !busy.is_flushing {
            return;
        }
        busy.is_flushing = false;
        if let Some(forward) = busy.forward {
            self.perform_forward(cx, page, forward);
        }
        self.advance(cx, page);
    }

    /// Makes the mapper that writes a page give up its write access.
    pub(crate) fn protect(&mut self, cx: &mut Context, page: PageId, scope: Protection) {
        let Some(held) = self.holder.pages.get_mut(&page) else { return };
        if scope == Protection::Pin {
            held.consistency = Consistency::Strict;
        }
        let is_selected = scope == Protection::All || held.needs_twin();
        let is_revoking = held.busy.as_ref().is_some_and(|busy| !busy.revoking.is_empty());
        if is_selected
            && !is_revoking
            && let Some(mapper) = held.writer()
        {
            held.busy().revoking.push(mapper);
            cx.emit(Effect::Downgrade { page, mapper });
            self.holder.tidy(page);
        }
    }
}

/// Returns whether a copy may contain diffs that the home has not seen: this node's, or those of the node
/// that it came from. The version with which it is supplied must then say so.
pub(super) fn may_be_ahead_of_home(env: &Environment, held: &LocalPage) -> bool {
    held.has_diffs || (contains_diffs(held.version) && !mutant!(env, CopyHidesDiffs))
}

/// Returns whether the node must flush its lazy writes before another node may see this page. Any store to a
/// strict page counts as a release, because it may have unlocked a mutex.
pub(super) fn must_flush_before_sharing(env: &Environment, held: &LocalPage) -> bool {
    held.consistency == Consistency::Strict
        && !held.needs_twin()
        && env.config().unflushed.load(Ordering::SeqCst) > 0
        && !mutant!(env, ShareWithoutFlush)
}
