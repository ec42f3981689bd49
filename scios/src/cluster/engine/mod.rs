//! The membership state machine. It routes each input to the component that owns the affected state, lends
//! that component what else it needs, and then runs the follow-up work in a fixed order.

mod ticker;

use std::sync::Arc;

use self::ticker::Ticker;
use super::api::{Config, Effect, Input, RecoveryState, Standing, Termination};
use super::context::Context;
use super::discovery::{Answer, Inquiry};
use super::lease::{
    Announcements, FailureDetector, GrantHandler, LeaderLease, MemberLease, ReadLease, ReadLeaseTable,
    VotePromise,
};
use super::membership::{self, Dialer, Lifecycle, ReconcileHandler, ReconcileSchedule, Recovery, Transition};
use super::message::{ClusterMessage, Payload, RecoveryMessage, RecoveryPlan};
use super::raft::{FatalError, RaftNode};
use super::replication::{self, Origin, Proposals, Replica};
use super::state::{Cause, Command, Entry, StateMachine, View};
use super::status::{self, LeaderMonitor, Quorum, Status};
use crate::{Nanos, NodeId};

/// One node's membership. The [module documentation](super) explains how to drive it.
#[derive(Debug)]
pub struct Cluster<M> {
    cx: Context,
    ticker: Ticker,
    lifecycle: Lifecycle,
    dialer: Dialer,
    recovery: Recovery,

    /// Present from admission until the membership ends.
    raft: Option<RaftNode>,
    replica: Replica<M>,
    proposals: Proposals,
    monitor: LeaderMonitor,

    lease: MemberLease,
    read_lease: ReadLease,
    promise: VotePromise,
    announcements: Announcements,

    // Relevant only while this node is the leader.
    leader_lease: LeaderLease,
    readers: ReadLeaseTable,
    detector: FailureDetector,
    reconcile: ReconcileSchedule,
}

impl<M: StateMachine> Cluster<M> {
    /// Creates an idle node. [`Input::Start`] starts it.
    pub fn new(config: Config, machine: M) -> Self {
        Self {
            lease: MemberLease::new(&config),
            lifecycle: Lifecycle::new(&config),
            cx: Context::new(config),
            ticker: Ticker::default(),
            dialer: Dialer::default(),
            recovery: Recovery::default(),
            raft: None,
            replica: Replica::new(machine),
            proposals: Proposals::default(),
            monitor: LeaderMonitor::default(),
            read_lease: ReadLease::default(),
            promise: VotePromise::default(),
            announcements: Announcements::default(),
            leader_lease: LeaderLease::default(),
            readers: ReadLeaseTable::default(),
            detector: FailureDetector::default(),
            reconcile: ReconcileSchedule::default(),
        }
    }

    /// Processes one input and returns the effects to perform, in order.
    pub fn handle(&mut self, now: Nanos, input: Input) -> Vec<Effect> {
        self.cx.set_now(now);
        // After the end, proposals still need their error reply, and the node may wait for its peers to stop.
        if self.lifecycle.has_ended() && !matches!(input, Input::Propose { .. } | Input::Down { .. }) {
            return Vec::new();
        }
        // Any input may be the first after a stall, and any input can lead to a member being declared dead.
        if self.ticker.poll_stall(&self.cx) {
            self.detector.on_local_stall(&self.cx);
        }
        let result = self.dispatch(input).and_then(|next| self.transition(next)).and_then(|()| self.drive());
        if let Err(error) = result {
            tracing::error!(node = %self.cx.id(), "{error}");
            self.end(Lifecycle::expulsion(&error.to_string()));
        }
        self.lifecycle.report_standing(&mut self.cx, &self.lease);
        self.cx.take_effects()
    }

    fn dispatch(&mut self, input: Input) -> Result<Option<Transition>, FatalError> {
        let Self { cx, lifecycle, dialer, raft, replica, proposals, lease, .. } = self;
        match input {
            Input::Start { cluster } => {
                self.ticker.start(cx);
                let next = lifecycle.start_joining(cx, cluster);
                if let Some(joiner) = lifecycle.joiner() {
                    dialer.dial_seeds(cx, joiner);
                }
                return Ok(next);
            }
            Input::Tick => return self.on_tick(),
            Input::Message { from, message } => return self.on_message(from, message),
            Input::Up { peer } => {
                cx.on_connected(peer);
                self.recovery.announce(cx, peer);
                lease.on_connected(cx.now());
                if let Some(joiner) = lifecycle.joiner() {
                    joiner.on_connected(cx, peer);
                }
            }
            Input::Down { peer } => {
                cx.on_disconnected(peer);
                if let Some(joiner) = lifecycle.joiner() {
                    joiner.on_disconnected(cx, peer);
                }
                if let Some(raft) = raft {
                    replica.on_unreachable(raft, peer)?;
                }
            }
            Input::SendFailed { peer } => {
                if let Some(raft) = raft {
                    replica.on_send_failed(raft, peer)?;
                }
            }
            Input::ConnectFailed { address, reason } => {
                return Ok(lifecycle
                    .joiner()
                    .and_then(|joiner| joiner.on_connect_failed(cx, address, reason)));
            }
            Input::Propose { token, command, timeout } => {
                proposals.submit(cx, Origin::Caller(token), Command::Machine(command), timeout);
            }
            Input::RequestReadLease => {
                if let Some(leader) = raft.as_ref().and_then(RaftNode::leader) {
                    self.read_lease.request(cx, leader);
                }
            }
            Input::Announce { free, load, spill } => lease.set_load(free, load, spill),
            Input::MessageLoss { departures_seen } => {
                proposals.report_message_loss(cx, replica.view(), departures_seen);
            }
            Input::Ready { first } => proposals.submit_once(cx, Origin::Ready, Command::Ready { first }),
            Input::Describe { memory, is_persistent } => {
                proposals.submit_once(cx, Origin::Describe, Command::Describe { memory, is_persistent })
            }
            Input::SetPhase { phase, newest } => {
                proposals.submit_once(cx, Origin::Phase(phase), Command::SetPhase { phase, newest });
            }
            Input::KeepConnected { peer } => {
                if let Some(raft) = raft
                    && dialer.pin(replica.view(), peer)
                {
                    dialer.dial_members(cx, raft, replica.view(), lease);
                }
            }
            Input::Leave { handed_over_at } => {
                return Ok(lifecycle.leave(cx, replica.view(), lease, proposals, handed_over_at));
            }
            Input::Recover { cluster } => self.recovery.start(cx.now(), cluster),
            Input::TimeOut { member } => {
                if raft.as_ref().is_some_and(RaftNode::is_leader) {
                    self.detector.force_timeout(member);
                    self.reconcile.request();
                }
            }
            Input::Abandon { why } => return Ok(lifecycle.abandon(&why)),
        }
        Ok(None)
    }

    fn on_tick(&mut self) -> Result<Option<Transition>, FatalError> {
        let cx = &mut self.cx;
        if !self.ticker.tick(cx) {
            return Ok(None);
        }
        if let Some(raft) = &mut self.raft {
            raft.tick(self.promise.is_active(cx.now()))?;
            self.reconcile.request();
            self.replica.tick(cx, raft);
        }
        let raft = self.raft.as_ref();
        let view = self.replica.view();
        self.proposals.expire(cx, |cx| match self.monitor.quorum(cx.now(), cx, raft, view) {
            Quorum::Reached => None,
            Quorum::Lost { detail, .. } => Some(detail),
        });
        self.proposals.retry_message_loss(cx, view);
        self.lease.set_unreachable(cx.now(), self.dialer.unreachable(cx, view));
        if self.dialer.poll_round(cx) {
            if let Some(raft) = raft {
                self.dialer.dial_members(cx, raft, view, &self.lease);
            } else if let Some(joiner) = self.lifecycle.joiner() {
                self.dialer.dial_seeds(cx, joiner);
            }
        }
        let next = self.lifecycle.tick(cx, &self.lease);
        Ok(next.or_else(|| self.recovery.tick(cx, raft?, view, &self.lease)))
    }

    /// Handles join and expulsion messages, and filters out those from other clusters and removed members.
    fn on_message(
        &mut self,
        from: NodeId,
        message: ClusterMessage,
    ) -> Result<Option<Transition>, FatalError> {
        let ClusterMessage { cluster, payload } = message;
        let cx = &mut self.cx;
        let raft = self.raft.as_ref();
        let state = self.replica.state();
        match payload {
            Payload::Inquiry(inquiry) => return Ok(self.on_inquiry(from, &inquiry)),
            Payload::Answer(answer) => {
                return Ok(self.lifecycle.joiner().and_then(|joiner| joiner.on_answer(cx, from, answer)));
            }
            Payload::Join(request) => {
                membership::on_join_request(cx, raft, state, &mut self.proposals, from, cluster, request);
            }
            Payload::JoinReply(reply) => {
                let joiner = self.lifecycle.joiner();
                return Ok(joiner.and_then(|joiner| joiner.on_reply(cx, cluster, reply)));
            }
            _ if raft.is_none() => {}
            Payload::Renew(_) if cluster != cx.cluster() => self.recovery.announce(cx, from),
            _ if cluster != cx.cluster() => {}
            // A recovery also fences an old cluster that has since removed the survivors.
            Payload::Recovery(message)
                if matches!(message, RecoveryMessage::Recovered(_)) || !state.was_removed(from) =>
            {
                let Some(raft) = raft else { return Ok(None) };
                return Ok(self.recovery.on_message(cx, raft, state.view(), &self.lease, from, message));
            }
            Payload::Expelled { epoch } if epoch < state.view().epoch => {}
            // Peers send this only after applying the removal, so any sender can be trusted.
            Payload::Expelled { epoch } => {
                tracing::info!(peer = %from, %epoch, "peer reports that this node was removed");
                return Ok(Some(Transition::End(self.lifecycle.removal_outcome(cx.now()))));
            }
            _ if state.was_removed(from) => cx.send(from, Payload::Expelled { epoch: state.view().epoch }),
            payload => self.on_member_message(from, payload)?,
        }
        Ok(None)
    }

    /// Tells a starting node whether this one is in a cluster, unless the inquiry shows that it no longer is.
    fn on_inquiry(&mut self, from: NodeId, inquiry: &Inquiry) -> Option<Transition> {
        let affiliation = match self.lifecycle.joiner() {
            Some(joiner) => joiner.on_inquiry(inquiry),
            None => {
                let view = self.replica.view();
                let quorum = self.monitor.quorum(self.cx.now(), &self.cx, self.raft.as_ref(), view);
                if membership::has_missed_end(&self.cx, view, &quorum, inquiry) {
                    let reason = "the other members saved the files and shut down while it was cut off";
                    return Some(Transition::End(Lifecycle::expulsion(reason)));
                }
                membership::member_affiliation(&self.cx, view, &quorum, self.applied(), from, inquiry)
            }
        };
        let address = self.cx.config().address.clone();
        self.cx.send(from, Payload::Answer(Answer { round: inquiry.round, address, affiliation }));
        None
    }

    fn on_member_message(&mut self, from: NodeId, payload: Payload) -> Result<(), FatalError> {
        let Self { cx, replica, announcements, leader_lease, readers, detector, .. } = self;
        let Some(raft) = &mut self.raft else { return Ok(()) };
        let view = replica.view();
        if raft.is_leader() && view.contains(from) {
            detector.on_message(cx.now(), from);
        }
        match payload {
            Payload::Raft(message) => {
                if self.promise.admit(cx.now(), &message) {
                    replica.on_raft_message(cx, raft, from, *message)?;
                }
            }
            Payload::SnapshotChunk { offset, bytes } => {
                self.lifecycle.on_snapshot_progress(cx);
                replica.on_snapshot_chunk(cx, from, offset, &bytes);
            }
            Payload::SnapshotAck { bytes } => replica.on_snapshot_ack(cx, from, bytes),
            Payload::Propose { entry } => {
                replication::append_forwarded(cx, raft, view, readers, from, entry)?;
            }
            Payload::Renew(request) => {
                GrantHandler { raft, view, leader_lease, detector, announcements }
                    .on_renew(cx, from, request);
            }
            Payload::Granted(grant) => self.lease.on_grant(cx, view, announcements, grant),
            Payload::NotLeader { leader } => match leader
                .filter(|leader| leader.id != cx.id() && !replica.state().was_removed(leader.id))
            {
                Some(leader) if cx.is_connected(leader.id) => self.lease.on_redirect(cx, leader.id),
                Some(leader) => self.dialer.add_contact(view, leader),
                None => {}
            },
            Payload::Confirm { term, sent_at } => self.promise.on_confirm(cx, raft, from, term, sent_at),
            Payload::ConfirmAck { term, sent_at } => {
                leader_lease.on_ack(cx, raft, from, term, sent_at);
                self.reconcile.on_confirm_ack();
            }
            Payload::ReadLeaseRequest { sent_at } => {
                readers.on_request(cx, raft, view, leader_lease, from, sent_at);
            }
            Payload::ReadLeaseGrant { sent_at, index, duration_ns } => {
                self.read_lease.on_grant(sent_at, index, duration_ns);
            }
            Payload::ReadLeaseRevoke => self.read_lease.on_revoke(cx, from),
            Payload::ReadLeaseRevokeAck => readers.on_revoke_ack(from),
            Payload::Inquiry(_)
            | Payload::Answer(_)
            | Payload::Join(_)
            | Payload::JoinReply(_)
            | Payload::Expelled { .. }
            | Payload::Recovery(_) => {}
        }
        Ok(())
    }

    fn transition(&mut self, next: Option<Transition>) -> Result<(), FatalError> {
        match next {
            Some(Transition::Bootstrap { cluster }) => {
                self.raft = Some(self.replica.bootstrap(self.cx.config(), cluster)?);
                self.on_admitted(cluster, 1);
                self.publish_views(vec![Arc::clone(self.view())]);
            }
            Some(Transition::Join { cluster, number, contacts }) => {
                self.raft = Some(self.replica.join(self.cx.config(), cluster)?);
                self.dialer.set_contacts(contacts);
                self.on_admitted(cluster, number);
            }
            Some(Transition::Recover(plan)) => self.lead_recovery(&plan)?,
            Some(Transition::End(end)) => self.end(end),
            None => {}
        }
        Ok(())
    }

    /// Removes the missing members and takes over as the only voter. Every step is an ordinary log entry, so
    /// the other survivors just follow the log.
    fn lead_recovery(&mut self, plan: &RecoveryPlan) -> Result<(), FatalError> {
        self.raft.as_mut().map_or(Ok(()), RaftNode::force_new_term)?;
        self.advance()?;
        let Some(raft) = &mut self.raft else { return Ok(()) };
        let proposer = self.cx.id();
        let view = self.replica.view();
        self.recovery.adopt(&mut self.cx, view, plan.clone());
        raft.force_sole_voter(proposer)?;
        let missing = view.members().filter(|member| !plan.includes(member.id));
        let removals = missing.map(|member| Command::Remove { id: member.id, cause: Cause::Dead });
        let recover = Command::Recover { cluster: plan.cluster, committed: plan.committed };
        for command in std::iter::once(recover).chain(removals) {
            let entry = Entry { proposer, sequence: 0, low_watermark: 0, command };
            raft.force_command(entry.encode().map_err(|error| FatalError(error.to_string()))?)?;
        }
        self.advance()?;
        self.raft.as_mut().map_or(Ok(()), RaftNode::campaign)
    }

    fn on_admitted(&mut self, cluster: u64, number: u32) {
        self.lifecycle.on_admitted();
        self.proposals.open();
        self.cx.set_cluster(cluster);
        self.cx.emit(Effect::Joined { cluster, number });
    }

    fn end(&mut self, end: Termination) {
        if !self.lifecycle.has_ended() {
            self.raft = None;
            self.proposals.close(&mut self.cx);
            self.lease.release(&mut self.cx);
            self.lifecycle.end(&mut self.cx, end);
        }
    }

    /// Runs the work that follows every input. Each `advance` may apply this node's removal and drop `raft`.
    fn drive(&mut self) -> Result<(), FatalError> {
        self.advance()?;
        self.check_leader_change()?;
        let Self { cx, leader_lease, readers, detector, reconcile: schedule, .. } = self;
        let Some(raft) = &mut self.raft else { return Ok(()) };
        if raft.is_leader() {
            let view = self.replica.view();
            leader_lease.renew(cx, raft, &mut self.promise);
            detector.resolve_partitions(cx, view);
            ReconcileHandler { cx, raft, view, schedule, detector, leader_lease, readers }.run()?;
        }
        self.lease.renew(cx, raft, leader_lease, &mut self.announcements);
        readers.flush(cx.now(), raft)?;
        self.proposals.flush(cx, raft, readers)?;
        self.advance()?;
        if let Some(raft) = &mut self.raft {
            raft.compact();
            if self.replica.maybe_snapshot(raft)? {
                self.advance()?;
            }
        }
        if let Some(raft) = &self.raft {
            self.monitor.update_quorum(self.cx.now(), raft, &self.lease, &self.leader_lease);
        }
        Ok(())
    }

    /// Processes Raft's output and publishes any resulting views.
    fn advance(&mut self) -> Result<(), FatalError> {
        let Some(raft) = &mut self.raft else { return Ok(()) };
        let was_changing = raft.has_pending_change();
        let views = self.replica.advance(&mut self.cx, raft, &mut self.proposals)?;
        // Take the next step without waiting for a tick. Joint consensus, above all, must be brief: if either
        // set has a single voter, its death loses the quorum.
        if was_changing && !raft.has_pending_change() {
            self.reconcile.request();
        }
        self.publish_views(views);
        Ok(())
    }

    /// Emits every new view, including superseded ones: the upper layers must observe each departure.
    fn publish_views(&mut self, views: Vec<Arc<View>>) {
        if !self.replica.poll_new_epoch() {
            return;
        }
        let view = self.replica.view();
        self.reconcile.request();
        for removed in self.detector.on_view(&self.cx, view) {
            self.announcements.remove(removed);
        }
        self.dialer.forget_removed(self.replica.state());
        for view in views.iter() {
            self.lifecycle.on_view(&self.cx, view);
        }
        for view in views {
            self.cx.emit(Effect::View(view));
        }
        if !view.contains(self.cx.id()) {
            self.end(self.lifecycle.removal_outcome(self.cx.now()));
        }
    }

    fn check_leader_change(&mut self) -> Result<(), FatalError> {
        let Some(raft) = &self.raft else { return Ok(()) };
        if !self.monitor.poll_change(raft) {
            return Ok(());
        }
        self.leader_lease.set_term(raft.term());
        self.proposals.on_leader_change();
        self.lease.on_leader_change(self.cx.now());
        if raft.is_leader() {
            tracing::info!(node = %self.cx.id(), term = raft.term(), "elected leader");
            self.detector = FailureDetector::for_new_leader(&self.cx, self.replica.view());
            self.announcements.start_term(raft.term());
            self.reconcile.request();
        }
        self.advance()
    }

    pub fn standing(&self, now: Nanos) -> Standing {
        self.lifecycle.standing(now, &self.lease)
    }

    /// Says what the node is waiting for, if it has not been admitted yet.
    pub fn waiting_for(&self) -> Option<String> {
        self.lifecycle.waiting_for(&self.cx)
    }

    pub fn recovery(&self) -> RecoveryState {
        if self.lifecycle.has_ended() { RecoveryState::Idle } else { self.recovery.state().clone() }
    }

    /// Returns the addresses through which the next incarnation can rejoin.
    pub fn rejoin_addresses(&self) -> Vec<String> {
        let peers = self.view().members().filter(|member| member.id != self.cx.id());
        self.recovery.successors().chain(peers.map(|member| &member.address)).cloned().collect()
    }

    /// Returns the latest applied view.
    pub fn view(&self) -> &Arc<View> {
        self.replica.view()
    }

    /// Returns the local replica of the upper layers' state machine.
    pub fn machine(&self) -> &M {
        self.replica.machine()
    }

    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.cx.is_connected(peer)
    }

    /// Returns the last known leader.
    pub fn leader(&self) -> Option<NodeId> {
        self.raft.as_ref().and_then(RaftNode::leader)
    }

    /// Returns the current term if this node considers itself the leader.
    pub fn leader_term(&self) -> Option<u64> {
        self.raft.as_ref().filter(|raft| raft.is_leader()).map(RaftNode::term)
    }

    /// Returns whether this node is the leader and no successor can have been elected.
    pub fn has_leader_lease(&self, now: Nanos) -> bool {
        self.leader_term().is_some_and(|term| self.leader_lease.is_valid(now, term))
    }

    /// Returns the index of the last applied log entry.
    pub fn applied(&self) -> u64 {
        self.raft.as_ref().map_or(0, RaftNode::applied)
    }

    /// Returns the local time until which reads from the local replica are linearizable, or zero. See "Leader
    /// reads" and "Follower reads" in `LEASES.md`.
    pub fn local_reads_until(&self) -> Nanos {
        let quiescent = || self.proposals.is_quiescent(self.cx.id(), self.replica.state());
        match &self.raft {
            Some(raft) if raft.is_ready_leader() => self.leader_lease.until(raft.term()),
            Some(raft) if !raft.is_leader() && quiescent() => self.read_lease.until(raft.applied()),
            _ => Nanos::ZERO,
        }
    }

    pub fn status(&self, now: Nanos) -> Status {
        let raft = self.raft.as_ref();
        let view = self.view();
        let target =
            membership::voter_count(view.contributors().filter(|m| !m.leaving).count(), view.voters_max);
        let changing = |raft: &RaftNode| raft.is_joint() || (raft.is_leader() && raft.has_pending_change());
        Status {
            id: self.cx.id(),
            standing: self.standing(now),
            view: Arc::clone(view),
            leader: self.leader(),
            term: raft.map_or(0, RaftNode::term),
            applied: self.applied(),
            voters: raft.into_iter().flat_map(RaftNode::voters).collect(),
            voters_outgoing: raft.into_iter().flat_map(RaftNode::outgoing_voters).collect(),
            voters_changing: raft.is_some_and(|raft| raft.is_leader() && changing(raft)),
            voters_settled: raft.is_some_and(|raft| !changing(raft) && raft.voters().count() == target),
            failures_tolerated: raft.map_or(0, |raft| status::failures_tolerated(&self.cx, raft)),
            lease_left: self.lease.until().since(now),
            quorum: self.monitor.quorum(now, &self.cx, raft, view),
            announcements: view.members().filter_map(|member| self.announcements.get(member.id)).collect(),
        }
    }
}

#[cfg(test)]
mod tests;
