//! All-or-nothing delivery of wake-ups, barrier releases and departures.
//!
//! The queue owner may crash after informing only some nodes. Other nodes therefore record each decision
//! until all its recipients have acknowledged it, and replay it during recovery. The notifier records a
//! notification; every node that released a party records the barrier round; a participant's node records its
//! departure; the nodes of a dissolved tree record how many of its rounds they have released.

use std::collections::{BTreeMap, BTreeSet};

use super::ids::{Key, Party, Round, RoundId, Token, WaiterId};
use super::limits::LIST_ITEMS_MAX;
use super::message::{Body, TreeOp, WakeCause};
use super::protocol::Context;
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
struct Unacked {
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

/// The decisions that this node has announced as a queue owner.
#[derive(Debug, Default)]
pub(super) struct Decisions {
    /// The counter that numbers tickets, rounds and decisions.
    sequence: u64,
    unacked: BTreeMap<u64, Unacked>,
}

impl Decisions {
    pub(super) fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    pub(super) fn are_all_acked(&self) -> bool {
        self.unacked.is_empty()
    }

    /// Stops waiting for the acks of the previous epoch. The recorders replay those decisions.
    pub(super) fn on_new_epoch(&mut self) {
        self.unacked.clear();
    }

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
        for (node, tokens) in by_node(woken) {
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
            recorders.confirm(cx);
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

    pub(super) fn send_dissolution(
        &mut self,
        cx: &mut Context,
        id: RoundId,
        passed: u64,
        nodes: BTreeSet<MemberNo>,
    ) {
        let ack = self.next_sequence();
        for node in &nodes {
            cx.send_in_tree(*node, id, TreeOp::Dissolve { passed, ack });
        }
        let recorders = Recorders::Tree { nodes: nodes.clone(), key: id.key, round: id.round };
        self.unacked.insert(ack, Unacked { awaiting: nodes, recorders });
    }

    /// Counts an ack. After the last one, returns the barrier that was paused for the decision, if any.
    pub(super) fn on_ack(&mut self, cx: &mut Context, from: MemberNo, decision: u64) -> Option<Key> {
        let unacked = self.unacked.get_mut(&decision).filter(|unacked| unacked.awaiting.contains(&from));
        let Some(unacked) = unacked else {
            cx.report_violation(from, Violation::UnsolicitedReply);
            return None;
        };
        unacked.awaiting.remove(&from);
        if !unacked.awaiting.is_empty() {
            return None;
        }
        let Unacked { recorders, .. } = self.unacked.remove(&decision)?;
        let paused = recorders.paused_barrier();
        recorders.confirm(cx);
        paused
    }
}

impl Recorders {
    fn paused_barrier(&self) -> Option<Key> {
        match *self {
            Self::Departure { key, died, .. } => died.then_some(key),
            Self::Tree { key, .. } => Some(key),
            Self::Notifier { .. } | Self::Parties { .. } => None,
        }
    }

    /// Tells the recorders that they may forget the decision.
    fn confirm(self, cx: &mut Context) {
        match self {
            Self::Notifier { node, token } => cx.send(node, Body::NotifyAcked { token }),
            Self::Parties { nodes, key, round } => {
                for node in nodes {
                    cx.send(node, Body::ReleaseAcked { key, round });
                }
            }
            Self::Departure { participant, .. } => {
                cx.send(participant.node, Body::DepartAcked { participant: participant.token });
            }
            Self::Tree { nodes, key, round } => {
                for node in nodes {
                    cx.send_in_tree(node, RoundId { key, round }, TreeOp::Forget);
                }
            }
        }
    }
}

/// Groups the tokens of `woken` by node, preserving their order.
fn by_node(woken: &[WaiterId]) -> BTreeMap<MemberNo, Vec<Token>> {
    let mut nodes: BTreeMap<MemberNo, Vec<Token>> = Default::default();
    for id in woken {
        nodes.entry(id.node).or_default().push(id.token);
    }
    nodes
}
