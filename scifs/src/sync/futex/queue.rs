//! The FIFO wait queue of one futex word or barrier. It exists only on the queue owner.

use std::collections::BTreeMap;

use super::ids::{Participant, Party, Round, Ticket, Token, WaiterId};
use super::limits::CHECKS_MAX;
use crate::peers::MemberNo;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Queue {
    /// The party count that a barrier's current waiters agree on.
    pub(super) parties: u32,
    waiting: BTreeMap<(Ticket, WaiterId), WaiterState>,
    tickets: BTreeMap<WaiterId, Ticket>,
    /// The participant IDs of a barrier's waiters.
    participants: BTreeMap<WaiterId, Token>,
    /// The last round of a barrier's waiters, as long as they all have the same.
    common_round: Option<Round>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WaiterState {
    /// The waiter is checking the futex word and cannot be woken yet. `notified` records a racing
    /// notification, which forces another check.
    Checking { checks: u8, notified: bool },
    /// The waiter is eligible for wake-ups.
    Asleep,
}

/// The outcome of a `Sleep` operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SleepOutcome {
    Asleep,
    Recheck(Ticket),
    Dequeued,
    Unknown,
}

impl Queue {
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn waiters(&self) -> impl Iterator<Item = (Ticket, WaiterId, WaiterState)> {
        self.waiting.iter().map(|((ticket, id), state)| (*ticket, *id, *state))
    }

    pub(super) fn contains(&self, id: WaiterId) -> bool {
        self.tickets.contains_key(&id)
    }

    pub(super) fn insert(&mut self, ticket: Ticket, id: WaiterId, state: WaiterState) {
        self.tickets.insert(id, ticket);
        self.waiting.insert((ticket, id), state);
    }

    /// Records the participant of the waiter that was inserted last.
    pub(super) fn set_participant(&mut self, id: WaiterId, participant: Option<Participant>) {
        let last_round = participant.and_then(|participant| participant.last_round);
        let is_common = self.len() == 1 || last_round == self.common_round;
        self.common_round = if is_common { last_round } else { None };
        if let Some(participant) = participant {
            self.participants.insert(id, participant.id);
        }
    }

    /// Returns whether a barrier's waiters may not know each other from their last round.
    pub(super) fn is_mixed(&self) -> bool {
        self.common_round.is_none()
    }

    pub(super) fn party(&self, waiter: WaiterId) -> Party {
        Party { waiter, participant: self.participants.get(&waiter).copied() }
    }

    pub(super) fn parties(&self) -> impl Iterator<Item = Party> {
        self.waiters().map(|(_, id, _)| self.party(id))
    }

    pub(super) fn waiters_on(&self, node: MemberNo) -> impl Iterator<Item = WaiterId> {
        let first = WaiterId { node, token: Token(0) };
        let last = WaiterId { node, token: Token(u64::MAX) };
        self.tickets.range(first..=last).map(|(id, _)| *id)
    }

    /// Returns the nodes that have waiters, without visiting every waiter.
    pub(super) fn nodes(&self) -> impl Iterator<Item = MemberNo> {
        let previous =
            |&node: &MemberNo| self.tickets.range(..WaiterId { node, token: Token(0) }).next_back();
        let last = self.tickets.last_key_value().map(|(id, _)| id.node);
        std::iter::successors(last, move |node| previous(node).map(|(id, _)| id.node))
    }

    pub(super) fn remove(&mut self, id: WaiterId) -> bool {
        self.participants.remove(&id);
        let Some(ticket) = self.tickets.remove(&id) else { return false };
        self.waiting.remove(&(ticket, id)).is_some()
    }

    pub(super) fn sleep(&mut self, id: WaiterId, ignore_race: bool) -> SleepOutcome {
        let Some(ticket) = self.tickets.get(&id).copied() else { return SleepOutcome::Unknown };
        let Some(state) = self.waiting.get_mut(&(ticket, id)) else { return SleepOutcome::Unknown };
        match *state {
            WaiterState::Checking { checks, notified: true } if !ignore_race => {
                if checks >= CHECKS_MAX {
                    self.remove(id);
                    return SleepOutcome::Dequeued;
                }
                *state = WaiterState::Checking { checks: checks + 1, notified: false };
                SleepOutcome::Recheck(ticket)
            }
            _ => {
                *state = WaiterState::Asleep;
                SleepOutcome::Asleep
            }
        }
    }

    /// Dequeues up to `count` sleeping waiters in FIFO order, and marks those still checking for a recheck.
    pub(super) fn wake(&mut self, count: u32, wake_checking: bool) -> Vec<WaiterId> {
        let sleeps = |state: &WaiterState| *state == WaiterState::Asleep || wake_checking;
        let sleeping = self.waiting.iter().filter(|(_, state)| sleeps(state)).map(|((_, id), _)| *id);
        let woken: Vec<_> = sleeping.take(count as usize).collect();
        for id in &woken {
            self.remove(*id);
        }
        for state in self.waiting.values_mut() {
            if let WaiterState::Checking { notified, .. } = state {
                *notified = true;
            }
        }
        woken
    }

    pub(super) fn take_all(&mut self) -> Vec<WaiterId> {
        self.tickets.clear();
        std::mem::take(&mut self.waiting).into_keys().map(|(_, id)| id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::Epoch;

    fn id(token: u64) -> WaiterId {
        WaiterId { node: MemberNo(1), token: Token(token) }
    }

    fn queue(tokens: u64) -> Queue {
        let mut queue = Queue::default();
        for token in 0..tokens {
            let ticket = Ticket { epoch: Epoch(1), number: token };
            queue.insert(ticket, id(token), WaiterState::Checking { checks: 1, notified: false });
        }
        queue
    }

    #[test]
    fn only_sleeping_waiters_are_woken_in_fifo_order() {
        let mut queue = queue(4);
        for token in [3, 1, 2] {
            assert_eq!(queue.sleep(id(token), false), SleepOutcome::Asleep);
        }
        assert_eq!(queue.wake(2, false), [id(1), id(2)]);
        assert_eq!(queue.wake(9, false), [id(3)]);
        assert_eq!(queue.len(), 1);
    }

    #[test]
    fn racing_notifications_force_a_bounded_number_of_rechecks() {
        let mut queue = queue(1);
        let ticket = Ticket { epoch: Epoch(1), number: 0 };
        for _ in 1..CHECKS_MAX {
            assert!(queue.wake(1, false).is_empty());
            assert_eq!(queue.sleep(id(0), false), SleepOutcome::Recheck(ticket));
        }
        queue.wake(1, false);
        assert_eq!(queue.sleep(id(0), false), SleepOutcome::Dequeued);
        assert_eq!(queue.sleep(id(0), false), SleepOutcome::Unknown);
    }
}
