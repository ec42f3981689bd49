//! What the primitives need from the operating system and the cluster, and how they wait.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::word::{Half, Word};
use crate::error::Error;

/// A sleeper first rechecks after this long, in case the thread that should wake it has died.
pub(super) const RECHECK_FIRST: Duration = Duration::from_millis(50);
/// The interval doubles up to this limit.
const RECHECK_MAX: Duration = Duration::from_millis(800);

/// A random number that identifies a process among the users of one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ProcessId(u64);

impl ProcessId {
    pub const BITS: u32 = scifs_abi::mutex::PROCESS_BITS;

    /// Uses the low [`Self::BITS`] bits, unless they are zero. That value is reserved.
    pub fn new(bits: u64) -> Option<Self> {
        let id = bits & ((1 << Self::BITS) - 1);
        (id != 0).then_some(Self(id))
    }

    pub fn get(self) -> u64 {
        self.0
    }
}

/// Identifies a thread among the users of one file. Bits 0 and 63 are free for flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ThreadId(pub(super) u64);

impl ThreadId {
    pub(super) const PROCESS_SHIFT: u32 = scifs_abi::mutex::PROCESS_SHIFT;

    pub fn new(process: ProcessId, tid: u32) -> Self {
        Self(process.0 << Self::PROCESS_SHIFT | (u64::from(tid) << 1) & ((1 << Self::PROCESS_SHIFT) - 1))
    }

    /// Restores the result of [`Self::bits`]. Returns `None` for zero.
    pub fn from_bits(bits: u64) -> Option<Self> {
        (bits != 0).then_some(Self(bits))
    }

    #[inline]
    pub fn bits(self) -> u64 {
        self.0
    }

    pub fn process(self) -> ProcessId {
        ProcessId(self.0 >> Self::PROCESS_SHIFT)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clock {
    Monotonic,
    Realtime,
}

impl Clock {
    pub fn now(self) -> Duration {
        let id = if self == Self::Monotonic { ClockId::Monotonic } else { ClockId::Realtime };
        clock_gettime(id).try_into().unwrap_or_default()
    }
}

/// How long a call may block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Fail with [`Error::Busy`] instead of blocking.
    Try,
    /// Fail with [`Error::TimedOut`] once the clock has reached this time.
    Until(Clock, Duration),
    Forever,
}

impl Limit {
    pub fn after(timeout: Option<Duration>) -> Self {
        let deadline = timeout.and_then(|timeout| Clock::Monotonic.now().checked_add(timeout));
        deadline.map_or(Self::Forever, |deadline| Self::Until(Clock::Monotonic, deadline))
    }
}

/// The outcome of a futex wait. Always recheck the futex word afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Woken {
    Notified,
    /// The word did not have the expected value, so the call did not sleep.
    OtherValue,
    TimedOut,
    Interrupted,
}

/// The services that the primitives use. All addresses are within one mapping.
pub trait Host {
    /// Sleeps until woken, provided that the 32-bit word at `address` equals `expected`.
    fn wait(&self, address: usize, expected: u32, timeout: Duration) -> Result<Woken, Error>;

    /// Wakes up to `count` sleepers in FIFO order and returns the number woken.
    fn wake(&self, address: usize, count: u32) -> Result<u32, Error>;

    /// Returns false only if the process can never access the file again.
    fn is_alive(&self, process: ProcessId) -> Result<bool, Error>;

    /// Takes a shared claim on an address, which ends with the process or by [`Self::unclaim`].
    fn claim(&self, address: usize) -> Result<usize, Error>;

    fn unclaim(&self, claim: usize);

    /// Returns whether any process has a claim on the address.
    fn is_claimed(&self, address: usize) -> Result<bool, Error>;

    /// Sleeps for at most this long. Unlike [`std::thread::sleep`], it is not a cancellation point.
    fn sleep(&self, time: Duration) {
        if let Ok(time) = time.try_into() {
            let _ = rustix::thread::nanosleep(&time);
        }
    }

    /// Lets other runnable threads use the CPU.
    fn yield_now(&self) {
        std::thread::yield_now();
    }

    fn now(&self, clock: Clock) -> Duration {
        clock.now()
    }

    /// Reports that the owner of a lock that is not robust has died, so that the wait may never end.
    fn on_stall(&self, _address: usize) {}
}

/// The state of one blocking call.
pub(super) struct Waiter<'h, H: ?Sized> {
    pub(super) host: &'h H,
    limit: Limit,
    recheck: Duration,
    /// When the recheck is due, if a signal has interrupted the wait for it.
    due: Option<Duration>,
}

impl<'h, H: Host + ?Sized> Waiter<'h, H> {
    pub(super) fn new(host: &'h H, limit: Limit) -> Self {
        Self { host, limit, recheck: RECHECK_FIRST, due: None }
    }

    /// Returns the time left, or the error to report if there is none.
    pub(super) fn remaining(&self) -> Result<Duration, Error> {
        match self.limit {
            Limit::Try => Err(Error::Busy),
            Limit::Until(clock, deadline) => deadline
                .checked_sub(self.host.now(clock))
                .filter(|left| !left.is_zero())
                .ok_or(Error::TimedOut),
            Limit::Forever => Ok(Duration::MAX),
        }
    }

    /// Sleeps while a half of the word is as in `seen`, but only until the next recheck is due.
    pub(super) fn wait(&mut self, word: &Word, half: Half, seen: u64) -> Result<Woken, Error> {
        let remaining = self.remaining()?;
        let now = self.host.now(Clock::Monotonic);
        let due = self.due.take().unwrap_or(now + self.recheck);
        let woken = match due.checked_sub(now) {
            Some(time) => self.host.wait(word.address(half), half.of(seen), time.min(remaining))?,
            None => Woken::TimedOut,
        };
        if woken == Woken::Interrupted {
            // Frequent signals must not postpone the recheck for ever.
            self.due = Some(due);
        }
        if woken == Woken::TimedOut {
            self.recheck = (self.recheck * 2).min(RECHECK_MAX);
        }
        Ok(woken)
    }

    pub(super) fn sleep(&self, time: Duration) -> Result<(), Error> {
        self.host.sleep(self.remaining()?.min(time));
        Ok(())
    }
}
