//! The client role: tracks the requests of local processes until they complete. `pending.rs` has the state
//! diagram.

use super::delivery::ReleasedRound;
use super::ids::{Group, Key, RoundId, Ticket, Token};
use super::input::{CheckResult, WaitError, WaitResult};
use super::limits::PARTIES_MAX;
use super::message::{Body, QueueOp, WakeCause};
use super::pending::{Pending, Phase};
use super::protocol::{Context, FutexProtocol};
use crate::peers::MemberNo;
use crate::sync::common::{Violation, mutant};

impl FutexProtocol {
    pub(super) fn arrive(
        &mut self,
        cx: &mut Context,
        key: Key,
        parties: u32,
        process: Option<u64>,
        token: Token,
    ) {
        if parties == 0 || parties > PARTIES_MAX {
            return cx.complete(token, Err(WaitError::InvalidParties));
        }
        let mut participant = None;
        if let Some(process) = process {
            match self.participate(cx, process, key, token) {
                Ok(joined) => participant = Some(joined),
                Err(reason) => {
                    // Fail only after a round trip. An owner that is still in the previous epoch could add a
                    // replacement to the broken round.
                    let pending = Pending { parties, ..Pending::new(key, Phase::Dequeuing { reason }) };
                    self.pending.insert(token, pending);
                    return cx.submit(key, QueueOp::Sync { token });
                }
            }
        }
        let pending = Pending { parties, process, participant, ..Pending::new(key, Phase::Enqueuing) };
        if !self.combine(cx, pending, token) {
            self.start_wait(cx, pending, token);
        }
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

    /// Returns the pending requests on the words of a file.
    pub(super) fn requests_on(&self, inode: u64) -> impl Iterator<Item = Token> {
        let is_in_file = move |key| matches!(key, Key::Word(word) if word.inode == inode);
        self.pending.iter().filter(move |(_, pending)| is_in_file(pending.key)).map(|(token, _)| *token)
    }

    pub(super) fn cancel(&mut self, cx: &mut Context, token: Token, reason: WaitError) {
        let Some(pending) = self.pending.get_mut(&token) else { return self.cancel_leave(cx, token, reason) };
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
        let Some(pending) = self.pending.remove(&token) else { return };
        if result.is_err() && !pending.is_futex() {
            self.on_arrival_failed(pending.key);
        }
        cx.complete(token, result);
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
        self.ack(cx, from, ack);
    }

    /// Releases the local parties of a round. Idempotent, because recovery may repeat a release.
    pub(super) fn on_release(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        id: RoundId,
        released: ReleasedRound,
        ack: Option<u64>,
    ) {
        let ReleasedRound { leader, parties, broken } = released;
        let me = cx.me();
        self.record_round(cx, id, &parties);
        for waiter in parties.iter().map(|party| party.waiter).filter(|waiter| waiter.node == me) {
            self.finish(cx, waiter.token, Ok(u32::from(waiter == leader)));
        }
        if broken {
            self.break_round(cx, Group::of(id));
        }
        if parties.iter().any(|party| party.waiter.node != me) {
            self.released.insert(id, ReleasedRound { leader, parties, broken });
        }
        self.ack(cx, from, ack);
    }

    fn ack(&self, cx: &mut Context, queue_owner: MemberNo, ack: Option<u64>) {
        if let Some(decision) = ack {
            cx.send(queue_owner, Body::Ack { decision });
        }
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
}
