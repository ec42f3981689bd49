//! Read leases, which let followers serve linearizable reads from their local replica.
//!
//! The leader grants them while the log is idle and revokes them before it appends another member's command.
//! See "Follower reads" in `LEASES.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::leader::LeaderLease;
use crate::cluster::context::Context;
use crate::cluster::message::Payload;
use crate::cluster::raft::{FatalError, RaftNode};
use crate::cluster::state::View;
use crate::limits::COMMANDS_HELD_MAX;
use crate::{Nanos, NodeId};

/// No lease is granted this soon after a command. At such rates, revocations cost more than remote reads.
const IDLE_MIN: Duration = Duration::from_millis(10);

/// Bounds how long a dead lease holder can delay commands.
const DURATION_MAX: Duration = Duration::from_millis(200);

/// A follower's read lease.
#[derive(Debug, Default)]
pub(crate) struct ReadLease {
    /// The send time of the only request whose grant will be accepted.
    requested_at: Option<Nanos>,
    until: Nanos,
    /// The lease takes effect once this index is applied.
    index: u64,
}

impl ReadLease {
    pub(crate) fn until(&self, applied: u64) -> Nanos {
        if applied >= self.index { self.until } else { Nanos::ZERO }
    }

    /// Requests a lease, unless a recent request is still outstanding.
    pub(crate) fn request(&mut self, cx: &mut Context, leader: NodeId) {
        let outstanding = self.requested_at.is_some_and(|at| cx.now() < at + DURATION_MAX);
        if leader != cx.id() && cx.is_connected(leader) && !outstanding {
            self.requested_at = Some(cx.now());
            cx.send(leader, Payload::ReadLeaseRequest { sent_at: cx.now() });
        }
    }

    pub(crate) fn on_grant(&mut self, sent_at: Nanos, index: u64, duration_ns: u64) {
        let until = sent_at + Duration::from_nanos(duration_ns);
        if self.requested_at.take_if(|at| *at == sent_at).is_some() && until > self.until {
            self.until = until;
            self.index = index;
        }
    }

    /// Drops the lease and the outstanding request, so that a grant still in flight is ignored.
    pub(crate) fn on_revoke(&mut self, cx: &mut Context, from: NodeId) {
        *self = Self::default();
        cx.send(from, Payload::ReadLeaseRevokeAck);
    }
}

/// The leader's record of granted read leases and of the commands that they block.
#[derive(Debug, Default)]
pub(crate) struct ReadLeaseTable {
    /// An upper bound on each lease's expiry, on the leader's clock.
    holders: BTreeMap<NodeId, Nanos>,
    revoking: bool,
    /// Forwarded entries that wait for all leases to end.
    deferred: Vec<Vec<u8>>,
    last_proposer: Option<NodeId>,
    last_command_at: Nanos,
    /// The time of the latest command from a member other than `last_proposer`.
    last_other_command_at: Nanos,
}

impl ReadLeaseTable {
    /// Answers a request. A read lease never outlasts the leader lease.
    pub(crate) fn on_request(
        &mut self,
        cx: &mut Context,
        raft: &RaftNode,
        view: &View,
        leader_lease: &LeaderLease,
        from: NodeId,
        sent_at: Nanos,
    ) {
        let now = cx.now();
        let until = leader_lease.until(raft.term()).min(now + DURATION_MAX);
        let up_to_date = raft.is_ready_leader() && raft.has_applied_all();
        // A leaving leader lets the leases drain so that it can transfer leadership.
        let staying = view.member(cx.id()).is_some_and(|member| !member.leaving);
        let mut duration_ns = 0;
        if until > now && up_to_date && staying && view.contains(from) && self.is_idle_except_for(now, from) {
            self.holders.insert(from, until);
            duration_ns = (until.since(now) * cx.timing().read_lease_percent / 100).as_nanos() as u64;
        }
        cx.send(from, Payload::ReadLeaseGrant { sent_at, index: raft.applied(), duration_ns });
    }

    pub(crate) fn on_revoke_ack(&mut self, from: NodeId) {
        self.holders.remove(&from);
    }

    /// Returns whether a command from `proposer` may be appended now, and revokes any leases that prevent it.
    ///
    /// A sole holder keeps its lease, because it does not read while one of its own commands is in flight.
    pub(crate) fn prepare_append(&mut self, cx: &mut Context, proposer: NodeId) -> bool {
        if self.last_proposer.replace(proposer) != Some(proposer) {
            self.last_other_command_at = self.last_command_at;
        }
        self.last_command_at = cx.now();
        self.expire(cx.now());
        if self.holders.is_empty() || (!self.revoking && self.holders.keys().eq([&proposer])) {
            return self.deferred.is_empty();
        }
        if !std::mem::replace(&mut self.revoking, true) {
            for holder in self.holders.keys() {
                cx.send(*holder, Payload::ReadLeaseRevoke);
            }
        }
        false
    }

    /// Queues an entry until all leases have ended. On overflow it is dropped, and its proposer retries.
    pub(crate) fn defer(&mut self, entry: Vec<u8>) {
        if self.deferred.len() < COMMANDS_HELD_MAX {
            self.deferred.push(entry);
        }
    }

    /// Appends the deferred entries if no lease remains. A deposed leader drops them; their proposers retry.
    pub(crate) fn flush(&mut self, now: Nanos, raft: &mut RaftNode) -> Result<(), FatalError> {
        if !raft.is_leader() {
            *self = Self::default();
            return Ok(());
        }
        self.expire(now);
        if self.holders.is_empty() {
            for entry in self.deferred.drain(..) {
                raft.propose(entry)?;
            }
        }
        Ok(())
    }

    fn expire(&mut self, now: Nanos) {
        self.holders.retain(|_, until| now < *until);
        self.revoking &= !self.holders.is_empty();
    }

    fn is_idle_except_for(&self, now: Nanos, member: NodeId) -> bool {
        let last = if self.last_proposer == Some(member) {
            self.last_other_command_at
        } else {
            self.last_command_at
        };
        !self.revoking && self.deferred.is_empty() && now.since(last) >= IDLE_MIN
    }
}
