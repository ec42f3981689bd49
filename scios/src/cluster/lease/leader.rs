//! The leader lease and the voters' promises that back it.
//!
//! A voter that confirms a leader promises not to vote for another candidate for a while. Once a quorum has
//! confirmed, no other leader can be elected for a slightly shorter time: that is the leader lease.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};

use crate::cluster::context::Context;
use crate::cluster::message::Payload;
use crate::cluster::raft::{RaftNode, TRANSFER};
use crate::{Nanos, NodeId};

/// A voter's promise to neither start nor support an election.
#[derive(Debug, Default)]
pub(crate) struct VotePromise {
    until: Nanos,
    term: u64,
}

impl VotePromise {
    pub(crate) fn is_active(&self, now: Nanos) -> bool {
        now < self.until
    }

    /// Confirms the sender if it is still this node's leader in `term`.
    pub(crate) fn on_confirm(
        &mut self,
        cx: &mut Context,
        raft: &RaftNode,
        from: NodeId,
        term: u64,
        sent_at: Nanos,
    ) {
        if raft.term() == term && raft.leader() == Some(from) {
            self.extend(cx, term);
            cx.send(from, Payload::ConfirmAck { term, sent_at });
        }
    }

    /// Returns whether Raft may process `message` without breaking the promise.
    ///
    /// A leadership transfer overrides the promise, because the old leader relinquishes its lease first.
    pub(crate) fn admit(&mut self, now: Nanos, message: &Message) -> bool {
        match message.get_msg_type() {
            MessageType::MsgRequestPreVote => !self.is_active(now),
            MessageType::MsgRequestVote => {
                !self.is_active(now) || (message.context == TRANSFER && message.term == self.term + 1)
            }
            MessageType::MsgTimeoutNow if message.term >= self.term => {
                self.until = Nanos::ZERO;
                true
            }
            _ => true,
        }
    }

    fn extend(&mut self, cx: &Context, term: u64) {
        self.until = self.until.max(cx.now() + cx.timing().promise);
        self.term = term;
    }
}

/// The period during which a leader knows that no other leader can be elected.
#[derive(Debug, Default)]
pub(crate) struct LeaderLease {
    term: u64,
    /// The send time of the latest request that each voter confirmed.
    confirmed: BTreeMap<NodeId, Nanos>,
    next_request: Nanos,
    until: Nanos,
    relinquished: bool,
}

impl LeaderLease {
    /// Discards all state if the term has changed.
    pub(crate) fn set_term(&mut self, term: u64) {
        if self.term != term {
            *self = Self { term, ..Self::default() };
        }
    }

    /// Gives up the lease for the rest of the term, in preparation for a leadership transfer.
    pub(crate) fn relinquish(&mut self) {
        self.relinquished = true;
        self.until = Nanos::ZERO;
    }

    pub(crate) fn is_relinquished(&self) -> bool {
        self.relinquished
    }

    pub(crate) fn is_valid(&self, now: Nanos, term: u64) -> bool {
        now < self.until(term)
    }

    pub(crate) fn until(&self, term: u64) -> Nanos {
        if self.term == term { self.until } else { Nanos::ZERO }
    }

    /// Returns whether this node may grant member leases. It must be the only leader, and it must have
    /// applied every removal that its predecessors committed.
    pub(super) fn may_grant(&self, now: Nanos, raft: &RaftNode) -> bool {
        raft.is_ready_leader() && self.is_valid(now, raft.term())
    }

    pub(crate) fn recently_confirmed_by(&self, cx: &Context, voter: NodeId) -> bool {
        self.confirmed.get(&voter).is_some_and(|sent_at| *sent_at + cx.timing().election() > cx.now())
    }

    /// Returns whether `member` has confirmed a request that was sent at `start` or later.
    pub(crate) fn confirmed_since(&self, member: NodeId, start: Nanos) -> bool {
        self.confirmed.get(&member).is_some_and(|sent_at| *sent_at >= start)
    }

    /// Starts a confirmation round if one is due. The leader confirms itself and makes the same promise.
    pub(crate) fn renew(&mut self, cx: &mut Context, raft: &RaftNode, promise: &mut VotePromise) {
        let now = cx.now();
        let term = raft.term();
        if self.relinquished || now < self.next_request {
            return;
        }
        self.next_request = now + cx.timing().confirm();
        promise.extend(cx, term);
        self.on_ack(cx, raft, cx.id(), term, now);
        for voter in raft.voters().chain(raft.outgoing_voters()) {
            if voter != cx.id() && cx.is_connected(voter) {
                cx.send(voter, Payload::Confirm { term, sent_at: now });
            }
        }
    }

    /// Records a confirmation. The lease runs from the latest send time that a whole quorum has confirmed.
    pub(crate) fn on_ack(&mut self, cx: &Context, raft: &RaftNode, from: NodeId, term: u64, sent_at: Nanos) {
        if !raft.is_leader() || raft.term() != term || sent_at > cx.now() {
            return;
        }
        let latest = self.confirmed.entry(from).or_insert(sent_at);
        *latest = sent_at.max(*latest);
        if self.relinquished {
            return;
        }
        let confirmed_since =
            |start| self.confirmed.iter().filter(move |(_, at)| **at >= start).map(|(id, _)| *id);
        let mut starts: Vec<_> = self.confirmed.values().copied().collect();
        starts.sort_unstable();
        if let Some(start) = starts.into_iter().rfind(|start| raft.is_quorum(confirmed_since(*start))) {
            self.until = start + cx.timing().leader_lease;
        }
    }
}
