//! The home side of lazy release consistency: orders the diffs for a page and has every copy updated.

use scios::memory::Diff;

use super::HomeHandler;
use crate::coherence::context::{Context, Environment, mutant};
use crate::coherence::copyset::CopySet;
use crate::coherence::directory::{Entry, OpenUpdate, Request, Transaction};
use crate::coherence::ids::PageId;
use crate::coherence::input::Violation;
use crate::coherence::message::{Body, DiffMessage};
use crate::coherence::protocol::Holders;
use crate::coherence::version::{next_version, with_diffs};
use crate::peers::MemberNo;

impl HomeHandler<'_> {
    /// Passes on the `InvAck` of a sharer. Its diffs came before, so they are queued by now.
    pub(crate) fn on_relay_inv_ack(&mut self, cx: &mut Context, from: MemberNo, page: PageId, to: MemberNo) {
        let entry = self.home.directory.get(page);
        let is_expected = entry
            .is_some_and(|entry| entry.transaction().is_some() && entry.holders == Holders::Exclusive(to));
        if !is_expected {
            return cx.violation(from, page, Violation::Unsolicited);
        }
        cx.send(to, page, Body::InvAck);
    }

    /// Sends a diff to all other holders. Returns the transaction that waits for them, if there are any.
    pub(super) fn begin_update(
        &mut self,
        cx: &mut Context,
        page: PageId,
        writer: MemberNo,
        diff: &Diff,
    ) -> Option<Transaction> {
        let env = cx.env;
        if !env.is_client(writer) {
            // A rollback must not undo a contributor's stores.
            self.end_fallback(cx, page);
        }
        let entry = self.entry(page);
        let mut awaiting = match &entry.holders {
            Holders::Shared(sharers) => sharers.clone(),
            Holders::Exclusive(owner) => CopySet::one(*owner),
            Holders::Untouched | Holders::Lost => {
                cx.send_diff_message(writer, page, DiffMessage::DiffLost);
                return None;
            }
        };
        // Other copies may be dropped only if the writer has one, which then is the complete page.
        let may_drop = awaiting.contains(writer) || mutant!(env, DropLastCopyOnUpdate);
        let is_crowded = awaiting.len() >= env.config().crowd_copies;
        awaiting.remove(writer);
        entry.version = with_diffs(next_version(entry.version, env.epoch()));
        if awaiting.is_empty() {
            ack_diff(cx, page, entry, writer);
            return None;
        }

        for holder in awaiting.iter() {
            // The home's copy is the cheapest to update, and then supplies the others in two hops.
            let is_crowded = is_crowded && holder != env.me();
            // A client's copy never replaces that of a contributor.
            let may_drop = may_drop && (env.is_client(holder) || !env.is_client(writer));
            let update =
                DiffMessage::Update { diff: diff.clone(), version: entry.version, may_drop, is_crowded };
            cx.send_diff_message(holder, page, update);
        }
        entry.busy().update = Some(OpenUpdate { writer, awaiting });
        if mutant!(env, AckDiffEarly) {
            ack_diff(cx, page, entry, writer);
        }
        // The writer counts as the supplier: if it fails after the others have dropped the page, it is lost.
        let supplier = if mutant!(env, ForgetUpdateWriter) { None } else { Some(writer) };
        // The last `UpdateAck` completes the transaction. It is never deferred, so there is nothing to flush.
        Some(Transaction { supplier, flush_requested: true, ..Transaction::until_unblock_from(env.me()) })
    }

    pub(crate) fn on_update_ack(&mut self, cx: &mut Context, from: MemberNo, page: PageId, dropped: bool) {
        let Some(entry) = self.home.directory.get_mut(page) else {
            return cx.violation(from, page, Violation::Unsolicited);
        };
        let update = match entry.busy.as_deref_mut().and_then(|busy| busy.update.as_mut()) {
            Some(update) if update.awaiting.contains(from) => update,
            _ => return cx.violation(from, page, Violation::Unsolicited),
        };
        update.awaiting.remove(from);
        let writer = update.writer;
        let is_complete = update.awaiting.is_empty();
        if dropped && let Holders::Shared(sharers) = &mut entry.holders {
            sharers.remove(from);
            entry.replace_primary(from, writer);
        }
        if !is_complete {
            return;
        }
        let busy = entry.busy();
        busy.transaction = None;
        busy.update = None;
        if !mutant!(cx.env, AckDiffEarly) {
            ack_diff(cx, page, entry, writer);
        }
        self.serve_queue(cx, page);
    }

    /// Evicts all copies but one after a rebuild. They may differ in the diffs of a failed writer.
    pub(super) fn reconcile_copies(&mut self, env: &Environment, page: PageId) {
        let is_leaving = self.leave.is_leaving();
        let stays = |member: &MemberNo| !is_leaving || *member != env.me();
        let entry = self.entry(page);
        let Holders::Shared(sharers) = entry.holders.clone() else { return };
        let candidates = entry.primary.into_iter().chain(sharers.iter());
        let Some(kept) = candidates.min_by_key(|member| (env.is_client(*member), !stays(member))) else {
            return;
        };
        if sharers.len() == 1 && !stays(&kept) {
            return;
        }
        entry.primary = Some(kept);
        for holder in sharers.iter() {
            if holder != kept {
                // No request may be served from a copy that is about to be evicted.
                self.entry(page).busy().queue.push_front(Request::Put { holder });
                self.home.directory.mark_blocked(page);
            }
        }
    }
}

fn ack_diff(cx: &mut Context, page: PageId, entry: &Entry, writer: MemberNo) {
    // A writer that is alone upgrades its copy, which is pointless if another member wants the page.
    let alone = entry.holders == Holders::Shared(CopySet::one(writer)) && !entry.has_queued_requests();
    cx.send_diff_message(writer, page, DiffMessage::DiffAck { version: entry.version, alone });
}
