//! The holder side of the protocol (the cache controller): handles local faults, releases, evictions and
//! timers, and executes the steps chosen by `LocalPage::next`.

use scios::Nanos;

use super::backup::Keep;
use super::engine::{Context, Engine, mutant};
use super::ids::{MapperId, MemberNo, Mode, PageId, Token};
use super::input::{Effect, Fault, PageError};
use super::limits::WAITERS_MAX;
use super::local_page::{Conflicts, LocalPage, PendingForward, Step, Waiter};
use super::message::{Body, Confirm, Data, ForwardKind, ForwardedRequest, Grant};
use super::page_state::{PageEvent, PageState};
use super::protocol::Revocation;

impl Engine {
    pub(super) fn fault(&mut self, cx: &mut Context, fault: Fault) {
        let Fault { page, mapper, mode, overwrite, run, token, consistency, keep } = fault;
        self.held.get_or_default(page).consistency = consistency;
        self.request_access(
            cx,
            page,
            Waiter { overwrite, keep, token: Some(token), ..Waiter::new(mapper, mode) },
        );
        // The page cache is filled on demand, so pages prefetched for it are only placed in local frames.
        let mapper = if mapper.has_private_copy() { MapperId::PREFETCH } else { mapper };
        let waiter = Waiter { keep, ..Waiter::new(mapper, mode) };
        let is_home_known = self.home_of(page).is_some();
        for ahead in (1..u32::from(run)).map_while(|n| page.offset_in_extent(n)) {
            let held = self.held.get_or_default(ahead);
            held.consistency = consistency;
            if mapper.is_transient() && is_home_known && held.is_unused() {
                // A prefetch that fails needs no retry, so it needs no waiter either.
                let (mode, request) = held.request(&[waiter]);
                self.send_get(cx, ahead, mode, request);
                self.active_pages.insert(ahead);
            } else {
                self.request_access(cx, ahead, waiter);
            }
        }
    }

    /// Serves a local request immediately if possible, and queues it otherwise.
    pub(super) fn request_access(&mut self, cx: &mut Context, page: PageId, waiter: Waiter) {
        let held = self.held.get_or_default(page);
        if held.can_serve_now(waiter, &*self.config.protocol) {
            held.map(waiter);
            return cx.install(page, waiter);
        }
        let busy = held.busy();
        if busy.waiters.len() < WAITERS_MAX {
            busy.waiters.push(waiter);
            if busy.waiters.len() == 1 {
                self.flush_recipient_acks(cx, page);
            }
        } else if let Some(token) = waiter.token {
            cx.effects.push(Effect::Failed { page, token, error: PageError::Busy });
        }
        self.advance(cx, page);
    }

    /// Asks the recipient of a transferred page to flush its `GrantAck` if a local request is waiting. The
    /// page cannot be requested again until that ack arrives.
    fn flush_recipient_acks(&self, cx: &mut Context, page: PageId) {
        let busy = self.held.get(&page).and_then(|held| held.busy.as_deref());
        if let Some(member) = busy.filter(|busy| !busy.waiters.is_empty()).and_then(|busy| busy.recipient) {
            cx.effects.push(Effect::FlushAcks { member, page });
        }
    }

    pub(super) fn cancel(&mut self, cx: &mut Context, page: PageId, token: Token) {
        if let Some(busy) = self.held.get_mut(&page).and_then(|h| h.busy.as_mut()) {
            busy.waiters.retain_mut(|waiter| {
                waiter.is_cancelled |= waiter.token == Some(token);
                !waiter.is_cancelled || waiter.overwrite
            });
        }
        self.advance(cx, page);
    }

    pub(super) fn released(&mut self, cx: &mut Context, page: PageId, mapper: MapperId, left: Option<Mode>) {
        let [hold_mapped, hold_copied] =
            [3, 4].map(|halves| self.hold_until(cx.now + self.config.hold_min * halves / 2));
        let Some(held) = self.held.get_mut(&page) else { return };
        held.unmap(mapper, left);
        if let Some(busy) = &mut held.busy {
            let before = busy.revoking.len();
            busy.revoking.retain(|m| *m != mapper);
            // The page passes between two local mappers. The next one also gets a hold time, extended to
            // cover the delay until its process runs. That delay is longer if the page must be copied.
            if before > 0
                && busy.revoking.is_empty()
                && busy.forward.is_none()
                && let Some(next) = busy.waiters.first()
            {
                held.hold_until = if next.mapper.has_private_copy() { hold_copied } else { hold_mapped };
            }
        }
        self.advance(cx, page);
    }

    pub(super) fn evict(&mut self, cx: &mut Context, page: PageId) {
        let idle = |h: &LocalPage| {
            h.busy.is_none()
                && !h.is_mapped()
                && !h.keep.is_kept()
                && matches!(h.state, PageState::Shared | PageState::Exclusive)
        };
        if self.held.get(&page).is_some_and(idle) {
            self.send_home(cx, page, Body::Put);
        }
    }

    pub(super) fn timer(&mut self, cx: &mut Context, page: PageId) {
        if let Some(busy) = self.held.get_mut(&page).and_then(|h| h.busy.as_mut()) {
            busy.timer = false;
        }
        self.advance(cx, page);
    }

    /// Executes steps for a page until it has to wait. Each step returns whether to continue.
    pub(super) fn advance(&mut self, cx: &mut Context, page: PageId) {
        while let Some(held) = self.held.get(&page) {
            let progressed = match held.next(cx.now, &*self.config.protocol) {
                Step::Nothing => false,
                Step::Revoke(_) if let Some(forward) = self.shares_unsubmitted(held) => {
                    self.perform(cx, page, forward)
                }
                Step::Revoke(conflicts) => self.revoke_conflicts(cx, page, conflicts),
                Step::Perform(_) if self.must_flush_before_sharing(held) => self.request_flush(cx, page),
                Step::Perform(forward) => self.perform(cx, page, forward),
                Step::Update => {
                    let update = self.held.get_or_default(page).busy().update.take();
                    update.map(|update| self.apply_update(cx, page, update)).is_some()
                }
                Step::Install(waiter) => self.serve(cx, page, waiter),
                Step::Request(mode, request) => self.send_get(cx, page, mode, request),
                Step::SetTimer(at) => self.set_timer(cx, page, at),
            };
            if !progressed {
                break;
            }
        }
        self.tidy(page);
    }

    fn shares_unsubmitted(&self, held: &LocalPage) -> Option<PendingForward> {
        let busy =
            held.busy.as_ref().filter(|_| mutant!(self, ShareUnsubmittedStores) && held.needs_twin())?;
        busy.forward.filter(|forward| forward.request.kind == ForwardKind::FwdGetShared)
    }

    /// Drops a page's unused state and updates `active_pages`.
    pub(super) fn tidy(&mut self, page: PageId) {
        let Some(held) = self.held.get_mut(&page) else { return };
        held.normalize();
        if held.busy.is_some() || held.state.is_pending() {
            self.active_pages.insert(page);
            return;
        }
        self.active_pages.remove(&page);
        if held.is_unused() {
            self.held.remove(&page);
        }
    }

    fn revoke_conflicts(&mut self, cx: &mut Context, page: PageId, conflicts: Conflicts) -> bool {
        let ignore = mutant!(self, DontWaitForMappers);
        let Some(held) = self.held.get_mut(&page) else { return false };
        for (mapper, revocation) in conflicts {
            cx.effects.push(match revocation {
                Revocation::Write => Effect::Downgrade { page, mapper },
                Revocation::All | Revocation::Nothing => Effect::Revoke { page, mapper },
            });
            if ignore {
                held.unmap(mapper, None);
            } else {
                held.busy().revoking.push(mapper);
            }
        }
        ignore
    }

    fn serve(&mut self, cx: &mut Context, page: PageId, waiter: Waiter) -> bool {
        let Some(held) = self.held.get_mut(&page) else { return false };
        let busy = held.busy();
        if !busy.waiters.is_empty() {
            busy.waiters.remove(0);
        }
        busy.grant_unused = false;
        let last = busy.waiters.is_empty();
        held.map(waiter);
        if waiter.mapper.is_transient() && last && held.mappers.is_empty() {
            // A direct access completes immediately, so holding the page longer has no benefit.
            held.hold_until = Nanos::ZERO;
        }
        cx.install(page, waiter);
        true
    }

    fn send_get(&mut self, cx: &mut Context, page: PageId, mode: Mode, request: Body) -> bool {
        if self.home_of(page).is_none() {
            self.look_up_home(cx, page.extent());
            return false;
        }
        if self.transition(cx, self.me, page, PageEvent::Request(mode)) {
            self.send_home(cx, page, request);
            return true;
        }
        false
    }

    fn request_flush(&mut self, cx: &mut Context, page: PageId) -> bool {
        self.held.get_or_default(page).busy().flushing = true;
        cx.effects.push(Effect::Flush { page, epoch: self.epoch() });
        false
    }

    fn set_timer(&mut self, cx: &mut Context, page: PageId, at: Nanos) -> bool {
        if let Some(held) = self.held.get_mut(&page) {
            held.busy().timer = true;
            cx.effects.push(Effect::SetTimer { page, at });
        }
        false
    }

    /// Executes a forwarded request after all conflicting mappers have released the page.
    pub(super) fn perform(&mut self, cx: &mut Context, page: PageId, forward: PendingForward) -> bool {
        let ForwardedRequest { kind, to, acks, version, overwrite } = forward.request;
        if let Some(held) = self.held.get_mut(&page) {
            held.busy().forward = None;
        }
        if !self.ignores(page, kind) && !self.transition(cx, forward.from, page, event_of(kind)) {
            return false;
        }
        let hide_diffs = kind == ForwardKind::FwdGetExclusive && mutant!(self, TransferHidesDiffs);
        let version = if hide_diffs { version } else { self.version_to_supply(page, version) };
        match kind {
            ForwardKind::FwdGetShared if forward.from == self.me && self.is_primary_sharer(page) => {
                self.send(cx, to, page, read_grant(version, Confirm::None));
                self.send_home(cx, page, Body::Unblock);
            }
            ForwardKind::FwdGetShared => self.send(cx, to, page, read_grant(version, Confirm::Home)),
            ForwardKind::FwdGetExclusive => {
                let data = if overwrite { Data::Omitted } else { Data::Carried };
                self.send(cx, to, page, transfer_grant(data, acks, version));
                if let Some(held) = self.held.get_mut(&page) {
                    held.busy().recipient = Some(to);
                }
                self.flush_recipient_acks(cx, page);
            }
            ForwardKind::Invalidate => {
                self.drop_frame(cx, page);
                self.ack_invalidation(cx, page, to);
            }
            ForwardKind::Evict => {
                self.drop_frame(cx, page);
                self.send_home(cx, page, Body::Unblock);
            }
        }
        true
    }

    /// Grants a copy of an idle page held by the home itself, skipping the loopback `Forward` and `Unblock`.
    /// Returns false if the page is not idle.
    pub(super) fn share_if_idle(
        &mut self,
        cx: &mut Context,
        page: PageId,
        to: MemberNo,
        version: u64,
    ) -> bool {
        let protocol = &*self.config.protocol;
        let idle = self.held.get(&page).is_some_and(|held| {
            held.can_share_now(cx.now, protocol) && !self.must_flush_before_sharing(held)
        });
        let shared = idle
            && (self.ignores(page, ForwardKind::FwdGetShared)
                || self.transition(cx, self.me, page, PageEvent::Share));
        if shared {
            self.send(cx, to, page, read_grant(version, Confirm::None));
        }
        shared
    }

    #[cfg(not(feature = "mutations"))]
    fn ignores(&self, _: PageId, _: ForwardKind) -> bool {
        false
    }

    #[cfg(feature = "mutations")]
    fn ignores(&self, page: PageId, kind: ForwardKind) -> bool {
        let state = self.held.get(&page).map_or(PageState::Invalid, |h| h.state);
        self.config.mutation.is_some_and(|mutation| mutation.ignores(state, kind))
    }

    /// Applies a state transition. If it is illegal, reports a violation by `from` and returns false.
    pub(super) fn transition(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        page: PageId,
        event: PageEvent,
    ) -> bool {
        let held = self.held.get_or_default(page);
        match held.state.on(event) {
            Ok(state) => {
                let was_owner = std::mem::replace(&mut held.state, state) == PageState::Exclusive;
                let is_shared = matches!(state, PageState::Shared | PageState::UpgradePending);
                held.keep.set_primary(is_shared && (held.keep == Keep::Primary || was_owner));
                true
            }
            Err(error) => {
                cx.violation(from, page, error);
                false
            }
        }
    }

    /// Fails the waiters on a lost page, except those that will overwrite all of it.
    pub(super) fn fail_waiters(&mut self, cx: &mut Context, page: PageId) {
        let Some(busy) = self.held.get_mut(&page).and_then(|h| h.busy.as_mut()) else { return };
        for waiter in busy.waiters.iter().filter(|w| !w.overwrite) {
            if let Some(token) = waiter.token {
                cx.effects.push(Effect::Failed { page, token, error: PageError::Lost });
            }
        }
        busy.waiters.retain(|w| w.overwrite);
    }

    pub(super) fn hold_until(&self, now: Nanos) -> Nanos {
        if self.config.hold_min.is_zero() { Nanos::ZERO } else { now + self.config.hold_min }
    }
}

fn read_grant(version: u64, confirm: Confirm) -> Body {
    Body::Grant(Grant { mode: Mode::Read, data: Data::Carried, acks: 0, version, confirm })
}

pub(super) fn transfer_grant(data: Data, acks: u16, version: u64) -> Body {
    Body::Grant(Grant { mode: Mode::Write, data, acks, version, confirm: Confirm::PreviousOwner })
}

pub(super) fn event_of(kind: ForwardKind) -> PageEvent {
    match kind {
        ForwardKind::FwdGetShared => PageEvent::Share,
        ForwardKind::FwdGetExclusive => PageEvent::Transfer,
        ForwardKind::Invalidate | ForwardKind::Evict => PageEvent::Drop,
    }
}

impl Context<'_> {
    fn install(&mut self, page: PageId, waiter: Waiter) {
        let Waiter { mapper, mode, token, .. } = waiter;
        self.effects.push(Effect::Install { page, mapper, mode, token });
    }
}
