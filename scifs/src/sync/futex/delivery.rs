//! All-or-nothing delivery of wake-ups, barrier releases and departures.
//!
//! The queue owner may crash after informing only some nodes. Other nodes therefore record each decision
//! until all its recipients have acknowledged it, and replay it during recovery. The notifier records a
//! notification; every node that released a party records the barrier round; a participant's node records its
//! departure; the nodes of a dissolved tree record how many of its rounds they have released.

use std::collections::BTreeSet;

use super::ids::{Key, Party, Round, RoundId, Token, WaiterId};
use super::limits::LIST_ITEMS_MAX;
use super::message::{Body, TreeOp, WakeCause};
use super::protocol::{Context, FutexProtocol};
use crate::peers::MemberNo;
use crate::sync::common::Violation;

/// A released barrier round.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct ReleasedRound {
    pub(super) leader: WaiterId,
    pub(super) parties: Vec<Party>,
    /// A participant was on a node that has failed since.
    pub(super) broken: bool,
}

/// The queue owner's record of a decision with outstanding acks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Unacked {
    awaiting: BTreeSet<MemberNo>,
    recorders: Recorders,
}

/// The nodes that record a decision and must be told when it is fully acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Recorders {
    Notifier { node: MemberNo, token: Token },
    Parties { nodes: BTreeSet<MemberNo>, key: Key, round: Round },
    Departure { key: Key, participant: WaiterId, died: bool },
    Tree { nodes: BTreeSet<MemberNo>, key: Key, round: Round },
}

impl FutexProtocol {
    /// Sends the wake-ups and returns whether no acks are needed. The notifier's node never acks, because it
    /// receives its `Wake` before the `NotifyReply`.
    pub(super) fn wake(
        &mut self,
        cx: &mut Context,
        woken: &[WaiterId],
        cause: WakeCause,
        notifier: WaiterId,
    ) -> bool {
        let decision = self.next_sequence();
        let mut awaiting = BTreeSet::new();
        for (node, tokens) in Self::by_node(woken) {
            let needs_ack = node != cx.me() && node != notifier.node;
            if needs_ack {
                awaiting.insert(node);
            }
            let chunk_count = tokens.chunks(LIST_ITEMS_MAX).count();
            for (n, chunk) in tokens.chunks(LIST_ITEMS_MAX).enumerate() {
                let ack = (needs_ack && n + 1 == chunk_count).then_some(decision);
                cx.send(node, Body::Wake { tokens: chunk.to_vec(), cause, ack });
            }
        }
        let acked = awaiting.is_empty();
        if !acked {
            let recorders = Recorders::Notifier { node: notifier.node, token: notifier.token };
            self.unacked.insert(decision, Unacked { awaiting, recorders });
        }
        acked
    }

    /// Sends a barrier release to `nodes`. `recording_nodes` is the superset of `nodes` that holds a record
    /// of the round afterwards.
    pub(super) fn send_release(
        &mut self,
        cx: &mut Context,
        id: RoundId,
        released: &ReleasedRound,
        plants_tree: bool,
        nodes: &BTreeSet<MemberNo>,
        recording_nodes: &BTreeSet<MemberNo>,
    ) {
        let RoundId { key, round } = id;
        let ReleasedRound { leader, ref parties, broken } = *released;
        let decision = self.next_sequence();
        // A single node releases its parties atomically, so no acks are needed.
        let single_node = super::ids::nodes(parties).len() < 2;
        let mut awaiting = if single_node { BTreeSet::new() } else { nodes.clone() };
        awaiting.remove(&cx.me());
        let chunk_count = parties.chunks(LIST_ITEMS_MAX).count();
        for node in nodes {
            for (n, chunk) in parties.chunks(LIST_ITEMS_MAX).enumerate() {
                let last = n + 1 == chunk_count;
                let ack = (last && awaiting.contains(node)).then_some(decision);
                let parties = chunk.to_vec();
                cx.send(*node, Body::Release { key, round, leader, parties, broken, plants_tree, ack, last });
            }
        }
        if single_node {
            return;
        }
        let recorders = Recorders::Parties { nodes: recording_nodes.clone(), key, round };
        if awaiting.is_empty() {
            self.on_fully_acked(cx, recorders);
        } else {
            self.unacked.insert(decision, Unacked { awaiting, recorders });
        }
    }

    pub(super) fn send_departure(
        &mut self,
        cx: &mut Context,
        key: Key,
        participant: WaiterId,
        died: bool,
        nodes: BTreeSet<MemberNo>,
    ) {
        let ack = self.next_sequence();
        for node in &nodes {
            cx.send(*node, Body::Departed { key, participant, died, ack });
        }
        let recorders = Recorders::Departure { key, participant, died };
        self.unacked.insert(ack, Unacked { awaiting: nodes, recorders });
    }

    /// Returns the ID with which the nodes of a tree must acknowledge its end.
    pub(super) fn await_dissolution(&mut self, id: RoundId, nodes: BTreeSet<MemberNo>) -> u64 {
        let decision = self.next_sequence();
        let recorders = Recorders::Tree { nodes: nodes.clone(), key: id.key, round: id.round };
        self.unacked.insert(decision, Unacked { awaiting: nodes, recorders });
        decision
    }

    pub(super) fn on_ack(&mut self, cx: &mut Context, from: MemberNo, decision: u64) {
        let unacked = match self.unacked.get_mut(&decision) {
            Some(unacked) if unacked.awaiting.contains(&from) => unacked,
            _ => return cx.report_violation(from, Violation::UnsolicitedReply),
        };
        unacked.awaiting.remove(&from);
        if unacked.awaiting.is_empty()
            && let Some(Unacked { recorders, .. }) = self.unacked.remove(&decision)
        {
            self.on_fully_acked(cx, recorders);
        }
    }

    fn on_fully_acked(&mut self, cx: &mut Context, recorders: Recorders) {
        match recorders {
            Recorders::Notifier { node, token } => cx.send(node, Body::NotifyAcked { token }),
            Recorders::Parties { nodes, key, round } => {
                for node in nodes {
                    cx.send(node, Body::ReleaseAcked { key, round });
                }
            }
            Recorders::Departure { key, participant, died } => {
                cx.send(participant.node, Body::DepartAcked { participant: participant.token });
                if died {
                    self.resume_arrivals(cx, key);
                }
            }
            Recorders::Tree { nodes, key, round } => {
                for node in nodes {
                    cx.send_in_tree(node, RoundId { key, round }, TreeOp::Forget);
                }
                self.resume_arrivals(cx, key);
            }
        }
    }
}
