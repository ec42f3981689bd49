//! The local replica: exchanges Raft messages and snapshots with peers and applies committed entries.

use std::sync::Arc;

use raft::eraftpb::{Message, MessageType};

use super::proposals::Proposals;
use crate::cluster::api::Config;
use crate::cluster::context::Context;
use crate::cluster::message::Payload;
use crate::cluster::raft::{Committed, FatalError, RaftNode, SnapshotReceiver, SnapshotSender};
use crate::cluster::state::{Entry, Member, Outcome, State, StateMachine, View};
use crate::{Epoch, NodeId};

#[derive(Debug)]
pub(crate) struct Replica<M> {
    state: State,
    machine: M,
    polled_epoch: Epoch,
    sender: SnapshotSender,
    receiver: SnapshotReceiver,
}

impl<M: StateMachine> Replica<M> {
    pub(crate) fn new(machine: M) -> Self {
        Self {
            state: State::empty(0),
            machine,
            polled_epoch: Epoch(0),
            sender: SnapshotSender::default(),
            receiver: SnapshotReceiver::default(),
        }
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    pub(crate) fn view(&self) -> &Arc<View> {
        self.state.view()
    }

    pub(crate) fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns whether the epoch is higher than at any earlier call.
    pub(crate) fn poll_new_epoch(&mut self) -> bool {
        let previous = self.polled_epoch;
        self.polled_epoch = previous.max(self.view().epoch);
        self.polled_epoch > previous
    }

    /// Initializes a new cluster with this node as member 1.
    pub(crate) fn bootstrap(&mut self, config: &Config, cluster: u64) -> Result<RaftNode, FatalError> {
        let founder = Member {
            id: config.id,
            number: 1,
            name: config.name.clone(),
            address: config.address.text.clone(),
            memory: config.memory,
            leaving: false,
            handed_over_at: None,
            joined: 0,
            ready: true,
            is_persistent: false,
            lanes: config.lanes,
            is_client: false,
        };
        self.state = State::bootstrap(cluster, config.voters_max, founder);
        self.machine.members_changed(1, self.state.view());
        let snapshot = self.state.snapshot(&self.machine).map_err(|error| FatalError(error.to_string()))?;
        RaftNode::bootstrap(config.id, config.seed, snapshot)
    }

    /// Prepares to receive the state of an existing cluster.
    pub(crate) fn join(&mut self, config: &Config, cluster: u64) -> Result<RaftNode, FatalError> {
        self.state = State::empty(cluster);
        RaftNode::join(config.id, config.seed)
    }

    pub(crate) fn on_raft_message(
        &mut self,
        cx: &Context,
        raft: &mut RaftNode,
        from: NodeId,
        mut message: Message,
    ) -> Result<(), FatalError> {
        message.from = from.get();
        message.to = cx.id().get();
        if message.get_msg_type() == MessageType::MsgSnapshot {
            self.receiver.complete(from, &mut message);
            let decoded = State::decode(&message.get_snapshot().data);
            // The two differ while this node catches up with a forced recovery.
            let clusters = [self.view().cluster, cx.cluster()];
            if !decoded.is_ok_and(|(state, _)| clusters.contains(&state.view().cluster)) {
                tracing::warn!(peer = %from, "dropped an invalid snapshot");
                return Ok(());
            }
        }
        if let Err(invalid) = raft.step(message)? {
            tracing::warn!(peer = %from, "{invalid}");
        }
        Ok(())
    }

    pub(crate) fn on_snapshot_chunk(&mut self, cx: &mut Context, from: NodeId, offset: u64, bytes: &[u8]) {
        cx.send(from, Payload::SnapshotAck { bytes: self.receiver.on_chunk(from, offset, bytes) });
    }

    pub(crate) fn on_snapshot_ack(&mut self, cx: &mut Context, from: NodeId, bytes: u64) {
        for outgoing in self.sender.on_ack(from, bytes) {
            cx.send(from, outgoing.into());
        }
    }

    /// Handles a failed send. An active snapshot transfer survives it and resumes on the next tick.
    pub(crate) fn on_send_failed(&mut self, raft: &mut RaftNode, peer: NodeId) -> Result<(), FatalError> {
        if self.sender.stall(peer) { Ok(()) } else { self.on_unreachable(raft, peer) }
    }

    pub(crate) fn on_unreachable(&mut self, raft: &mut RaftNode, peer: NodeId) -> Result<(), FatalError> {
        self.sender.cancel(peer);
        if raft.is_leader() { raft.report_unreachable(peer) } else { Ok(()) }
    }

    /// Drops finished snapshot transfers and resumes stalled ones.
    pub(crate) fn tick(&mut self, cx: &mut Context, raft: &RaftNode) {
        self.sender.retain(|to, index| raft.is_snapshot_pending(to, index));
        for (to, outgoing) in self.sender.resume() {
            cx.send(to, outgoing.into());
        }
    }

    /// Sends Raft's pending messages, applies committed entries and completes local proposals. Returns every
    /// view that was installed, in order.
    pub(crate) fn advance(
        &mut self,
        cx: &mut Context,
        raft: &mut RaftNode,
        proposals: &mut Proposals,
    ) -> Result<Vec<Arc<View>>, FatalError> {
        let id = cx.id();
        let mut batch = ApplyBatch::default();
        let mut unreachable = Vec::new();
        raft.process_ready(
            |committed| batch.apply(id, &mut self.state, &mut self.machine, committed),
            |to, message| {
                if cx.is_connected(to) {
                    for outgoing in self.sender.send(to, message) {
                        cx.send(to, outgoing.into());
                    }
                } else if matches!(message.msg_type, MessageType::MsgAppend | MessageType::MsgSnapshot) {
                    // Dropping these invalidates the leader's record of the peer's progress.
                    unreachable.push(to);
                }
            },
        )?;
        for peer in unreachable {
            raft.report_unreachable(peer)?;
        }
        if let Some(error) = batch.error {
            return Err(FatalError(error));
        }
        if batch.restored {
            // The snapshot may cover pending proposals whose entries this node will never see.
            let cached = |sequence| Some((sequence, self.state.outcome(id, sequence)?.clone()));
            batch.outcomes.extend(proposals.sequences().filter_map(cached));
        }
        for (sequence, outcome) in batch.outcomes {
            proposals.complete(cx, raft, self.view(), sequence, outcome);
        }
        Ok(batch.views)
    }

    /// Takes a snapshot if a member needs one. Returns whether it did.
    pub(crate) fn maybe_snapshot(&self, raft: &mut RaftNode) -> Result<bool, FatalError> {
        if raft.snapshot_wanted().is_none() {
            return Ok(false);
        }
        match self.state.snapshot(&self.machine) {
            Ok(data) => raft.store_snapshot(data).map(|()| true),
            Err(error) => {
                tracing::error!("failed to snapshot the replicated state: {error}");
                Ok(false)
            }
        }
    }
}

/// The results of applying a run of committed updates.
#[derive(Default)]
struct ApplyBatch {
    views: Vec<Arc<View>>,
    /// Outcomes of the local node's commands, by sequence number.
    outcomes: Vec<(u64, Outcome)>,
    restored: bool,
    error: Option<String>,
}

impl ApplyBatch {
    fn apply(
        &mut self,
        local: NodeId,
        state: &mut State,
        machine: &mut impl StateMachine,
        update: Committed<'_>,
    ) {
        match update {
            Committed::Snapshot { data, index } => match restore(machine, data, index) {
                Ok(restored) => {
                    *state = restored;
                    self.restored = true;
                    self.views.push(Arc::clone(state.view()));
                }
                Err(error) => self.error = Some(error),
            },
            Committed::Entry { index, data } => match Entry::decode(data) {
                Ok(entry) => {
                    let proposer = entry.proposer;
                    let sequence = entry.sequence;
                    let epoch = state.view().epoch;
                    let outcome = state.apply(machine, index, entry);
                    if state.view().epoch != epoch {
                        self.views.push(Arc::clone(state.view()));
                    }
                    if proposer == local {
                        self.outcomes.push((sequence, outcome));
                    }
                }
                // Every replica skips it, so they stay consistent.
                Err(error) => tracing::warn!(index, "skipped a malformed log entry: {error}"),
            },
        }
    }
}

fn restore(machine: &mut impl StateMachine, data: &[u8], index: u64) -> Result<State, String> {
    let (state, bytes) = State::decode(data).map_err(|error| error.to_string())?;
    machine.restore(bytes)?;
    machine.members_changed(index, state.view());
    Ok(state)
}
