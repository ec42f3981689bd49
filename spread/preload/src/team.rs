//! What the threads of a team share. The threads of one rank form a *group*, and synchronize there first.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, PoisonError};

use scifs_spread_abi::{OwnPage, call};

use crate::sync::{Barrier, Event, Lock};
use crate::sys;

/// A group takes this fraction of its fair part of the chunks that remain in a dynamic loop.
const SHARES_PER_GROUP: u64 = 4;

/// This bit of a barrier's result makes the threads meet in their groups next time. The placement can change
/// at any moment, but all threads must agree.
const IN_GROUPS: usize = 1;

/// Zeroed memory that the compiler wants for a construct, such as the partial sums of a scan.
pub(crate) type Scratch = Arc<[AtomicU64]>;

pub(crate) fn new_scratch(bytes: usize) -> Scratch {
    (0..bytes.div_ceil(size_of::<u64>())).map(|_| AtomicU64::new(0)).collect()
}

#[derive(Debug, Default)]
pub(crate) struct Team {
    size: usize,
    groups: Vec<OwnPage<Group>>,
    /// The barrier of all threads, which is the faster one while they are on rank 0.
    barrier: OwnPage<Barrier>,
    /// The order for the next region. Only the threads of the first group use it while they meet in groups.
    order: OwnPage<AtomicUsize>,
    tickets: OwnPage<Tickets>,
    turn: OwnPage<Turn>,
    broadcast: OwnPage<AtomicUsize>,
    /// A copy for each thread that has not reached the construct with this number yet.
    scratch: OwnPage<Mutex<BTreeMap<u64, Vec<Scratch>>>>,
}

#[derive(Debug, Default)]
struct Group {
    size: usize,
    barrier: Barrier,
    /// Protects the tickets that the group has taken and not yet used.
    lock: Lock,
    next_ticket: AtomicU64,
    end_ticket: AtomicU64,
}

/// The pieces of work of all constructs have consecutive numbers, their *tickets*. Each thread knows where a
/// construct's tickets begin, so no thread has to set it up, and any can be many constructs ahead.
#[derive(Debug, Default)]
struct Tickets {
    next: AtomicU64,
    /// Their number at the end of the latest region, according to the first thread that has finished it.
    total: AtomicU64,
}

pub(crate) fn fail_to_agree() -> ! {
    sys::fail(
        "the threads of a team disagreed about the bounds or the schedule of a loop, which OpenMP forbids; \
         add a barrier between the loop and the code that changes them",
    )
}

/// The first unfinished iteration, counting through all ordered loops.
#[derive(Debug, Default)]
struct Turn {
    iteration: AtomicU64,
    passed: Event,
}

impl Team {
    /// Takes the group of each thread.
    pub(crate) fn new(groups: &[usize]) -> Self {
        let mut team = Self::default();
        team.size = groups.len();
        for &group in groups {
            if group == team.groups.len() {
                team.groups.push(OwnPage::default());
            }
            team.groups[group].0.size += 1;
        }
        team
    }
}

impl Drop for Team {
    fn drop(&mut self) {
        if self.groups.len() > 1 {
            sys::ask_rank(call::DISSOLVE, &[std::ptr::from_ref(self) as usize]);
        }
    }
}

/// One thread's part in a team.
#[derive(Debug)]
pub(crate) struct Member {
    team: Arc<Team>,
    pub(crate) number: usize,
    pub(crate) size: usize,
    group: usize,
    meets_in_groups: Cell<bool>,
    // These count what the thread has passed. The rounds are those of the barriers in groups.
    rounds: Cell<usize>,
    tickets: Cell<u64>,
    checked_tickets: Cell<u64>,
    turns: Cell<u64>,
    scratches: Cell<u64>,
}

impl Member {
    pub(crate) fn new(team: Arc<Team>, number: usize, group: usize) -> Self {
        Self {
            size: team.size,
            team,
            number,
            group,
            meets_in_groups: Cell::new(false),
            rounds: Cell::new(0),
            tickets: Cell::new(0),
            checked_tickets: Cell::new(0),
            turns: Cell::new(0),
            scratches: Cell::new(0),
        }
    }

    pub(crate) fn spans_ranks(&self) -> bool {
        self.team.groups.len() > 1
    }

    pub(crate) fn meets_in_groups(&self) -> bool {
        self.meets_in_groups.get()
    }

    pub(crate) fn barrier(&self) {
        self.follow(self.meet(1, || 0));
    }

    /// Starts a region in the primary thread. The order is an even number that the workers receive.
    pub(crate) fn give_order(&self, order: usize) {
        self.team.order.store(order, SeqCst);
        self.await_order();
    }

    /// Waits for the start of a region. A worker must not have joined the previous one.
    pub(crate) fn await_order(&self) -> usize {
        self.follow(self.meet(1, || self.team.order.load(SeqCst)))
    }

    /// Waits for the end of a region. The next barrier is of the same kind, so that workers can pass both at
    /// once.
    pub(crate) fn join(&self) {
        self.meet(1, || 0);
    }

    /// Ends a worker's part in a region, and waits for the next. Another rank needs one round trip for both.
    pub(crate) fn join_and_await_order(&self) -> usize {
        if self.meets_in_groups() && self.group != 0 {
            return self.follow(self.meet(2, || 0));
        }
        self.join();
        self.await_order()
    }

    /// Passes a number of barriers. One thread of the first group calls `value`, and all threads get the
    /// result.
    fn meet(&self, rounds: usize, value: impl FnOnce() -> usize) -> usize {
        let team = &*self.team;
        let decide = || value() | if self.spans_ranks() && sys::is_spread() { IN_GROUPS } else { 0 };
        if !self.meets_in_groups() {
            return team.barrier.wait(self.size, decide);
        }
        let round = self.rounds.get() + rounds;
        self.rounds.set(round);
        let group = &team.groups[self.group];
        group.barrier.wait(group.size, || {
            let value = if self.group == 0 { decide() } else { 0 };
            let name = std::ptr::from_ref(team) as usize;
            sys::ask_rank(call::MEET, &[name, team.groups.len(), self.group, round, value])
        })
    }

    fn follow(&self, result: usize) -> usize {
        self.meets_in_groups.set(result & IN_GROUPS != 0);
        result & !IN_GROUPS
    }

    /// Returns the tickets of the next construct.
    pub(crate) fn number_tickets(&self, count: u64) -> Range<u64> {
        let first = self.tickets.replace(self.tickets.get().saturating_add(count));
        first..self.tickets.get()
    }

    /// Takes some of the tickets below `end`. `portion` chooses their number from that of the remaining ones.
    pub(crate) fn take_tickets(&self, end: u64, portion: impl Fn(u64) -> u64) -> Option<Range<u64>> {
        // A load would fetch the page for reading, and the exchange would then fault again.
        let mut first = end;
        let mut count = 0;
        while let Err(actual) = self.team.tickets.next.compare_exchange(first, first + count, SeqCst, SeqCst)
        {
            if actual >= end {
                return None;
            }
            first = actual;
            count = portion(end - first).clamp(1, end - first);
        }
        (count > 0).then_some(first..first + count)
    }

    /// Takes one ticket below `end` from the group's share, so that the team's counter seldom moves.
    pub(crate) fn take_from_share(&self, end: u64) -> Option<Range<u64>> {
        let group = &self.team.groups[self.group];
        let portion = |left| left / (SHARES_PER_GROUP * self.size as u64) * group.size as u64;
        group.lock.acquire();
        let mut share = group.next_ticket.load(Relaxed)..group.end_ticket.load(Relaxed);
        if share.is_empty() && share.start < end {
            share = self.take_tickets(end, portion).unwrap_or(end..end);
        }
        let ticket = if share.start < end { share.next() } else { None };
        group.next_ticket.store(share.start, Relaxed);
        group.end_ticket.store(share.end, Relaxed);
        group.lock.release();
        ticket.map(|ticket| ticket..ticket + 1)
    }

    /// Returns true in the first thread that reaches a `single` construct.
    pub(crate) fn is_first(&self) -> bool {
        self.take_tickets(self.number_tickets(1).end, |_| 1).is_some()
    }

    /// Checks, before the end of a region, that all threads have numbered its tickets alike.
    pub(crate) fn check_tickets(&self) {
        let own = self.tickets.get();
        let before = self.checked_tickets.replace(own);
        if own != before
            && self
                .team
                .tickets
                .total
                .compare_exchange(before, own, SeqCst, SeqCst)
                .is_err_and(|total| total != own)
        {
            fail_to_agree();
        }
    }

    /// Returns the turn of the first iteration of the next ordered loop.
    pub(crate) fn number_turns(&self, iterations: u64) -> u64 {
        self.turns.replace(self.turns.get().wrapping_add(iterations))
    }

    pub(crate) fn await_turn(&self, wanted: u64) {
        let turn = &self.team.turn;
        loop {
            let seen = turn.passed.count();
            if turn.iteration.load(SeqCst) == wanted {
                return;
            }
            turn.passed.wait_for_change(seen, self.size);
        }
    }

    pub(crate) fn pass_turn(&self, next: u64) {
        self.team.turn.iteration.store(next, SeqCst);
        self.team.turn.passed.advance();
    }

    /// Returns the value that one thread passes. Another barrier must precede the next broadcast.
    pub(crate) fn broadcast(&self, value: Option<usize>) -> usize {
        if let Some(value) = value {
            self.team.broadcast.store(value, SeqCst);
        }
        self.barrier();
        self.team.broadcast.load(SeqCst)
    }

    /// Returns the same memory to all threads that reach the same construct.
    pub(crate) fn scratch(&self, bytes: usize) -> Scratch {
        let construct = self.scratches.replace(self.scratches.get() + 1);
        let mut pending = self.team.scratch.lock().unwrap_or_else(PoisonError::into_inner);
        let copies = pending.entry(construct).or_insert_with(|| vec![new_scratch(bytes); self.size]);
        let scratch = copies.swap_remove(0);
        if copies.is_empty() {
            pending.remove(&construct);
        }
        scratch
    }
}
