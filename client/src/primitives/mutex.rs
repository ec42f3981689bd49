//! A mutex in one word, which holds its owner and two flags.
//!
//! Moving the word's page between nodes costs as much as thousands of local acquisitions. A contender
//! therefore first backs off without announcing itself, which gives the owner's node a time slice. It then
//! sleeps in the *sleepers* queue. If it is woken and loses again, it moves to the *starving* queue, to which
//! an unlock hands the mutex directly.

use std::time::Duration;

use super::host::{Host, Limit, ProcessId, ThreadId, Waiter, Woken};
use super::word::{Half, Word};
use crate::error::Error;

/// Threads may be waiting on the low half.
const SLEEPERS: u64 = 1;
/// Threads may be waiting on the high half.
const STARVING: u64 = 1 << 63;
const OWNER: u64 = !(SLEEPERS | STARVING);
/// The bits of the owner that hold its TID.
const THREAD: u64 = scifs_abi::mutex::THREAD_MASK;
/// The owner of a mutex whose thread exited while holding it.
const ABANDONED: u64 = 4;

/// Covers a short critical section on another CPU. It is far below the time for which a node keeps a page,
/// so spinning does not pull the page back and forth.
const SPINS: u32 = if cfg!(test) { 1 } else { 64 };
const BACKOFF: [Duration; 3] =
    [Duration::from_micros(250), Duration::from_micros(500), Duration::from_millis(1)];

/// The state of the protected data when a lock is acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Acquired {
    Clean,
    /// The previous owner died while holding the lock, so the data may be inconsistent.
    OwnerDied,
}

/// What happens when the owner of a lock dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Robustness {
    /// The next locker gets [`Acquired::OwnerDied`].
    Robust,
    /// The lock stays locked, as with PTHREAD_MUTEX_STALLED.
    Stalled,
}

#[derive(Debug, Default)]
#[repr(C)]
pub struct Mutex {
    word: Word,
}

impl Mutex {
    /// Acquires the mutex if it is free and uncontended.
    #[inline]
    pub fn acquire_fast(&self, me: ThreadId) -> bool {
        self.word.replace(0, me.0).is_ok()
    }

    /// Releases the mutex if `me` owns it and nothing waits for it.
    #[inline]
    pub fn release_fast(&self, me: ThreadId) -> bool {
        self.word.replace(me.0, 0).is_ok()
    }

    pub fn is_owned_by(&self, thread: ThreadId) -> bool {
        self.word.load() & OWNER == thread.0
    }

    #[inline]
    pub fn is_locked(&self) -> bool {
        self.word.load() != 0
    }

    /// Returns whether the mutex is held by a thread that has died. Unlike locking, this changes nothing.
    pub fn is_abandoned<H: Host + ?Sized>(&self, host: &H) -> Result<bool, Error> {
        let seen = self.word.load();
        match (seen & THREAD, ProcessId::new(seen >> ThreadId::PROCESS_SHIFT)) {
            (0, _) => Ok(false),
            (_, None) => Ok(true),
            // The owner may have unlocked the mutex, and only then exited.
            (_, Some(owner)) => Ok(!host.is_alive(owner)? && self.word.load() & OWNER == seen & OWNER),
        }
    }

    /// Acquires the mutex. Signals do not interrupt the call, and it blocks if `me` is the owner.
    pub fn acquire<H: Host + ?Sized>(
        &self,
        host: &H,
        me: ThreadId,
        limit: Limit,
        robustness: Robustness,
    ) -> Result<Acquired, Error> {
        if self.acquire_fast(me) {
            return Ok(Acquired::Clean);
        }
        let mut contender =
            Contender { word: &self.word, waiter: Waiter::new(host, limit), me, robustness, flags: 0 };
        let result = contender.run();
        // The thread may have consumed a wakeup that the other sleepers depend on.
        if result.is_err() && contender.flags != 0 {
            host.wake(self.word.address(Half::Low), 1)?;
        }
        result
    }

    /// Releases the mutex, whichever thread owns it.
    pub fn release<H: Host + ?Sized>(&self, host: &H) -> Result<(), Error> {
        let next = |old| if old & STARVING != 0 { old & !(THREAD | STARVING) } else { 0 };
        let (Ok(old) | Err(old)) = self.word.update(|old| Some(next(old)));
        // Another thread may already have used and freed the mutex. The random process ID in the expected
        // value keeps the compare-and-swap from changing reused memory.
        if old & STARVING != 0
            && (host.wake(self.word.address(Half::High), 1)? > 0 || self.word.replace(next(old), 0).is_err())
        {
            return Ok(());
        }
        if old & SLEEPERS != 0 {
            host.wake(self.word.address(Half::Low), 1)?;
        }
        Ok(())
    }

    /// Marks the owner as dead although its process lives on.
    pub fn abandon<H: Host + ?Sized>(&self, host: &H, owner: ThreadId) -> Result<(), Error> {
        if self.word.update(|old| (old & OWNER == owner.0).then_some(ABANDONED | old & !OWNER)).is_ok() {
            // A thread that is about to sleep notices at its first recheck.
            host.wake(self.word.address(Half::High), 1)?;
            host.wake(self.word.address(Half::Low), 1)?;
        }
        Ok(())
    }
}

/// Returns whether the mutex is unlocked, but reserved for threads that have finished backing off. The word
/// then holds the last owner's process without a thread.
fn is_reserved(word: u64) -> bool {
    word & OWNER != 0 && word & THREAD == 0
}

struct Contender<'a, H: ?Sized> {
    word: &'a Word,
    waiter: Waiter<'a, H>,
    me: ThreadId,
    robustness: Robustness,
    /// The flags of the queues in which this thread has waited. An unlock clears a flag but wakes only one
    /// thread, which must restore it for the others.
    flags: u64,
}

impl<H: Host + ?Sized> Contender<'_, H> {
    fn run(&mut self) -> Result<Acquired, Error> {
        if self.back_off() {
            return Ok(Acquired::Clean);
        }
        // The half on which the thread sleeps tells in which queue it is.
        let mut half = Half::Low;
        let mut should_probe = true;
        loop {
            let seen = self.word.load();
            if self.waiter.remaining().is_err() {
                // On the last try, the owner's death matters only if the mutex can then be taken.
                should_probe = self.robustness == Robustness::Robust;
            }
            if let Some(acquired) = self.availability(seen, should_probe)? {
                if self.take(seen) {
                    return Ok(acquired);
                }
                continue;
            }
            self.waiter.remaining()?;
            let flag = if half == Half::Low { SLEEPERS } else { STARVING };
            let flagged = seen | self.flags | flag;
            should_probe = false;
            if flagged != seen && self.word.replace(seen, flagged).is_err() {
                continue;
            }
            let woken = match self.waiter.wait(self.word, half, flagged) {
                Err(Error::TimedOut) => Woken::TimedOut,
                result => result?,
            };
            self.flags |= flag;
            should_probe = woken == Woken::TimedOut;
            if woken != Woken::Interrupted && half == Half::Low {
                if !should_probe && self.back_off() {
                    return Ok(Acquired::Clean);
                }
                half = Half::High;
            }
        }
    }

    /// Tries to acquire the mutex a few times without disturbing its owner.
    fn back_off(&self) -> bool {
        for pause in BACKOFF {
            for _ in 0..SPINS {
                if self.word.load() == 0 && self.take(0) {
                    return true;
                }
                std::hint::spin_loop();
            }
            if self.waiter.sleep(pause).is_err() {
                return false;
            }
            if self.take(0) {
                return true;
            }
        }
        false
    }

    /// Returns how the mutex may be acquired in this state, if at all.
    fn availability(&self, seen: u64, should_probe: bool) -> Result<Option<Acquired>, Error> {
        let is_dead = match (seen & THREAD, ProcessId::new(seen >> ThreadId::PROCESS_SHIFT)) {
            (0, _) => return Ok(Some(Acquired::Clean)),
            (_, None) => true,
            (_, Some(owner)) => {
                should_probe && owner != self.me.process() && !self.waiter.host.is_alive(owner)?
            }
        };
        if is_dead && self.robustness == Robustness::Stalled {
            self.waiter.host.on_stall(self.word.address(Half::Low));
            return Ok(None);
        }
        Ok(is_dead.then_some(Acquired::OwnerDied))
    }

    fn take(&self, seen: u64) -> bool {
        let starving = if is_reserved(seen) { STARVING } else { 0 };
        self.word.replace(seen, self.me.0 | seen & !OWNER | starving | self.flags).is_ok()
    }
}
