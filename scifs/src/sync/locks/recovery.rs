//! Recovery after an epoch change. Every node discards its tables, reports its held locks to the new
//! registrars and resends its pending operations. A registrar defers operations until all members have
//! reported, then serves the oldest first.

use std::collections::{BTreeMap, BTreeSet};

use super::detector::Detector;
use super::ids::{Owner, Token};
use super::input::LockError;
use super::limits::LIST_ITEMS_MAX;
use super::message::{Body, HeldReport, TableOp};
use super::pending::{Pending, Phase};
use super::protocol::{Context, LockProtocol};
use crate::peers::MemberNo;
use crate::sync::common::{Violation, mutant};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Recovery {
    awaiting: BTreeSet<MemberNo>,
    deferred: Vec<DeferredRequest>,
}

/// A request that arrived before all members had reported.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct DeferredRequest {
    from: MemberNo,
    inode: u64,
    op: TableOp,
}

impl Recovery {
    pub(super) fn defer(&mut self, from: MemberNo, inode: u64, op: TableOp) {
        self.deferred.push(DeferredRequest { from, inode, op });
    }
}

impl LockProtocol {
    pub(super) fn start_recovery(&mut self, cx: &mut Context) {
        self.discard_tables();
        if !mutant!(cx, ServeBeforeReports) {
            self.recovery =
                Some(Box::new(Recovery { awaiting: cx.members().collect(), deferred: Vec::new() }));
        }
        self.send_suspensions(cx);
        self.send_reports(cx);
        self.resend_pending(cx);
    }

    fn discard_tables(&mut self) {
        self.tables.clear();
        self.idle.clear();
        self.forwarding.clear();
        self.early_ops.clear();
        self.managers.clear();
        self.suspensions.clear();
        self.routed.clear();
        self.detector = Detector::default();
    }

    /// Sends every member the local locks on the files it is the registrar of, or an empty report if there
    /// are none.
    pub(super) fn send_reports(&mut self, cx: &mut Context) {
        let mut reports: BTreeMap<MemberNo, Vec<HeldReport>> =
            cx.members().map(|member| (member, Vec::new())).collect();
        let hide = usize::from(mutant!(cx, OmitOneLock));
        for report in self.local_locks.report().skip(hide) {
            reports.entry(cx.registrar(report.inode)).or_default().push(report);
        }
        for (to, mut held) in reports {
            loop {
                let rest = held.split_off(held.len().min(LIST_ITEMS_MAX));
                let last = rest.is_empty();
                cx.send(to, Body::Report { held, last });
                if last {
                    break;
                }
                held = rest;
            }
        }
    }

    /// Resends the operations whose replies were lost with the previous epoch. Undelivered grants are void.
    fn resend_pending(&mut self, cx: &mut Context) {
        let tokens: Vec<_> = self.pending.keys().copied().collect();
        for token in &tokens {
            self.resend(cx, *token);
        }
        for token in tokens {
            if let Some(&pending) = self.pending.get(&token) {
                self.resume_owner(cx, token, pending);
            }
        }
    }

    fn resend(&mut self, cx: &mut Context, token: Token) {
        let Some(pending) = self.pending.get_mut(&token) else { return };
        let previous = *pending;
        pending.routed = false;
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
            Phase::Acquiring => self.submit_acquire(cx, token),
            // The report already reflects the downgrade. Just wait for the table to be rebuilt.
            Phase::Downgrading { .. } => self.submit_tracked(cx, token, TableOp::Sync { token }),
            Phase::Testing { kind } => {
                let Pending { owner, range, .. } = previous;
                self.submit_tracked(cx, token, TableOp::Test { owner, range, kind, token });
            }
            Phase::Paused | Phase::Deferred { .. } => {}
        }
    }

    pub(super) fn on_report(&mut self, cx: &mut Context, from: MemberNo, held: Vec<HeldReport>, last: bool) {
        if self.recovery.is_none() && !mutant!(cx, ServeBeforeReports) {
            return;
        }
        if held.iter().any(|report| cx.registrar(report.inode) != cx.me()) {
            return cx.report_violation(from, Violation::Misrouted);
        }
        for HeldReport { inode, owner, pid, range, kind } in held {
            let owner = Owner { node: from, local: owner };
            self.tables.entry(inode).or_default().table.upgrade(owner, pid, range, kind);
        }
        let Some(recovery) = &mut self.recovery else { return };
        if last {
            recovery.awaiting.remove(&from);
            if recovery.awaiting.is_empty() {
                self.finish_recovery(cx);
            }
        }
    }

    fn finish_recovery(&mut self, cx: &mut Context) {
        let Some(mut recovery) = self.recovery.take() else { return };
        // The sort must be stable: an owner may have sent an unlock followed by a lock in this epoch.
        let now = cx.epoch();
        recovery.deferred.sort_by_key(|request| match &request.op {
            TableOp::Acquire(acquire) => acquire.since.min(now),
            _ => now,
        });
        for DeferredRequest { from, inode, op } in recovery.deferred {
            self.on_request(cx, from, inode, op);
        }
    }
}
