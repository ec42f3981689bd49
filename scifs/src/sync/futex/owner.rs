//! The wait-queue owner role: enqueues waiters and decides which of them to wake.

use std::collections::{BTreeMap, BTreeSet};

use super::combining::Trees;
use super::delivery::{Decisions, ReleasedRound};
use super::ids::{Key, Round, RoundId, Ticket, WaiterId};
use super::input::WaitError;
use super::limits::{LIST_ITEMS_MAX, WAITERS_MAX};
use super::message::{Body, QueueOp, WaiterReport, WakeCause};
use super::pauses::Pauses;
use super::protocol::Context;
use super::queue::{Queue, SleepOutcome, WaiterState};
use super::tree::GroupHistory;
use crate::peers::MemberNo;
use crate::procedure::mutant;
use crate::sync::common::Violation;

/// The wait queues whose keys hash to this node.
#[derive(Debug, Default)]
pub(super) struct QueueOwner {
    queues: BTreeMap<Key, Queue>,
    decisions: Decisions,
    pauses: Pauses,
    groups: GroupHistory,
    /// The nodes that have arrived at a barrier in this epoch. A new member may not be in the local view yet.
    barrier_clients: BTreeSet<MemberNo>,
}

impl QueueOwner {
    pub(super) fn queues(&self) -> impl Iterator<Item = (&Key, &Queue)> {
        self.queues.iter()
    }

    pub(super) fn is_quiescent(&self) -> bool {
        self.decisions.are_all_acked() && self.pauses.is_empty()
    }

    /// Discards the queues. Recovery rebuilds them from the reports of the clients.
    pub(super) fn on_new_epoch(&mut self, cx: &Context) {
        if !mutant!(cx, KeepQueues) {
            self.queues.clear();
        }
        self.decisions.on_new_epoch();
        self.pauses = Pauses::default();
        self.barrier_clients.clear();
    }

    pub(super) fn execute(
        &mut self,
        cx: &mut Context,
        trees: &mut Trees,
        from: MemberNo,
        key: Key,
        op: QueueOp,
    ) {
        debug_assert_eq!(cx.queue_owner(&key), cx.me());
        match op {
            QueueOp::Enqueue { token, parties, participant } => {
                let waiter = WaiterReport {
                    key,
                    token,
                    parties,
                    participant,
                    ticket: None,
                    asleep: false,
                    cancelled: false,
                };
                self.enqueue(cx, trees, from, waiter);
            }
            QueueOp::Sleep { token } => self.sleep(cx, key, WaiterId { node: from, token }),
            QueueOp::Dequeue { token } => self.dequeue(cx, trees, key, WaiterId { node: from, token }),
            QueueOp::Notify { token, count, retry } => {
                self.on_notify(cx, key, WaiterId { node: from, token }, count, retry);
            }
            QueueOp::Sync { token } => cx.send(from, Body::Dequeued { token, reason: None }),
            QueueOp::Depart { participant, died } => {
                self.on_depart(cx, trees, key, WaiterId { node: from, token: participant }, died);
            }
        }
        self.remove_if_empty(key);
    }

    fn remove_if_empty(&mut self, key: Key) {
        if self.queues.get(&key).is_some_and(Queue::is_empty) {
            self.queues.remove(&key);
        }
    }

    /// Enqueues a waiter. During recovery, `ticket` and `asleep` restore its state from the previous epoch.
    pub(super) fn enqueue(
        &mut self,
        cx: &mut Context,
        trees: &mut Trees,
        node: MemberNo,
        waiter: WaiterReport,
    ) {
        let WaiterReport { key, token, parties, participant, ticket, asleep, cancelled } = waiter;
        if cancelled {
            return cx.send(node, Body::Dequeued { token, reason: None });
        }
        self.dissolve_tree_of(cx, trees, key);
        if self.pauses.defer(node, waiter) {
            return;
        }
        let id = WaiterId { node, token };
        let barrier = matches!(key, Key::Barrier(_));
        if barrier != (parties > 0) || self.queues.get(&key).is_some_and(|queue| queue.contains(id)) {
            return cx.report_violation(id.node, Violation::InvalidRequest);
        }
        let ticket =
            ticket.unwrap_or_else(|| Ticket { epoch: cx.epoch(), number: self.decisions.next_sequence() });
        let queue = self.queues.entry(key).or_default();
        if queue.len() >= WAITERS_MAX {
            return cx.send(node, Body::Dequeued { token, reason: Some(WaitError::TooManyWaiters) });
        }
        if !queue.is_empty() && queue.parties != parties {
            return cx.send(node, Body::Dequeued { token, reason: Some(WaitError::InvalidParties) });
        }
        queue.parties = parties;
        let was_mixed = queue.is_mixed();
        let checking = WaiterState::Checking { checks: 1, notified: false };
        queue.insert(ticket, id, if barrier || asleep { WaiterState::Asleep } else { checking });
        cx.send(node, Body::Enqueued { token, ticket });
        if !barrier {
            return;
        }
        queue.set_participant(id, participant);
        self.barrier_clients.insert(node);
        if queue.len() == parties as usize {
            self.release_barrier(cx, trees, key, id);
        } else {
            self.introduce(cx, key, id, was_mixed);
        }
    }

    fn sleep(&mut self, cx: &mut Context, key: Key, id: WaiterId) {
        let ignore_race = mutant!(cx, SleepThroughNotify);
        let Some(queue) = self.queues.get_mut(&key) else { return };
        let token = id.token;
        match queue.sleep(id, ignore_race) {
            SleepOutcome::Recheck(ticket) => cx.send(id.node, Body::Enqueued { token, ticket }),
            SleepOutcome::Dequeued => {
                cx.send(id.node, Body::Dequeued { token, reason: Some(WaitError::ValueChanged) })
            }
            SleepOutcome::Asleep => cx.send(id.node, Body::SleepAck { token }),
            SleepOutcome::Unknown => {}
        }
    }

    fn dequeue(&mut self, cx: &mut Context, trees: &mut Trees, key: Key, id: WaiterId) {
        // A waiter that a tree holds gets its reply when its node returns it.
        self.dissolve_tree_of(cx, trees, key);
        let was_queued = self.queues.get_mut(&key).is_some_and(|queue| queue.remove(id));
        // A missing waiter is in a tree, or has been woken and its `Wake` or `Release` is in flight.
        if was_queued || self.pauses.remove(key, id) {
            cx.send(id.node, Body::Dequeued { token: id.token, reason: None });
        }
    }

    fn on_notify(&mut self, cx: &mut Context, key: Key, notifier: WaiterId, count: u32, retry: bool) {
        let wake_checking = mutant!(cx, WakeWhileChecking);
        let retry = retry && !mutant!(cx, IgnoreRetryFlag);
        let mut woken = Vec::new();
        let mut cause = WakeCause::Notified;
        if let Some(queue) = self.queues.get_mut(&key) {
            if retry {
                // Nobody knows whom the first attempt has woken, so every waiter must check for itself.
                woken = queue.take_all();
                cause = WakeCause::Spurious;
            } else {
                woken = queue.wake(count, wake_checking);
            }
        }
        let number = u32::try_from(woken.len()).unwrap_or(u32::MAX).min(count);
        let acked = self.decisions.wake(cx, &woken, cause, notifier);
        cx.send(notifier.node, Body::NotifyReply { token: notifier.token, woken: number, acked });
    }

    /// Releases all parties that wait at a barrier. `leader` is the last one to arrive.
    fn release_barrier(&mut self, cx: &mut Context, trees: &mut Trees, key: Key, leader: WaiterId) {
        let Some(queue) = self.queues.remove(&key) else { return };
        let parties: Vec<_> = queue.parties().collect();
        let round = Round { epoch: cx.epoch(), number: self.decisions.next_sequence() };
        let nodes = super::ids::nodes(&parties);
        let id = RoundId { key, round };
        let plants_tree = self.groups.is_stable(key, &parties);
        if plants_tree {
            if let Some(oldest) = trees.surplus() {
                self.dissolve_tree_of(cx, trees, oldest);
            }
            trees.plant(cx, id, cx.me(), leader.node, &parties);
        }
        let released = ReleasedRound { leader, parties, broken: false };
        self.decisions.send_release(cx, id, &released, plants_tree, &nodes, &nodes);
    }

    /// Repeats a release of an earlier epoch. See [`Decisions::send_release`] for the sets of nodes.
    pub(super) fn repeat_release(
        &mut self,
        cx: &mut Context,
        id: RoundId,
        released: &ReleasedRound,
        nodes: &BTreeSet<MemberNo>,
        recording_nodes: &BTreeSet<MemberNo>,
    ) {
        self.decisions.send_release(cx, id, released, false, nodes, recording_nodes);
    }

    /// Tells the nodes in a queue which participants are in it, unless they all know each other from their
    /// last round. `newest` has just been inserted, and `was_mixed` describes the queue before that.
    fn introduce(&self, cx: &mut Context, key: Key, newest: WaiterId, was_mixed: bool) {
        let Some(queue) = self.queues.get(&key) else { return };
        if !queue.is_mixed() || mutant!(cx, SkipIntroductions) {
            return;
        }
        for node in queue.nodes() {
            // A node that has been told about the earlier waiters needs to learn only of the newest.
            let is_informed = was_mixed && queue.waiters_on(node).any(|waiter| waiter != newest);
            let peers: Vec<_> = if is_informed {
                queue.party(newest).participant_id().into_iter().collect()
            } else {
                queue.parties().filter_map(|party| party.participant_id()).collect()
            };
            for chunk in peers.chunks(LIST_ITEMS_MAX) {
                cx.send(node, Body::Peers { key, participants: chunk.to_vec() });
            }
        }
    }

    fn on_depart(
        &mut self,
        cx: &mut Context,
        trees: &mut Trees,
        key: Key,
        participant: WaiterId,
        died: bool,
    ) {
        self.dissolve_tree_of(cx, trees, key);
        let nodes = cx.members().chain(self.barrier_clients.iter().copied()).collect();
        if died && !mutant!(cx, AdmitDuringBreak) {
            self.pauses.begin(key);
        }
        self.decisions.send_departure(cx, key, participant, died, nodes);
    }

    /// Dissolves the tree of a barrier that this node owns, if it has one.
    fn dissolve_tree_of(&mut self, cx: &mut Context, trees: &mut Trees, key: Key) {
        if let Some((id, root)) = trees.stop(key) {
            self.dissolve(cx, id, root.passed, root.position.nodes.clone());
        }
    }

    /// Tells the nodes of a tree that it has ended after `passed` rounds. Until all have returned the
    /// arrivals that they hold, later ones must wait.
    pub(super) fn dissolve(&mut self, cx: &mut Context, id: RoundId, passed: u64, nodes: BTreeSet<MemberNo>) {
        self.pauses.begin(id.key);
        self.decisions.send_dissolution(cx, id, passed, nodes);
    }

    /// Takes over an arrival from a tree that is being dissolved.
    pub(super) fn on_held(&mut self, cx: &mut Context, from: MemberNo, waiter: WaiterReport) {
        if waiter.cancelled {
            return cx.send(from, Body::Dequeued { token: waiter.token, reason: None });
        }
        // It precedes the arrival that has ended the tree, so its party count is the one that applies.
        if !self.pauses.defer_first(from, waiter) {
            cx.report_violation(from, Violation::UnsolicitedReply);
        }
    }

    pub(super) fn on_ack(&mut self, cx: &mut Context, trees: &mut Trees, from: MemberNo, decision: u64) {
        let Some(key) = self.decisions.on_ack(cx, from, decision) else { return };
        for (node, waiter) in self.pauses.end(key).unwrap_or_default() {
            self.enqueue(cx, trees, node, waiter);
        }
    }
}
