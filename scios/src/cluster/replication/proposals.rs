//! Tracks this node's proposals: forwards them to the leader, retries them, and completes each exactly once.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::api::{Effect, ProposeError};
use crate::cluster::context::Context;
use crate::cluster::lease::ReadLeaseTable;
use crate::cluster::message::{JoinReply, Payload, RetryReason};
use crate::cluster::raft::{FatalError, RaftNode};
use crate::cluster::state::{ClusterPhase, Command, Entry, Outcome, State, View};
use crate::limits::{COMMAND_BYTES_MAX, PROPOSALS_IN_FLIGHT_MAX};
use crate::{Nanos, NodeId};

/// What caused a proposal, which determines where its result goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// An upper layer, with its token.
    Caller(u64),
    /// A join request from this peer.
    Join(NodeId),
    Leave,
    MessageLoss,
    Ready,
    Describe,
    Phase(ClusterPhase),
}

impl Origin {
    fn fail(self, cx: &mut Context, error: ProposeError) {
        match self {
            Self::Caller(token) => cx.emit(Effect::Decided { token, outcome: Err(error) }),
            Self::Join(peer) => {
                let reason = match error {
                    ProposeError::TooMany { .. } => RetryReason::Busy,
                    ProposeError::NotMember => RetryReason::NotMember,
                    _ => RetryReason::NoQuorum,
                };
                cx.send(peer, Payload::JoinReply(JoinReply::Retry(reason)));
            }
            Self::Leave | Self::MessageLoss | Self::Ready | Self::Describe | Self::Phase(_) => {}
        }
    }
}

#[derive(Debug)]
struct Pending {
    origin: Origin,
    command: Command,
    created_at: Nanos,
    deadline: Nanos,
    /// When it was last sent to the current leader.
    sent_at: Option<Nanos>,
}

#[derive(Debug, Default)]
pub(crate) struct Proposals {
    /// Proposals are accepted only while the node is a member.
    open: bool,
    last_sequence: u64,
    pending: BTreeMap<u64, Pending>,
    /// The highest sequence number that timed out. That command may still be applied.
    last_expired: Option<u64>,
    /// `View::departures` at the time of a message loss that the cluster has not recorded yet.
    unrecorded_loss: Option<u64>,
}

impl Proposals {
    pub(crate) fn open(&mut self) {
        self.open = true;
    }

    /// Fails all pending and future proposals.
    pub(crate) fn close(&mut self, cx: &mut Context) {
        self.open = false;
        for pending in std::mem::take(&mut self.pending).into_values() {
            pending.origin.fail(cx, ProposeError::NotMember);
        }
    }

    /// Queues a command for the next `flush`, or fails it immediately.
    pub(crate) fn submit(&mut self, cx: &mut Context, origin: Origin, command: Command, timeout: Duration) {
        if !self.open {
            return origin.fail(cx, ProposeError::NotMember);
        }
        if let Command::Machine(bytes) = &command
            && bytes.len() > COMMAND_BYTES_MAX
        {
            return origin.fail(cx, ProposeError::TooLong { bytes: bytes.len(), max: COMMAND_BYTES_MAX });
        }
        // The window starts at the oldest pending command, because replicas cache outcomes from there on.
        let sequence = self.last_sequence + 1;
        if sequence >= self.low_watermark() + PROPOSALS_IN_FLIGHT_MAX as u64 {
            return origin.fail(cx, ProposeError::TooMany { max: PROPOSALS_IN_FLIGHT_MAX });
        }
        let created_at = cx.now();
        let deadline = cx.now() + timeout;
        self.pending.insert(sequence, Pending { origin, command, created_at, deadline, sent_at: None });
        self.last_sequence = sequence;
    }

    pub(crate) fn is_pending(&self, origin: Origin) -> bool {
        self.pending.values().any(|pending| pending.origin == origin)
    }

    /// Submits an internal command, unless one with the same origin is pending.
    pub(crate) fn submit_once(&mut self, cx: &mut Context, origin: Origin, command: Command) {
        if !self.is_pending(origin) {
            self.submit(cx, origin, command, cx.timing().failure);
        }
    }

    pub(crate) fn report_message_loss(&mut self, cx: &mut Context, view: &View, departures_seen: u64) {
        self.unrecorded_loss = self.unrecorded_loss.max(Some(departures_seen));
        self.retry_message_loss(cx, view);
    }

    /// Keeps proposing a reported message loss until the departure counter advances.
    pub(crate) fn retry_message_loss(&mut self, cx: &mut Context, view: &View) {
        self.unrecorded_loss.take_if(|seen| *seen != view.departures);
        if let Some(departures_seen) = self.unrecorded_loss {
            self.submit_once(cx, Origin::MessageLoss, Command::MessageLoss { departures_seen });
        }
    }

    /// Returns whether no command from this node can still be applied, including those that timed out.
    pub(crate) fn is_quiescent(&self, id: NodeId, state: &State) -> bool {
        self.pending.is_empty() && self.last_expired.is_none_or(|sequence| state.is_superseded(id, sequence))
    }

    /// Marks every command for resending, since the previous leader may have dropped it.
    pub(crate) fn on_leader_change(&mut self) {
        for pending in self.pending.values_mut() {
            pending.sent_at = None;
        }
    }

    /// Sends new and overdue commands to the leader, or appends them if this node is the leader.
    pub(crate) fn flush(
        &mut self,
        cx: &mut Context,
        raft: &mut RaftNode,
        readers: &mut ReadLeaseTable,
    ) -> Result<(), FatalError> {
        let Some(leader) = raft.leader() else { return Ok(()) };
        let proposer = cx.id();
        let low_watermark = self.low_watermark();
        for (&sequence, pending) in &mut self.pending {
            if pending.sent_at.is_some_and(|at| cx.now().since(at) < cx.timing().renew) {
                continue;
            }
            if leader == proposer && !readers.prepare_append(cx, proposer) {
                break;
            }
            pending.sent_at = Some(cx.now());
            let entry = Entry { proposer, sequence, low_watermark, command: pending.command.clone() };
            let Ok(entry) = entry.encode() else { continue };
            if leader == proposer {
                raft.propose(entry)?;
            } else if cx.is_connected(leader) {
                cx.send(leader, Payload::Propose { entry });
            }
        }
        Ok(())
    }

    /// Fails the commands whose deadline has passed. `no_quorum` describes the loss of quorum, if any.
    pub(crate) fn expire(&mut self, cx: &mut Context, no_quorum: impl Fn(&Context) -> Option<String>) {
        self.pending.retain(|&sequence, pending| {
            if cx.now() < pending.deadline {
                return true;
            }
            self.last_expired = self.last_expired.max(Some(sequence));
            let waited_ms = cx.now().since(pending.created_at).as_millis() as u64;
            let error = match no_quorum(cx) {
                Some(detail) => ProposeError::NoQuorum { waited_ms, detail },
                None => ProposeError::TimedOut { waited_ms },
            };
            pending.origin.fail(cx, error);
            false
        });
    }

    /// Delivers the outcome of an applied command, unless it has already completed.
    pub(super) fn complete(
        &mut self,
        cx: &mut Context,
        raft: &RaftNode,
        view: &View,
        sequence: u64,
        outcome: Outcome,
    ) {
        let Some(pending) = self.pending.remove(&sequence) else { return };
        match (pending.origin, outcome) {
            (Origin::Caller(token), outcome) => cx.emit(Effect::Decided { token, outcome: Ok(outcome) }),
            (Origin::Join(peer), Outcome::Added(number)) => {
                cx.send(peer, Payload::JoinReply(JoinReply::accepted(number, raft, view)));
            }
            (Origin::Join(peer), Outcome::Rejected(reason)) => {
                cx.send(peer, Payload::JoinReply(JoinReply::Rejected(reason)));
            }
            _ => {}
        }
    }

    pub(super) fn sequences(&self) -> impl Iterator<Item = u64> {
        self.pending.keys().copied()
    }

    /// Returns the lowest sequence number that has not completed.
    fn low_watermark(&self) -> u64 {
        self.sequences().next().unwrap_or(self.last_sequence + 1)
    }
}

/// Validates and appends an entry that another member forwarded. The proposer retries a dropped entry.
pub(crate) fn append_forwarded(
    cx: &mut Context,
    raft: &mut RaftNode,
    view: &View,
    readers: &mut ReadLeaseTable,
    from: NodeId,
    bytes: Vec<u8>,
) -> Result<(), FatalError> {
    if !raft.is_leader() {
        return Ok(());
    }
    let authorized = Entry::decode(&bytes).is_ok_and(|entry| {
        entry.proposer == from
            && entry.sequence > 0
            && !matches!(entry.command, Command::Remove { .. } | Command::Recover { .. })
    });
    if !authorized || !view.contains(from) {
        tracing::debug!(peer = %from, "dropped a malformed or unauthorized proposal");
    } else if readers.prepare_append(cx, from) {
        raft.propose(bytes)?;
    } else {
        readers.defer(bytes);
    }
    Ok(())
}
