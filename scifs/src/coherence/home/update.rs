//! The home side of lazy release consistency: orders the diffs for a page and has every copy updated.

use scios::memory::Diff;
use smallvec::SmallVec;

use super::HomeHandler;
use crate::coherence::context::{Context, Environment, mutant};
use crate::coherence::copyset::CopySet;
use crate::coherence::directory::{Entry, OpenUpdate, OrderedDiff, Request, Transaction};
use crate::coherence::ids::{ExtentId, PageId};
use crate::coherence::input::Violation;
use crate::coherence::limits::WIDELY_SHARED_COPIES;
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

    /// Queues a diff without starting it. `Propagate` does that, and so does any other request for the page.
    pub(crate) fn on_early_diff(&mut self, cx: &mut Context, writer: MemberNo, page: PageId, diff: Diff) {
        let request = Request::Diff { writer, diff, is_early: true };
        // An owner has nothing to combine, and its strict writes would wait for the diff without a request.
        let is_at_rest = |entry: &Entry| {
            matches!(&entry.holders, Holders::Shared(sharers) if sharers.contains(writer))
                && entry.transaction().is_none()
        };
        if !self.home.directory.get(page).is_some_and(is_at_rest)
            || self.awaits_recovery(cx.env, page)
            || self.leave.is_leaving()
        {
            return self.on_request(cx, page, request);
        }
        self.entry(page).enqueue(cx.env, request);
        self.home.directory.mark_blocked(page);
    }

    /// Starts all early diffs of an extent in one step, so that each holder gets them in one message.
    pub(crate) fn on_propagate(&mut self, cx: &mut Context, extent: ExtentId) {
        let pages: Vec<_> = self.home.directory.blocked_pages().range(extent.pages()).collect();
        for page in pages {
            self.serve_queue(cx, page);
        }
    }

    /// Sends a diff to the other holders, combined with those that are queued behind it. Returns the transaction
    /// that waits for the holders, if there are any.
    pub(super) fn begin_update(
        &mut self,
        cx: &mut Context,
        page: PageId,
        writer: MemberNo,
        mut diff: Diff,
        is_early: bool,
    ) -> Option<Transaction> {
        let env = cx.env;
        let mut writers = SmallVec::<_, 1>::from([writer]);
        while let Some(next) = absorb_queued_diff(env, self.entry(page), &mut diff) {
            writers.push(next);
        }
        if writers.iter().any(|writer| !env.is_client(*writer)) {
            // A rollback must not undo a contributor's stores.
            self.end_fallback(cx, page);
        }
        let entry = self.entry(page);
        let holders = match &entry.holders {
            Holders::Shared(sharers) => sharers.clone(),
            Holders::Exclusive(owner) => CopySet::one(*owner),
            Holders::Untouched | Holders::Lost => {
                for writer in writers {
                    cx.send_diff_message(writer, page, DiffMessage::DiffLost);
                }
                return None;
            }
        };
        let update = order_diffs(env, entry, &holders, &writers);
        if update.awaiting.is_empty() {
            ack_diffs(cx, page, entry, &update);
            return None;
        }

        let keeper = update.keeper;
        // Other copies may be dropped only if the keeper has one, which then is the complete page.
        let may_drop = holders.contains(keeper) || mutant!(env, DropLastCopyOnUpdate);
        // The writers of a reduction get one update for each barrier, however many they are.
        let is_crowded = holders.len() >= env.config().crowd_copies && !is_early;
        for holder in update.awaiting.iter() {
            // A writer drops its copy only if it is told that the page is crowded. Those of this update, including
            // the keeper, cost one message each, which is less than fetching the page again.
            let is_writer = writers.contains(&holder);
            // The home's copy is the cheapest to update, and then supplies the others in two hops.
            let is_crowded =
                (is_crowded && holder != env.me() && !is_writer) || mutant!(env, DropKeeperOnUpdate);
            // A client's copy never replaces that of a contributor.
            let may_drop = may_drop && (env.is_client(holder) || !env.is_client(keeper));
            // A writer gets its own bytes too, and ignores them because they are unacked.
            let message =
                DiffMessage::Update { diff: diff.clone(), version: entry.version, may_drop, is_crowded };
            cx.send_diff_message(holder, page, message);
        }
        if mutant!(env, AckDiffEarly) {
            ack_diffs(cx, page, entry, &update);
        }
        entry.busy().update = Some(update);
        // The keeper counts as the supplier: if it fails after the others have dropped the page, it is lost.
        let supplier = if mutant!(env, ForgetUpdateWriter) { None } else { Some(keeper) };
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
        let keeper = update.keeper;
        let is_complete = update.awaiting.is_empty();
        if dropped && let Holders::Shared(sharers) = &mut entry.holders {
            sharers.remove(from);
            entry.replace_primary(from, keeper);
        }
        if !is_complete {
            return;
        }
        let busy = entry.busy();
        busy.transaction = None;
        if let Some(update) = busy.update.take()
            && !mutant!(cx.env, AckDiffEarly)
        {
            ack_diffs(cx, page, entry, &update);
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

/// Adds the first queued diff to `combined` and returns its writer, unless they have a byte in common. Each
/// writer would keep its own value of such a byte.
fn absorb_queued_diff(env: &Environment, entry: &mut Entry, combined: &mut Diff) -> Option<MemberNo> {
    let queue = &mut entry.busy.as_deref_mut()?.queue;
    let Request::Diff { diff, .. } = queue.front()? else { return None };
    if mutant!(env, CombineOverlappingDiffs) {
        *combined = combined.clone().without(diff);
    }
    *combined = combined.disjoint_union(diff)?;
    Some(queue.pop_front()?.sender())
}

/// Gives the diff of each writer a version of its own, under which that writer logs it for the replicas.
fn order_diffs(env: &Environment, entry: &mut Entry, holders: &CopySet, writers: &[MemberNo]) -> OpenUpdate {
    let mut diffs = SmallVec::new();
    for &writer in writers {
        entry.version = with_diffs(next_version(entry.version, env.epoch()));
        diffs.push(OrderedDiff { writer, version: entry.version });
    }
    let keeper = writers.iter().min_by_key(|writer| (!holders.contains(**writer), env.is_client(**writer)));
    let keeper = *keeper.expect("an update has a writer");
    let mut awaiting = holders.clone();
    if writers.iter().all(|writer| *writer == keeper) {
        awaiting.remove(keeper);
    }
    OpenUpdate { diffs, keeper, awaiting, is_widely_shared: holders.len() >= WIDELY_SHARED_COPIES }
}

fn ack_diffs(cx: &mut Context, page: PageId, entry: &Entry, update: &OpenUpdate) {
    let is_widely_shared = update.is_widely_shared;
    for &OrderedDiff { writer, version } in &update.diffs {
        // A writer that is alone upgrades its copy, which is pointless if another member wants the page.
        let alone = entry.holders == Holders::Shared(CopySet::one(writer)) && !entry.has_queued_requests();
        cx.send_diff_message(writer, page, DiffMessage::DiffAck { version, alone, is_widely_shared });
    }
}
