//! The per-node state of the futex protocol, and the dispatch of inputs and messages to its handlers.

use std::collections::{BTreeMap, BTreeSet};

use super::delivery::{ReleasedRound, Unacked};
use super::departures::Pause;
use super::ids::{Key, Party, RoundId, Token};
use super::input::{Input, WaitError};
use super::limits::PARTIES_MAX;
use super::message::{Body, QueueOp};
use super::participants::Participants;
use super::pending::{Pending, Phase};
use super::queue::Queue;
use super::recovery::Recovery;
use super::tree::Trees;
use crate::peers::MemberNo;
use crate::sync::common::{self, Protocol, Violation, mutant};

pub(super) type Context = common::Context<FutexProtocol>;

#[derive(Debug, Default)]
pub struct FutexProtocol {
    // Client state.
    pub(super) pending: BTreeMap<Token, Pending>,
    /// The ID of the latest value check.
    pub(super) checks: u64,
    /// Rounds that were released locally but may not have reached all other nodes.
    pub(super) released: BTreeMap<RoundId, ReleasedRound>,
    /// The parties received so far for each multi-part `Release`.
    pub(super) partial_releases: BTreeMap<RoundId, Vec<Party>>,
    pub(super) participants: Participants,
    pub(super) trees: Trees,

    // Queue owner state.
    pub(super) queues: BTreeMap<Key, Queue>,
    /// The counter that numbers tickets, rounds and decisions.
    sequence: u64,
    pub(super) unacked: BTreeMap<u64, Unacked>,
    pub(super) pauses: BTreeMap<Key, Pause>,
    /// The nodes that have arrived at a barrier in this epoch. A new member may not be in the local view yet.
    pub(super) barrier_clients: BTreeSet<MemberNo>,
    /// Set from an epoch change until all members have reported.
    pub(super) recovery: Option<Box<Recovery>>,
}

impl FutexProtocol {
    pub(super) fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }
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
        self.send_reports(cx);
    }

    fn on_input(&mut self, cx: &mut Context, input: Input) {
        match input {
            Input::Wait { word, token } => {
                self.start_wait(cx, Pending::new(Key::Word(word), Phase::Enqueuing), token)
            }
            Input::Notify { word, count, token } => self.notify(cx, Key::Word(word), count, token),
            Input::Arrive { name, parties, process, token } => {
                self.arrive(cx, Key::Barrier(name), parties, process, token)
            }
            Input::Leave { process, token } => self.leave(cx, process, token),
            Input::Died { process } => self.on_process_died(cx, process),
            Input::Checked { token, check, result } => self.on_checked(cx, token, check, result),
            Input::Cancel { token, reason } => self.cancel(cx, token, reason),
        }
    }

    fn on_message(&mut self, cx: &mut Context, from: MemberNo, body: Body) {
        match body {
            Body::Request { key, op } => self.on_request(cx, from, key, op),
            Body::Enqueued { token, ticket } => self.on_enqueued(cx, from, token, ticket),
            Body::SleepAck { token } => self.on_sleep_ack(cx, from, token),
            Body::Dequeued { token, reason } => self.on_dequeued(cx, from, token, reason),
            Body::Wake { tokens, cause, ack } => self.on_wake(cx, from, &tokens, cause, ack),
            Body::Release { key, round, leader, parties, broken, plants_tree, ack, last } => {
                let id = RoundId { key, round };
                let received = self.partial_releases.entry(id).or_default();
                received.extend(parties);
                if received.len() > PARTIES_MAX as usize {
                    self.partial_releases.remove(&id);
                    cx.report_violation(from, Violation::Oversized);
                } else if last {
                    let parties = self.partial_releases.remove(&id).unwrap_or_default();
                    // The owner has planted the root already.
                    if plants_tree && from != cx.me() {
                        self.plant(cx, id, from, leader.node, &parties);
                    }
                    self.on_release(cx, from, id, ReleasedRound { leader, parties, broken }, ack);
                }
            }
            Body::Ack { decision } => self.on_ack(cx, from, decision),
            Body::NotifyReply { token, woken, acked } => self.on_notify_reply(cx, from, token, woken, acked),
            Body::NotifyAcked { token } => self.on_notify_acked(token),
            Body::ReleaseAcked { key, round } => {
                let id = RoundId { key, round };
                self.released.remove(&id);
                self.start_branch(cx, id);
            }
            Body::Report { waiting, released, last } => self.on_report(cx, from, waiting, released, last),
            Body::Peers { key, participants } => self.participants.add_queued_peers(key, participants),
            Body::Departed { key, participant, died, ack } => {
                self.on_departed(cx, key, participant, died);
                cx.send(from, Body::Ack { decision: ack });
            }
            Body::DepartAcked { participant } => self.on_depart_acked(cx, participant),
            Body::Tree { key, round, op } => self.on_tree_message(cx, from, RoundId { key, round }, op),
            Body::Held { waiter } => self.on_held(cx, from, waiter),
        }
    }

    fn on_new_epoch(&mut self, cx: &mut Context) {
        self.start_recovery(cx);
    }

    fn accepts_stale_messages(cx: &Context) -> bool {
        mutant!(cx, AcceptOldEpoch)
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
}
