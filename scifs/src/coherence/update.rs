//! The home side of lazy release consistency: orders the diffs for a page and has every copy updated.

use super::Diff;
use super::copyset::CopySet;
use super::directory::{Request, Transaction, Update, next_version, with_diffs_in_flight};
use super::engine::{Context, Engine, mutant};
use super::ids::{MemberNo, PageId};
use super::input::Violation;
use super::message::{Body, DiffMessage};
use super::protocol::Holders;

impl Engine {
    pub(super) fn on_diff(&mut self, cx: &mut Context, from: MemberNo, page: PageId, diff: Diff) {
        self.enqueue(cx, from, page, Request::Diff(from, diff));
    }

    pub(super) fn on_relay_inv_ack(&mut self, cx: &mut Context, from: MemberNo, page: PageId, to: MemberNo) {
        let entry = self.directory.get(&page).filter(|entry| entry.transaction().is_some());
        match entry.is_some_and(|entry| entry.holders == Holders::Exclusive(to)) {
            true => self.send(cx, to, page, Body::InvAck),
            false => cx.violation(from, page, Violation::Unsolicited),
        }
    }

    /// Sends a diff to all other holders. Returns the transaction that waits for them, if there are any.
    pub(super) fn begin_update(
        &mut self,
        cx: &mut Context,
        page: PageId,
        writer: MemberNo,
        diff: &Diff,
    ) -> Option<Transaction> {
        let (me, epoch) = (self.me, self.epoch());
        let (always_drop, ack_early) = (mutant!(self, DropLastCopyOnUpdate), mutant!(self, AckDiffEarly));
        let entry = self.entry(page);
        let mut awaiting = match &entry.holders {
            Holders::Shared(set) => set.clone(),
            Holders::Exclusive(owner) => CopySet::one(*owner),
            Holders::Untouched | Holders::Lost => {
                self.send_diff_message(cx, writer, page, DiffMessage::DiffLost);
                return None;
            }
        };
        // Other copies may be dropped only if the writer has one, which then is the complete page.
        let may_drop = awaiting.contains(writer) || always_drop;
        awaiting.remove(writer);
        entry.version = with_diffs_in_flight(next_version(entry.version, epoch));
        let version = entry.version;
        if !awaiting.is_empty() {
            entry.busy().update = Some(Update { writer, awaiting: awaiting.clone() });
        }
        for holder in awaiting.iter() {
            let update = DiffMessage::Update { diff: diff.clone(), version, may_drop };
            self.send_diff_message(cx, holder, page, update);
        }
        if awaiting.is_empty() || ack_early {
            self.ack_diff(cx, page, writer);
        }
        // The writer counts as the supplier: if it fails after the others have dropped the page, it is lost.
        let supplier = Some(writer).filter(|_| !mutant!(self, ForgetUpdateWriter));
        let transaction =
            Transaction { supplier, flush_requested: true, ..Transaction::until_unblock_from(me) };
        (!awaiting.is_empty()).then_some(transaction)
    }

    pub(super) fn on_update_ack(&mut self, cx: &mut Context, from: MemberNo, page: PageId, dropped: bool) {
        let acked_early = mutant!(self, AckDiffEarly);
        let Some(entry) = self.directory.get_mut(&page) else {
            return cx.violation(from, page, Violation::Unsolicited);
        };
        let update = entry.busy.as_deref_mut().and_then(|busy| busy.update.as_mut());
        let Some(Update { writer, awaiting }) = update.filter(|update| update.awaiting.contains(from)) else {
            return cx.violation(from, page, Violation::Unsolicited);
        };
        awaiting.remove(from);
        let (writer, is_complete) = (*writer, awaiting.is_empty());
        if let (true, Holders::Shared(set)) = (dropped, &mut entry.holders) {
            set.remove(from);
            entry.replace_primary(from, writer);
        }
        if is_complete {
            let busy = entry.busy();
            (busy.transaction, busy.update) = (None, None);
            if !acked_early {
                self.ack_diff(cx, page, writer);
            }
            self.start(cx, page);
        }
    }

    fn ack_diff(&mut self, cx: &mut Context, page: PageId, writer: MemberNo) {
        let entry = self.entry(page);
        let is_requested = entry.busy.as_ref().is_some_and(|busy| !busy.queue.is_empty());
        let alone = entry.holders == Holders::Shared(CopySet::one(writer)) && !is_requested;
        let ack = DiffMessage::DiffAck { version: entry.version, alone };
        self.send_diff_message(cx, writer, page, ack);
    }

    /// Evicts all copies but one after a rebuild. They may differ in the diffs of a failed writer.
    pub(super) fn reconcile_copies(&mut self, page: PageId) {
        let (me, is_leaving) = (self.me, self.leaving.is_some());
        let entry = self.entry(page);
        let Holders::Shared(set) = entry.holders.clone() else { return };
        let stays = |member: &MemberNo| !is_leaving || *member != me;
        let Some(kept) = entry.primary.filter(stays).or_else(|| set.iter().find(stays)) else { return };
        entry.primary = Some(kept);
        for member in set.iter().filter(|member| *member != kept) {
            self.entry(page).busy().queue.push_front(Request::Put(member));
            self.blocked_entries.insert(page);
        }
    }
}
