//! Recovery after an epoch change. Every node discards its queues and reports its waiters, barrier trees and
//! unacknowledged releases to the new queue owners. An owner defers requests until all members have reported.

use std::collections::{BTreeMap, BTreeSet};

use super::delivery::ReleasedRound;
use super::ids::{Key, Party, RoundId, WaiterId};
use super::limits::LIST_ITEMS_MAX;
use super::message::{Body, QueueOp, ReleaseReport, TreeOp, WaiterReport};
use super::pending::Phase;
use super::protocol::{Context, FutexProtocol};
use crate::peers::MemberNo;
use crate::sync::common::{Violation, mutant};

#[derive(Debug, Default)]
pub(super) struct Recovery {
    awaiting: BTreeSet<MemberNo>,
    waiting: Vec<(MemberNo, WaiterReport)>,
    released: BTreeMap<RoundId, MergedRound>,
    trees: BTreeMap<RoundId, MergedTree>,
    deferred: Vec<DeferredRequest>,
}

/// A request that arrived before all members had reported.
#[derive(Debug)]
struct DeferredRequest {
    from: MemberNo,
    key: Key,
    op: QueueOp,
}

/// What this node reports to one queue owner.
#[derive(Default)]
struct Report {
    waiting: Vec<WaiterReport>,
    released: Vec<ReleaseReport>,
}

impl Recovery {
    pub(super) fn defer(&mut self, from: MemberNo, key: Key, op: QueueOp) {
        self.deferred.push(DeferredRequest { from, key, op });
    }
}

/// A released barrier round, merged from all reports of it.
#[derive(Debug)]
struct MergedRound {
    leader: WaiterId,
    parties: BTreeMap<WaiterId, Party>,
    broken: bool,
    reporters: BTreeSet<MemberNo>,
}

/// A barrier tree of an earlier epoch, merged from all reports of it.
#[derive(Debug, Default)]
struct MergedTree {
    /// The most rounds that any survivor has released.
    passed: u64,
    reporters: BTreeSet<MemberNo>,
}

impl FutexProtocol {
    pub(super) fn start_recovery(&mut self, cx: &mut Context) {
        if !mutant!(cx, KeepQueues) {
            self.queues.clear();
        }
        self.unacked.clear();
        self.pauses.clear();
        self.trees.stop_all();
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
        if mutant!(cx, ServeBeforeReports) {
            self.finish_recovery(cx);
        }
    }

    /// Removes the parties on dead nodes from the recorded releases, because a new node may reuse a dead
    /// node's member number.
    fn remove_dead_parties(&mut self, cx: &Context) {
        let me = cx.me();
        for released in self.released.values_mut() {
            let is_dead = |party: &mut Party| cx.members().all(|member| member != party.waiter.node);
            for party in released.parties.extract_if(.., is_dead) {
                if party.participant.is_some() {
                    released.broken = true;
                }
            }
        }
        // The record exists only for the sake of parties on other nodes.
        self.released.retain(|_, released| released.parties.iter().any(|party| party.waiter.node != me));
    }

    /// Sends every member the state of the queues it owns, or an empty report if there is none.
    pub(super) fn send_reports(&mut self, cx: &mut Context) {
        let mut reports: BTreeMap<_, _> = cx.members().map(|member| (member, Report::default())).collect();
        for report in self.waiting_reports(cx) {
            reports.entry(cx.queue_owner(&report.key)).or_default().waiting.push(report);
        }
        if !mutant!(cx, OmitReleases) {
            for (&RoundId { key, round }, released) in &self.released {
                let ReleasedRound { leader, broken, .. } = *released;
                for parties in released.parties.chunks(LIST_ITEMS_MAX) {
                    let report = ReleaseReport { key, round, leader, parties: parties.to_vec(), broken };
                    reports.entry(cx.queue_owner(&key)).or_default().released.push(report);
                }
            }
        }
        for (id, branch) in self.trees.iter() {
            cx.send_in_tree(cx.queue_owner(&id.key), id, TreeOp::Report { passed: branch.passed });
        }
        for (to, Report { waiting, released }) in reports {
            for chunk in waiting.chunks(LIST_ITEMS_MAX) {
                cx.send(to, Body::Report { waiting: chunk.to_vec(), released: Vec::new(), last: false });
            }
            for chunk in released {
                cx.send(to, Body::Report { waiting: Vec::new(), released: vec![chunk], last: false });
            }
            cx.send(to, Body::Report { waiting: Vec::new(), released: Vec::new(), last: true });
        }
    }

    fn waiting_reports(&self, cx: &Context) -> Vec<WaiterReport> {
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
    fn resend_pending(&mut self, cx: &mut Context) {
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
            let merged = recovery.released.entry(RoundId { key, round }).or_insert_with(|| MergedRound {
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

    pub(super) fn on_tree_report(&mut self, cx: &mut Context, from: MemberNo, id: RoundId, passed: u64) {
        if cx.queue_owner(&id.key) != cx.me() {
            return cx.report_violation(from, Violation::Misrouted);
        }
        let Some(recovery) = &mut self.recovery else { return };
        let merged = recovery.trees.entry(id).or_default();
        merged.passed = merged.passed.max(passed);
        merged.reporters.insert(from);
    }

    fn finish_recovery(&mut self, cx: &mut Context) {
        let Some(mut recovery) = self.recovery.take() else { return };
        for (round, merged) in std::mem::take(&mut recovery.released) {
            self.repeat_release(cx, round, merged, &mut recovery.waiting);
        }
        for (id, MergedTree { passed, reporters }) in std::mem::take(&mut recovery.trees) {
            self.dissolve(cx, id, passed, reporters);
        }
        // A death defers the arrivals at its barrier, including the reported ones.
        if !mutant!(cx, RecoverDeparturesLast) {
            let is_departure = |request: &mut DeferredRequest| matches!(request.op, QueueOp::Depart { .. });
            for DeferredRequest { from, key, op } in recovery.deferred.extract_if(.., is_departure) {
                self.on_request(cx, from, key, op);
            }
        }
        // Waiters without a ticket go last.
        recovery
            .waiting
            .sort_by_key(|(node, report)| (report.ticket.is_none(), report.ticket, *node, report.token));
        for (node, waiter) in recovery.waiting {
            self.enqueue(cx, node, waiter);
        }
        for DeferredRequest { from, key, op } in recovery.deferred {
            self.on_request(cx, from, key, op);
        }
    }

    /// Repeats the release of a round for its remaining parties: once one party has passed, all must.
    fn repeat_release(
        &mut self,
        cx: &mut Context,
        id: RoundId,
        merged: MergedRound,
        waiting: &mut Vec<(MemberNo, WaiterReport)>,
    ) {
        let MergedRound { leader, parties, broken, reporters } = merged;
        // The release wakes the reported waiters of this round, so they are not enqueued again.
        let in_round = waiting.extract_if(.., |(node, report)| {
            report.key == id.key && parties.contains_key(&WaiterId { node: *node, token: report.token })
        });
        let blocked_nodes: BTreeSet<_> = in_round.map(|(node, _)| node).collect();
        let recording_nodes: BTreeSet<_> = reporters.union(&blocked_nodes).copied().collect();
        let released = ReleasedRound { leader, parties: parties.into_values().collect(), broken };
        self.send_release(cx, id, &released, false, &blocked_nodes, &recording_nodes);
    }
}
