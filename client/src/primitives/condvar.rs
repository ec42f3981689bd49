//! A condition variable in one word: a sequence number in the low half, and in the high half a flag for a
//! polling thread and an upper bound on the threads that still need a wakeup.
//!
//! The notifier lowers the bound, not the woken thread. A waiter that dies therefore costs one needless
//! system call, and the memory may be reused as soon as the last waiter has been notified.
//!
//! A lone waiter polls before it sleeps. Once the notifier's node has taken the word's page, the next poll
//! faults and asks for it back. One page transfer then delivers the notification, and with it a mutex and
//! data on the same page.

use std::cell::Cell;
use std::time::Duration;

use super::host::{Clock, Host, Limit, Waiter, Woken};
use super::word::{Half, Word};
use crate::error::Error;

const ONE_SLEEPER: u64 = 1 << 32;
/// A thread is polling the sequence number, and needs no wakeup.
const POLLER: u64 = 1 << 63;
const SLEEPERS_MAX: u32 = u32::MAX >> 1;

/// Covers a peer that must first be woken and then backs off once from the mutex. With less, two threads that
/// have started to sleep would never return to polling.
const POLL_TIME: Duration = Duration::from_micros(500);
/// A thread polls only if its previous wait was notified within this time.
const SHORT_WAIT: Duration = Duration::from_millis(3);

thread_local! {
    static EXPECTS_SHORT_WAIT: Cell<bool> = const { Cell::new(true) };
}

#[derive(Debug, Default)]
#[repr(C)]
pub struct Condvar {
    word: Word,
}

/// The registration of a waiter.
#[derive(Clone, Copy, Debug)]
pub struct Ticket {
    /// The sequence number at which the thread started to wait.
    sequence: u32,
    is_poller: bool,
}

impl Ticket {
    fn is_current(self, word: u64) -> bool {
        Half::Low.of(word) == self.sequence
    }
}

fn pack(sequence: u32, sleepers: u32) -> u64 {
    u64::from(sleepers) << 32 | u64::from(sequence)
}

fn sleepers(word: u64) -> u32 {
    Half::High.of(word & !POLLER)
}

fn add_sleeper(word: u64) -> u64 {
    if sleepers(word) < SLEEPERS_MAX { word + ONE_SLEEPER } else { word }
}

impl Condvar {
    /// Registers a waiter. Call it before unlocking the mutex, and [`Self::sleep`] afterwards.
    pub fn prepare<H: Host + ?Sized>(&self, host: &H) -> Ticket {
        // Never wait on zero: a slow waiter must not mistake reinitialized memory for an unchanged sequence.
        let seed = host.now(Clock::Monotonic).subsec_nanos() | 1;
        let seeded = |old| if Half::Low.of(old) == 0 { old | u64::from(seed) } else { old };
        // Several pollers would take the page from each other and from the notifier.
        let may_poll = |old| EXPECTS_SHORT_WAIT.get() && Half::High.of(old) == 0;
        let register = |old| if may_poll(old) { seeded(old) | POLLER } else { add_sleeper(seeded(old)) };
        let old = self.word.modify(0, register);
        Ticket { sequence: Half::Low.of(seeded(old)), is_poller: may_poll(old) }
    }

    /// Waits for a notification that follows [`Self::prepare`]. Signals do not interrupt the call.
    pub fn sleep<H: Host + ?Sized>(&self, host: &H, ticket: Ticket, limit: Limit) -> Result<(), Error> {
        let start = host.now(Clock::Monotonic);
        let mut waiter = Waiter::new(host, limit);
        let is_notified = ticket.is_poller && self.poll(&waiter, ticket, start + POLL_TIME);
        let result = if is_notified { Ok(()) } else { self.await_wakeup(&mut waiter, ticket) };
        EXPECTS_SHORT_WAIT.set(result.is_ok() && host.now(Clock::Monotonic) < start + SHORT_WAIT);
        result
    }

    /// Returns true after a notification. Otherwise the thread has become a sleeper, at `end` at the latest.
    fn poll<H: Host + ?Sized>(&self, waiter: &Waiter<'_, H>, ticket: Ticket, end: Duration) -> bool {
        let alone = pack(ticket.sequence, 0) | POLLER;
        while waiter.host.now(Clock::Monotonic) < end && waiter.remaining().is_ok() {
            // A load would fetch the page for reading, and locking the mutex would then fetch it again.
            let (Ok(seen) | Err(seen)) = self.word.replace(alone, alone);
            if !ticket.is_current(seen) {
                return true;
            }
            // The notifier, or the daemon that must hand the page over, may need this CPU.
            waiter.host.yield_now();
        }
        self.word.update(|old| ticket.is_current(old).then(|| add_sleeper(old & !POLLER))).is_err()
    }

    fn await_wakeup<H: Host + ?Sized>(
        &self,
        waiter: &mut Waiter<'_, H>,
        ticket: Ticket,
    ) -> Result<(), Error> {
        loop {
            match waiter.wait(&self.word, Half::Low, ticket.sequence.into()) {
                Ok(Woken::Notified) => return Ok(()),
                Ok(Woken::OtherValue) if !ticket.is_current(self.word.load()) => return Ok(()),
                Ok(_) => {}
                Err(error) => {
                    // After a notification, the notifier has already lowered the bound.
                    let withdraw =
                        |old| (ticket.is_current(old) && sleepers(old) > 0).then(|| old - ONE_SLEEPER);
                    let withdrawn = self.word.update(withdraw);
                    // A thread that may have consumed a notification must not report a timeout.
                    return if withdrawn.is_err() && error == Error::TimedOut { Ok(()) } else { Err(error) };
                }
            }
        }
    }

    /// Wakes at least `count` waiters, or all if there are fewer.
    pub fn wake<H: Host + ?Sized>(&self, host: &H, count: u32) -> Result<(), Error> {
        // The poller does not count, because it may have died.
        let advance = |old| {
            let sequence = Half::Low.of(old).wrapping_add(2);
            (Half::High.of(old) != 0).then(|| pack(sequence, sleepers(old).saturating_sub(count)))
        };
        if self.word.update(advance).is_ok_and(|old| sleepers(old) > 0) {
            host.wake(self.word.address(Half::Low), count)?;
        }
        Ok(())
    }
}
