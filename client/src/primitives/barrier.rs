//! A barrier with the semantics of `pthread_barrier_t`, in one word: the round in the low half and the number
//! of arrivals in the high half. Unlike [`crate::barrier`], it does not notice when a party dies.

use super::host::{Clock, Host, Limit, Waiter};
use super::word::{Half, Word};
use crate::Error;

#[derive(Debug, Default)]
#[repr(C)]
pub struct Barrier {
    word: Word,
}

impl Barrier {
    /// Reinitializes the barrier with an arbitrary round, so that threads still leaving it are not caught.
    pub fn reset(&self) {
        self.word.store(Clock::Monotonic.now().subsec_nanos().into());
    }

    /// Blocks until `parties` threads have arrived. Returns true in the last one.
    pub fn wait<H: Host + ?Sized>(&self, host: &H, parties: u32) -> Result<bool, Error> {
        let is_last = |word| Half::High.of(word) >= parties.saturating_sub(1);
        let next =
            |old| if is_last(old) { Half::Low.of(old).wrapping_add(1).into() } else { old + (1 << 32) };
        let old = self.word.modify(0, next);
        if is_last(old) {
            return if parties > 1 {
                host.wake(self.word.address(Half::Low), u32::MAX).map(|_| true)
            } else {
                Ok(true)
            };
        }
        let mut waiter = Waiter::new(host, Limit::Forever);
        while Half::Low.of(self.word.load()) == Half::Low.of(old) {
            waiter.wait(&self.word, Half::Low, old)?;
        }
        Ok(false)
    }
}
