//! A node's local status report, and the leader and quorum tracking behind it. Available without a quorum.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::api::Standing;
use super::context::Context;
use super::lease::{LeaderLease, MemberLease};
use super::message::Announcement;
use super::raft::RaftNode;
use super::state::View;
use crate::{Nanos, NodeId};

/// The cluster as one node sees it.
#[derive(Clone, Debug)]
pub struct Status {
    pub id: NodeId,
    pub standing: Standing,
    pub view: Arc<View>,
    pub leader: Option<NodeId>,
    pub term: u64,
    /// The index of the last applied log entry.
    pub applied: u64,
    pub voters: Vec<NodeId>,
    /// The previous voters during joint consensus, a majority of which is also required.
    pub voters_outgoing: Vec<NodeId>,
    /// This node is the leader, and a configuration change may be in progress.
    pub voters_changing: bool,
    /// The voter set has its target size and is not changing. The cluster has its full fault tolerance only
    /// when all members report this; losing a voter earlier can lose the quorum permanently.
    pub voters_settled: bool,
    /// How many more members can fail at once, whichever they are, without the loss of the quorum.
    pub failures_tolerated: usize,
    /// The remaining time of the member lease.
    pub lease_left: Duration,
    pub quorum: Quorum,
    /// The last known free memory and load of each member.
    pub announcements: Vec<Announcement>,
}

/// Whether the cluster can commit commands, as far as this node can tell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Quorum {
    Reached,
    /// No leader with a quorum has been reachable for the duration `since`.
    Lost {
        since: Duration,
        detail: String,
    },
}

impl fmt::Display for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reached => f.write_str("quorum"),
            Self::Lost { since, detail } => write!(f, "no quorum for {} ms: {detail}", since.as_millis()),
        }
    }
}

/// Detects leader changes and loss of quorum.
#[derive(Debug, Default)]
pub(super) struct LeaderMonitor {
    term_and_leader: (u64, Option<NodeId>),
    quorum_lost_at: Option<Nanos>,
}

impl LeaderMonitor {
    /// Returns whether the term or the leader has changed since the last call.
    pub(super) fn poll_change(&mut self, raft: &RaftNode) -> bool {
        let current = (raft.term(), raft.leader());
        std::mem::replace(&mut self.term_and_leader, current) != current
    }

    pub(super) fn update_quorum(
        &mut self,
        now: Nanos,
        raft: &RaftNode,
        lease: &MemberLease,
        leader_lease: &LeaderLease,
    ) {
        let reached = if raft.is_leader() {
            leader_lease.is_valid(now, raft.term())
        } else {
            raft.leader().is_some() && (!lease.was_granted() || lease.is_valid(now))
        };
        self.quorum_lost_at = if reached { None } else { self.quorum_lost_at.or(Some(now)) };
    }

    pub(super) fn quorum(&self, now: Nanos, cx: &Context, raft: Option<&RaftNode>, view: &View) -> Quorum {
        let Some(lost_at) = self.quorum_lost_at else { return Quorum::Reached };
        let detail = match raft {
            None => "this node is not a member".into(),
            Some(raft) if raft.is_joint() => format!(
                "{}; a voter change is in progress, and in the outgoing set {}",
                describe_voters(cx, view, raft.voters()),
                describe_voters(cx, view, raft.outgoing_voters())
            ),
            Some(raft) => describe_voters(cx, view, raft.voters()),
        };
        Quorum::Lost { since: now.since(lost_at), detail }
    }
}

/// Counts the connected voters in excess of a majority.
pub(super) fn failures_tolerated(cx: &Context, raft: &RaftNode) -> usize {
    let spare = |voters: Vec<NodeId>| {
        let up = voters.iter().filter(|id| **id == cx.id() || cx.is_connected(**id)).count();
        up.saturating_sub(voters.len() / 2 + 1)
    };
    let incoming = spare(raft.voters().collect());
    if raft.is_joint() { incoming.min(spare(raft.outgoing_voters().collect())) } else { incoming }
}

fn describe_voters(cx: &Context, view: &View, voters: impl Iterator<Item = NodeId>) -> String {
    let (up, down): (Vec<_>, Vec<_>) = voters.partition(|id| *id == cx.id() || cx.is_connected(*id));
    let summary = format!("{} of {} voters are connected", up.len(), up.len() + down.len());
    let name = |id| view.member(id).map_or_else(|| id.to_string(), |m| format!("{} ({})", m.name, m.address));
    let missing: Vec<_> = down.into_iter().map(name).collect();
    if missing.is_empty() { summary } else { format!("{summary}, missing: {}", missing.join(", ")) }
}
