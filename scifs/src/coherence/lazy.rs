//! The holder side of lazy release consistency: sends this node's diffs and applies those of other nodes.
//! "Lazy pages" in `PROTOCOL.md` describes the protocol.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use smallvec::SmallVec;

use super::Diff;
use super::directory::with_diffs_in_flight;
use super::engine::{Context, Engine, mutant};
use super::ids::{Epoch, MapperId, MemberNo, Mode, PageId, Token};
use super::input::{Effect, Protection, Violation};
use super::local_page::{Consistency, LocalPage, PendingUpdate};
use super::message::{Body, DiffBatch, DiffMessage, Doubt};
use super::page_state::{PageEvent, PageState};

/// This node's diffs that their homes have not acked, oldest first for each page.
pub(super) type UnackedDiffs = BTreeMap<PageId, SmallVec<[(Token, Diff); 1]>>;

impl Engine {
    /// Returns whether other copies of the page may exist, so that the driver must record stores to it.
    pub fn needs_twin(&self, page: PageId) -> bool {
        self.held.get(&page).is_some_and(LocalPage::needs_twin)
    }

    /// Iterates over the unacked diffs for a range of pages.
    pub fn unacked_diffs(&self, pages: RangeInclusive<PageId>) -> impl Iterator<Item = (PageId, Token)> {
        self.diffs.range(pages).flat_map(|(page, diffs)| diffs.iter().map(|(token, _)| (*page, *token)))
    }

    pub(super) fn send_diff_message(&self, cx: &mut Context, to: MemberNo, page: PageId, item: DiffMessage) {
        if to == self.me {
            match cx.loopback.last_mut() {
                Some((first, Body::Diffs(batch))) if *first == page.extent().first() => {
                    batch.push(page, item)
                }
                _ => cx.loopback.push((page.extent().first(), Body::Diffs(DiffBatch::of(page, item)))),
            }
        } else {
            cx.effects.send_batched(to, self.epoch(), page, item);
        }
    }

    fn send_to_home(&self, cx: &mut Context, page: PageId, item: DiffMessage) {
        if let Some(home) = self.home_of(page) {
            self.send_diff_message(cx, home, page, item);
        }
    }

    pub(super) fn on_diff_batch(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        first: PageId,
        batch: DiffBatch,
    ) {
        for (offset, item) in batch.into_items() {
            let Some(page) = first.offset_in_extent(offset.into()) else {
                return cx.violation(from, first, Violation::BadRun);
            };
            match item {
                DiffMessage::Diff(diff) => self.on_diff(cx, from, page, diff),
                DiffMessage::UpdateAck { dropped } => self.on_update_ack(cx, from, page, dropped),
                DiffMessage::RelayInvAck { to } => self.on_relay_inv_ack(cx, from, page, to),
                DiffMessage::Logged { diff, version } => self.on_logged_diff(from, page, diff, version),
                _ if self.home_of(page) != Some(from) => cx.violation(from, page, Violation::NotHome),
                DiffMessage::Update { diff, version, may_drop } => {
                    self.on_update(cx, page, PendingUpdate { from, diff, version, drop: may_drop });
                }
                DiffMessage::DiffAck { version, alone } => {
                    self.on_diff_ack(cx, from, page, Some(version), alone)
                }
                DiffMessage::DiffLost => self.on_diff_ack(cx, from, page, None, false),
                DiffMessage::Replay { diff, version } => self.on_replay(cx, from, page, diff, version),
            }
        }
    }

    /// Sends a local diff to the page's home, and keeps it until the ack.
    pub(super) fn submit_diff(&mut self, cx: &mut Context, page: PageId, diff: Diff, token: Token) {
        let Some(held) = self.held.get_mut(&page).filter(|held| held.needs_twin()) else {
            return cx.effects.push(Effect::DiffDone { token, lost: false });
        };
        held.has_diffs = true;
        self.diffs.entry(page).or_default().push((token, diff.clone()));
        self.send_to_home(cx, page, DiffMessage::Diff(diff));
    }

    /// Marks the extents of the unacked diffs for a rebuild, because some copies may have missed them.
    pub(super) fn doubt_unacked_diffs(&mut self, since: Epoch) {
        for page in self.diffs.keys().copied().filter(|_| !mutant!(self, DontDoubtDiffs)).collect::<Vec<_>>()
        {
            self.queue_report(page.extent(), Some(Doubt::since(since)));
        }
    }

    /// Sends the unacked diffs again in a new epoch. They must precede this node's report, so that the home
    /// has them before it serves any request.
    pub(super) fn resend_diffs(&self, cx: &mut Context) {
        for (page, diffs) in self.diffs.iter().filter(|_| !mutant!(self, DontResendDiffs)) {
            let mut diffs: Vec<_> = diffs.iter().map(|(_, diff)| diff.clone()).collect();
            if mutant!(self, ResendDiffsInReverse) {
                diffs.reverse();
            }
            diffs.into_iter().for_each(|diff| self.send_to_home(cx, *page, DiffMessage::Diff(diff)));
        }
    }

    /// Completes the oldest diff of a page. There is no version if the page is lost.
    fn on_diff_ack(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        page: PageId,
        version: Option<u64>,
        alone: bool,
    ) {
        let Some(((token, diff), is_last)) =
            self.diffs.get_mut(&page).map(|diffs| (diffs.remove(0), diffs.is_empty()))
        else {
            return cx.violation(from, page, Violation::Unsolicited);
        };
        cx.effects.push(Effect::DiffDone { token, lost: version.is_none() });
        if let Some(version) = version {
            self.log_diff(page, version, diff);
        }
        let regress = mutant!(self, RegressVersion);
        let held = self.held.get_or_default(page);
        if let Some(version) = version.filter(|_| held.state.permits(Mode::Read)) {
            // A later grant from another holder may have overtaken this ack.
            held.version = if regress { version } else { version.max(held.version) };
            if alone && held.state != PageState::Exclusive {
                held.keep.set_primary(true);
            }
        }
        if is_last {
            held.has_diffs = false;
            self.diffs.remove(&page);
            // The only holder needs no twin once it owns the page.
            if alone && held.state == PageState::Shared && self.leaving.is_none() {
                self.transition(cx, self.me, page, PageEvent::Request(Mode::Write));
                self.send_home(cx, page, Body::Get { mode: Mode::Write, overwrite: false });
            }
        }
        self.advance(cx, page);
    }

    /// Queues another node's diff, and decides whether to patch this copy or to drop it.
    fn on_update(&mut self, cx: &mut Context, page: PageId, mut update: PendingUpdate) {
        let ignore_cache = mutant!(self, PatchBehindPageCache);
        let held = self.held.get_or_default(page);
        let is_idle = held.busy.as_ref().is_none_or(|busy| busy.update.is_none() && busy.forward.is_none());
        if !held.state.permits(Mode::Read) || !is_idle {
            cx.violation(update.from, page, Violation::Unsolicited);
            return self.tidy(page);
        }
        update.drop &= !held.is_in_use() && !held.consistency.use_credit();
        if held.busy.is_none() && held.update_conflicts(&update).is_empty() || ignore_cache && !update.drop {
            let is_kept = !update.drop;
            self.apply_update(cx, page, update);
            if is_kept {
                return;
            }
        } else {
            held.busy().update = Some(update);
        }
        self.advance(cx, page);
    }

    /// Performs an update after the conflicting mappers have released the page.
    pub(super) fn apply_update(&mut self, cx: &mut Context, page: PageId, update: PendingUpdate) {
        let PendingUpdate { from, diff, version, drop } = update;
        if drop {
            self.transition(cx, from, page, PageEvent::Drop);
            self.drop_frame(cx, page);
        } else {
            self.patch(cx, page, diff, version);
        }
        self.send_diff_message(cx, from, page, DiffMessage::UpdateAck { dropped: drop });
    }

    /// Applies a diff to this node's frame, which raises it to `version`.
    pub(super) fn patch(&mut self, cx: &mut Context, page: PageId, mut diff: Diff, version: u64) {
        // The home orders this node's unacked diffs after this one.
        for (_, own) in self.diffs.get(&page).into_iter().flatten() {
            diff = if mutant!(self, OverwriteOwnDiff) { diff } else { diff.without(own) };
        }
        self.held.get_or_default(page).version = version;
        if !mutant!(self, AckWithoutPatch) {
            cx.effects.push(Effect::Patch { page, diff });
        }
    }

    /// Acks an invalidation. With unacked diffs the ack goes through the home, which then has them queued
    /// before the transaction ends.
    pub(super) fn ack_invalidation(&self, cx: &mut Context, page: PageId, to: MemberNo) {
        if self.diffs.contains_key(&page) && !mutant!(self, DontRelayInvAck) {
            self.send_to_home(cx, page, DiffMessage::RelayInvAck { to });
        } else {
            self.send(cx, to, page, Body::InvAck);
        }
    }

    /// Returns the version with which to supply a page. It may include diffs that the home has not seen:
    /// this node's, or those of the node that it came from.
    pub(super) fn version_to_supply(&self, page: PageId, version: u64) -> u64 {
        let is_marked = |held: &LocalPage| {
            held.has_diffs
                || held.version == with_diffs_in_flight(held.version) && !mutant!(self, CopyHidesDiffs)
        };
        if self.held.get(&page).is_some_and(is_marked) { with_diffs_in_flight(version) } else { version }
    }

    /// Returns whether the node must flush its lazy writes before another node may see this page: a store
    /// to it may have been a release.
    pub(super) fn must_flush_before_sharing(&self, held: &LocalPage) -> bool {
        held.consistency == Consistency::Strict
            && !held.needs_twin()
            && self.config.unflushed.load(Ordering::SeqCst) > 0
            && !mutant!(self, ShareWithoutFlush)
    }

    /// Resumes the forwarded request that was waiting for a flush.
    pub(super) fn flushed(&mut self, cx: &mut Context, page: PageId, epoch: Epoch) {
        let is_current = epoch == self.epoch() || mutant!(self, AcceptStaleFlush);
        let busy = self.held.get_mut(&page).and_then(|held| held.busy.as_deref_mut());
        if let Some(busy) = busy.filter(|busy| is_current && busy.flushing) {
            busy.flushing = false;
            if let Some(forward) = busy.forward {
                self.perform(cx, page, forward);
            }
            self.advance(cx, page);
        }
    }

    /// Makes the mapper that writes a page give up its write access.
    pub(super) fn protect(&mut self, cx: &mut Context, page: PageId, scope: Protection) {
        let Some(held) = self.held.get_mut(&page) else { return };
        if scope == Protection::Pin {
            held.consistency = Consistency::Strict;
        }
        let is_revoking = held.busy.as_ref().is_some_and(|busy| !busy.revoking.is_empty());
        let writer: Option<MapperId> =
            held.mappers.iter().find(|(_, mode)| *mode == Mode::Write).map(|m| m.0);
        if let Some(mapper) =
            writer.filter(|_| (scope == Protection::All || held.needs_twin()) && !is_revoking)
        {
            held.busy().revoking.push(mapper);
            cx.effects.push(Effect::Downgrade { page, mapper });
            self.tidy(page);
        }
    }
}
