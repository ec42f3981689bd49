//! Runs the threads of several simulated processes one at a time, in an order that depends only on a seed.
//!
//! The code under test calls [`step`] before each access to shared memory. There the scheduler may switch to
//! another thread or kill the process. Futexes and time are simulated. loom and shuttle also explore
//! interleavings, but can neither kill a thread nor let a timeout expire, and recovery depends on both.
//!
//! The synchronization objects, the heap and the simulation of the pager use this.

use std::any::Any;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

/// A run that takes this much simulated time is deadlocked.
const TIME_MAX: Duration = Duration::from_secs(600);
const STEP_TIME: Duration = Duration::from_nanos(100);
/// The process of the thread that calls [`run`].
const MAIN_PROCESS: u64 = u64::MAX;

/// The futex on which threads wait for others to exit.
const EXITS: usize = 0;

/// Unwinds the remaining threads at the end of a run.
struct Stop;

struct Thread {
    process: u64,
    turn: Arc<Condvar>,
    /// The thread is not runnable before this time.
    wake_at: Duration,
    /// The futex on which it sleeps, and its position in the queue.
    futex: Option<(usize, u64)>,
    is_done: bool,
}

struct State {
    random: Xoshiro256PlusPlus,
    /// The mean number of steps between switches.
    slice: u64,
    now: Duration,
    threads: Vec<Thread>,
    running: usize,
    /// The steps that each doomed process has left.
    doomed: BTreeMap<u64, u64>,
    dead: BTreeSet<u64>,
    waits: u64,
    longest_idle_time: Duration,
    failure: Option<Box<dyn Any + Send>>,
    is_over: bool,
    /// The threads that have not finished unwinding or returned.
    unfinished: usize,
}

#[derive(Clone)]
struct Current(Arc<Mutex<State>>, usize);

thread_local! {
    static CURRENT: RefCell<Option<Current>> = const { RefCell::new(None) };
}

fn current() -> Current {
    CURRENT.with_borrow(Clone::clone).expect("not a simulated thread")
}

impl State {
    fn below(&mut self, bound: u64) -> u64 {
        self.random.next_u64() % bound
    }

    fn is_live(&self, thread: usize) -> bool {
        !self.threads[thread].is_done && !self.dead.contains(&self.threads[thread].process)
    }

    /// Picks the next thread, advancing the time if all are asleep.
    fn schedule(&mut self) {
        let live: Vec<_> = (0..self.threads.len()).filter(|thread| self.is_live(*thread)).collect();
        let earliest = live.iter().map(|thread| self.threads[*thread].wake_at).min().unwrap_or(TIME_MAX);
        self.longest_idle_time = self.longest_idle_time.max(earliest.saturating_sub(self.now));
        self.now = self.now.max(earliest);
        if self.now >= TIME_MAX {
            return self.end(Some(Box::new("deadlock: the simulated time limit has passed")));
        }
        let ready: Vec<_> =
            live.into_iter().filter(|thread| self.threads[*thread].wake_at <= self.now).collect();
        let next = ready[self.below(ready.len() as u64) as usize];
        if next != self.running {
            self.running = next;
            self.threads[next].turn.notify_one();
        }
    }

    fn end(&mut self, failure: Option<Box<dyn Any + Send>>) {
        self.failure = self.failure.take().or(failure.filter(|failure| !failure.is::<Stop>()));
        // The first thread also waits for the others to finish.
        self.threads[0].turn.notify_one();
        if !std::mem::replace(&mut self.is_over, true) {
            for thread in &self.threads {
                thread.turn.notify_one();
            }
        }
    }

    fn wake(&mut self, address: usize, count: u32) -> u32 {
        let is_waiting = |thread: &&mut Thread| thread.futex.is_some_and(|(futex, _)| futex == address);
        let mut sleepers: Vec<_> = self.threads.iter_mut().filter(is_waiting).collect();
        sleepers.sort_by_key(|thread| thread.futex);
        sleepers.truncate(count as usize);
        for thread in sleepers.iter_mut() {
            thread.futex = None;
            thread.wake_at = self.now;
        }
        sleepers.len() as u32
    }

    fn add_thread(&mut self, process: u64) -> usize {
        self.unfinished += 1;
        self.threads.push(Thread {
            process,
            turn: Arc::default(),
            wake_at: self.now,
            futex: None,
            is_done: false,
        });
        self.threads.len() - 1
    }
}

impl Current {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn await_turn<'s>(&self, state: MutexGuard<'s, State>) -> MutexGuard<'s, State> {
        let turn = Arc::clone(&state.threads[self.1].turn);
        let state = turn.wait_while(state, |state| state.running != self.1 && !state.is_over);
        let state = state.unwrap_or_else(PoisonError::into_inner);
        if state.is_over {
            drop(state);
            resume_unwind(Box::new(Stop));
        }
        state
    }

    fn switch<'s>(&self, mut state: MutexGuard<'s, State>, delay: Duration) -> MutexGuard<'s, State> {
        state.threads[self.1].wake_at = state.now.saturating_add(delay);
        state.schedule();
        self.await_turn(state)
    }

    fn enter(self, body: impl FnOnce()) {
        CURRENT.set(Some(self.clone()));
        let result = catch_unwind(AssertUnwindSafe(|| {
            drop(self.await_turn(self.state()));
            body();
        }));
        CURRENT.set(None);
        let mut state = self.state();
        state.threads[self.1].is_done = true;
        state.wake(EXITS, u32::MAX);
        if result.is_err() || self.1 == 0 || state.is_over {
            state.end(result.err())
        } else {
            state.schedule()
        }
        state.unfinished -= 1;
    }
}

/// Runs `main` once for each of `count` seeds, or only for `SCIFS_SEED`. A run ends when `main` returns.
/// Destructors must not block while their thread is panicking, because that is how the other threads end.
pub fn run(count: u64, main: impl Fn()) {
    let only =
        std::env::var("SCIFS_SEED").ok().map(|seed| seed.parse().expect("SCIFS_SEED must be a number"));
    for seed in only.map_or(0..count, |seed: u64| seed..seed + 1) {
        if let Err(message) = run_seed(seed, 1 << (1 + seed % 7), &main) {
            panic!("{message}; rerun with SCIFS_SEED={seed}");
        }
    }
}

/// Runs `main` once, with `slice` steps between switches on average. Returns the message of the first panic.
pub fn run_seed(seed: u64, slice: u64, main: impl FnOnce()) -> Result<(), String> {
    let mut state = State {
        random: Xoshiro256PlusPlus::seed_from_u64(seed),
        slice,
        now: Duration::ZERO,
        threads: Vec::new(),
        running: 0,
        doomed: BTreeMap::new(),
        dead: BTreeSet::new(),
        waits: 0,
        longest_idle_time: Duration::ZERO,
        failure: None,
        is_over: false,
        unfinished: 0,
    };
    state.add_thread(MAIN_PROCESS);
    let turn = Arc::clone(&state.threads[0].turn);
    let current = Current(Arc::new(Mutex::new(state)), 0);
    current.clone().enter(main);
    let state = turn.wait_while(current.state(), |state| state.unfinished > 0);
    let Some(failure) = state.unwrap_or_else(PoisonError::into_inner).failure.take() else { return Ok(()) };
    let message =
        failure.downcast_ref::<&str>().copied().or(failure.downcast_ref::<String>().map(String::as_str));
    Err(message.unwrap_or("a thread panicked").into())
}

/// A simulated thread.
#[derive(Debug)]
pub struct JoinHandle(usize);

impl JoinHandle {
    /// Waits until the thread has returned or its process has been killed.
    pub fn join(self) {
        while current().state().is_live(self.0) {
            wait(EXITS, TIME_MAX);
        }
    }
}

pub fn spawn(process: u64, body: impl FnOnce() + Send + 'static) -> JoinHandle {
    let (handle, start) = adopt(process, body);
    std::thread::spawn(start);
    handle
}

/// Works like `spawn` for a caller that starts the thread itself. The thread must run the returned function.
pub fn adopt(process: u64, body: impl FnOnce() + Send + 'static) -> (JoinHandle, impl FnOnce() + Send) {
    let current = current();
    let thread = current.state().add_thread(process);
    (JoinHandle(thread), move || Current(current.0, thread).enter(body))
}

/// Lets the scheduler switch threads or kill the process. Does nothing outside a simulation.
pub fn step() {
    let Some(current) = CURRENT.with_borrow(Clone::clone).filter(|_| !std::thread::panicking()) else {
        return;
    };
    let mut state = current.state();
    let process = state.threads[current.1].process;
    let slice = state.slice;
    state.now += STEP_TIME;
    match state.doomed.get_mut(&process) {
        Some(0) => {
            state.dead.insert(process);
            state.wake(EXITS, u32::MAX);
        }
        Some(left) => *left -= 1,
        None => {}
    }
    if state.dead.contains(&process) || state.below(slice) == 0 {
        // An occasional long delay lets other threads get through their sleeps while this one is preempted.
        let delay = if state.below(64) == 0 { state.below(3000) } else { 0 };
        drop(current.switch(state, Duration::from_micros(delay)));
    }
}

pub fn sleep(time: Duration) {
    let current = current();
    drop(current.switch(current.state(), time));
}

/// Sleeps on a futex and returns whether it was woken. Check the word first, without a [`step`] in between.
pub fn wait(address: usize, timeout: Duration) -> bool {
    let current = current();
    let mut state = current.state();
    if std::thread::panicking() {
        // A destructor is waiting for a lock. Its holder releases it by unwinding too.
        state.end(None);
        return true;
    }
    state.waits += 1;
    state.threads[current.1].futex = Some((address, state.waits));
    current.switch(state, timeout).threads[current.1].futex.take().is_none()
}

/// Wakes up to `count` threads in FIFO order. Like a real wakeup, it may be spent on a process that just
/// died.
pub fn wake(address: usize, count: u32) -> u32 {
    current().state().wake(address, count)
}

/// Kills a process after its threads have taken this many more steps.
pub fn kill_after(process: u64, steps: u64) {
    current().state().doomed.insert(process, steps);
}

pub fn is_alive(process: u64) -> bool {
    !current().state().dead.contains(&process)
}

/// Returns the process and the positive number of the calling thread.
pub fn identity() -> (u64, u32) {
    let current = current();
    let process = current.state().threads[current.1].process;
    (process, current.1 as u32 + 1)
}

pub fn now() -> Duration {
    current().state().now
}

/// Returns the longest time for which all threads were asleep.
pub fn longest_idle_time() -> Duration {
    current().state().longest_idle_time
}

/// Returns a random number below `bound`.
pub fn random(bound: u64) -> u64 {
    current().state().below(bound)
}
