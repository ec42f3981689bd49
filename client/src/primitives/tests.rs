//! Runs the primitives under random schedules, with and without process deaths.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::time::Duration;

use scifs_interleave as sim;

use super::Robustness::{Robust, Stalled};
use super::*;
use crate::error::Error;

const MICROSECOND: Duration = Duration::from_micros(1);

fn seeds() -> u64 {
    if std::env::var("SCIFS_FULL").is_ok_and(|full| full == "1") { 10_000 } else { 500 }
}

#[derive(Default)]
struct Simulated {
    /// The processes that hold a claim, with the number of their thread.
    claims: std::sync::Mutex<BTreeSet<(u64, u32)>>,
    /// A signal interrupts every wait after this time.
    signal_interval: Option<Duration>,
}

impl Host for Simulated {
    #[allow(unsafe_code)]
    fn wait(&self, address: usize, expected: u32, timeout: Duration) -> Result<Woken, Error> {
        sim::step();
        let limit = self.signal_interval.unwrap_or(timeout);
        // SAFETY: the primitives pass the address of half of a live word.
        Ok(match unsafe { AtomicU32::from_ptr(address as *mut u32) }.load(SeqCst) {
            _ if sim::random(20) == 0 => Woken::Interrupted,
            value if value != expected => Woken::OtherValue,
            _ if sim::wait(address, timeout.min(limit)) => Woken::Notified,
            _ if limit < timeout => Woken::Interrupted,
            _ => Woken::TimedOut,
        })
    }

    fn wake(&self, address: usize, count: u32) -> Result<u32, Error> {
        sim::step();
        Ok(sim::wake(address, count))
    }

    fn is_alive(&self, process: ProcessId) -> Result<bool, Error> {
        Ok(sim::is_alive(process.get()))
    }

    fn claim(&self, _: usize) -> Result<usize, Error> {
        Ok(self.claims.lock().unwrap().insert(sim::identity()).into())
    }

    fn unclaim(&self, _: usize) {
        assert!(self.claims.lock().unwrap().remove(&sim::identity()));
    }

    fn is_claimed(&self, _: usize) -> Result<bool, Error> {
        Ok(self.claims.lock().unwrap().iter().any(|(process, _)| sim::is_alive(*process)))
    }

    fn sleep(&self, time: Duration) {
        sim::sleep(time);
    }

    fn yield_now(&self) {
        sim::sleep(MICROSECOND * 100);
    }

    fn now(&self, _: Clock) -> Duration {
        sim::now()
    }
}

fn me() -> ThreadId {
    let (process, thread) = sim::identity();
    ThreadId::new(ProcessId::new(process).unwrap(), thread)
}

/// Runs `body` in `threads` threads of three processes, up to `kills` of which die, and waits for them.
fn in_threads<T: Default + Send + Sync + 'static>(
    threads: u64,
    kills: u64,
    body: fn(&Simulated, &T, u64),
) -> Arc<(Simulated, T)> {
    let shared = Arc::<(Simulated, T)>::default();
    for process in 1..=kills {
        sim::kill_after(process, sim::random(80));
    }
    let spawn = |index| {
        let shared = Arc::clone(&shared);
        sim::spawn(1 + index % 3, move || body(&shared.0, &shared.1, index))
    };
    (0..threads).map(spawn).collect::<Vec<_>>().into_iter().for_each(sim::JoinHandle::join);
    shared
}

fn random_limit() -> Limit {
    match sim::random(4) {
        0 => Limit::Try,
        1 => Limit::Until(Clock::Monotonic, sim::now() + MICROSECOND * sim::random(5000) as u32),
        _ => Limit::Forever,
    }
}

/// Stays in a critical section for long enough that contenders sometimes reach the queues.
fn dwell() {
    sim::step();
    sim::sleep(MICROSECOND * [0, 0, 600, 2500][sim::random(4) as usize]);
}

fn assert_no_lost_wakeup() {
    assert!(sim::longest_idle_time() < super::host::RECHECK_FIRST / 2, "all threads slept until a recheck");
}

/// The threads inside a critical section. An entry that is left behind belongs to a dead process.
#[derive(Default)]
struct Section {
    writer: AtomicU64,
    readers: std::sync::Mutex<BTreeSet<(u64, u32)>>,
}

impl Section {
    fn check_writer(&self, acquired: Acquired) {
        let writer = self.writer.load(SeqCst);
        assert!(writer == 0 || !sim::is_alive(writer), "the lock has a live writer");
        assert!(writer == 0 || acquired == Acquired::OwnerDied, "a death was not reported");
        assert!(
            acquired == Acquired::Clean || (1..=3).any(|process| !sim::is_alive(process)),
            "a false death"
        );
    }

    fn write(&self, acquired: Acquired) {
        self.check_writer(acquired);
        assert!(
            self.readers.lock().unwrap().iter().all(|(process, _)| !sim::is_alive(*process)),
            "a live reader"
        );
        self.writer.store(sim::identity().0, SeqCst);
        dwell();
        self.writer.store(0, SeqCst);
    }

    fn read(&self, acquired: Acquired) {
        self.check_writer(acquired);
        self.readers.lock().unwrap().insert(sim::identity());
        dwell();
        self.readers.lock().unwrap().remove(&sim::identity());
    }
}

fn granted<T>(result: Result<T, Error>, limit: Limit) -> Option<T> {
    let expected = match limit {
        Limit::Try => Some(Error::Busy),
        Limit::Until(_, deadline) => (sim::now() >= deadline).then_some(Error::TimedOut),
        Limit::Forever => None,
    };
    result.map_err(|error| assert_eq!(Some(error), expected)).ok()
}

fn use_mutex(host: &Simulated, (mutex, section): &(Mutex, Section), limit: fn() -> Limit) {
    for limit in (0..3).map(|_| limit()) {
        if let Some(acquired) = granted(mutex.acquire(host, me(), limit, Robust), limit) {
            section.write(acquired);
            mutex.release(host).unwrap();
        }
    }
}

#[test]
fn mutex_excludes_and_loses_no_wakeup() {
    sim::run(seeds(), || {
        let shared = in_threads(4, 0, |host, shared, _| use_mutex(host, shared, || Limit::Forever));
        assert_no_lost_wakeup();
        assert!(!shared.1.0.is_locked(), "the fast path is still disabled");
    });
}

#[test]
fn mutex_waiters_that_give_up_strand_no_others() {
    sim::run(seeds(), || {
        in_threads(4, 0, |host, shared, _| use_mutex(host, shared, random_limit));
        assert_no_lost_wakeup();
    });
}

#[test]
fn mutex_survives_deaths_at_any_step_and_reports_them() {
    sim::run(seeds(), || {
        let shared = in_threads(5, 2, |host, shared, _| use_mutex(host, shared, random_limit));
        let (host, (mutex, section)) = &*shared;
        section.write(mutex.acquire(host, me(), Limit::Try, Robust).unwrap());
    });
}

#[test]
fn mutex_is_handed_to_a_starving_thread() {
    sim::run(seeds(), || {
        in_threads(3, 0, |host, (mutex, served): &(Mutex, AtomicU32), index| {
            // Thread 0 relocks at once, and almost always wins the race.
            for round in 0.. {
                let _ = mutex.acquire(host, me(), Limit::Forever, Robust).unwrap();
                sim::sleep(Duration::from_millis(2));
                let served = served.fetch_add(u32::from(index > 0), SeqCst);
                mutex.release(host).unwrap();
                if index > 0 || served == 2 {
                    break;
                }
                assert!(round < 20, "a thread starved");
            }
        });
    });
}

#[test]
fn only_a_robust_mutex_can_be_taken_from_a_dead_owner() {
    sim::run(50, || {
        let shared = in_threads(1, 0, |host, (exited, killed): &(Mutex, Mutex), _| {
            assert!(exited.acquire_fast(me()) && killed.acquire_fast(me()));
            exited.abandon(host, me()).unwrap();
            sim::kill_after(1, 0);
            sim::step();
        });
        let (host, (exited, killed)) = &*shared;
        for mutex in [exited, killed] {
            let limit = Limit::Until(Clock::Monotonic, sim::now() + Duration::from_secs(3));
            assert_eq!(mutex.acquire(host, me(), limit, Stalled), Err(Error::TimedOut));
            assert_eq!(mutex.acquire(host, me(), Limit::Forever, Robust), Ok(Acquired::OwnerDied));
        }
    });
}

#[test]
fn frequent_signals_do_not_hide_a_death() {
    sim::run(20, || {
        let shared = Arc::<(Mutex, RwLock<2>)>::default();
        for (process, held) in [(1, Arc::clone(&shared)), (2, Arc::clone(&shared))] {
            sim::spawn(process, move || {
                let _ = held.1.acquire_shared(&Simulated::default(), me(), Limit::Try, Robust).unwrap();
                assert!(process == 2 || held.0.acquire_fast(me()));
                sim::sleep(Duration::from_secs(process));
                sim::kill_after(process, 0);
                sim::step();
            });
        }
        sim::sleep(Duration::from_millis(100));
        let host = Simulated { signal_interval: Some(Duration::from_millis(10)), ..Simulated::default() };
        assert_eq!(shared.0.acquire(&host, me(), Limit::Forever, Robust), Ok(Acquired::OwnerDied));
        assert_eq!(shared.1.acquire(&host, me(), Limit::Forever, Robust), Ok(Acquired::Clean));
    });
}

/// With one slot, the three processes often need claims.
fn use_rwlock(host: &Simulated, (lock, section): &(RwLock<1>, Section), limit: fn() -> Limit) {
    for limit in (0..3).map(|_| limit()) {
        if sim::random(3) == 0 {
            if let Some(acquired) = granted(lock.acquire(host, me(), limit, Robust), limit) {
                section.write(acquired);
                lock.release(host).unwrap();
            }
        } else if let Some((share, acquired)) = granted(lock.acquire_shared(host, me(), limit, Robust), limit)
        {
            section.read(acquired);
            lock.release_shared(host, share).unwrap();
        }
    }
}

#[test]
fn rwlock_excludes_and_loses_no_wakeup() {
    sim::run(seeds(), || {
        in_threads(4, 0, |host, shared, _| use_rwlock(host, shared, || Limit::Forever));
        assert_no_lost_wakeup();
    });
}

#[test]
fn rwlock_survives_deaths_of_readers_and_writers() {
    sim::run(seeds(), || {
        let shared = in_threads(5, 2, |host, shared, _| use_rwlock(host, shared, random_limit));
        let (host, (lock, section)) = &*shared;
        section.write(lock.acquire(host, me(), Limit::Try, Robust).unwrap());
    });
}

#[test]
fn rwlock_admits_more_readers_than_it_has_slots() {
    sim::run(50, || {
        in_threads(3, 0, |host, (lock, locked, done): &(RwLock<1>, Semaphore, Semaphore), index| {
            let _ = lock.acquire_shared(host, me(), Limit::Try, Robust).unwrap();
            // No reader exits before all have the lock.
            let wait = |semaphore: &Semaphore| {
                while semaphore.acquire(host, Limit::Forever) == Err(Error::Interrupted) {}
            };
            if index == 0 {
                for _ in 0..2 {
                    wait(locked);
                }
                for _ in 0..2 {
                    done.release(host).unwrap();
                }
            } else {
                locked.release(host).unwrap();
                wait(done);
            }
        });
    });
}

#[test]
fn condvar_delivers_every_item() {
    sim::run(seeds(), || {
        in_threads(4, 0, |host, (mutex, condvar, items): &(Mutex, Condvar, AtomicU32), index| {
            let lock = || assert_eq!(mutex.acquire(host, me(), Limit::Forever, Robust), Ok(Acquired::Clean));
            for _ in 0..3 {
                lock();
                while index < 2 && items.load(SeqCst) == 0 {
                    let ticket = condvar.prepare(host);
                    mutex.release(host).unwrap();
                    condvar.sleep(host, ticket, Limit::Forever).unwrap();
                    lock();
                }
                items.fetch_add(if index < 2 { u32::MAX } else { 1 }, SeqCst);
                mutex.release(host).unwrap();
                if index >= 2 {
                    condvar.wake(host, if sim::random(4) == 0 { u32::MAX } else { 1 }).unwrap();
                    dwell();
                }
            }
        });
        assert_no_lost_wakeup();
    });
}

#[test]
fn condvar_waiter_that_times_out_consumes_no_notification() {
    sim::run(seeds(), || {
        let shared = in_threads(
            3,
            0,
            |host, (condvar, ready, is_consumed): &(Condvar, AtomicU32, AtomicBool), index| {
                if index == 2 {
                    while ready.load(SeqCst) < 2 {
                        sim::sleep(MICROSECOND * 100);
                    }
                    dwell();
                    return condvar.wake(host, 1).unwrap();
                }
                let ticket = condvar.prepare(host);
                ready.fetch_add(1, SeqCst);
                let timeout = if index == 0 {
                    MICROSECOND * sim::random(3000) as u32
                } else {
                    Duration::from_millis(40)
                };
                if condvar.sleep(host, ticket, Limit::Until(Clock::Monotonic, sim::now() + timeout)).is_ok() {
                    is_consumed.fetch_or(sim::now() < Duration::from_millis(40), SeqCst);
                }
            },
        );
        assert!(shared.1.2.load(SeqCst), "the notification was lost");
    });
}

/// Hosts one waiter, without the scheduler, and notifies it at a given time.
#[derive(Default)]
struct Scripted {
    condvar: Condvar,
    now: Cell<Duration>,
    notify_at: Cell<Duration>,
    has_polled: Cell<bool>,
    has_called_daemon: Cell<bool>,
}

impl Host for Scripted {
    fn wait(&self, _: usize, _: u32, _: Duration) -> Result<Woken, Error> {
        self.has_called_daemon.set(true);
        self.now.set(self.notify_at.get());
        self.condvar.wake(self, 1).map(|()| Woken::Notified)
    }

    fn wake(&self, _: usize, count: u32) -> Result<u32, Error> {
        self.has_called_daemon.set(true);
        Ok(count)
    }

    fn yield_now(&self) {
        self.has_polled.set(true);
        self.now.set(self.now.get() + MICROSECOND * 100);
        if self.now.get() >= self.notify_at.get() {
            self.condvar.wake(self, 1).unwrap();
        }
    }

    fn now(&self, _: Clock) -> Duration {
        self.now.get()
    }

    fn is_alive(&self, _: ProcessId) -> Result<bool, Error> {
        unreachable!()
    }

    fn claim(&self, _: usize) -> Result<usize, Error> {
        unreachable!()
    }

    fn unclaim(&self, _: usize) {
        unreachable!()
    }

    fn is_claimed(&self, _: usize) -> Result<bool, Error> {
        unreachable!()
    }
}

#[test]
fn condvar_waiter_polls_only_while_its_waits_are_short() {
    let host = Scripted::default();
    for (micros, polls, calls_daemon) in
        [(200, true, false), (10_000, true, true), (200, false, true), (200, true, false)]
    {
        host.notify_at.set(host.now.get() + MICROSECOND * micros);
        let ticket = host.condvar.prepare(&host);
        host.condvar.sleep(&host, ticket, Limit::Forever).unwrap();
        assert_eq!((host.has_polled.take(), host.has_called_daemon.take()), (polls, calls_daemon));
    }
}

#[test]
fn semaphore_admits_as_many_threads_as_its_value() {
    sim::run(seeds(), || {
        let shared = in_threads(5, 0, |host, (semaphore, inside): &(Semaphore, AtomicU32), index| {
            if index < 2 {
                semaphore.release(host).unwrap();
            }
            for _ in 0..3 {
                while semaphore.acquire(host, Limit::Forever) == Err(Error::Interrupted) {}
                assert!(inside.fetch_add(1, SeqCst) < 2);
                dwell();
                inside.fetch_sub(1, SeqCst);
                semaphore.release(host).unwrap();
            }
        });
        assert_no_lost_wakeup();
        let (host, (semaphore, _)) = &*shared;
        assert_eq!(semaphore.value(), 2);
        semaphore.reset(Semaphore::VALUE_MAX);
        assert_eq!(semaphore.release(host), Err(Error::Overflow));
    });
}
