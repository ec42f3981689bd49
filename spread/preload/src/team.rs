//! What the threads of a team share. The threads of one rank form a *group*, and synchronize there first.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock};

use scifs_spread_abi::{OwnPage, call};

use crate::deferred::{Bed, Counter, Deferred, Scheduler, Sleeper, Wish};
use crate::scratch::{self, Scratch};
use crate::sync::{Barrier, Event, Lock, lock};
use crate::sys;

/// A group takes this fraction of its fair part of the chunks that remain in a dynamic loop.
const SHARES_PER_GROUP: u64 = 4;

/// This bit of a barrier's result makes the threads meet in their groups next time. The placement can change
/// at any moment, but all threads must agree.
const IN_GROUPS: usize = 1;

/// Runs a task for a thread that waits at a barrier.
pub(crate) type Helper<'a> = &'a dyn Fn(Deferred);

#[derive(Debug, Default)]
pub(crate) struct Team {
    /// The group of each thread.
    group_numbers: Vec<usize>,
    groups: Vec<OwnPage<Group>>,
    /// The first deferred task creates this. Until then, waiting threads need not look for tasks.
    scheduler: OnceLock<Scheduler>,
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
        team.group_numbers = groups.to_vec();
        for &group in groups {
            if group == team.groups.len() {
                team.groups.push(OwnPage::default());
            }
            team.groups[group].0.size += 1;
        }
        team
    }

    /// Queues a task for a thread, unless another is idle.
    pub(crate) fn submit(&self, thread: usize, task: Deferred) {
        let Some(Sleeper { thread, bed }) = self.scheduler().submit(thread, task) else { return };
        let group = self.group_numbers[thread];
        match bed {
            Bed::Bell => self.ring(thread),
            Bed::TeamBarrier => self.barrier.rouse(thread),
            Bed::GroupBarrier => self.groups[group].barrier.rouse(thread),
            Bed::Meeting => self.rouse_from_meeting(group),
        }
    }

    /// Wakes a thread that is in [`Member::await_task`].
    pub(crate) fn ring(&self, thread: usize) {
        self.scheduler().bell(thread).advance();
    }

    fn scheduler(&self) -> &Scheduler {
        if let Some(scheduler) = self.scheduler.get() {
            return scheduler;
        }
        let scheduler = self.scheduler.get_or_init(|| Scheduler::new(&self.group_numbers));
        // Those that already sleep at a barrier have published no wish.
        self.barrier.rouse_all();
        if self.groups.len() > 1 {
            for (number, group) in self.groups.iter().enumerate() {
                group.barrier.rouse_all();
                self.rouse_from_meeting(number);
            }
        }
        scheduler
    }

    fn rouse_from_meeting(&self, group: usize) {
        sys::ask_rank(call::ROUSE, &[self.name(), self.groups.len(), group]);
    }

    /// Returns the name of its meetings on rank 0.
    fn name(&self) -> usize {
        std::ptr::from_ref(self) as usize
    }
}

impl Drop for Team {
    fn drop(&mut self) {
        if self.groups.len() > 1 {
            sys::ask_rank(call::DISSOLVE, &[self.name()]);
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
    barriers: Cell<u64>,
    rounds: Cell<usize>,
    tickets: Cell<u64>,
    checked_tickets: Cell<u64>,
    turns: Cell<u64>,
    scratches: Cell<u64>,
}

impl Member {
    pub(crate) fn new(team: Arc<Team>, number: usize) -> Self {
        Self {
            size: team.group_numbers.len(),
            group: team.group_numbers[number],
            team,
            number,
            meets_in_groups: Cell::new(false),
            barriers: Cell::new(0),
            rounds: Cell::new(0),
            tickets: Cell::new(0),
            checked_tickets: Cell::new(0),
            turns: Cell::new(0),
            scratches: Cell::new(0),
        }
    }

    /// Returns the only member of a new team.
    #[cold]
    pub(crate) fn alone() -> Self {
        Self::new(Arc::new(Team::new(&[0])), 0)
    }

    pub(crate) fn team(&self) -> &Arc<Team> {
        &self.team
    }

    pub(crate) fn spans_ranks(&self) -> bool {
        self.team.groups.len() > 1
    }

    pub(crate) fn meets_in_groups(&self) -> bool {
        self.meets_in_groups.get()
    }

    pub(crate) fn barriers(&self) -> u64 {
        self.barriers.get()
    }

    pub(crate) fn barrier(&self, helper: Helper<'_>) {
        self.follow(self.meet(1, Some(helper), || 0));
    }

    /// Starts a region in the primary thread. The order is an even number that the workers receive.
    pub(crate) fn give_order(&self, order: usize) {
        self.team.order.store(order, SeqCst);
        self.await_order();
    }

    /// Waits for the start of a region. A worker must not have joined the previous one.
    pub(crate) fn await_order(&self) -> usize {
        self.follow(self.meet(1, None, || self.team.order.load(SeqCst)))
    }

    /// Waits for the end of a region. The next barrier is of the same kind, so that workers can pass both at
    /// once.
    pub(crate) fn join(&self, helper: Helper<'_>) {
        self.meet(1, Some(helper), || 0);
    }

    /// Ends a worker's part in a region, and waits for the next. Another rank needs one round trip for both.
    pub(crate) fn join_and_await_order(&self, helper: Helper<'_>) -> usize {
        if self.meets_in_groups() && self.group != 0 {
            return self.follow(self.meet(2, Some(helper), || 0));
        }
        self.join(helper);
        self.await_order()
    }

    /// Passes a number of barriers. One thread of the first group calls `value`, and all threads get the
    /// result. There is no helper between regions, where there are no tasks.
    fn meet(&self, rounds: usize, helper: Option<Helper<'_>>, value: impl FnOnce() -> usize) -> usize {
        let team = &*self.team;
        let decide = || value() | if self.spans_ranks() && sys::is_spread() { IN_GROUPS } else { 0 };
        let wish = Wish::AnyAfter { barriers: self.barriers.get() };
        let idle = |bed, sleep: &dyn Fn()| {
            let Some((helper, scheduler)) = helper.zip(team.scheduler.get()) else { return sleep() };
            if let Some(task) = scheduler.take_or_sleep(self.number, wish, bed, sleep) {
                helper(task);
            }
        };
        let result = if self.meets_in_groups() {
            let round = self.rounds.get() + rounds;
            self.rounds.set(round);
            let group = &team.groups[self.group];
            group.barrier.wait(
                self.number,
                group.size,
                |sleep| idle(Bed::GroupBarrier, sleep),
                || {
                    let value = if self.group == 0 { decide() } else { 0 };
                    let arguments = [team.name(), team.groups.len(), self.group, round, value];
                    let result = Cell::new(call::ROUSED);
                    while result.get() == call::ROUSED {
                        idle(Bed::Meeting, &|| result.set(sys::ask_rank(call::MEET, &arguments)));
                    }
                    result.get()
                },
            )
        } else {
            team.barrier.wait(self.number, self.size, |sleep| idle(Bed::TeamBarrier, sleep), decide)
        };
        self.barriers.set(self.barriers.get() + rounds as u64);
        result
    }

    fn follow(&self, result: usize) -> usize {
        self.meets_in_groups.set(result & IN_GROUPS != 0);
        result & !IN_GROUPS
    }

    pub(crate) fn submit(&self, task: Deferred) {
        self.team.submit(self.number, task);
    }

    pub(crate) fn queue_length(&self) -> usize {
        self.team.scheduler().queue_length(self.number)
    }

    /// Waits until there is a task to run, or until a counter of this thread is zero. It may return early.
    pub(crate) fn await_task(&self, wish: Wish, counter: &Counter) -> Option<Deferred> {
        let scheduler = self.team.scheduler();
        let bell = scheduler.bell(self.number);
        let seen = bell.count();
        scheduler.take_or_sleep(self.number, wish, Bed::Bell, || {
            if !counter.is_zero() {
                bell.wait_for_change(seen, self.size);
            }
        })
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
    pub(crate) fn broadcast(&self, value: Option<usize>, barrier: impl FnOnce()) -> usize {
        if let Some(value) = value {
            self.team.broadcast.store(value, SeqCst);
        }
        barrier();
        self.team.broadcast.load(SeqCst)
    }

    /// Returns the same memory to all threads that reach the same construct.
    pub(crate) fn scratch(&self, bytes: usize) -> Scratch {
        let construct = self.scratches.replace(self.scratches.get() + 1);
        let mut pending = lock(&self.team.scratch);
        let copies = pending.entry(construct).or_insert_with(|| vec![scratch::new(bytes); self.size]);
        let scratch = copies.swap_remove(0);
        if copies.is_empty() {
            pending.remove(&construct);
        }
        scratch
    }
}
