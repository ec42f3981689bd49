//! Holder-side message handlers: forwarded requests, grants and acks.

use super::engine::{Context, Engine, mutant};
use super::holder::{event_of, transfer_grant};
use super::ids::{MemberNo, Mode, PageId};
use super::input::{Effect, Violation};
use super::local_page::PendingForward;
use super::message::{Body, Confirm, Data, ForwardedRequest, Grant};
use super::page_state::{PageEvent, PageState};

impl Engine {
    pub(super) fn on_forward(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        page: PageId,
        request: ForwardedRequest,
    ) {
        if self.home_of(page) != Some(from) {
            return cx.violation(from, page, Violation::NotHome);
        }
        let held = self.held.get_or_default(page);
        if let Err(why) = held.state.on(event_of(request.kind)) {
            cx.violation(from, page, why);
        } else if held.busy().forward.is_some() || held.busy().update.is_some() {
            cx.violation(from, page, Violation::Unsolicited);
        } else {
            held.busy().forward = Some(PendingForward { request, from });
        }
        self.advance(cx, page);
    }

    pub(super) fn on_grant(&mut self, cx: &mut Context, from: MemberNo, page: PageId, grant: Grant) {
        match grant.mode {
            Mode::Read => self.on_grant_read(cx, from, page, grant),
            Mode::Write => self.on_grant_write(cx, from, page, grant),
        }
        self.advance(cx, page);
    }

    fn on_grant_read(&mut self, cx: &mut Context, from: MemberNo, page: PageId, grant: Grant) {
        if matches!(grant.data, Data::Upgrade | Data::Omitted) {
            return cx.violation(from, page, Violation::Unsolicited);
        }
        if !self.transition(cx, from, page, PageEvent::GrantRead) {
            return;
        }
        self.take_retained(page);
        cx.effects.push(match grant.data {
            Data::Carried => Effect::Fill { page },
            Data::Zero | Data::Upgrade | Data::Omitted => Effect::Zero { page },
        });
        self.record_grant(cx, page, grant.version.max(mutant!(self, WriteUntouchedCopy).into()));
        self.confirm(cx, page, grant.confirm, from);
    }

    fn on_grant_write(&mut self, cx: &mut Context, from: MemberNo, page: PageId, grant: Grant) {
        let held = self.held.get_or_default(page);
        let fits = match held.state {
            PageState::WritePending => grant.data != Data::Upgrade,
            PageState::UpgradePending => grant.data == Data::Upgrade,
            _ => false,
        };
        let busy = held.busy();
        if !fits || busy.acks_expected.is_some() {
            return cx.violation(from, page, Violation::Unsolicited);
        }
        busy.acks_expected = Some(grant.acks);
        busy.confirm = Some((grant.confirm, from));
        busy.zero = grant.data == Data::Zero;
        if grant.data == Data::Omitted {
            busy.omitted = Some(grant.version);
        } else {
            held.version = grant.version;
            self.take_retained(page);
        }
        if grant.data == Data::Carried {
            cx.effects.push(Effect::Fill { page });
            self.transition(cx, from, page, PageEvent::DataWrite);
        }
        self.complete(cx, page);
    }

    pub(super) fn on_inv_ack(&mut self, cx: &mut Context, from: MemberNo, page: PageId) {
        let lose_early = mutant!(self, LoseEarlyAck);
        let held = self.held.get_or_default(page);
        if matches!(held.state, PageState::WritePending | PageState::AcksPending | PageState::UpgradePending)
        {
            let busy = held.busy();
            let lost = lose_early && busy.acks_expected.is_none();
            busy.acks = busy.acks.saturating_add(u16::from(!lost));
            self.complete(cx, page);
        } else {
            cx.violation(from, page, Violation::Unsolicited);
        }
        self.advance(cx, page);
    }

    /// Completes a write request once the grant and all invalidation acks have arrived.
    fn complete(&mut self, cx: &mut Context, page: PageId) {
        let early = mutant!(self, WriteBeforeAcks);
        let one_less = u16::from(mutant!(self, OneAckLess));
        let discard_data = mutant!(self, DiscardOmittedData);
        let Some(held) = self.held.get_mut(&page) else { return };
        let (version, overwrites) = (held.version, held.overwrites_at_once() || discard_data);
        let busy = held.busy();
        let Some(expected) = busy.acks_expected else { return };
        if busy.acks < expected.saturating_sub(one_less) && !early {
            return;
        }
        busy.acks_expected = None;
        busy.acks = 0;
        let (zero, confirm) = (std::mem::take(&mut busy.zero), busy.confirm.take());
        let omitted = busy.omitted.take();
        if let (Some(version), Some((_, supplier))) = (omitted, confirm) {
            if !overwrites {
                return self.send(cx, supplier, page, Body::Refetch { version });
            }
            self.take_retained(page);
        }
        if zero || omitted.is_some() {
            cx.effects.push(Effect::Zero { page });
        }
        if mutant!(self, OwnerSkipsTwin) {
            self.held.get_or_default(page).has_diffs = false;
        }
        self.transition(cx, self.me, page, PageEvent::GrantWrite);
        self.record_grant(cx, page, omitted.unwrap_or(version));
        if let Some((confirm, supplier)) = confirm {
            self.confirm(cx, page, confirm, supplier);
        }
    }

    /// Records a completed grant: starts the hold time and reserves the page for the first waiter.
    fn record_grant(&mut self, cx: &mut Context, page: PageId, version: u64) {
        let hold_until = self.hold_until(cx.now);
        let Some(held) = self.held.get_mut(&page) else { return };
        held.version = version;
        // A prefetched page has no `busy` state and no waiters.
        let Some(busy) = &mut held.busy else { return };
        busy.grant_unused = !busy.waiters.is_empty();
        if busy.grant_unused {
            held.hold_until = hold_until;
        }
    }

    fn confirm(&mut self, cx: &mut Context, page: PageId, confirm: Confirm, supplier: MemberNo) {
        match confirm {
            Confirm::None => {}
            _ if mutant!(self, DontConfirm) => {}
            Confirm::PreviousOwner => self.send(cx, supplier, page, Body::GrantAck),
            Confirm::Home => self.send_home(cx, page, Body::Unblock),
        }
    }

    pub(super) fn on_refetch(&mut self, cx: &mut Context, from: MemberNo, page: PageId, version: u64) {
        if self.transfer_recipient(page) == Some(from) {
            self.send(cx, from, page, transfer_grant(Data::Carried, 0, version));
        } else {
            cx.violation(from, page, Violation::Unsolicited);
        }
    }

    /// Frees the frame of a transferred page, then unblocks the home. This order ensures that stale copies
    /// exist only within a transaction.
    pub(super) fn on_grant_ack(&mut self, cx: &mut Context, from: MemberNo, page: PageId) {
        let held = self.held.get_or_default(page);
        if held.busy().recipient != Some(from) {
            cx.violation(from, page, Violation::Unsolicited);
        } else if self.transition(cx, from, page, PageEvent::Release) {
            self.free_transferred(cx, page);
            if !mutant!(self, SkipUnblock) {
                self.send_home(cx, page, Body::Unblock);
            }
        }
        self.advance(cx, page);
    }

    /// Applies the home's decision about an interrupted transfer or a retained copy.
    pub(super) fn on_resolve(&mut self, cx: &mut Context, from: MemberNo, page: PageId, keep: bool) {
        if self.home_of(page) != Some(from) {
            return cx.violation(from, page, Violation::NotHome);
        }
        let event = match keep {
            true if self.held.get(&page).is_some_and(|held| held.retained.is_some()) => PageEvent::Restore,
            true => PageEvent::Keep,
            false => PageEvent::Release,
        };
        if self.transition(cx, from, page, event) {
            if keep {
                self.take_retained(page);
                let held = self.held.get_or_default(page);
                held.keep.set_primary(true);
                held.busy().recipient = None;
            } else {
                self.free_transferred(cx, page);
            }
            self.send_home(cx, page, Body::Unblock);
        }
        self.advance(cx, page);
    }

    fn free_transferred(&mut self, cx: &mut Context, page: PageId) {
        self.held.get_or_default(page).busy().recipient = None;
        self.drop_frame(cx, page);
    }

    pub(super) fn on_page_lost(&mut self, cx: &mut Context, from: MemberNo, page: PageId) {
        if self.transition(cx, from, page, PageEvent::Lost) {
            self.fail_waiters(cx, page);
        }
        self.advance(cx, page);
    }
}
