//! Handles local faults, releases, evictions and timers, and executes the steps that `LocalPage::next_step`
//! chooses.

use scios::Nanos;

use super::HolderHandler;
use super::lazy::{may_be_ahead_of_home, must_flush_before_sharing};
use super::local_page::{
    BusyPage, Conflict, Conflicts, LocalPage, PageRequest, PendingForward, Step, Waiter,
};
use crate::coherence::consistency::Consistency;
use crate::coherence::context::{Context, Environment, mutant};
use crate::coherence::ids::{MapperId, Mode, PageId, Token};
use crate::coherence::input::{Effect, Fault, PageError, ReadAhead};
use crate::coherence::limits::WAITERS_MAX;
use crate::coherence::message::{Body, Confirm, Data, ForwardKind, ForwardedRequest, Grant};
use crate::coherence::page_state::{PageEvent, PageState};
use crate::coherence::protocol::Revocation;
use crate::coherence::version::with_diffs;
use crate::peers::MemberNo;

/// Tells `advance` whether a page can take another step, or has to wait for an input.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    Continue,
    Wait,
}

impl HolderHandler<'_> {
    /// Handles the first page of a fault.
    pub(crate) fn fault(&mut self, cx: &mut Context, fault: Fault) {
        let Fault { page, mapper, mode, overwrite, run: _, token, consistency, keep } = fault;
        self.holder.pages.get_or_default(page).consistency = consistency;
        let waiter = Waiter { overwrite, keep, token: Some(token), ..Waiter::new(mapper, mode) };
        self.request_access(cx, page, waiter);
    }

    /// Handles one of the further pages of a fault.
    pub(crate) fn fault_around(&mut self, cx: &mut Context, page: PageId, fault: Fault) {
        self.holder.pages.get_or_default(page).consistency = fault.consistency;
        // The page cache is filled on demand, so pages prefetched for it are only placed in local frames.
        let mapper = if fault.mapper.has_private_copy() { MapperId::PREFETCH } else { fault.mapper };
        self.prefetch(cx, page, Waiter::new(mapper, fault.mode));
    }

    /// Handles one page of a readahead.
    pub(crate) fn read_ahead(&mut self, cx: &mut Context, page: PageId, request: ReadAhead) {
        let held = self.holder.pages.get_or_default(page);
        let keeps_credit =
            held.consistency != Consistency::Strict && request.consistency != Consistency::Strict;
        if !keeps_credit {
            held.consistency = request.consistency;
        }
        self.prefetch(cx, page, Waiter::ahead(request.mode, request.wanted));
    }

    fn prefetch(&mut self, cx: &mut Context, page: PageId, waiter: Waiter) {
        let is_home_known = self.home_of(page).is_some();
        let held = self.holder.pages.get_or_default(page);
        if waiter.mapper.is_transient() && is_home_known && held.is_unused() {
            // A prefetch that fails needs no retry, so it needs no waiter either.
            let request = held.request_for(&[waiter]);
            self.send_request(cx, page, request);
            self.holder.active.insert(page);
        } else {
            self.request_access(cx, page, waiter);
        }
    }

    /// Fetches a page and its ownership, so that another member can free its copy.
    pub(crate) fn take_over(&mut self, cx: &mut Context, page: PageId) {
        self.request_access(cx, page, Waiter::new(MapperId::DIRECT, Mode::Write));
    }

    /// Serves a local request immediately if possible, and queues it otherwise.
    fn request_access(&mut self, cx: &mut Context, page: PageId, waiter: Waiter) {
        let held = self.holder.pages.get_or_default(page);
        if held.can_serve_now(waiter, cx.env.protocol()) {
            held.map(waiter);
            return install(cx, page, waiter);
        }
        let busy = held.busy();
        if busy.waiters.len() < WAITERS_MAX {
            busy.waiters.push(waiter);
            if busy.waiters.len() == 1 {
                flush_grant_ack(cx, page, busy);
            }
        } else if let Some(token) = waiter.token {
            cx.emit(Effect::Failed { page, token, error: PageError::Busy });
        }
        self.advance(cx, page);
    }

    pub(crate) fn cancel(&mut self, cx: &mut Context, page: PageId, token: Token) {
        if let Some(busy) = self.holder.busy_mut(page) {
            for waiter in &mut busy.waiters {
                if waiter.token == Some(token) {
                    waiter.is_cancelled = true;
                }
            }
            // An overwrite is still answered, because a lost page may already have been replaced with zeros.
            busy.waiters.retain(|waiter| !waiter.is_cancelled || waiter.overwrite);
        }
        self.advance(cx, page);
    }

    /// Records that a mapper has reduced its access to `left`.
    pub(crate) fn released(&mut self, cx: &mut Context, page: PageId, mapper: MapperId, left: Option<Mode>) {
        let Some(held) = self.holder.pages.get_mut(&page) else { return };
        held.unmap(mapper, left);
        if let Some(busy) = &mut held.busy {
            let was_revoking = !busy.revoking.is_empty();
            busy.revoking.retain(|revoked| *revoked != mapper);
            // The page passes between two local mappers. The next one also gets a hold time, extended to
            // cover the delay until its process runs. That delay is longer if the page must be copied.
            if was_revoking
                && busy.revoking.is_empty()
                && busy.forward.is_none()
                && let Some(next) = busy.waiters.first()
            {
                let hold_min = cx.env.config().hold_min;
                let delay = if next.mapper.has_private_copy() { hold_min * 2 } else { hold_min * 3 / 2 };
                held.hold_until = end_of_hold(cx.env, cx.now + delay);
            }
        }
        self.advance(cx, page);
    }

    pub(crate) fn evict(&mut self, cx: &mut Context, page: PageId) {
        if self.holder.get(page).is_some_and(LocalPage::is_evictable) {
            self.send_home(cx, page, Body::Put);
        }
    }

    pub(crate) fn timer_expired(&mut self, cx: &mut Context, page: PageId) {
        if let Some(busy) = self.holder.busy_mut(page) {
            busy.has_timer = false;
        }
        self.advance(cx, page);
    }

    pub(crate) fn hold(&mut self, page: PageId, until: Nanos) {
        if let Some(held) = self.holder.pages.get_mut(&page)
            && held.state == PageState::Exclusive
        {
            held.hold_until = held.hold_until.max(until);
        }
    }

    /// Sends the requests that an epoch change has aborted.
    pub(crate) fn reissue_requests(&mut self, cx: &mut Context) {
        if mutant!(cx.env, DontReissueRequests) {
            return;
        }
        for page in self.holder.active.clone().iter() {
            self.advance(cx, page);
        }
    }

    /// Executes steps for a page until it has to wait.
    pub(crate) fn advance(&mut self, cx: &mut Context, page: PageId) {
        while let Some(held) = self.holder.get(page) {
            let progress = match held.next_step(cx.now, cx.env.protocol()) {
                Step::Nothing => Progress::Wait,
                Step::Revoke(_) if let Some(forward) = premature_forward(cx.env, held) => {
                    self.perform_forward(cx, page, forward)
                }
                Step::Revoke(conflicts) => self.revoke(cx, page, conflicts),
                Step::Forward(_) if must_flush_before_sharing(cx.env, held) => {
                    self.holder.pages.get_or_default(page).busy().is_flushing = true;
                    cx.emit(Effect::Flush { page, epoch: cx.env.epoch() });
                    Progress::Wait
                }
                Step::Forward(forward) => self.perform_forward(cx, page, forward),
                Step::Update => {
                    if let Some(update) = self.holder.pages.get_or_default(page).busy().update.take() {
                        self.apply_update(cx, page, update);
                    }
                    Progress::Continue
                }
                Step::Install(waiter) => {
                    self.holder.pages.get_or_default(page).serve_first_waiter(waiter);
                    install(cx, page, waiter);
                    Progress::Continue
                }
                Step::Request(request) => self.send_request(cx, page, request),
                Step::SetTimer(at) => {
                    self.holder.pages.get_or_default(page).busy().has_timer = true;
                    cx.emit(Effect::SetTimer { page, at });
                    Progress::Wait
                }
            };
            if progress == Progress::Wait {
                break;
            }
        }
        self.holder.tidy(page);
    }

    fn revoke(&mut self, cx: &mut Context, page: PageId, conflicts: Conflicts) -> Progress {
        let waits_for_mappers = !mutant!(cx.env, DontWaitForMappers);
        let held = self.holder.pages.get_or_default(page);
        for Conflict { mapper, revocation } in conflicts {
            if revocation == Revocation::Write {
                cx.emit(Effect::Downgrade { page, mapper });
            } else {
                cx.emit(Effect::Revoke { page, mapper });
            }
            if waits_for_mappers {
                held.busy().revoking.push(mapper);
            } else {
                held.unmap(mapper, None);
            }
        }
        if waits_for_mappers { Progress::Wait } else { Progress::Continue }
    }

    /// Sends a request to the page's home, or looks up the home first.
    fn send_request(&mut self, cx: &mut Context, page: PageId, request: PageRequest) -> Progress {
        let Some(home) = self.home_of(page) else {
            self.extents.look_up_home(cx, page.extent());
            return Progress::Wait;
        };
        if !self.holder.transition(cx, cx.me(), page, PageEvent::Request(request.mode)) {
            return Progress::Wait;
        }
        cx.send(home, page, request.body);
        Progress::Continue
    }

    /// Executes a forwarded request after all conflicting mappers have released the page.
    pub(super) fn perform_forward(
        &mut self,
        cx: &mut Context,
        page: PageId,
        forward: PendingForward,
    ) -> Progress {
        let ForwardedRequest { kind, to, acks, mut version, overwrite, is_ahead, keeps_fallback, .. } =
            forward.request;
        self.holder.pages.get_or_default(page).busy().forward = None;
        if !self.transition_for_forward(cx, forward.from, page, kind) {
            return Progress::Wait;
        }
        let hides_diffs = kind == ForwardKind::FwdGetExclusive && mutant!(cx.env, TransferHidesDiffs);
        if !hides_diffs && self.holder.get(page).is_some_and(|held| may_be_ahead_of_home(cx.env, held)) {
            version = with_diffs(version);
        }
        match kind {
            ForwardKind::FwdGetShared => {
                if forward.from == cx.me() && self.directory.is_home_primary(cx.env, page) {
                    // The home's own copy is retained, so it need not know that the grant has arrived.
                    cx.send(to, page, read_grant(version, Confirm::None));
                    self.send_home(cx, page, Body::Unblock);
                } else if is_ahead {
                    // A run takes several grants, but the home should need only one confirmation.
                    cx.send(to, page, read_grant(version, Confirm::None));
                    cx.send(to, page, Body::GrantsSent);
                } else {
                    cx.send(to, page, read_grant(version, Confirm::Home));
                }
            }
            ForwardKind::FwdGetExclusive => {
                let data = if overwrite { Data::Omitted } else { Data::Carried };
                cx.send(to, page, transfer_grant(data, acks, version));
                let busy = self.holder.pages.get_or_default(page).busy();
                busy.recipient = Some(to);
                busy.keeps_fallback = keeps_fallback;
                flush_grant_ack(cx, page, busy);
            }
            ForwardKind::Invalidate => {
                self.holder.give_up_frame(cx, page, keeps_fallback);
                self.ack_invalidation(cx, page, to);
            }
            ForwardKind::Evict => {
                self.holder.drop_frame(cx, page);
                self.send_home(cx, page, Body::Unblock);
            }
        }
        Progress::Continue
    }

    /// Grants a copy of an idle page held by the home itself, skipping the loopback `Forward` and `Unblock`.
    /// Returns false if the page is not idle.
    pub(crate) fn share_if_idle(
        &mut self,
        cx: &mut Context,
        page: PageId,
        to: MemberNo,
        version: u64,
    ) -> bool {
        let Some(held) = self.holder.get(page) else { return false };
        if !held.can_share_now(cx.now, cx.env.protocol()) || must_flush_before_sharing(cx.env, held) {
            return false;
        }
        if !self.transition_for_forward(cx, cx.me(), page, ForwardKind::FwdGetShared) {
            return false;
        }
        cx.send(to, page, read_grant(version, Confirm::None));
        true
    }

    fn transition_for_forward(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        page: PageId,
        kind: ForwardKind,
    ) -> bool {
        #[cfg(feature = "mutations")]
        if let Some(mutation) = cx.env.config().mutation
            && mutation.skips_transition(self.holder.pages.get_or_default(page).state, kind)
        {
            return true;
        }
        self.holder.transition(cx, from, page, event_of(kind))
    }
}

fn install(cx: &mut Context, page: PageId, waiter: Waiter) {
    let Waiter { mapper, mode, token, .. } = waiter;
    cx.emit(Effect::Install { page, mapper, mode, token });
}

/// Asks the recipient of a transferred page to stop deferring its `GrantAck` if a local request is waiting.
/// The page cannot be requested again until that ack arrives.
fn flush_grant_ack(cx: &mut Context, page: PageId, busy: &BusyPage) {
    if let Some(member) = busy.recipient
        && !busy.waiters.is_empty()
    {
        cx.emit(Effect::FlushAcks { member, page });
    }
}

/// Returns the end of a hold time that begins at `start`.
pub(super) fn end_of_hold(env: &Environment, start: Nanos) -> Nanos {
    let hold_min = env.config().hold_min;
    // Without a hold time, the state must not depend on the clock.
    if hold_min.is_zero() { Nanos::ZERO } else { start + hold_min }
}

/// Returns the forwarded request that a mutant performs without revoking the writers of a shared copy.
fn premature_forward(env: &Environment, held: &LocalPage) -> Option<PendingForward> {
    if !mutant!(env, ShareUnsubmittedStores) || !held.needs_twin() {
        return None;
    }
    let forward = held.busy.as_ref()?.forward?;
    (forward.request.kind == ForwardKind::FwdGetShared).then_some(forward)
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
