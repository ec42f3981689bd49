//! Events, counting barriers and locks.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU32, AtomicUsize};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::sys;

/// How often a thread polls before it sleeps, if it has a CPU to itself and if it has not.
const SPINS: u32 = 20_000;
const YIELDS: u32 = 4;
const LOCK_SPINS: u32 = 100;
/// While threads are distributed, a contender for a lock first pauses for these times without leaving a
/// trace. The owner's node keeps the page meanwhile, and passes the lock between its own threads.
const LOCK_PAUSES_MICROS: [u64; 6] = [50, 100, 200, 400, 800, 1600];

/// The bits of a futex that match any sleeper.
const ALL: u32 = u32::MAX;

/// A panic ends the process, so no thread finds a mutex poisoned.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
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

    /// `threads` is the number of those that wait for each other.
    pub(crate) fn wait_for_change(&self, seen: u32, threads: usize) {
        self.wait_as(ALL, seen, threads);
    }

    fn wait_as(&self, bits: u32, seen: u32, threads: usize) {
        self.poll(seen, threads);
        self.sleep_as(bits, seen);
    }

    /// Waits without using the CPU, which a program expects of anything but OpenMP.
    pub(crate) fn sleep_until_change(&self, seen: u32) {
        self.sleep_as(ALL, seen);
    }

    fn sleep_as(&self, bits: u32, seen: u32) {
        while self.count() == seen {
            self.sleepers.fetch_add(1, SeqCst);
            sys::futex_wait(&self.count, seen, bits);
            self.sleepers.fetch_sub(1, SeqCst);
        }
    }

    fn poll(&self, seen: u32, threads: usize) {
        // The wait would last for a round trip, during which the node needs a CPU to move pages.
        if sys::is_spread() {
            return;
        }
        let is_crowded = threads > sys::board().machine.home_cpus.load(Relaxed) as usize;
        for _ in 0..if is_crowded { YIELDS } else { SPINS } {
            if self.count() != seen {
                return;
            }
            if is_crowded { sys::yield_cpu() } else { std::hint::spin_loop() }
        }
    }

    pub(crate) fn advance(&self) {
        self.advance_for(ALL);
    }

    fn advance_for(&self, bits: u32) {
        self.count.fetch_add(1, SeqCst);
        if self.sleepers.load(SeqCst) != 0 {
            sys::futex_wake(&self.count, i32::MAX, bits);
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Barrier {
    arrived: AtomicUsize,
    round: AtomicU32,
    /// This advances after the round has, and whenever a thread is roused.
    wakeups: Event,
    result: AtomicUsize,
}

impl Barrier {
    /// Waits for the other threads. The last one runs `on_complete`, whose result all return. The others keep
    /// calling `idle` with a function that sleeps until they are released or roused.
    pub(crate) fn wait(
        &self,
        thread: usize,
        threads: usize,
        idle: impl Fn(&dyn Fn()),
        on_complete: impl FnOnce() -> usize,
    ) -> usize {
        if threads == 1 {
            return on_complete();
        }
        let round = self.round.load(SeqCst);
        if self.arrived.fetch_add(1, SeqCst) + 1 < threads {
            loop {
                let seen = self.wakeups.count();
                if self.round.load(SeqCst) != round {
                    // The next round cannot be complete before this thread has arrived again.
                    return self.result.load(Relaxed);
                }
                idle(&|| self.wakeups.wait_as(Self::bit_of(thread), seen, threads));
            }
        }
        self.arrived.store(0, Relaxed);
        let result = on_complete();
        self.result.store(result, Relaxed);
        self.round.store(round.wrapping_add(1), SeqCst);
        self.wakeups.advance();
        result
    }

    /// Ends the sleep of one thread, and of few others.
    pub(crate) fn rouse(&self, thread: usize) {
        self.wakeups.advance_for(Self::bit_of(thread));
    }

    pub(crate) fn rouse_all(&self) {
        self.wakeups.advance();
    }

    fn bit_of(thread: usize) -> u32 {
        1 << (thread as u32 % u32::BITS)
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
        if sys::is_spread() {
            for pause in LOCK_PAUSES_MICROS {
                sys::pause(Duration::from_micros(pause));
                if self.try_acquire() || self.spin() {
                    return;
                }
            }
        }
        while self.0.swap(Self::AWAITED, SeqCst) != Self::FREE {
            sys::futex_wait(&self.0, Self::AWAITED, ALL);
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
            sys::futex_wake(&self.0, 1, ALL);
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
