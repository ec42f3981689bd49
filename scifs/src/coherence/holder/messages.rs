//! Handles the messages to a holder: forwarded requests, grants, acks and the home's decisions in recovery.

use super::HolderHandler;
use super::local_page::{Keep, LocalPage, PendingForward, WriteGrant};
use super::requests::{end_of_hold, event_of, transfer_grant};
use crate::coherence::context::{Context, mutant};
use crate::coherence::ids::{Mode, PageId, Wanted};
use crate::coherence::input::{Effect, PageError, Violation};
use crate::coherence::message::{Body, Confirm, Data, ForwardedRequest, Grant};
use crate::coherence::page_state::{PageEvent, PageState};
use crate::peers::MemberNo;

impl HolderHandler<'_> {
    pub(crate) fn on_forward(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        page: PageId,
        request: ForwardedRequest,
    ) {
        if self.home_of(page) != Some(from) {
            return cx.violation(from, page, Violation::NotHome);
        }
        let held = self.holder.pages.get_or_default(page);
        if let Err(why) = held.state.on(event_of(request.kind)) {
            cx.violation(from, page, why);
        } else if held.has_request_from_home() {
            cx.violation(from, page, Violation::Unsolicited);
        } else {
            held.busy().forward = Some(PendingForward { request, from });
        }
        self.advance(cx, page);
    }

    pub(crate) fn on_grant(&mut self, cx: &mut Context, from: MemberNo, page: PageId, grant: Grant) {
        match grant.mode {
            Mode::Read => self.on_read_grant(cx, from, page, grant),
            Mode::Write => self.on_write_grant(cx, from, page, grant),
        }
        self.advance(cx, page);
    }

    fn on_read_grant(&mut self, cx: &mut Context, from: MemberNo, page: PageId, grant: Grant) {
        let fill = match grant.data {
            Data::Carried => Effect::Fill { page },
            Data::Zero => Effect::Zero { page },
            Data::Upgrade | Data::Omitted => return cx.violation(from, page, Violation::Unsolicited),
        };
        if !self.holder.transition(cx, from, page, PageEvent::GrantRead) {
            return;
        }
        self.holder.end_retention(page);
        cx.emit(fill);
        let version = if mutant!(cx.env, WriteUntouchedCopy) { grant.version.max(1) } else { grant.version };
        self.holder.pages.get_or_default(page).record_grant(version, end_of_hold(cx.env, cx.now));
        self.confirm(cx, page, grant.confirm, from);
    }

    fn on_write_grant(&mut self, cx: &mut Context, from: MemberNo, page: PageId, grant: Grant) {
        let held = self.holder.pages.get_or_default(page);
        let is_expected = match held.state {
            PageState::WritePending => grant.data != Data::Upgrade,
            PageState::UpgradePending => grant.data == Data::Upgrade,
            _ => false,
        };
        let busy = held.busy();
        if !is_expected || busy.write_grant.is_some() {
            return cx.violation(from, page, Violation::Unsolicited);
        }
        let is_omitted = grant.data == Data::Omitted;
        busy.write_grant = Some(WriteGrant {
            supplier: from,
            acks: grant.acks,
            confirm: grant.confirm,
            is_zero: grant.data == Data::Zero,
            omitted_version: is_omitted.then_some(grant.version),
        });
        // A grant without data may yet be refused, so a retained copy keeps its frame and its version.
        if !is_omitted {
            held.version = grant.version;
            self.holder.end_retention(page);
        }
        if grant.data == Data::Carried {
            cx.emit(Effect::Fill { page });
            self.holder.transition(cx, from, page, PageEvent::DataWrite);
        }
        self.try_complete_write(cx, page);
    }

    pub(crate) fn on_inv_ack(&mut self, cx: &mut Context, from: MemberNo, page: PageId) {
        let held = self.holder.pages.get_or_default(page);
        match held.state {
            PageState::WritePending | PageState::AcksPending | PageState::UpgradePending => {
                let busy = held.busy();
                if busy.write_grant.is_some() || !mutant!(cx.env, LoseEarlyAck) {
                    busy.acks = busy.acks.saturating_add(1);
                }
                self.try_complete_write(cx, page);
            }
            _ => cx.violation(from, page, Violation::Unsolicited),
        }
        self.advance(cx, page);
    }

    /// Completes a write request if the grant and all invalidation acks have arrived.
    fn try_complete_write(&mut self, cx: &mut Context, page: PageId) {
        let held = self.holder.pages.get_or_default(page);
        let busy = held.busy();
        let Some(grant) = busy.write_grant else { return };
        let acks_needed = if mutant!(cx.env, OneAckLess) { grant.acks.saturating_sub(1) } else { grant.acks };
        if busy.acks < acks_needed && !mutant!(cx.env, WriteBeforeAcks) {
            return;
        }
        busy.write_grant = None;
        busy.acks = 0;

        let version = grant.omitted_version.unwrap_or(held.version);
        if grant.omitted_version.is_some() {
            // The `GrantAck` lets the previous owner free the only copy, so the overwrite must happen now.
            if !held.overwrites_at_once() && !mutant!(cx.env, DiscardOmittedData) {
                return cx.send(grant.supplier, page, Body::Refetch { version });
            }
            self.holder.end_retention(page);
        }
        if grant.is_zero || grant.omitted_version.is_some() {
            cx.emit(Effect::Zero { page });
        }
        if mutant!(cx.env, OwnerSkipsTwin) {
            self.holder.pages.get_or_default(page).has_diffs = false;
        }
        self.holder.transition(cx, cx.me(), page, PageEvent::GrantWrite);
        self.holder.pages.get_or_default(page).record_grant(version, end_of_hold(cx.env, cx.now));
        self.confirm(cx, page, grant.confirm, grant.supplier);
    }

    fn confirm(&self, cx: &mut Context, page: PageId, confirm: Confirm, supplier: MemberNo) {
        if mutant!(cx.env, DontConfirm) {
            return;
        }
        match confirm {
            Confirm::None => {}
            Confirm::PreviousOwner => cx.send(supplier, page, Body::GrantAck),
            Confirm::Home => self.send_home(cx, page, Body::Unblock),
        }
    }

    /// Repeats a transfer with the data, because its recipient could not overwrite the page after all.
    pub(crate) fn on_refetch(&self, cx: &mut Context, from: MemberNo, page: PageId, version: u64) {
        if self.holder.get(page).and_then(LocalPage::recipient) != Some(from) {
            return cx.violation(from, page, Violation::Unsolicited);
        }
        cx.send(from, page, transfer_grant(Data::Carried, 0, version));
    }

    /// Frees the frame of a transferred page, then unblocks the home. This order ensures that stale copies
    /// exist only within a transaction.
    pub(crate) fn on_grant_ack(&mut self, cx: &mut Context, from: MemberNo, page: PageId) {
        if self.holder.pages.get_or_default(page).recipient() != Some(from) {
            cx.violation(from, page, Violation::Unsolicited);
        } else if self.holder.transition(cx, from, page, PageEvent::Release) {
            let keeps_fallback = self.holder.end_transfer(page);
            self.holder.give_up_frame(cx, page, keeps_fallback);
            if !mutant!(cx.env, SkipUnblock) {
                self.send_home(cx, page, Body::Unblock);
            }
        }
        self.advance(cx, page);
    }

    /// Fails the requests for a lost page, except those that will overwrite all of it.
    pub(crate) fn on_page_lost(&mut self, cx: &mut Context, from: MemberNo, page: PageId) {
        if self.holder.transition(cx, from, page, PageEvent::Lost)
            && let Some(busy) = self.holder.busy_mut(page)
        {
            for waiter in &busy.waiters {
                if !waiter.overwrite
                    && let Some(token) = waiter.token
                {
                    cx.emit(Effect::Failed { page, token, error: PageError::Lost });
                }
            }
            busy.waiters.retain(|waiter| waiter.overwrite);
        }
        self.advance(cx, page);
    }

    /// Confirms a shared copy to the home. Its grant has arrived before this message.
    pub(crate) fn on_grants_sent(&self, cx: &mut Context, from: MemberNo, page: PageId) {
        if self.holder.get(page).is_some_and(|held| held.state.permits(Mode::Read)) {
            self.send_home(cx, page, Body::GrantsReceived);
        } else {
            cx.violation(from, page, Violation::Unsolicited);
        }
    }

    /// Drops the tentative requests for a page. Any that have joined them since are sent anew.
    pub(crate) fn on_declined(&mut self, cx: &mut Context, from: MemberNo, page: PageId) {
        if self.holder.transition(cx, from, page, PageEvent::Lost) {
            self.holder
                .pages
                .get_or_default(page)
                .busy()
                .waiters
                .retain(|waiter| waiter.wanted == Wanted::All);
            cx.emit(Effect::Declined { page });
        }
        if !mutant!(cx.env, DontRepeatDeclined) {
            self.advance(cx, page);
        }
    }

    /// Fetches a page offered by a member that is leaving or short of memory.
    pub(crate) fn on_offer(&mut self, cx: &mut Context, page: PageId) {
        if !self.is_leaving {
            self.take_over(cx, page);
        }
    }

    /// Applies the home's decision about an interrupted transfer or a retained copy.
    pub(crate) fn on_resolve(&mut self, cx: &mut Context, from: MemberNo, page: PageId, keep: bool) {
        if self.home_of(page) != Some(from) {
            return cx.violation(from, page, Violation::NotHome);
        }
        let event = if !keep {
            PageEvent::Release
        } else if self.holder.is_retained(page) {
            PageEvent::Restore
        } else {
            PageEvent::Keep
        };
        if self.holder.transition(cx, from, page, event) {
            let keeps_fallback = self.holder.end_transfer(page);
            if keep {
                self.holder.end_retention(page);
                // This is now the only copy.
                self.holder.pages.get_or_default(page).keep.set_primary(true);
            } else {
                self.holder.give_up_frame(cx, page, keeps_fallback);
            }
            self.send_home(cx, page, Body::Unblock);
        }
        self.advance(cx, page);
    }

    /// Frees a retained copy that the home has found to be redundant or stale, unless it is a backup.
    pub(crate) fn on_discard(&mut self, cx: &mut Context, from: MemberNo, page: PageId) {
        if self.home_of(page) != Some(from) {
            return cx.violation(from, page, Violation::NotHome);
        }
        if !self.holder.is_retained(page) {
            return;
        }
        if mutant!(cx.env, DiscardBackup) {
            self.holder.pages.get_or_default(page).keep = Keep::No;
        }
        self.holder.drop_frame(cx, page);
        self.holder.tidy(page);
    }
}
