//! The wait-queue owner role: enqueues waiters and decides which of them to wake.

use std::collections::BTreeMap;

use super::delivery::ReleasedRound;
use super::ids::{Key, Round, RoundId, Ticket, Token, WaiterId};
use super::input::WaitError;
use super::limits::WAITERS_MAX;
use super::message::{Body, QueueOp, WaiterReport, WakeCause};
use super::protocol::{Context, FutexProtocol};
use super::queue::{SleepOutcome, WaiterState};
use crate::peers::MemberNo;
use crate::sync::common::{Violation, mutant};

impl FutexProtocol {
    pub(super) fn on_request(&mut self, cx: &mut Context, from: MemberNo, key: Key, op: QueueOp) {
        if cx.queue_owner(&key) != cx.me() {
            return cx.report_violation(from, Violation::Misrouted);
        }
        if let Some(recovery) = &mut self.recovery {
            return recovery.defer(from, key, op);
        }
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
                self.enqueue(cx, from, waiter);
            }
            QueueOp::Sleep { token } => self.sleep(cx, key, WaiterId { node: from, token }),
            QueueOp::Dequeue { token } => self.dequeue(cx, key, WaiterId { node: from, token }),
            QueueOp::Notify { token, count, retry } => {
                self.on_notify(cx, key, WaiterId { node: from, token }, count, retry);
            }
            QueueOp::Sync { token } => cx.send(from, Body::Dequeued { token, reason: None }),
            QueueOp::Depart { participant, died } => {
                self.on_depart(cx, key, WaiterId { node: from, token: participant }, died);
            }
        }
        self.remove_if_empty(key);
    }

    fn remove_if_empty(&mut self, key: Key) {
        if self.queues.get(&key).is_some_and(super::Queue::is_empty) {
            self.queues.remove(&key);
        }
    }

    /// Enqueues a waiter. During recovery, `ticket` and `asleep` restore its state from the previous epoch.
    pub(super) fn enqueue(&mut self, cx: &mut Context, node: MemberNo, waiter: WaiterReport) {
        let WaiterReport { key, token, parties, participant, ticket, asleep, cancelled } = waiter;
        if cancelled {
            return cx.send(node, Body::Dequeued { token, reason: None });
        }
        self.dissolve_tree_of(cx, key);
        if let Some(pause) = self.pauses.get_mut(&key) {
            return pause.deferred.push_back((node, waiter));
        }
        let id = WaiterId { node, token };
        let barrier = matches!(key, Key::Barrier(_));
        if barrier != (parties > 0) || self.queues.get(&key).is_some_and(|queue| queue.contains(id)) {
            return cx.report_violation(id.node, Violation::InvalidRequest);
        }
        let ticket = ticket.unwrap_or_else(|| Ticket { epoch: cx.epoch(), number: self.next_sequence() });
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
            self.release_barrier(cx, key, id);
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

    fn dequeue(&mut self, cx: &mut Context, key: Key, id: WaiterId) {
        // A waiter that a tree holds gets its reply when its node returns it.
        self.dissolve_tree_of(cx, key);
        let mut was_waiting = false;
        if let Some(queue) = self.queues.get_mut(&key) {
            was_waiting = queue.remove(id);
        }
        if !was_waiting && let Some(pause) = self.pauses.get_mut(&key) {
            let before = pause.deferred.len();
            pause.deferred.retain(|(node, waiter)| WaiterId { node: *node, token: waiter.token } != id);
            was_waiting = pause.deferred.len() < before;
        }
        // A missing waiter is in a tree, or has been woken and its `Wake` or `Release` is in flight.
        if was_waiting {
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
        let acked = self.wake(cx, &woken, cause, notifier);
        cx.send(notifier.node, Body::NotifyReply { token: notifier.token, woken: number, acked });
    }

    /// Releases all parties that wait at a barrier. `leader` is the last one to arrive.
    fn release_barrier(&mut self, cx: &mut Context, key: Key, leader: WaiterId) {
        let Some(queue) = self.queues.remove(&key) else { return };
        let parties: Vec<_> = queue.parties().collect();
        let round = Round { epoch: cx.epoch(), number: self.next_sequence() };
        let nodes = super::ids::nodes(&parties);
        let id = RoundId { key, round };
        let plants_tree = self.trees.is_stable(key, &parties);
        if plants_tree {
            if let Some(oldest) = self.trees.surplus() {
                self.dissolve_tree_of(cx, oldest);
            }
            self.plant(cx, id, cx.me(), leader.node, &parties);
        }
        let released = ReleasedRound { leader, parties, broken: false };
        self.send_release(cx, id, &released, plants_tree, &nodes, &nodes);
    }

    /// Groups the tokens of `woken` by node, preserving their order.
    pub(super) fn by_node(woken: &[WaiterId]) -> BTreeMap<MemberNo, Vec<Token>> {
        let mut nodes: BTreeMap<MemberNo, Vec<Token>> = Default::default();
        for id in woken {
            nodes.entry(id.node).or_default().push(id.token);
        }
        nodes
    }
}
