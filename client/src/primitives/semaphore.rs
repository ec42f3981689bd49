//! A counting semaphore in one word: the value in the low half and the number of waiters in the high half. A
//! waiter that dies stays counted, which only costs system calls.

use super::host::{Host, Limit, Waiter, Woken};
use super::word::{Half, Word};
use crate::error::Error;

const ONE_WAITER: u64 = 1 << 32;

#[derive(Debug, Default)]
#[repr(C)]
pub struct Semaphore {
    word: Word,
}

impl Semaphore {
    pub const VALUE_MAX: u32 = i32::MAX as u32;

    /// Sets the value of a semaphore that is not in use.
    pub fn reset(&self, value: u32) {
        self.word.store(value.into());
    }

    pub fn value(&self) -> u32 {
        Half::Low.of(self.word.load())
    }

    /// Decrements the value once it is positive. Fails with [`Error::Interrupted`] after a signal.
    pub fn acquire<H: Host + ?Sized>(&self, host: &H, limit: Limit) -> Result<(), Error> {
        let mut waiter = Waiter::new(host, limit);
        let take = |registration: u64| {
            self.word
                .update(|old| (Half::Low.of(old) > 0).then(|| old.wrapping_sub(registration + 1)))
                .is_ok()
        };
        if take(0) {
            return Ok(());
        }
        waiter.remaining()?;
        self.word.modify(0, |old| old.wrapping_add(ONE_WAITER));
        while !take(ONE_WAITER) {
            let error = match waiter.wait(&self.word, Half::Low, 0) {
                Ok(Woken::Interrupted) => Error::Interrupted,
                Ok(_) => continue,
                Err(error) => error,
            };
            self.word.modify(ONE_WAITER, |old| old.wrapping_sub(ONE_WAITER));
            return Err(error);
        }
        Ok(())
    }

    /// Increments the value. It is async-signal-safe if the host is.
    pub fn release<H: Host + ?Sized>(&self, host: &H) -> Result<(), Error> {
        let has_room = |word| Half::Low.of(word) < Self::VALUE_MAX;
        let old = self.word.modify(0, |old| old + u64::from(has_room(old)));
        if !has_room(old) {
            return Err(Error::Overflow);
        }
        if old >= ONE_WAITER {
            host.wake(self.word.address(Half::Low), 1)?;
        }
        Ok(())
    }
}
