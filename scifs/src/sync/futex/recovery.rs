//! Recovery after an epoch change. Every node discards its queues and reports its waiters, barrier trees and
//! unacknowledged releases to the new queue owners. An owner defers requests until all members have reported.

use std::collections::{BTreeMap, BTreeSet};

use super::client::Requests;
use super::combining::Trees;
use super::delivery::ReleasedRound;
use super::ids::{Key, Party, RoundId, WaiterId};
use super::limits::LIST_ITEMS_MAX;
use super::message::{Body, QueueOp, ReleaseReport, TreeOp, WaiterReport};
use super::owner::QueueOwner;
use super::protocol::Context;
use super::releases::Releases;
use crate::peers::MemberNo;
use crate::procedure::mutant;

/// What a queue owner has received since the epoch changed.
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

/// Sends every member the state of the queues it owns, or an empty report if there is none.
pub(super) fn send_reports(cx: &mut Context, requests: &Requests, releases: &Releases, trees: &Trees) {
    let mut reports: BTreeMap<_, _> = cx.members().map(|member| (member, Report::default())).collect();
    for report in requests.waiting_reports(cx) {
        reports.entry(cx.queue_owner(&report.key)).or_default().waiting.push(report);
    }
    if !mutant!(cx, OmitReleases) {
        for (RoundId { key, round }, released) in releases.iter() {
            let ReleasedRound { leader, broken, .. } = *released;
            for parties in released.parties.chunks(LIST_ITEMS_MAX) {
                let report = ReleaseReport { key, round, leader, parties: parties.to_vec(), broken };
                reports.entry(cx.queue_owner(&key)).or_default().released.push(report);
            }
        }
    }
    for (id, branch) in trees.iter() {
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

impl Recovery {
    pub(super) fn new(cx: &Context) -> Self {
        Self { awaiting: cx.members().collect(), ..Self::default() }
    }

    pub(super) fn defer(&mut self, from: MemberNo, key: Key, op: QueueOp) {
        self.deferred.push(DeferredRequest { from, key, op });
    }

    pub(super) fn add_report(
        &mut self,
        from: MemberNo,
        waiting: Vec<WaiterReport>,
        released: Vec<ReleaseReport>,
        last: bool,
    ) {
        self.waiting.extend(waiting.into_iter().map(|report| (from, report)));
        for ReleaseReport { key, round, leader, parties, broken } in released {
            let merged = self.released.entry(RoundId { key, round }).or_insert_with(|| MergedRound {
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
            self.awaiting.remove(&from);
        }
    }

    pub(super) fn add_tree_report(&mut self, from: MemberNo, id: RoundId, passed: u64) {
        let merged = self.trees.entry(id).or_default();
        merged.passed = merged.passed.max(passed);
        merged.reporters.insert(from);
    }

    pub(super) fn has_all_reports(&self) -> bool {
        self.awaiting.is_empty()
    }

    /// Rebuilds the owner's queues from the reports, and executes the deferred requests.
    pub(super) fn finish(mut self, cx: &mut Context, owner: &mut QueueOwner, trees: &mut Trees) {
        for (round, merged) in std::mem::take(&mut self.released) {
            self.repeat_release(cx, owner, round, merged);
        }
        for (id, MergedTree { passed, reporters }) in self.trees {
            owner.dissolve(cx, id, passed, reporters);
        }
        // A death defers the arrivals at its barrier, including the reported ones.
        if !mutant!(cx, RecoverDeparturesLast) {
            let is_departure = |request: &mut DeferredRequest| matches!(request.op, QueueOp::Depart { .. });
            for DeferredRequest { from, key, op } in self.deferred.extract_if(.., is_departure) {
                owner.execute(cx, trees, from, key, op);
            }
        }
        // Waiters without a ticket go last.
        self.waiting
            .sort_by_key(|(node, report)| (report.ticket.is_none(), report.ticket, *node, report.token));
        for (node, waiter) in self.waiting {
            owner.enqueue(cx, trees, node, waiter);
        }
        for DeferredRequest { from, key, op } in self.deferred {
            owner.execute(cx, trees, from, key, op);
        }
    }

    /// Repeats the release of a round for its remaining parties: once one party has passed, all must.
    fn repeat_release(&mut self, cx: &mut Context, owner: &mut QueueOwner, id: RoundId, merged: MergedRound) {
        let MergedRound { leader, parties, broken, reporters } = merged;
        // The release wakes the reported waiters of this round, so they are not enqueued again.
        let in_round = self.waiting.extract_if(.., |(node, report)| {
            report.key == id.key && parties.contains_key(&WaiterId { node: *node, token: report.token })
        });
        let blocked_nodes: BTreeSet<_> = in_round.map(|(node, _)| node).collect();
        let recording_nodes: BTreeSet<_> = reporters.union(&blocked_nodes).copied().collect();
        let released = ReleasedRound { leader, parties: parties.into_values().collect(), broken };
        owner.repeat_release(cx, id, &released, &blocked_nodes, &recording_nodes);
    }
}
