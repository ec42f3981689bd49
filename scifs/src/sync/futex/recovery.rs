//! Recovery after an epoch change. Every node discards its queues and reports its waiters and unacknowledged
//! barrier releases to the new queue owners. An owner defers requests until all members have reported.

use std::collections::{BTreeMap, BTreeSet};

use super::delivery::ReleasedRound;
use super::ids::{Key, Party, Round, Token, WaiterId};
use super::limits::LIST_ITEMS_MAX;
use super::message::{Body, QueueOp, ReleaseReport, WaiterReport};
use super::pending::Phase;
use super::protocol::{Context, FutexProtocol};
use crate::peers::MemberNo;
use crate::sync::common::{Violation, mutant};

#[derive(Debug, Default)]
pub(super) struct Recovery {
    awaiting: BTreeSet<MemberNo>,
    waiting: Vec<(MemberNo, WaiterReport)>,
    released: BTreeMap<(Key, Round), MergedRound>,
    pub(super) ops: Vec<(MemberNo, Key, QueueOp)>,
}

/// A released barrier round, merged from all reports of it.
#[derive(Debug)]
struct MergedRound {
    leader: WaiterId,
    parties: BTreeMap<WaiterId, Party>,
    broken: bool,
    reporters: BTreeSet<MemberNo>,
}

impl FutexProtocol {
    pub(super) fn start_recovery(&mut self, cx: &mut Context) {
        if !mutant!(self, KeepQueues) {
            self.queues.clear();
        }
        self.unacked.clear();
        self.breaks.clear();
        self.barrier_clients.clear();
        self.partial_releases.clear();
        self.remove_dead_parties(cx);
        let awaiting = cx.members().collect();
        self.recovery = Some(Box::new(Recovery { awaiting, ..Recovery::default() }));
        self.finish_dequeuing(cx);
        // Departures precede the reports, so that the owner knows them all when its recovery ends.
        self.recover_participants(cx);
        self.send_reports(cx);
        self.resend_pending(cx);
        if mutant!(self, ServeBeforeReports) {
            self.finish_recovery(cx);
        }
    }

    /// Removes the parties on dead nodes from the recorded releases, because a new node may reuse a dead
    /// node's member number.
    fn remove_dead_parties(&mut self, cx: &Context) {
        let me = cx.me();
        self.released.retain(|_, released| {
            let is_dead = |party: &mut Party| cx.members().all(|member| member != party.waiter.node);
            for party in released.parties.extract_if(.., is_dead) {
                released.broken |= party.participant.is_some();
            }
            released.parties.iter().any(|party| party.waiter.node != me)
        });
    }

    /// Sends every member the state of the queues it owns, or an empty report if there is none.
    pub(super) fn send_reports(&mut self, cx: &mut Context) {
        let mut reports: BTreeMap<MemberNo, (Vec<WaiterReport>, Vec<ReleaseReport>)> =
            cx.members().map(|member| (member, Default::default())).collect();
        for report in self.waiting_reports() {
            reports.entry(cx.queue_owner(&report.key)).or_default().0.push(report);
        }
        if !mutant!(self, OmitReleases) {
            for ((key, round), released) in &self.released {
                for parties in released.parties.chunks(LIST_ITEMS_MAX) {
                    let (key, round, leader, broken) = (*key, *round, released.leader, released.broken);
                    let report = ReleaseReport { key, round, leader, parties: parties.to_vec(), broken };
                    reports.entry(cx.queue_owner(&key)).or_default().1.push(report);
                }
            }
        }
        for (to, (waiting, released)) in reports {
            for chunk in waiting.chunks(LIST_ITEMS_MAX) {
                cx.send(to, Body::Report { waiting: chunk.to_vec(), released: Vec::new(), last: false });
            }
            for chunk in released {
                cx.send(to, Body::Report { waiting: Vec::new(), released: vec![chunk], last: false });
            }
            cx.send(to, Body::Report { waiting: Vec::new(), released: Vec::new(), last: true });
        }
    }

    fn waiting_reports(&self) -> Vec<WaiterReport> {
        let omit = mutant!(self, OmitWaiters);
        let waiting = self.pending.iter().filter(|(_, pending)| pending.is_waiting() && !omit);
        let report = |(token, pending): (&Token, &super::pending::Pending)| WaiterReport {
            key: pending.key,
            token: *token,
            parties: pending.parties,
            participant: pending.participant,
            ticket: pending.ticket,
            asleep: pending.asleep && !mutant!(self, OmitSleepState),
            cancelled: pending.is_dequeuing(),
        };
        waiting.map(report).collect()
    }

    /// Resends the operations whose replies were lost with the previous epoch. The report already re-enqueues
    /// or cancels the waiters.
    fn resend_pending(&mut self, cx: &mut Context) {
        let mut ops = Vec::new();
        for (token, pending) in &mut self.pending {
            let token = *token;
            match pending.phase {
                Phase::Enqueuing | Phase::Checking { .. } | Phase::Waiting => {
                    pending.phase = Phase::Enqueuing
                }
                Phase::Dequeuing { .. } => {}
                Phase::Notifying | Phase::AwaitingAcks => {
                    ops.push((pending.key, QueueOp::Notify { token, count: pending.count, retry: true }));
                }
            }
        }
        for (key, op) in ops {
            cx.submit(key, op);
        }
    }

    pub(super) fn on_report(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        waiting: Vec<WaiterReport>,
        released: Vec<ReleaseReport>,
        last: bool,
    ) {
        let owned = |key: &Key| cx.queue_owner(key) == cx.me();
        if !waiting.iter().all(|report| owned(&report.key))
            || !released.iter().all(|report| owned(&report.key))
        {
            return cx.report_violation(from, Violation::Misrouted);
        }
        let Some(recovery) = &mut self.recovery else { return };
        recovery.waiting.extend(waiting.into_iter().map(|report| (from, report)));
        for ReleaseReport { key, round, leader, parties, broken } in released {
            let merged = recovery.released.entry((key, round)).or_insert_with(|| MergedRound {
                leader,
                parties: BTreeMap::new(),
                broken: false,
                reporters: BTreeSet::new(),
            });
            merged.parties.extend(parties.into_iter().map(|party| (party.waiter, party)));
            merged.broken |= broken;
            merged.reporters.insert(from);
        }
        if last {
            recovery.awaiting.remove(&from);
            if recovery.awaiting.is_empty() {
                self.finish_recovery(cx);
            }
        }
    }

    fn finish_recovery(&mut self, cx: &mut Context) {
        let Some(mut recovery) = self.recovery.take() else { return };
        let departures_last = mutant!(self, RecoverDeparturesLast);
        for (round, merged) in std::mem::take(&mut recovery.released) {
            self.repeat_release(cx, round, merged, &mut recovery.waiting);
        }
        // A death defers the arrivals at its barrier, including the reported ones.
        let is_first = |(.., op): &mut (_, _, _)| matches!(op, QueueOp::Depart { .. }) && !departures_last;
        for (from, key, op) in recovery.ops.extract_if(.., is_first) {
            self.on_request(cx, from, key, op);
        }
        // Waiters without a ticket go last.
        recovery
            .waiting
            .sort_by_key(|(node, report)| (report.ticket.is_none(), report.ticket, *node, report.token));
        for (node, waiter) in recovery.waiting {
            self.enqueue(cx, node, waiter);
        }
        for (from, key, op) in recovery.ops {
            self.on_request(cx, from, key, op);
        }
    }

    /// Repeats the release of a round for its remaining parties: once one party has passed, all must.
    fn repeat_release(
        &mut self,
        cx: &mut Context,
        (key, round): (Key, Round),
        merged: MergedRound,
        waiting: &mut Vec<(MemberNo, WaiterReport)>,
    ) {
        let MergedRound { leader, parties, broken, reporters } = merged;
        let (in_round, others): (Vec<_>, Vec<_>) =
            std::mem::take(waiting).into_iter().partition(|(node, report)| {
                report.key == key && parties.contains_key(&WaiterId { node: *node, token: report.token })
            });
        *waiting = others;
        let blocked_nodes: BTreeSet<_> = in_round.iter().map(|(node, _)| *node).collect();
        let recording_nodes: BTreeSet<_> = reporters.union(&blocked_nodes).copied().collect();
        let released = ReleasedRound { leader, parties: parties.into_values().collect(), broken };
        self.send_release(cx, (key, round), &released, &blocked_nodes, &recording_nodes);
    }
}
