//! The coherence engine: a pure state machine, instantiated once per shard on each node.
//!
//! # Contract with the driver
//!
//! - [`Engine::handle`] is called under the shard lock. Its effects are performed in order before the shard's
//!   next input. The engine never blocks, reads a clock, uses randomness or touches a frame.
//! - All members shard pages identically (by `ExtentId::hash`). Shard `n` talks only to shard `n` of its
//!   peers.
//! - Within an epoch, messages between two members are delivered exactly once and in order, except as allowed
//!   by `Message::may_overtake`. If a connection between live members breaks, the membership service starts a
//!   new epoch.
//! - Views are delivered in order and without gaps.
//! - Every `Revoke` and `Downgrade` is answered with `Released` in bounded time.
//!
//! An invalid message from a peer produces `Effect::ProtocolViolation`. It causes no panic or state change.

mod inspect;
mod roles;
mod runs;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use scios::Nanos;

pub use self::inspect::{HomeView, PageView};
use self::roles::Roles;
use crate::coherence::context::{Config, Context, Environment};
use crate::coherence::effects::Effects;
use crate::coherence::ids::{PageId, SegmentId, Segments, Token};
use crate::coherence::input::{Effect, Input, Violation};
use crate::coherence::limits::FUTURE_MESSAGES_MAX;
use crate::coherence::message::{Body, DiffMessage, Message};
use crate::coherence::rejoin::Retained;
use crate::peers::{MemberNo, View};

/// The coherence state of one shard. Equal engines behave identically, which the model checker relies on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Engine {
    env: Environment,
    roles: Roles,
    /// Messages from a future epoch, buffered until its view arrives.
    future_messages: Vec<FutureMessage>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct FutureMessage {
    from: MemberNo,
    message: Message,
}

impl Engine {
    /// Creates an empty engine for member `me` of `view`. The effects send its empty report to the peers.
    pub fn new(me: MemberNo, config: Arc<Config>, view: View) -> (Self, Effects) {
        let has_missed_epoch_change = view.has_epoch_changed_since_join(me);
        let env = Environment::new(me, config, view);
        let mut roles = Roles::default();
        let mut effects = Effects::default();
        let cx = &mut Context::new(&env, Nanos::ZERO, &mut effects);
        if has_missed_epoch_change {
            // The epoch has changed since the join, so this member already is a registrar.
            roles.recovery_handler().begin_exchange(cx);
            roles.finish(cx);
        } else {
            // A peer that is still recovering may be waiting for this member's report.
            for peer in env.peers() {
                cx.send_report(peer, &[], Body::Report);
            }
        }
        (Self { env, roles, future_messages: Vec::new() }, effects)
    }

    /// Handles one input and returns the effects to perform.
    pub fn handle(&mut self, now: Nanos, input: Input) -> Effects {
        let mut effects = Effects::default();
        self.step(now, input, &mut effects);
        effects
    }

    /// Handles one input like [`Self::handle`], reusing an empty effect list.
    pub fn step(&mut self, now: Nanos, input: Input, effects: &mut Effects) {
        self.apply(now, input, effects, true);
    }

    /// Works like [`Self::handle`], but with one transition per page. The results must be the same.
    #[cfg(feature = "mutations")]
    pub fn handle_page_by_page(&mut self, now: Nanos, input: Input) -> Effects {
        let mut effects = Effects::default();
        self.apply(now, input, &mut effects, false);
        effects
    }

    fn apply(&mut self, now: Nanos, input: Input, effects: &mut Effects, combines_runs: bool) {
        let cx = &mut Context::new(&self.env, now, effects);
        cx.combines_runs = combines_runs;
        let roles = &mut self.roles;
        match input {
            Input::Fault(fault) => roles.fault(cx, fault),
            Input::Faults(faults) => {
                for fault in faults {
                    roles.fault(cx, fault);
                }
            }
            Input::ReadAhead(request) => {
                roles.for_each_page(cx, request.page, request.run, &|roles, cx, page| {
                    roles.holder_handler().read_ahead(cx, page, request);
                });
            }
            Input::Cancel { page, token } => roles.holder_handler().cancel(cx, page, token),
            Input::Released { page, run, mapper, left } => {
                roles.for_each_page(cx, page, run, &|roles, cx, page| {
                    roles.holder_handler().released(cx, page, mapper, left);
                });
            }
            Input::Diffs { diffs, token } => {
                for (page, diff) in diffs {
                    roles.holder_handler().submit_diff(cx, page, diff, token, DiffMessage::Diff);
                }
            }
            Input::EarlyDiffs { diffs, token } => {
                for (page, diff) in diffs {
                    roles.holder_handler().submit_diff(cx, page, diff, token, DiffMessage::EarlyDiff);
                }
            }
            Input::Propagate => roles.holder_handler().propagate(cx),
            Input::Flushed { pages, epoch } => {
                for page in pages {
                    roles.holder_handler().flushed(cx, page, epoch);
                }
            }
            Input::Protect { page, scope } => roles.holder_handler().protect(cx, page, scope),
            Input::Unkeep { page } => roles.holder.unkeep(cx, page),
            Input::Evict { page, run } => {
                roles.for_each_page(cx, page, run, &|roles, cx, page| roles.holder_handler().evict(cx, page));
            }
            Input::Timer { page } => roles.holder_handler().timer_expired(cx, page),
            Input::Hold { page, until } => roles.holder_handler().hold(page, until),
            Input::Message { from, message } => {
                if message.epoch <= self.env.epoch() {
                    roles.receive(cx, from, message);
                } else if self.future_messages.len() < FUTURE_MESSAGES_MAX {
                    self.future_messages.push(FutureMessage { from, message });
                } else {
                    cx.violation(from, message.page, Violation::TooManyFutureMessages);
                }
            }
            Input::View(view) => return self.change_view(now, view, effects),
            Input::Leave => roles.leave.begin(),
            Input::CancelLeave => roles.leave.cancel(),
            Input::Offer { page, run, to, is_urgent } => {
                for page in page.run(run) {
                    cx.send(to, page, Body::Offer { is_urgent });
                }
            }
            Input::Close => roles.close(cx),
            Input::ContinueRecovery => roles.home_handler().continue_rebuilding(cx),
            Input::Return => roles.rejoin.start(cx, &mut roles.extents),
        }
        roles.finish(cx);
    }

    fn change_view(&mut self, now: Nanos, view: View, effects: &mut Effects) {
        let epoch = view.epoch;
        if epoch != self.epoch() && epoch != self.epoch().next() {
            return effects.push(Effect::Rejoin);
        }
        let previous = self.env.replace_view(view);
        let cx = &mut Context::new(&self.env, now, effects);
        if epoch == previous.epoch() {
            // A member has joined. It can hold pages and be a home, but is no registrar until the next epoch.
            self.roles.leave.notify_new_members(cx, &self.roles.extents, previous.view());
        } else {
            self.roles.begin_epoch(cx, &previous);
            for due in self.future_messages.extract_if(.., |buffered| buffered.message.epoch == epoch) {
                self.roles.receive(cx, due.from, due.message);
            }
            self.future_messages.shrink_to_fit();
        }
        self.roles.finish(cx);
    }

    /// Keeps a page for an access that needed no `Fault` (see [`Engine::is_accessible`]).
    pub fn keep(&mut self, page: PageId) {
        self.roles.holder.keep(page);
    }

    /// Discards all state of segments whose file was deleted or truncated. Returns their pending faults,
    /// which the engine will not complete.
    ///
    /// Such segments are never requested again, so each member discards them independently, without messages.
    /// Until all members have done so, late messages may still arrive, and the driver drops them. This cannot
    /// leave a request hanging: its sender will eventually discard the segment too. Other segments are
    /// unaffected, because segments share no state.
    pub fn forget(&mut self, segments: RangeInclusive<SegmentId>) -> Vec<(PageId, Token)> {
        // The driver filters only the messages that arrive from now on.
        let is_obsolete = |page: PageId| segments.contains(&page.segment);
        self.future_messages.retain_mut(|future| !future.message.strip_obsolete(is_obsolete));
        let segments = Segments::from(segments);
        let Roles { holder, home, registry, extents, recovery, rejoin, leave: _ } = &mut self.roles;
        home.forget(segments);
        registry.forget(segments);
        extents.forget(segments);
        recovery.forget(segments);
        rejoin.forget(segments);
        holder.forget(segments)
    }

    /// Drops the retained copies of truncated pages. The driver has already freed their frames.
    pub fn forget_retained(&mut self, pages: RangeInclusive<PageId>) {
        self.roles.holder.forget_retained(pages);
    }

    /// Ends the membership. Only `Input::Released` may follow, and the pending faults are never completed.
    /// Returns the pages that had requests, for which the driver may have reserved frames.
    pub fn freeze(&mut self) -> BTreeSet<PageId> {
        let active = self.roles.holder.active_pages().iter().collect();
        self.roles.recovery_handler().abandon(&self.env);
        active
    }

    /// Returns the state to keep for the next membership. Only the disk may still be a mapper.
    pub fn into_retained(self) -> Retained {
        let Roles { holder, extents, recovery, rejoin, .. } = self.roles;
        rejoin.into_retained(&self.env, holder, &extents, &recovery)
    }

    /// Gives a new engine the state of earlier memberships, before its first input.
    pub fn adopt(&mut self, retained: Retained) {
        let (holder, rejoin) = retained.into_parts();
        self.roles.holder = holder;
        self.roles.rejoin = rejoin;
    }
}
