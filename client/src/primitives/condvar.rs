//! A condition variable in one word: a sequence number in the low half, and in the high half an upper bound
//! on the threads that still need a wakeup.
//!
//! The notifier lowers the bound, not the woken thread. A waiter that dies therefore costs one needless
//! system call, and the memory may be reused as soon as the last waiter has been notified.

use super::host::{Clock, Host, Limit, Waiter, Woken};
use super::word::{Half, Word};
use crate::error::Error;

const ONE_WAITER: u64 = 1 << 32;

#[derive(Debug, Default)]
#[repr(C)]
pub struct Condvar {
    word: Word,
}

/// The sequence number at which a thread started to wait.
#[derive(Clone, Copy, Debug)]
pub struct Ticket(u32);

fn pack(sequence: u32, waiters: u32) -> u64 {
    u64::from(waiters) << 32 | u64::from(sequence)
}

impl Condvar {
    /// Registers a waiter. Call it before unlocking the mutex, and [`Self::sleep`] afterwards.
    pub fn prepare<H: Host + ?Sized>(&self, host: &H) -> Ticket {
        // Never wait on zero: a slow waiter must not mistake reinitialized memory for an unchanged sequence.
        let seed = host.now(Clock::Monotonic).subsec_nanos() | 1;
        let sequence = |old| Some(Half::Low.of(old)).filter(|sequence| *sequence != 0).unwrap_or(seed);
        let old = self.word.modify(0, |old| pack(sequence(old), Half::High.of(old).saturating_add(1)));
        Ticket(sequence(old))
    }

    /// Sleeps until a notification that follows [`Self::prepare`]. Signals do not interrupt the call.
    pub fn sleep<H: Host + ?Sized>(&self, host: &H, ticket: Ticket, limit: Limit) -> Result<(), Error> {
        let mut waiter = Waiter::new(host, limit);
        let is_current = |word| Half::Low.of(word) == ticket.0;
        loop {
            match waiter.wait(&self.word, Half::Low, ticket.0.into()) {
                Ok(Woken::Notified) => return Ok(()),
                Ok(Woken::OtherValue) if !is_current(self.word.load()) => return Ok(()),
                Ok(_) => {}
                Err(error) => {
                    // After a notification, the notifier has already lowered the bound.
                    let withdraw =
                        |old: u64| if is_current(old) { old.checked_sub(ONE_WAITER) } else { None };
                    let withdrawn = self.word.update(withdraw);
                    // A thread that may have consumed a notification must not report a timeout.
                    return if withdrawn.is_err() && error == Error::TimedOut { Ok(()) } else { Err(error) };
                }
            }
        }
    }

    /// Wakes at least `count` waiters, or all if there are fewer.
    pub fn wake<H: Host + ?Sized>(&self, host: &H, count: u32) -> Result<(), Error> {
        let advance = |old| {
            let sequence = Half::Low.of(old);
            let waiters = Half::High.of(old);
            (waiters > 0).then(|| pack(sequence.wrapping_add(2), waiters.saturating_sub(count)))
        };
        if self.word.update(advance).is_ok() {
            host.wake(self.word.address(Half::Low), count)?;
        }
        Ok(())
    }
}
