//! The client role: tracks the requests of local processes until they complete. `pending.rs` has the state
//! diagram.

use std::collections::BTreeMap;

use super::ids::{Key, Ticket, Token};
use super::input::{CheckResult, WaitError, WaitResult};
use super::message::{QueueOp, WaiterReport, WakeCause};
use super::pending::{Pending, Phase};
use super::protocol::Context;
use crate::peers::MemberNo;
use crate::procedure::mutant;
use crate::sync::common::Violation;

/// The waits, arrivals and notifications of local processes.
#[derive(Debug, Default)]
pub(super) struct Requests {
    pending: BTreeMap<Token, Pending>,
    /// The ID of the latest value check.
    checks: u64,
}

impl Requests {
    pub(super) fn get(&self, token: Token) -> Option<&Pending> {
        self.pending.get(&token)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Token, &Pending)> {
        self.pending.iter().map(|(token, pending)| (*token, pending))
    }

    /// Returns the pending arrivals of a process at a barrier.
    pub(super) fn arrivals(&self, process: u64, key: Key) -> Vec<Token> {
        let own = self.pending.iter().filter(|(_, pending)| pending.process == Some(process));
        own.filter(|(_, pending)| pending.key == key).map(|(token, _)| *token).collect()
    }

    /// Returns the local waiters that have been admitted to a queue.
    pub(super) fn queued(&self, key: Key) -> impl Iterator<Item = (Token, Option<u64>)> {
        let queued = self.pending.iter().filter(move |(_, p)| p.key == key && p.ticket.is_some());
        queued.map(|(token, pending)| (*token, pending.process))
    }

    /// Fails an arrival at a broken barrier, but only after a round trip. An owner that is still in the
    /// previous epoch could otherwise add a replacement to the broken round.
    pub(super) fn refuse(
        &mut self,
        cx: &mut Context,
        key: Key,
        parties: u32,
        token: Token,
        reason: WaitError,
    ) {
        self.pending.insert(token, Pending { parties, ..Pending::new(key, Phase::Dequeuing { reason }) });
        cx.submit(key, QueueOp::Sync { token });
    }

    /// Records an arrival that a barrier's tree holds, without telling the owner.
    pub(super) fn hold(&mut self, pending: Pending, token: Token) {
        debug_assert!(!pending.is_futex(), "only barriers have trees");
        self.pending.insert(token, Pending { is_held: true, ..pending });
    }

    /// Records that an arrival has left its tree, and returns its description for the owner.
    pub(super) fn stop_holding(&mut self, token: Token) -> Option<WaiterReport> {
        let pending = self.pending.get_mut(&token)?;
        pending.is_held = false;
        Some(pending.report(token))
    }

    pub(super) fn start_wait(&mut self, cx: &mut Context, pending: Pending, token: Token) {
        let Pending { key, parties, participant, .. } = pending;
        self.pending.insert(token, pending);
        cx.submit(key, QueueOp::Enqueue { token, parties, participant });
    }

    pub(super) fn notify(&mut self, cx: &mut Context, key: Key, count: u32, token: Token) {
        self.pending.insert(token, Pending { count, ..Pending::new(key, Phase::Notifying) });
        cx.submit(key, QueueOp::Notify { token, count, retry: false });
    }

    pub(super) fn cancel(&mut self, cx: &mut Context, token: Token, reason: WaitError) {
        let Some(pending) = self.pending.get_mut(&token) else { return };
        match pending.phase {
            // These complete without further action.
            Phase::Notifying | Phase::AwaitingAcks | Phase::Dequeuing { .. } => {}
            // Check the futex word first: `EAGAIN` takes precedence over `ETIMEDOUT`.
            Phase::Enqueuing | Phase::Checking { .. }
                if reason == WaitError::TimedOut && pending.is_futex() =>
            {
                pending.timed_out = true;
            }
            _ => self.request_dequeue(cx, token, reason),
        }
    }

    fn request_dequeue(&mut self, cx: &mut Context, token: Token, reason: WaitError) {
        let Some(pending) = self.pending.get_mut(&token) else { return };
        pending.phase = Phase::Dequeuing { reason };
        let key = pending.key;
        if mutant!(cx, SkipDequeue) {
            return self.finish(cx, token, Err(reason));
        }
        cx.submit(key, QueueOp::Dequeue { token });
    }

    pub(super) fn finish(&mut self, cx: &mut Context, token: Token, result: WaitResult) {
        if self.pending.remove(&token).is_some() {
            cx.complete(token, result);
        }
    }

    /// Completes the futex waits that were being dequeued when the epoch changed. The new queues do not
    /// contain them, so no `Dequeued` will arrive.
    pub(super) fn finish_dequeuing(&mut self, cx: &mut Context) {
        let tokens: Vec<_> = self.pending.keys().copied().collect();
        for token in tokens {
            if let Some(pending) = self.pending.get(&token)
                && pending.is_futex()
                && let Phase::Dequeuing { reason } = pending.phase
            {
                self.finish(cx, token, Err(reason));
            }
        }
    }

    pub(super) fn on_enqueued(&mut self, cx: &mut Context, from: MemberNo, token: Token, ticket: Ticket) {
        let check = self.checks + 1;
        let Some(pending) = self.pending.get_mut(&token) else {
            return cx.report_violation(from, Violation::UnsolicitedReply);
        };
        pending.ticket = Some(ticket);
        match pending.phase {
            Phase::Enqueuing | Phase::Waiting if pending.is_futex() => {
                pending.phase = Phase::Checking { check };
                self.checks = check;
                cx.upcall(token, check);
            }
            Phase::Enqueuing => pending.phase = Phase::Waiting,
            _ => {}
        }
    }

    pub(super) fn on_checked(&mut self, cx: &mut Context, token: Token, check: u64, result: CheckResult) {
        let Some(pending) = self.pending.get_mut(&token) else { return };
        if pending.phase != (Phase::Checking { check }) && !mutant!(cx, AcceptStaleCheck) {
            return;
        }
        match result {
            CheckResult::Match if pending.timed_out => self.request_dequeue(cx, token, WaitError::TimedOut),
            CheckResult::Match => {
                pending.phase = Phase::Waiting;
                let key = pending.key;
                cx.submit(key, QueueOp::Sleep { token });
            }
            CheckResult::Mismatch => self.request_dequeue(cx, token, WaitError::ValueChanged),
            CheckResult::Failed => self.request_dequeue(cx, token, WaitError::Unreadable),
        }
    }

    pub(super) fn on_sleep_ack(&mut self, cx: &mut Context, from: MemberNo, token: Token) {
        match self.pending.get_mut(&token) {
            Some(pending) => pending.asleep = true,
            None => cx.report_violation(from, Violation::UnsolicitedReply),
        }
    }

    pub(super) fn on_dequeued(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        token: Token,
        reason: Option<WaitError>,
    ) {
        let phase = self.pending.get(&token).map(|pending| pending.phase);
        match (phase, reason) {
            (Some(Phase::Dequeuing { reason }), _) => self.finish(cx, token, Err(reason)),
            (Some(_), Some(reason)) => self.finish(cx, token, Err(reason)),
            _ => cx.report_violation(from, Violation::UnsolicitedReply),
        }
    }

    pub(super) fn on_wake(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        tokens: &[Token],
        cause: WakeCause,
        ack: Option<u64>,
    ) {
        if tokens.iter().any(|token| !self.pending.get(token).is_some_and(Pending::is_waiting)) {
            return cx.report_violation(from, Violation::UnsolicitedReply);
        }
        for token in tokens {
            let result = if cause == WakeCause::Notified { Ok(0) } else { Err(WaitError::ValueChanged) };
            self.finish(cx, *token, result);
        }
        cx.ack(from, ack);
    }

    pub(super) fn on_notify_reply(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        token: Token,
        woken: u32,
        acked: bool,
    ) {
        let pending = match self.pending.get_mut(&token) {
            Some(pending) if !pending.is_waiting() => pending,
            _ => return cx.report_violation(from, Violation::UnsolicitedReply),
        };
        // A notification that was resent in a new epoch gets a second reply, but completes only once.
        let first = pending.phase == Phase::Notifying;
        pending.phase = Phase::AwaitingAcks;
        if acked || mutant!(cx, ForgetUnackedNotify) {
            self.pending.remove(&token);
        }
        if first {
            cx.complete(token, Ok(woken));
        }
    }

    pub(super) fn on_notify_acked(&mut self, token: Token) {
        if self.pending.get(&token).is_some_and(|pending| pending.phase == Phase::AwaitingAcks) {
            self.pending.remove(&token);
        }
    }

    pub(super) fn waiting_reports(&self, cx: &Context) -> Vec<WaiterReport> {
        if mutant!(cx, OmitWaiters) {
            return Vec::new();
        }
        // The arrivals in a tree follow when the owner dissolves it.
        let waiting = self.pending.iter().filter(|(_, pending)| pending.is_waiting() && !pending.is_held);
        let reports = waiting.map(|(&token, pending)| WaiterReport {
            asleep: pending.asleep && !mutant!(cx, OmitSleepState),
            ..pending.report(token)
        });
        reports.collect()
    }

    /// Resends the operations whose replies were lost with the previous epoch. The report already re-enqueues
    /// or cancels the waiters.
    pub(super) fn resend_pending(&mut self, cx: &mut Context) {
        for (&token, pending) in &mut self.pending {
            match pending.phase {
                Phase::Enqueuing | Phase::Checking { .. } | Phase::Waiting => {
                    pending.phase = Phase::Enqueuing
                }
                Phase::Dequeuing { .. } => {}
                Phase::Notifying | Phase::AwaitingAcks => {
                    cx.submit(pending.key, QueueOp::Notify { token, count: pending.count, retry: true });
                }
            }
        }
    }
}
