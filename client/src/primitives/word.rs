//! A 64-bit word of shared memory, whose halves can each serve as a futex word.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Half {
    Low,
    High,
}

impl Half {
    pub(super) fn of(self, value: u64) -> u32 {
        match self {
            Self::Low => value as u32,
            Self::High => (value >> 32) as u32,
        }
    }
}

#[derive(Debug, Default)]
#[repr(transparent)]
pub(super) struct Word(AtomicU64);

impl Word {
    /// Borrows the atomic. In tests, the scheduler may first switch threads or kill the process.
    #[inline]
    fn step(&self) -> &AtomicU64 {
        #[cfg(test)]
        scifs_interleave::step();
        &self.0
    }

    #[inline]
    pub(super) fn load(&self) -> u64 {
        self.step().load(SeqCst)
    }

    pub(super) fn store(&self, value: u64) {
        self.step().store(value, SeqCst);
    }

    #[inline]
    pub(super) fn replace(&self, current: u64, new: u64) -> Result<u64, u64> {
        self.step().compare_exchange(current, new, SeqCst, SeqCst)
    }

    /// Applies `change` atomically, unless it returns `None`. Returns the previous value either way.
    #[inline]
    pub(super) fn update(&self, change: impl Fn(u64) -> Option<u64>) -> Result<u64, u64> {
        let mut current = self.load();
        loop {
            match self.replace(current, change(current).ok_or(current)?) {
                Ok(previous) => return Ok(previous),
                Err(actual) => current = actual,
            }
        }
    }

    /// Applies `change` atomically and returns the previous value. Unlike [`Self::update`], it starts with a
    /// write, so a remote page is fetched once rather than first for reading and then for writing.
    #[inline]
    pub(super) fn modify(&self, guess: u64, change: impl Fn(u64) -> u64) -> u64 {
        let mut current = guess;
        while let Err(actual) = self.replace(current, change(current)) {
            current = actual;
        }
        current
    }

    pub(super) fn address(&self, half: Half) -> usize {
        let is_second = (half == Half::High) == cfg!(target_endian = "little");
        self.0.as_ptr() as usize + 4 * usize::from(is_second)
    }
}
