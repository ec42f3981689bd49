//! The parts of the futex protocol on one node, and the dispatch of inputs and messages to them.

use super::client::Requests;
use super::combining::{Dissolution, Trees};
use super::delivery::ReleasedRound;
use super::ids::{BarrierName, Key, RoundId, Token};
use super::input::{Input, WaitError};
use super::limits::PARTIES_MAX;
use super::message::{Body, QueueOp, ReleaseReport, TreeOp, WaiterReport};
use super::owner::QueueOwner;
use super::participants::Participants;
use super::pending::{Pending, Phase};
use super::queue::Queue;
use super::recovery::{Recovery, send_reports};
use super::releases::Releases;
use super::tree::TreeStatus;
use crate::peers::MemberNo;
use crate::procedure::mutant;
use crate::sync::common::{self, Protocol, Violation};

pub(super) type Context = common::Context<FutexProtocol>;

/// One node's protocol state. Each part calls only those that are listed before it.
#[derive(Debug, Default)]
pub struct FutexProtocol {
    requests: Requests,
    participants: Participants,
    releases: Releases,
    trees: Trees,
    owner: QueueOwner,
    /// Set from an epoch change until all members have reported.
    recovery: Option<Box<Recovery>>,
}

impl Protocol for FutexProtocol {
    type Input = Input;
    type Body = Body;
    type Reply = u32;
    type Error = WaitError;
    /// The ID of a value check. The driver must start a coherent read of the futex word and report the result
    /// in [`Input::Checked`].
    type Upcall = u64;
    #[cfg(feature = "mutations")]
    type Mutation = super::Mutation;

    fn on_start(&mut self, cx: &mut Context) {
        send_reports(cx, &self.requests, &self.releases, &self.trees);
    }

    fn on_input(&mut self, cx: &mut Context, input: Input) {
        let Self { requests, participants, trees, .. } = self;
        match input {
            Input::Wait { word, token } => {
                requests.start_wait(cx, Pending::new(Key::Word(word), Phase::Enqueuing), token)
            }
            Input::Notify { word, count, token } => requests.notify(cx, Key::Word(word), count, token),
            Input::Gather { name, token } => trees.gather(cx, Key::Barrier(name), token),
            Input::Arrive { name, parties, process, token } => {
                self.arrive(cx, Key::Barrier(name), parties, process, token)
            }
            Input::Leave { process, token } => participants.leave(cx, requests, process, token),
            Input::Died { process } => participants.on_process_died(cx, requests, process),
            Input::Checked { token, check, result } => requests.on_checked(cx, token, check, result),
            Input::Cancel { token, reason } => match requests.get(token) {
                Some(_) => requests.cancel(cx, token, reason),
                None => {
                    trees.cancel_gathering(cx, token);
                    participants.cancel_leave(cx, token, reason);
                }
            },
        }
    }

    fn on_message(&mut self, cx: &mut Context, from: MemberNo, body: Body) {
        let Self { requests, participants, releases, trees, owner, .. } = self;
        match body {
            Body::Request { key, op } => self.on_request(cx, from, key, op),
            Body::Enqueued { token, ticket } => requests.on_enqueued(cx, from, token, ticket),
            Body::SleepAck { token } => requests.on_sleep_ack(cx, from, token),
            Body::Dequeued { token, reason } => {
                let arrival = requests.get(token).copied().filter(|pending| !pending.is_futex());
                requests.on_dequeued(cx, from, token, reason);
                if let Some(arrival) = arrival {
                    participants.on_arrival_failed(requests, arrival.key);
                }
            }
            Body::Wake { tokens, cause, ack } => requests.on_wake(cx, from, &tokens, cause, ack),
            Body::Release { key, round, leader, parties, broken, plants_tree, ack, last } => {
                let id = RoundId { key, round };
                let Some(parties) = releases.assemble(cx, from, id, parties, last) else { return };
                // The owner has planted the root already.
                if plants_tree && from != cx.me() {
                    trees.plant(cx, id, from, leader.node, &parties);
                }
                releases.release(cx, requests, participants, id, ReleasedRound { leader, parties, broken });
                cx.ack(from, ack);
            }
            Body::Ack { decision } => owner.on_ack(cx, trees, from, decision),
            Body::NotifyReply { token, woken, acked } => {
                requests.on_notify_reply(cx, from, token, woken, acked)
            }
            Body::NotifyAcked { token } => requests.on_notify_acked(token),
            Body::ReleaseAcked { key, round } => {
                let id = RoundId { key, round };
                releases.forget(id);
                trees.start_branch(cx, requests, participants, id);
            }
            Body::Report { waiting, released, last } => self.on_report(cx, from, waiting, released, last),
            Body::Peers { key, participants: peers } => participants.add_queued_peers(key, peers),
            Body::Departed { key, participant, died, ack } => {
                participants.on_departed(cx, requests, key, participant, died);
                cx.send(from, Body::Ack { decision: ack });
            }
            Body::DepartAcked { participant } => participants.on_depart_acked(cx, participant),
            Body::Tree { key, round, op } => self.on_tree_message(cx, from, RoundId { key, round }, op),
            Body::Held { waiter } => owner.on_held(cx, from, waiter),
        }
    }

    fn on_new_epoch(&mut self, cx: &mut Context) {
        self.owner.on_new_epoch(cx);
        self.trees.stop_all(cx);
        self.releases.on_new_epoch(cx);
        self.recovery = Some(Box::new(Recovery::new(cx)));
        self.requests.finish_dequeuing(cx);
        // Departures precede the reports, so that the owner knows them all when its recovery ends.
        self.participants.on_new_epoch(cx, &mut self.requests);
        send_reports(cx, &self.requests, &self.releases, &self.trees);
        self.requests.resend_pending(cx);
        if mutant!(cx, ServeBeforeReports) {
            self.recovery = None;
        }
    }

    fn accepts_stale_messages(cx: &Context) -> bool {
        mutant!(cx, AcceptOldEpoch)
    }
}

impl FutexProtocol {
    fn arrive(&mut self, cx: &mut Context, key: Key, parties: u32, process: Option<u64>, token: Token) {
        if parties == 0 || parties > PARTIES_MAX {
            return cx.complete(token, Err(WaitError::InvalidParties));
        }
        let mut participant = None;
        if let Some(process) = process {
            match self.participants.participate(cx, &self.requests, process, key, token) {
                Ok(joined) => participant = Some(joined),
                Err(reason) => return self.requests.refuse(cx, key, parties, token, reason),
            }
        }
        let pending = Pending { parties, process, participant, ..Pending::new(key, Phase::Enqueuing) };
        if !self.trees.combine(cx, &mut self.requests, &mut self.participants, pending, token) {
            self.requests.start_wait(cx, pending, token);
        }
    }

    fn on_request(&mut self, cx: &mut Context, from: MemberNo, key: Key, op: QueueOp) {
        if cx.queue_owner(&key) != cx.me() {
            return cx.report_violation(from, Violation::Misrouted);
        }
        match &mut self.recovery {
            Some(recovery) => recovery.defer(from, key, op),
            None => self.owner.execute(cx, &mut self.trees, from, key, op),
        }
    }

    fn on_report(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        waiting: Vec<WaiterReport>,
        released: Vec<ReleaseReport>,
        last: bool,
    ) {
        let owned = |key: &Key| cx.queue_owner(key) == cx.me();
        if !waiting.iter().all(|report| owned(&report.key))
            || !released.iter().all(|report| owned(&report.key))
        {
            return cx.report_violation(from, Violation::Misrouted);
        }
        let Some(recovery) = &mut self.recovery else { return };
        recovery.add_report(from, waiting, released, last);
        if let Some(recovery) = self.recovery.take_if(|recovery| recovery.has_all_reports()) {
            recovery.finish(cx, &mut self.owner, &mut self.trees);
        }
    }

    fn on_tree_message(&mut self, cx: &mut Context, from: MemberNo, id: RoundId, op: TreeOp) {
        let Self { requests, participants, trees, recovery, .. } = self;
        match op {
            TreeOp::Arrived | TreeOp::Released | TreeOp::Gathered | TreeOp::Proceed => {
                trees.on_neighbour(cx, requests, participants, from, id, op)
            }
            TreeOp::Report { passed } => {
                if cx.queue_owner(&id.key) != cx.me() {
                    cx.report_violation(from, Violation::Misrouted);
                } else if let Some(recovery) = recovery {
                    recovery.add_tree_report(from, id, passed);
                }
            }
            TreeOp::Dissolve { passed, ack } => {
                trees.on_dissolve(cx, requests, participants, id, Dissolution { owner: from, passed, ack });
            }
            TreeOp::Forget => trees.remove(id),
        }
    }
}

/// Read-only access for the driver and the simulator.
impl FutexProtocol {
    /// Returns the pending requests on the words of a file.
    pub(super) fn requests_on(&self, inode: u64) -> impl Iterator<Item = Token> {
        let is_in_file = move |key| matches!(key, Key::Word(word) if word.inode == inode);
        self.requests.iter().filter(move |(_, pending)| is_in_file(pending.key)).map(|(token, _)| token)
    }

    /// Returns the trees that this node is part of, including those that are being dissolved.
    pub fn trees(&self) -> impl Iterator<Item = TreeStatus> {
        self.trees.iter().map(|(id, branch)| TreeStatus {
            key: id.key,
            planted: id.round,
            passed: branch.passed,
            held: branch.held().to_vec(),
            is_inner: branch.position.parent.is_some() && !branch.position.children.is_empty(),
        })
    }

    /// Returns the wait queues that this node owns.
    pub fn queues(&self) -> impl Iterator<Item = (&Key, &Queue)> {
        self.owner.queues()
    }

    /// Returns the local waiters that have received `SleepAck`.
    pub fn asleep(&self) -> impl Iterator<Item = (Key, Token)> {
        self.requests
            .iter()
            .filter(|(_, pending)| pending.asleep)
            .map(|(token, pending)| (pending.key, token))
    }

    /// Counts the pending local requests, including completed notifications that still await `NotifyAcked`.
    pub fn requests(&self) -> usize {
        self.requests.iter().count()
    }

    /// Returns whether no recovery, barrier release, participant or ack is left. Idle trees may remain.
    pub fn is_quiescent(&self) -> bool {
        self.recovery.is_none()
            && self.releases.is_empty()
            && self.owner.is_quiescent()
            && self.participants.is_empty()
            && !self.trees.is_busy()
    }

    pub(super) fn tree_links(&self) -> usize {
        self.trees.links()
    }

    pub(super) fn expected_arrivals(&self) -> Vec<(u64, BarrierName)> {
        self.participants.expected_arrivals(&self.requests)
    }
}

impl Context {
    pub(super) fn queue_owner(&self, key: &Key) -> MemberNo {
        self.member_for(key.hash())
    }

    /// Sends an operation to the owner of the queue.
    pub(super) fn submit(&mut self, key: Key, op: QueueOp) {
        self.send(self.queue_owner(&key), Body::Request { key, op });
    }

    /// Acknowledges a decision, if the owner has asked for that.
    pub(super) fn ack(&mut self, queue_owner: MemberNo, ack: Option<u64>) {
        if let Some(decision) = ack {
            self.send(queue_owner, Body::Ack { decision });
        }
    }
}
