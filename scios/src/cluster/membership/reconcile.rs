//! The leader's membership duties: removing dead and leaving members, choosing voters, and transferring
//! leadership before it leaves.

use std::collections::BTreeSet;

use crate::cluster::context::Context;
use crate::cluster::lease::{FailureDetector, LeaderLease, ReadLeaseTable};
use crate::cluster::message::Payload;
use crate::cluster::raft::{Change, FatalError, RaftNode};
use crate::cluster::state::{Cause, Command, Entry, View};
use crate::{Nanos, NodeId};

/// Maximum number of learners that one configuration change adds or removes.
const LEARNER_CHANGES_MAX: usize = 64;

/// Reconciliation scans all members, so it runs only on request instead of after every message.
#[derive(Debug, Default)]
pub(crate) struct ReconcileSchedule {
    requested: bool,
    next_transfer: Nanos,
    /// When a leadership transfer counts as failed.
    transfer_deadline: Nanos,
    /// The intended voters, and when they were asked to show that they are alive.
    probe: Option<(Vec<NodeId>, Nanos)>,
}

impl ReconcileSchedule {
    pub(crate) fn request(&mut self) {
        self.requested = true;
    }

    pub(crate) fn on_confirm_ack(&mut self) {
        self.requested |= self.probe.is_some();
    }
}

pub(crate) struct ReconcileHandler<'a> {
    pub(crate) cx: &'a mut Context,
    pub(crate) raft: &'a mut RaftNode,
    pub(crate) view: &'a View,
    pub(crate) schedule: &'a mut ReconcileSchedule,
    pub(crate) detector: &'a mut FailureDetector,
    pub(crate) leader_lease: &'a mut LeaderLease,
    pub(crate) readers: &'a mut ReadLeaseTable,
}

impl ReconcileHandler<'_> {
    /// Runs one reconciliation step if one was requested.
    pub(crate) fn run(mut self) -> Result<(), FatalError> {
        // Without its lease, this leader can neither serve nor remove a dead successor in this term.
        if self.leader_lease.is_relinquished() && self.cx.now() >= self.schedule.transfer_deadline {
            return self.raft.step_down();
        }
        if self.raft.is_ready_leader() && std::mem::take(&mut self.schedule.requested) {
            self.remove_dead()?;
            self.reconfigure()?;
        }
        Ok(())
    }

    /// Returns whether timeouts can be trusted. Without its lease, the leader may be the isolated node.
    fn may_declare_dead(&self) -> bool {
        self.leader_lease.is_valid(self.cx.now(), self.raft.term())
    }

    /// Removes learners that have timed out. A voter is demoted first: it may be alive and still needed for
    /// the quorum, and it would shut down on learning of its removal.
    fn remove_dead(&mut self) -> Result<(), FatalError> {
        if !self.may_declare_dead() {
            return Ok(());
        }
        for id in self.detector.timed_out(self.cx) {
            if self.raft.is_voter(id) {
                continue;
            }
            let silent_ms = self.detector.silence(self.cx, id).unwrap_or_default().as_millis() as u64;
            tracing::warn!(member = %id, silent_ms, "declared dead");
            if !self.remove(id, Cause::Dead)? {
                break;
            }
        }
        Ok(())
    }

    /// Proposes a removal. Returns whether it was appended.
    fn remove(&mut self, id: NodeId, cause: Cause) -> Result<bool, FatalError> {
        let command = Command::Remove { id, cause };
        let entry = Entry { proposer: self.cx.id(), sequence: 0, low_watermark: 0, command };
        let appended = self.raft.propose(entry.encode().map_err(|error| FatalError(error.to_string()))?)?;
        // The removal of a leaving member has no effect if its handover is outdated by then.
        if appended && cause == Cause::Dead {
            self.detector.mark_removing(id);
        }
        Ok(appended)
    }

    /// Moves the Raft configuration one step towards the view, then lets leaving members go.
    fn reconfigure(&mut self) -> Result<(), FatalError> {
        if self.raft.has_pending_change() {
            return Ok(());
        }
        if self.raft.is_joint() {
            return self.raft.propose_change(&[]).map(drop);
        }
        let voters = self.target_voters();
        let mut changes = self.changes_towards(&voters);
        // A configuration without a quorum can never be left, so change voters only while all the new ones
        // respond. A silent one soon either recovers or times out and is no longer a target.
        let responsive = voters.iter().all(|id| self.is_responsive(*id));
        let affects_voters = changes.iter().any(|change| change.affects_voters(self.raft.conf()));
        let probe = self.schedule.probe.take();
        let probing = responsive && affects_voters && !self.probe(probe, &voters);
        if !responsive || probing {
            changes.retain(|change| !change.affects_voters(self.raft.conf()));
        }
        if !changes.is_empty() {
            return self.raft.propose_change(&changes).map(drop);
        }
        let removable = |id| !self.raft.is_voter(id) && !self.detector.is_removing(id);
        match self.view.members().find(|member| self.view.may_leave(member.id) && removable(member.id)) {
            Some(member) => self.remove(member.id, Cause::Left).map(drop),
            None if probing => Ok(()),
            None => self.transfer_if_leaving(&voters),
        }
    }

    /// Returns whether all of `voters` have answered a request sent after they were chosen, and sends one if
    /// none is outstanding. Earlier messages prove nothing: a crashed node looks responsive for a while.
    fn probe(&mut self, outstanding: Option<(Vec<NodeId>, Nanos)>, voters: &[NodeId]) -> bool {
        let local = self.cx.id();
        let now = self.cx.now();
        let term = self.raft.term();
        let peers = || voters.iter().copied().filter(|id| *id != local);
        let sent_at = match outstanding {
            Some((probed, sent_at)) if probed == voters && now < sent_at + self.cx.timing().election() => {
                sent_at
            }
            _ => {
                for id in peers() {
                    self.cx.send(id, Payload::Confirm { term, sent_at: now });
                }
                now
            }
        };
        let answered = peers().all(|id| self.leader_lease.confirmed_since(id, sent_at));
        self.schedule.probe = (!answered).then(|| (voters.to_vec(), sent_at));
        answered
    }

    /// Chooses an odd number of voters: the leader, then the current voters, then caught-up learners in join
    /// order. Clients are never chosen. Must not be called during joint consensus.
    fn target_voters(&self) -> Vec<NodeId> {
        let local = self.cx.id();
        let raft = &*self.raft;
        let is_dead = |id| self.may_declare_dead() && self.detector.has_timed_out(self.cx, id);
        let staying = || self.view.contributors().filter(|m| !m.leaving && !is_dead(m.id)).map(|m| m.id);
        let count = voter_count(staying().count(), self.view.voters_max);
        let leader = staying().filter(|&id| id == local && raft.is_voter(id));
        let mut followers: Vec<_> = staying().filter(|&id| id != local && raft.is_voter(id)).collect();
        followers.sort_by_key(|id| !self.is_responsive(*id));
        let learners =
            staying().filter(|&id| !raft.is_voter(id) && self.is_responsive(id) && raft.is_caught_up(id));
        let mut voters: Vec<_> = leader.chain(followers).chain(learners).take(count).collect();
        if voters.is_empty() {
            voters.extend(raft.voters());
        } else if voters.len().is_multiple_of(2) {
            voters.pop();
        }
        // A leaving leader remains an additional voter until it has transferred leadership.
        if !voters.contains(&local) {
            voters.push(local);
        }
        voters
    }

    fn is_responsive(&self, id: NodeId) -> bool {
        if id == self.cx.id() {
            true
        } else if self.raft.is_voter(id) && !self.leader_lease.is_relinquished() {
            self.leader_lease.recently_confirmed_by(self.cx, id)
        } else {
            self.cx.is_connected(id) && self.detector.recently_seen(self.cx, id)
        }
    }

    /// Returns all voter changes needed to reach `voters`, plus a bounded number of learner changes.
    fn changes_towards(&self, voters: &[NodeId]) -> Vec<Change> {
        let conf = self.raft.conf();
        let view = self.view;
        let promoted = voters.iter().copied().filter(|id| !self.raft.is_voter(*id));
        let mut changes: Vec<_> = promoted.map(Change::AddVoter).collect();
        for id in self.raft.voters().filter(|id| !voters.contains(id)) {
            changes.push(if view.contains(id) { Change::AddLearner(id) } else { Change::Remove(id) });
        }
        let known: BTreeSet<u64> = conf.voters.iter().chain(&conf.learners).copied().collect();
        let added = view.members().filter(|m| !known.contains(&m.id.get()) && !voters.contains(&m.id));
        let removed = conf.learners.iter().copied().filter_map(NodeId::new).filter(|id| !view.contains(*id));
        let learner_changes = added.map(|m| Change::AddLearner(m.id)).chain(removed.map(Change::Remove));
        changes.extend(learner_changes.take(LEARNER_CHANGES_MAX));
        changes
    }

    /// Transfers leadership to the most up-to-date voter if this node is leaving.
    fn transfer_if_leaving(&mut self, voters: &[NodeId]) -> Result<(), FatalError> {
        let local = self.cx.id();
        let now = self.cx.now();
        let leaving = self.view.member(local).is_some_and(|member| member.leaving);
        if !leaving || now < self.schedule.next_transfer {
            return Ok(());
        }
        let staying = |id| self.view.member(id).is_some_and(|member| !member.leaving);
        let eligible = |id: &NodeId| staying(*id) && self.is_responsive(*id) && self.raft.is_voter(*id);
        let successor = voters.iter().copied().filter(eligible).max_by_key(|id| self.raft.matched(*id));
        // The successor does not know about this leader's read leases, so they must end first.
        if let Some(successor) = successor
            && self.readers.prepare_append(self.cx, local)
        {
            self.schedule.next_transfer = now + self.cx.timing().renew;
            if !self.leader_lease.is_relinquished() {
                self.schedule.transfer_deadline = now + self.cx.timing().election() * 2;
            }
            self.leader_lease.relinquish();
            self.raft.transfer_leadership(successor)?;
        }
        Ok(())
    }
}

/// Returns the number of voters for a cluster of this size, which is always odd.
pub(crate) fn voter_count(members: usize, voters_max: u8) -> usize {
    match members.min(usize::from(voters_max)) {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    }
}
