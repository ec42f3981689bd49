//! The client role: tracks the lock requests of local processes until they complete. `pending.rs` has the
//! state diagram.

use super::ids::{Kind, LocalOwner, LockSpace, Range, Token, WaiterId};
use super::input::{Conflict, LockError, Request};
use super::lease::Lease;
use super::local_locks::LocalLocks;
use super::message::{Acquire, Body, DeadlockCheck, OpResult, TableOp};
use super::pending::{Pending, Phase, Requests};
use super::protocol::Context;
use super::route::Route;
use crate::peers::MemberNo;
use crate::procedure::mutant;
use crate::sync::common::Violation;

/// The locks that local processes hold, and their pending requests.
#[derive(Debug, Default)]
pub(super) struct Client {
    local_locks: LocalLocks,
    pending: Requests,
    lease: Lease,
}

impl Client {
    pub(super) fn locks(&self) -> &LocalLocks {
        &self.local_locks
    }

    pub(super) fn pending(&self) -> &Requests {
        &self.pending
    }

    pub(super) fn lease(&self) -> &Lease {
        &self.lease
    }

    pub(super) fn set(
        &mut self,
        cx: &mut Context,
        route: &mut Route<'_>,
        inode: u64,
        request: Request,
        token: Token,
    ) {
        let Request { kind, wait, .. } = request;
        let pending = self.insert(cx, inode, request, token, Phase::Paused);
        let Pending { owner, range, .. } = pending;
        let covers = |kind| self.local_locks.covers(inode, owner, range, kind);
        match kind {
            None => self.downgrade(cx, route, token, None, false),
            Some(Kind::Read) if covers(Kind::Read) => {
                self.downgrade(cx, route, token, Some(Kind::Read), false)
            }
            Some(Kind::Write) if covers(Kind::Write) => self.finish(cx, token, Ok(())),
            // As on Linux, converting a `flock` is not atomic: the old lock is released first, and is lost if
            // acquiring the new one fails.
            Some(_) if owner.space == LockSpace::Flock => self.downgrade(cx, route, token, None, true),
            Some(_) => self.acquire(cx, route, token),
        }
        debug_assert!(wait || !self.pending.get(token).is_some_and(|p| p.phase == Phase::Paused));
    }

    pub(super) fn release_owner(
        &mut self,
        cx: &mut Context,
        route: &mut Route<'_>,
        inode: u64,
        owner: LocalOwner,
        token: Token,
    ) {
        let LocalOwner { space, id } = owner;
        let request = Request { space, owner: id, pid: 0, range: Range::ALL, kind: None, wait: false };
        self.set(cx, route, inode, request, token);
    }

    pub(super) fn test(
        &mut self,
        cx: &mut Context,
        route: &mut Route<'_>,
        inode: u64,
        request: Request,
        token: Token,
    ) {
        let kind = request.kind.unwrap_or(Kind::Read);
        let Pending { owner, range, .. } = self.insert(cx, inode, request, token, Phase::Testing { kind });
        route.submit(cx, inode, TableOp::Test { owner, range, kind, token });
    }

    fn insert(&mut self, cx: &Context, inode: u64, request: Request, token: Token, phase: Phase) -> Pending {
        let Request { space, owner, pid, range, kind, wait } = request;
        let owner = LocalOwner { space, id: owner };
        let range = if space == LockSpace::Flock { Range::ALL } else { range };
        let pending = Pending {
            inode,
            owner,
            pid,
            range,
            kind,
            wait,
            since: cx.epoch(),
            phase,
            cancelled: false,
            interrupted: false,
            aborted_by: None,
        };
        self.pending.insert(token, pending);
        pending
    }

    fn acquire(&mut self, cx: &mut Context, route: &mut Route<'_>, token: Token) {
        let epoch = cx.epoch();
        let Some(pending) = self.pending.get_mut(token) else { return };
        pending.phase = Phase::Acquiring;
        pending.since = epoch;
        pending.cancelled = false;
        self.submit_acquire(cx, route, token);
    }

    fn submit_acquire(&mut self, cx: &mut Context, route: &mut Route<'_>, token: Token) {
        let Some(&Pending { inode, owner, pid, range, kind: Some(kind), wait, since, .. }) =
            self.pending.get(token)
        else {
            return;
        };
        let deadlock_check = owner.space == LockSpace::Posix && wait && self.may_block_others(owner, token);
        let acquire = Acquire { owner, pid, range, kind, wait, deadlock_check, since, token };
        route.submit(cx, inode, TableOp::Acquire(acquire));
    }

    fn may_block_others(&self, owner: LocalOwner, except: Token) -> bool {
        self.local_locks.holds(owner)
            || self.pending.of_owner(owner).any(|(token, p)| token != except && p.is_waiting())
    }

    /// Downgrades the request's range to at most `to`. The local record changes when the operation is sent,
    /// not when it is acknowledged, so it never exceeds the lock table.
    fn downgrade(
        &mut self,
        cx: &mut Context,
        route: &mut Route<'_>,
        token: Token,
        to: Option<Kind>,
        then_acquire: bool,
    ) {
        let Some(&Pending { inode, owner, range, .. }) = self.pending.get(token) else { return };
        if !self.local_locks.exceeds(inode, owner, range, to) {
            return self.on_downgraded(cx, route, token, then_acquire);
        }
        // This node could not tell in which order the downgrade and an acquire in flight took effect.
        let mut in_flight = self.pending.overlapping(token);
        in_flight.retain(|(_, phase)| *phase == Phase::Acquiring);
        if !in_flight.is_empty() && !mutant!(cx, RaceDowngrade) {
            self.pending.set_phase(token, Phase::Deferred { to, then_acquire });
            for (other, _) in in_flight {
                self.cancel(cx, route, other);
            }
            return;
        }
        if !mutant!(cx, HoldUntilAnswered) {
            self.local_locks.downgrade(inode, owner, range, to);
        }
        self.pending.set_phase(token, Phase::Downgrading { then_acquire });
        route.submit(cx, inode, TableOp::Downgrade { owner, range, to, token });
    }

    fn on_downgraded(&mut self, cx: &mut Context, route: &mut Route<'_>, token: Token, then_acquire: bool) {
        let interrupted = self.pending.get(token).is_some_and(|p| p.interrupted);
        if !then_acquire {
            self.finish(cx, token, Ok(()));
        } else if interrupted {
            self.finish(cx, token, Err(LockError::Interrupted));
        } else {
            self.acquire(cx, route, token);
        }
    }

    /// Cancels an in-flight `Acquire`. The reply shows whether the grant won the race.
    fn cancel(&mut self, cx: &mut Context, route: &mut Route<'_>, token: Token) {
        if let Some(pending) = self.pending.get_mut(token)
            && !pending.cancelled
        {
            pending.cancelled = true;
            let inode = pending.inode;
            route.submit(cx, inode, TableOp::Cancel { token });
        }
    }

    pub(super) fn interrupt(&mut self, cx: &mut Context, route: &mut Route<'_>, token: Token) {
        let Some(pending) = self.pending.get_mut(token) else { return };
        if !pending.wait {
            return;
        }
        pending.interrupted = true;
        match pending.phase {
            Phase::Acquiring => self.cancel(cx, route, token),
            Phase::Paused => self.finish(cx, token, Err(LockError::Interrupted)),
            _ => {}
        }
    }

    pub(super) fn on_abort(&mut self, cx: &mut Context, route: &mut Route<'_>, search: u64, token: Token) {
        match self.pending.get_mut(token) {
            Some(pending) if pending.phase == Phase::Acquiring => {
                pending.aborted_by = Some(search);
                self.cancel(cx, route, token);
            }
            Some(pending) if pending.phase == Phase::Paused => {
                pending.aborted_by = Some(search);
                self.finish(cx, token, Err(LockError::Deadlock));
            }
            // The request no longer waits, so the cycle is already broken.
            _ => cx.send(cx.detector_node(), Body::Resolved { search }),
        }
    }

    pub(super) fn on_reply(
        &mut self,
        cx: &mut Context,
        route: &mut Route<'_>,
        from: MemberNo,
        token: Token,
        result: OpResult,
    ) {
        route.on_reply(token);
        let Some(&pending) = self.pending.get(token) else {
            return cx.report_violation(from, Violation::UnsolicitedReply);
        };
        match (pending.phase, result) {
            (Phase::Acquiring, OpResult::Granted) => self.on_granted(cx, route, token, pending),
            (Phase::Acquiring, OpResult::Failed(reason)) => self.finish(cx, token, Err(reason)),
            (Phase::Acquiring, OpResult::Cancelled) if pending.cancelled => {
                self.on_cancelled(cx, token, pending)
            }
            (Phase::Downgrading { then_acquire }, OpResult::Done) => {
                if mutant!(cx, HoldUntilAnswered) {
                    let to = if then_acquire { None } else { pending.kind };
                    self.local_locks.downgrade(pending.inode, pending.owner, pending.range, to);
                }
                return self.on_downgraded(cx, route, token, then_acquire);
            }
            (Phase::Testing { .. }, OpResult::Tested(conflict)) => {
                return self.on_tested(cx, token, conflict);
            }
            _ => return cx.report_violation(from, Violation::UnsolicitedReply),
        }
        self.resume_owner(cx, route, token, pending);
    }

    fn on_granted(&mut self, cx: &mut Context, route: &mut Route<'_>, token: Token, pending: Pending) {
        let Pending { inode, owner, pid, range, kind: Some(kind), .. } = pending else { return };
        self.local_locks.upgrade(inode, owner, pid, range, kind);
        if owner.space == LockSpace::Posix {
            // Others may now wait for the new lock, which can close a cycle through the owner's other requests.
            for (other, request) in self.pending.of_owner(owner) {
                if other != token && request.is_waiting() {
                    let waiter = WaiterId { node: cx.me(), token: other };
                    cx.send(cx.detector_node(), Body::DeadlockCheck(DeadlockCheck { waiter, owner }));
                }
            }
        }
        // An `Acquire` never weakens a lock, so converting a write lock takes a second step.
        if kind == Kind::Read && self.local_locks.exceeds(inode, owner, range, Some(kind)) {
            self.downgrade(cx, route, token, Some(kind), false);
        } else {
            self.finish(cx, token, Ok(()));
        }
    }

    fn on_cancelled(&mut self, cx: &mut Context, token: Token, pending: Pending) {
        if pending.interrupted {
            self.finish(cx, token, Err(LockError::Interrupted));
        } else if pending.aborted_by.is_some() {
            self.finish(cx, token, Err(LockError::Deadlock));
        } else {
            self.pending.set_phase(token, Phase::Paused);
        }
    }

    /// Resumes the owner's other requests after an `Acquire` has been answered: first the downgrades it
    /// blocked, then the acquires that were paused for those downgrades.
    fn resume_owner(&mut self, cx: &mut Context, route: &mut Route<'_>, token: Token, answered: Pending) {
        let Pending { inode, owner, .. } = answered;
        let tokens: Vec<_> = self.pending.on_file(owner, inode).collect();
        debug_assert!(!tokens.is_empty() || self.pending.get(token).is_none());
        for token in &tokens {
            if let Some(&Pending { phase: Phase::Deferred { to, then_acquire }, .. }) =
                self.pending.get(*token)
            {
                self.downgrade(cx, route, *token, to, then_acquire);
            }
        }
        for token in tokens {
            let paused = self.pending.get(token).is_some_and(|p| p.phase == Phase::Paused);
            if paused
                && !self.pending.overlapping(token).iter().any(|(_, s)| matches!(s, Phase::Deferred { .. }))
            {
                self.acquire(cx, route, token);
            }
        }
    }

    fn on_tested(&mut self, cx: &mut Context, token: Token, conflict: Option<Conflict>) {
        if let Some(request) = self.remove_pending(cx, token) {
            self.lease.succeed(cx, token, request, conflict);
        }
    }

    fn finish(&mut self, cx: &mut Context, token: Token, result: Result<(), LockError>) {
        let Some(request) = self.remove_pending(cx, token) else { return };
        match result {
            Ok(()) => self.lease.succeed(cx, token, request, None),
            Err(error) => cx.complete(token, Err(error)),
        }
    }

    fn remove_pending(&mut self, cx: &mut Context, token: Token) -> Option<Pending> {
        let request = self.pending.remove(token)?;
        if let Some(search) = request.aborted_by {
            cx.send(cx.detector_node(), Body::Resolved { search });
        }
        Some(request)
    }

    pub(super) fn on_query_waits(
        &mut self,
        cx: &mut Context,
        route: &mut Route<'_>,
        search: u64,
        owner: LocalOwner,
        only: Option<Token>,
    ) {
        let wanted = |token| only.is_none_or(|only| only == token);
        let waiting = self.pending.of_owner(owner).filter(|(token, p)| p.is_waiting() && wanted(*token));
        let waiting: Vec<_> = waiting.map(|(token, p)| (token, p.inode)).collect();
        let requests = u32::try_from(waiting.len()).unwrap_or(u32::MAX);
        cx.send(cx.detector_node(), Body::WaitCount { search, requests });
        for (token, inode) in waiting {
            route.submit(cx, inode, TableOp::Edges { search, token });
        }
    }

    pub(super) fn on_lease(&mut self, cx: &mut Context, is_valid: bool) {
        self.lease.update(cx, is_valid);
    }

    /// Forgets the local locks on a file and fails its requests. The tables end with the epoch, so they need
    /// no message.
    pub(super) fn revoke(&mut self, cx: &mut Context, inode: u64) {
        self.local_locks.remove_file(inode);
        let requests = self.pending.iter().filter(|(_, request)| request.inode == inode);
        for token in requests.map(|(token, _)| token).collect::<Vec<_>>() {
            self.finish(cx, token, Err(LockError::Revoked));
        }
        self.lease.revoke(cx, inode);
    }

    /// Resends the operations whose replies were lost with the previous epoch. Undelivered grants are void.
    pub(super) fn resend_pending(&mut self, cx: &mut Context, route: &mut Route<'_>) {
        let tokens: Vec<_> = self.pending.iter().map(|(token, _)| token).collect();
        for token in &tokens {
            self.resend(cx, route, *token);
        }
        for token in tokens {
            if let Some(&pending) = self.pending.get(token) {
                self.resume_owner(cx, route, token, pending);
            }
        }
    }

    fn resend(&mut self, cx: &mut Context, route: &mut Route<'_>, token: Token) {
        let Some(pending) = self.pending.get_mut(token) else { return };
        let previous = *pending;
        let Pending { inode, owner, range, .. } = previous;
        pending.cancelled = false;
        pending.aborted_by = None;
        match previous.phase {
            _ if mutant!(cx, SkipResend) => {}
            Phase::Acquiring if previous.interrupted => self.finish(cx, token, Err(LockError::Interrupted)),
            Phase::Acquiring if previous.aborted_by.is_some() => {
                self.finish(cx, token, Err(LockError::Deadlock))
            }
            // It was cancelled in favour of a downgrade, which must be sent first.
            Phase::Acquiring if previous.cancelled => pending.phase = Phase::Paused,
            Phase::Acquiring => self.submit_acquire(cx, route, token),
            // The report already reflects the downgrade. Just wait for the table to be rebuilt.
            Phase::Downgrading { .. } => route.submit(cx, inode, TableOp::Sync { token }),
            Phase::Testing { kind } => {
                route.submit(cx, inode, TableOp::Test { owner, range, kind, token });
            }
            Phase::Paused | Phase::Deferred { .. } => {}
        }
    }
}
