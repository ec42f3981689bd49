//! Decides which transfers run. Each user has a share, and users that wait take turns.

use std::collections::VecDeque;

use rustc_hash::FxHashMap;

use crate::fuse::limits::{Load, RUNNING_MAX, USER_RUNNING_MAX, USER_WAITING_MAX, WAITING_MAX};

/// A request that needs a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transfer {
    pub(crate) uid: u32,
    pub(crate) bytes: usize,
}

impl Transfer {
    pub(super) fn load(self) -> Load {
        Load { requests: 1, bytes: self.bytes }
    }
}

impl Load {
    fn has_room(self, transfer: Transfer, max: Self) -> bool {
        self.requests < max.requests && self.bytes + transfer.bytes <= max.bytes
    }

    fn add(&mut self, transfer: Transfer) {
        self.requests += 1;
        self.bytes += transfer.bytes;
    }

    fn remove(&mut self, part: Self) {
        self.requests -= part.requests;
        self.bytes -= part.bytes;
    }
}

/// The load of each user, and their sum.
#[derive(Default)]
struct Loads {
    total: Load,
    /// Has no entries for idle users.
    by_user: FxHashMap<u32, Load>,
}

impl Loads {
    fn of(&self, uid: u32) -> Load {
        self.by_user.get(&uid).copied().unwrap_or_default()
    }

    fn add(&mut self, transfer: Transfer) {
        self.total.add(transfer);
        self.by_user.entry(transfer.uid).or_default().add(transfer);
    }

    fn remove(&mut self, uid: u32, part: Load) {
        self.total.remove(part);
        let load = self.by_user.entry(uid).or_default();
        load.remove(part);
        if *load == Load::default() {
            self.by_user.remove(&uid);
        }
    }
}

pub(super) struct Waiter<J> {
    pub(super) transfer: Transfer,
    pub(super) job: J,
}

pub(super) struct Scheduler<J> {
    running: Loads,
    waiting: Loads,
    /// The waiters of each user that has any, in the order in which the users get their turns.
    queues: VecDeque<VecDeque<Waiter<J>>>,
}

impl<J> Scheduler<J> {
    pub(super) fn new() -> Self {
        Self { running: Loads::default(), waiting: Loads::default(), queues: VecDeque::new() }
    }

    /// Counts a transfer as running, unless it has to wait.
    pub(super) fn try_start(&mut self, transfer: Transfer) -> bool {
        let may_start = self.waiting.of(transfer.uid).requests == 0
            && self.next_turn().is_none()
            && self.is_within_share(transfer)
            && self.running.total.has_room(transfer, RUNNING_MAX);
        if may_start {
            self.running.add(transfer);
        }
        may_start
    }

    /// Queues a transfer. Returns its job if too many are waiting.
    pub(super) fn enqueue(&mut self, transfer: Transfer, job: J) -> Result<(), J> {
        if !self.waiting.of(transfer.uid).has_room(transfer, USER_WAITING_MAX)
            || !self.waiting.total.has_room(transfer, WAITING_MAX)
        {
            return Err(job);
        }
        self.waiting.add(transfer);
        let waiter = Waiter { transfer, job };
        match self.queues.iter_mut().find(|queue| queue[0].transfer.uid == transfer.uid) {
            Some(queue) => queue.push_back(waiter),
            None => self.queues.push_back(VecDeque::from([waiter])),
        }
        Ok(())
    }

    /// Removes the waiter whose turn it is and counts it as running, if there is room. Nobody overtakes it
    /// otherwise, because small transfers could then starve a large one.
    pub(super) fn start_next(&mut self) -> Option<Waiter<J>> {
        let index = self.next_turn()?;
        if !self.running.total.has_room(self.queues[index][0].transfer, RUNNING_MAX) {
            return None;
        }
        let mut queue = self.queues.remove(index)?;
        let waiter = queue.pop_front()?;
        if !queue.is_empty() {
            self.queues.push_back(queue);
        }
        self.waiting.remove(waiter.transfer.uid, waiter.transfer.load());
        self.running.add(waiter.transfer);
        Some(waiter)
    }

    /// Takes back all or a part of what a running transfer holds.
    pub(super) fn release(&mut self, uid: u32, part: Load) {
        self.running.remove(uid, part);
    }

    /// Returns the first queue whose user has not used up their share.
    fn next_turn(&self) -> Option<usize> {
        self.queues.iter().position(|queue| self.is_within_share(queue[0].transfer))
    }

    fn is_within_share(&self, transfer: Transfer) -> bool {
        self.running.of(transfer.uid).has_room(transfer, USER_RUNNING_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Starts or queues 300 transfers, and returns the number that started.
    fn flood(scheduler: &mut Scheduler<()>, transfer: Transfer) -> usize {
        let mut started = 0;
        for _ in 0..300 {
            if scheduler.try_start(transfer) {
                started += 1;
            } else {
                scheduler.enqueue(transfer, ()).unwrap();
            }
        }
        started
    }

    #[test]
    fn a_flood_by_one_user_does_not_delay_another() {
        for (bytes, share) in [(MIB, USER_RUNNING_MAX.bytes / MIB), (1, USER_RUNNING_MAX.requests)] {
            let mut scheduler = Scheduler::new();
            assert_eq!(flood(&mut scheduler, Transfer { uid: 1, bytes }), share);
            assert!(scheduler.start_next().is_none());
            assert!(scheduler.try_start(Transfer { uid: 0, bytes: MIB }));
        }
    }

    #[test]
    fn users_take_turns_when_the_total_is_used_up() {
        let mut scheduler = Scheduler::new();
        let large = |uid| Transfer { uid, bytes: MIB };
        let started: usize = (1..=3).map(|uid| flood(&mut scheduler, large(uid))).sum();
        assert_eq!(started, RUNNING_MAX.bytes / MIB);
        assert!(!scheduler.try_start(large(0)));
        scheduler.enqueue(large(0), ()).unwrap();
        let mut order = Vec::new();
        for _ in 0..5 {
            scheduler.release(1, large(1).load());
            order.push(scheduler.start_next().unwrap().transfer.uid);
            assert!(scheduler.start_next().is_none());
        }
        assert_eq!(order, [1, 3, 0, 1, 3]);
    }

    #[test]
    fn waiters_are_bounded_for_each_user_and_in_total() {
        for (bytes, per_user) in [(MIB, USER_WAITING_MAX.bytes / MIB), (1, USER_WAITING_MAX.requests)] {
            let mut scheduler = Scheduler::new();
            let mut fill = |uid| {
                (0..=per_user).filter(|_| scheduler.enqueue(Transfer { uid, bytes }, ()).is_ok()).count()
            };
            assert_eq!([fill(1), fill(2), fill(3)], [per_user, per_user, 0]);
        }
    }
}
