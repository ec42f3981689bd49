//! Locks, threads and sleeps for code that also runs in a [simulation](crate::simulation).
//!
//! The locks are those of `parking_lot`, and a release build adds nothing to them. In a simulation, a lock
//! does not prefer a waiting writer to new readers.

use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::Nanos;
use crate::simulation::{self, Scheduler, ThreadBody};

/// Starts a thread called `name`.
pub fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    let mut body: ThreadBody = Box::new(body);
    if let Some(scheduler) = simulation::with_scheduler(Arc::clone) {
        let inherited = Arc::clone(&scheduler);
        body = scheduler.adopt(Box::new(move || simulation::enter(inherited, body)));
    }
    std::thread::Builder::new().name(name.into()).spawn(body)
}

pub fn sleep(time: Duration) {
    /// No lock has this address, so nothing ends the wait early.
    const NOWHERE: usize = usize::MAX;
    if simulation::with_scheduler(|scheduler| scheduler.wait(NOWHERE, time)).is_none() {
        std::thread::sleep(time);
    }
}

fn address_of<T>(lock: &T) -> usize {
    std::ptr::from_ref(lock).addr()
}

/// Repeats `attempt` whenever the lock at `address` is released, until it succeeds or the time is up.
fn retry<T>(
    scheduler: &dyn Scheduler,
    address: usize,
    timeout: Duration,
    attempt: impl Fn() -> Option<T>,
) -> Option<T> {
    let mut deadline = None;
    loop {
        // Reading the clock lets other threads run, so it must not come between the attempt and the wait.
        let now = scheduler.now();
        if let Some(result) = attempt() {
            return Some(result);
        }
        let deadline = *deadline.get_or_insert(now + timeout);
        if now >= deadline {
            return None;
        }
        scheduler.wait(address, deadline.since(now));
    }
}

/// Takes a lock with `attempt` in a simulation, and with `block` otherwise.
#[inline]
fn acquire<G>(address: usize, attempt: impl Fn() -> Option<G>, block: impl FnOnce() -> G) -> Guard<G> {
    let simulated =
        simulation::with_scheduler(|scheduler| retry(&**scheduler, address, Duration::MAX, attempt));
    Guard::new(address, simulated.flatten().unwrap_or_else(block))
}

#[inline]
fn try_acquire<G>(address: usize, attempt: impl FnOnce() -> Option<G>) -> Option<Guard<G>> {
    simulation::step();
    Some(Guard::new(address, attempt()?))
}

/// A held lock.
#[must_use]
#[derive(Debug)]
pub struct Guard<G> {
    inner: G,
    /// This comes last, so that it is dropped after the lock has been released.
    waiters: WakeOnDrop,
}

pub type MutexGuard<'a, T> = Guard<parking_lot::MutexGuard<'a, T>>;
pub type RwLockReadGuard<'a, T> = Guard<parking_lot::RwLockReadGuard<'a, T>>;
pub type RwLockWriteGuard<'a, T> = Guard<parking_lot::RwLockWriteGuard<'a, T>>;
pub type RecursiveReadGuard<'a, T> = Guard<parking_lot::RecursiveRwLockReadGuard<'a, T>>;
pub type RecursiveWriteGuard<'a, T> = Guard<parking_lot::RecursiveRwLockWriteGuard<'a, T>>;

#[derive(Debug)]
struct WakeOnDrop {
    address: usize,
}

impl Drop for WakeOnDrop {
    #[inline]
    fn drop(&mut self) {
        simulation::wake(self.address, u32::MAX);
    }
}

impl<G> Guard<G> {
    fn new(address: usize, inner: G) -> Self {
        Self { inner, waiters: WakeOnDrop { address } }
    }
}

impl<G: Deref> Deref for Guard<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.inner
    }
}

impl<G: DerefMut> DerefMut for Guard<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.inner
    }
}

impl<T> MutexGuard<'_, T> {
    /// Releases the mutex while `body` runs.
    pub fn unlocked<U>(guard: &mut Self, body: impl FnOnce() -> U) -> U {
        let address = guard.waiters.address;
        let mutex = parking_lot::MutexGuard::mutex(&guard.inner);
        parking_lot::MutexGuard::unlocked(&mut guard.inner, || {
            simulation::wake(address, u32::MAX);
            let result = body();
            // No other simulated thread runs between the end of this wait and the real locking.
            let is_free = || (!mutex.is_locked()).then_some(());
            simulation::with_scheduler(|scheduler| retry(&**scheduler, address, Duration::MAX, is_free));
            result
        })
    }
}

#[derive(Debug, Default)]
pub struct Mutex<T>(parking_lot::Mutex<T>);

impl<T> Mutex<T> {
    pub const fn new(value: T) -> Self {
        Self(parking_lot::Mutex::new(value))
    }

    #[inline]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        acquire(address_of(self), || self.0.try_lock(), || self.0.lock())
    }

    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        try_acquire(address_of(self), || self.0.try_lock())
    }

    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }
}

#[derive(Debug, Default)]
pub struct RwLock<T>(parking_lot::RwLock<T>);

impl<T> RwLock<T> {
    pub const fn new(value: T) -> Self {
        Self(parking_lot::RwLock::new(value))
    }

    #[inline]
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        acquire(address_of(self), || self.0.try_read(), || self.0.read())
    }

    pub fn try_read(&self) -> Option<RwLockReadGuard<'_, T>> {
        try_acquire(address_of(self), || self.0.try_read())
    }

    #[inline]
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        acquire(address_of(self), || self.0.try_write(), || self.0.write())
    }

    pub fn try_write(&self) -> Option<RwLockWriteGuard<'_, T>> {
        try_acquire(address_of(self), || self.0.try_write())
    }

    pub fn try_write_for(&self, timeout: Duration) -> Option<RwLockWriteGuard<'_, T>> {
        let address = address_of(self);
        let simulated = simulation::with_scheduler(|scheduler| {
            retry(&**scheduler, address, timeout, || self.0.try_write())
        });
        Some(Guard::new(address, simulated.unwrap_or_else(|| self.0.try_write_for(timeout))?))
    }

    pub fn is_locked(&self) -> bool {
        self.0.is_locked()
    }
}

/// A lock whose readers choose whether they queue behind a waiting writer.
#[derive(Debug, Default)]
pub struct RecursiveRwLock<T> {
    lock: parking_lot::RecursiveRwLock<T>,
    /// A writer holds this while it waits, because `lock` itself always admits further readers.
    turnstile: parking_lot::Mutex<()>,
}

impl<T> RecursiveRwLock<T> {
    #[inline]
    pub fn read(&self) -> RecursiveReadGuard<'_, T> {
        let block = || {
            if self.turnstile.is_locked() {
                drop(self.turnstile.lock());
            }
            self.lock.read()
        };
        acquire(address_of(self), || self.lock.try_read(), block)
    }

    /// Works like `read`, but does not queue behind a waiting writer while there are other readers.
    #[inline]
    pub fn read_recursive(&self) -> RecursiveReadGuard<'_, T> {
        acquire(address_of(self), || self.lock.try_read(), || self.lock.read())
    }

    #[inline]
    pub fn write(&self) -> RecursiveWriteGuard<'_, T> {
        let block = || {
            let _turn = self.turnstile.lock();
            self.lock.write()
        };
        acquire(address_of(self), || self.lock.try_write(), block)
    }
}

#[derive(Debug, Default)]
pub struct Condvar(parking_lot::Condvar);

impl Condvar {
    pub const fn new() -> Self {
        Self(parking_lot::Condvar::new())
    }

    pub fn notify_one(&self) {
        simulation::wake(address_of(self), 1);
        self.0.notify_one();
    }

    pub fn notify_all(&self) {
        simulation::wake(address_of(self), u32::MAX);
        self.0.notify_all();
    }

    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        if !self.simulate_wait(guard, Duration::MAX) {
            self.0.wait(&mut guard.inner);
        }
    }

    pub fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, timeout: Duration) {
        if !self.simulate_wait(guard, timeout) {
            self.0.wait_for(&mut guard.inner, timeout);
        }
    }

    pub fn wait_while<T>(&self, guard: &mut MutexGuard<'_, T>, mut condition: impl FnMut(&mut T) -> bool) {
        while condition(guard) {
            self.wait(guard);
        }
    }

    /// Works like `wait_while`, but for at most `timeout`.
    pub fn wait_while_for<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        mut condition: impl FnMut(&mut T) -> bool,
        timeout: Duration,
    ) {
        let start = Nanos::monotonic();
        while condition(guard)
            && let Some(left) = timeout.checked_sub(start.elapsed())
        {
            self.wait_for(guard, left);
        }
    }

    /// Returns false without waiting if there is no simulation.
    fn simulate_wait<T>(&self, guard: &mut MutexGuard<'_, T>, timeout: Duration) -> bool {
        simulation::with_scheduler(|scheduler| {
            MutexGuard::unlocked(guard, || scheduler.wait(address_of(self), timeout))
        })
        .is_some()
    }
}

/// Calls `start`, and blocks for the value that some thread passes to the [`Reply`]. Returns `None` if the
/// reply is dropped instead.
pub fn wait_for_reply<T>(start: impl FnOnce(Reply<T>)) -> Option<T> {
    let shared = Arc::new(ReplySlot { state: Mutex::new(ReplyState::Waiting), changed: Condvar::new() });
    start(Reply(Arc::clone(&shared)));
    let mut state = shared.state.lock();
    shared.changed.wait_while(&mut state, |state| matches!(state, ReplyState::Waiting));
    match std::mem::replace(&mut *state, ReplyState::Dropped) {
        ReplyState::Sent(value) => Some(value),
        _ => None,
    }
}

/// Ends a [`wait_for_reply`].
#[derive(Debug)]
pub struct Reply<T>(Arc<ReplySlot<T>>);

#[derive(Debug)]
struct ReplySlot<T> {
    state: Mutex<ReplyState<T>>,
    changed: Condvar,
}

#[derive(Debug)]
enum ReplyState<T> {
    Waiting,
    Sent(T),
    Dropped,
}

impl<T> Reply<T> {
    pub fn send(self, value: T) {
        *self.0.state.lock() = ReplyState::Sent(value);
    }
}

impl<T> Drop for Reply<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        if matches!(*state, ReplyState::Waiting) {
            *state = ReplyState::Dropped;
        }
        drop(state);
        self.0.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_for_a_reply_ends_when_it_is_sent_or_dropped() {
        assert_eq!(wait_for_reply(|reply| drop(spawn("test", || reply.send(7)))), Some(7));
        assert_eq!(wait_for_reply::<u8>(|reply| drop(spawn("test", || drop(reply)))), None);
    }
}
