//! Events, counting barriers and locks.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU32, AtomicUsize};
use std::time::Duration;

use crate::sys::{self, Kernel};

/// A sleeper in a local kernel misses its wakeup if the waker has just been moved to another rank.
const LOCAL_RECHECK: Duration = Duration::from_millis(100);
/// How often a thread polls before it sleeps, if it has a CPU to itself and if it has not.
const SPINS: u32 = 20_000;
const YIELDS: u32 = 4;
const LOCK_SPINS: u32 = 100;
/// While threads are distributed, a contender for a lock first pauses for these times without leaving a
/// trace. The owner's node keeps the page meanwhile, and passes the lock between its own threads.
const LOCK_PAUSES_MICROS: [u64; 6] = [50, 100, 200, 400, 800, 1600];

/// How a thread waits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiting {
    pub(crate) kernel: Kernel,
    /// The threads that wait for each other.
    pub(crate) threads: usize,
}

/// A counter whose change threads can await.
#[derive(Debug, Default)]
pub(crate) struct Event {
    count: AtomicU32,
    sleepers: AtomicU32,
}

impl Event {
    pub(crate) fn count(&self) -> u32 {
        self.count.load(SeqCst)
    }

    pub(crate) fn wait_for_change(&self, seen: u32, waiting: Waiting) {
        self.poll(seen, waiting.threads);
        while self.count() == seen {
            self.sleepers.fetch_add(1, SeqCst);
            let timeout = (waiting.kernel == Kernel::Local).then_some(LOCAL_RECHECK);
            sys::futex_wait(waiting.kernel, &self.count, seen, timeout);
            self.sleepers.fetch_sub(1, SeqCst);
        }
    }

    fn poll(&self, seen: u32, threads: usize) {
        let board = sys::board();
        // The CPU time of a distributed region counts as its progress.
        if board.placement.is_distributed() {
            return;
        }
        let is_crowded = threads > board.machine.home_cpus.load(Relaxed) as usize;
        for _ in 0..if is_crowded { YIELDS } else { SPINS } {
            if self.count() != seen {
                return;
            }
            if is_crowded { sys::yield_cpu() } else { std::hint::spin_loop() }
        }
    }

    pub(crate) fn advance(&self, kernel: Kernel) {
        self.count.fetch_add(1, SeqCst);
        if self.sleepers.load(SeqCst) != 0 {
            sys::futex_wake(kernel, &self.count, i32::MAX);
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Barrier {
    arrived: AtomicUsize,
    released: Event,
}

impl Barrier {
    /// Waits for the other threads. The last one runs `on_complete` before it releases them.
    pub(crate) fn wait(&self, waiting: Waiting, on_complete: impl FnOnce()) {
        if waiting.threads == 1 {
            return on_complete();
        }
        let round = self.released.count();
        if self.arrived.fetch_add(1, SeqCst) + 1 < waiting.threads {
            return self.released.wait_for_change(round, waiting);
        }
        self.arrived.store(0, Relaxed);
        on_complete();
        self.released.advance(waiting.kernel);
    }
}

/// An `omp_lock_t`.
#[derive(Debug, Default)]
#[repr(C)]
pub(crate) struct Lock(AtomicU32);

impl Lock {
    const FREE: u32 = 0;
    const LOCKED: u32 = 1;
    const AWAITED: u32 = 2;

    pub(crate) const fn new() -> Self {
        Self(AtomicU32::new(Self::FREE))
    }

    pub(crate) fn try_acquire(&self) -> bool {
        self.0.compare_exchange(Self::FREE, Self::LOCKED, SeqCst, Relaxed).is_ok()
    }

    pub(crate) fn acquire(&self) {
        if self.try_acquire() || self.spin() {
            return;
        }
        if sys::board().placement.is_distributed() {
            for pause in LOCK_PAUSES_MICROS {
                sys::futex_wait(Kernel::Local, &AtomicU32::new(0), 0, Some(Duration::from_micros(pause)));
                if self.try_acquire() || self.spin() {
                    return;
                }
            }
        }
        while self.0.swap(Self::AWAITED, SeqCst) != Self::FREE {
            sys::futex_wait(Kernel::Home, &self.0, Self::AWAITED, None);
        }
    }

    fn spin(&self) -> bool {
        for _ in 0..LOCK_SPINS {
            std::hint::spin_loop();
            if self.0.load(Relaxed) == Self::FREE && self.try_acquire() {
                return true;
            }
        }
        false
    }

    pub(crate) fn release(&self) {
        if self.0.swap(Self::FREE, SeqCst) == Self::AWAITED {
            sys::futex_wake(Kernel::Home, &self.0, 1);
        }
    }
}

/// An `omp_nest_lock_t`, which belongs to a task.
#[derive(Debug, Default)]
#[repr(C)]
pub(crate) struct NestLock {
    lock: Lock,
    depth: AtomicU32,
    owner: AtomicUsize,
}

impl NestLock {
    pub(crate) fn acquire(&self, task: usize) {
        if self.try_acquire(task) == 0 {
            self.lock.acquire();
            self.enter(task);
        }
    }

    /// Returns the new depth, or zero if another task has the lock.
    pub(crate) fn try_acquire(&self, task: usize) -> u32 {
        if self.lock.try_acquire() || self.owner.load(Relaxed) == task { self.enter(task) } else { 0 }
    }

    fn enter(&self, task: usize) -> u32 {
        self.owner.store(task, Relaxed);
        self.depth.fetch_add(1, Relaxed) + 1
    }

    pub(crate) fn release(&self) {
        if self.depth.fetch_sub(1, Relaxed) == 1 {
            self.owner.store(0, Relaxed);
            self.lock.release();
        }
    }
}
