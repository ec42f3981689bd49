//! Bounds-checked access to the mapped heap. Other processes modify it at any time, so all access is atomic.

#![allow(unsafe_code)]

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicU8, AtomicU64};

use scifs_client::primitives::Mutex;

#[derive(Debug, Default)]
#[repr(transparent)]
pub(crate) struct Word(AtomicU64);

impl Word {
    /// Borrows the atomic. In tests, the scheduler may first switch threads or kill the process.
    #[inline]
    fn step(&self) -> &AtomicU64 {
        #[cfg(test)]
        scifs_interleave::step();
        &self.0
    }

    #[inline]
    pub(crate) fn get(&self) -> u64 {
        self.step().load(Acquire)
    }

    #[inline]
    pub(crate) fn set(&self, value: u64) {
        self.step().store(value, Release);
    }

    /// Sets the word to zero, without taking its page from other nodes if it is zero already.
    pub(crate) fn clear(&self) {
        if self.get() != 0 {
            self.set(0);
        }
    }

    #[inline]
    pub(crate) fn replace(&self, current: u64, new: u64) -> bool {
        self.step().compare_exchange(current, new, SeqCst, SeqCst).is_ok()
    }

    /// Returns the value and leaves zero.
    #[inline]
    pub(crate) fn take(&self) -> u64 {
        if self.get() == 0 { 0 } else { self.step().swap(0, SeqCst) }
    }

    #[inline]
    pub(crate) fn fetch_or(&self, bits: u64) -> u64 {
        self.step().fetch_or(bits, SeqCst)
    }

    pub(crate) fn fetch_add(&self, amount: u64) -> u64 {
        self.step().fetch_add(amount, SeqCst)
    }

    /// Returns the address of the low half, for use as a futex word.
    pub(crate) fn futex(&self) -> usize {
        self.0.as_ptr() as usize + if cfg!(target_endian = "big") { 4 } else { 0 }
    }
}

#[derive(Debug)]
pub(crate) struct Memory {
    base: usize,
    bytes: usize,
}

impl Memory {
    /// # Safety
    /// The range must be writable and stay mapped for the lifetime of the value, and be at least a page long.
    pub(crate) unsafe fn new(base: usize, bytes: usize) -> Self {
        Self { base, bytes }
    }

    #[inline]
    pub(crate) fn base(&self) -> usize {
        self.base
    }

    pub(crate) fn contains(&self, address: usize, bytes: usize) -> bool {
        address
            .checked_sub(self.base)
            .and_then(|offset| offset.checked_add(bytes))
            .is_some_and(|end| end <= self.bytes)
    }

    /// Panics unless the address is aligned and within the heap.
    #[inline]
    pub(crate) fn word(&self, address: usize) -> &Word {
        assert!(
            address.wrapping_sub(self.base) <= self.bytes - 8 && address.is_multiple_of(8),
            "invalid address"
        );
        // SAFETY: the word is mapped and aligned, and every bit pattern is valid.
        unsafe { &*(address as *const Word) }
    }

    #[inline]
    pub(crate) fn mutex(&self, address: usize) -> &Mutex {
        const { assert!(size_of::<Mutex>() == size_of::<Word>()) };
        // SAFETY: a mutex is one atomic word.
        unsafe { &*std::ptr::from_ref(self.word(address)).cast() }
    }

    fn bytes(&self, address: usize, count: usize) -> &[AtomicU8] {
        assert!(self.contains(address, count), "invalid address range");
        // SAFETY: the range is mapped, and every bit pattern is valid.
        unsafe { std::slice::from_raw_parts(address as *const AtomicU8, count) }
    }

    pub(crate) fn read(&self, address: usize, to: &mut [u8]) {
        for (from, to) in self.bytes(address, to.len()).iter().zip(to) {
            *to = from.load(Relaxed);
        }
    }

    pub(crate) fn write(&self, address: usize, from: &[u8]) {
        for (to, from) in self.bytes(address, from.len()).iter().zip(from) {
            to.store(*from, Relaxed);
        }
    }

    /// Zeroes an object that has not been published.
    #[inline]
    pub(crate) fn zero(&self, address: usize, count: usize) {
        // SAFETY: the bytes are mapped and have interior mutability, and no other thread accesses them yet.
        unsafe { self.bytes(address, count).as_ptr().cast::<u8>().cast_mut().write_bytes(0, count) }
    }
}

/// Iterates over the positions of the set bits.
pub(crate) fn ones(mut bits: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let position = (bits != 0).then(|| bits.trailing_zeros() as usize);
        bits &= bits.wrapping_sub(1);
        position
    })
}
