//! What transactions share: the commit lock, the sequence number and the redo log.
//!
//! The store that makes the sequence odd commits a transaction. Whoever holds the lock and finds it odd
//! applies the log, so a committer and the successor of a dead one run the same code.

use std::sync::atomic::{Ordering, fence};
use std::time::Duration;

use scifs_client::primitives::{Limit, Mutex, Robustness, ThreadId};

use super::{Bug, has_bug};
use crate::Error;
use crate::allocator::Allocator;
use crate::memory::{Word, ones};
use crate::region::{PAGE_BYTES, Region, Space, offset};

/// The offset of a log that fits into the page of the lock, so that a commit moves only one page of metadata.
const INLINE_LOG: usize = offset::TRANSACTIONS + 64;
const INLINE_BYTES: usize = PAGE_BYTES - INLINE_LOG;
/// In the log, the mask of a store is in the top byte of its address.
const MASK_SHIFT: u32 = 56;

/// Covers a commit on another CPU.
const SPINS: u32 = if cfg!(test) { 1 } else { 256 };
/// These cover a commit that waits for pages. Taking the lock instead would take its page from the committer.
const PAUSES_US: [u64; 6] = [50, 100, 200, 400, 800, 1600];
/// A sleeper looks at the sequence at this interval, in case a committer has died before waking it.
const RECHECK: Duration = Duration::from_millis(500);

/// A store to some bytes of an aligned word.
#[derive(Clone, Copy, Debug)]
pub(super) struct Store {
    pub(super) address: usize,
    pub(super) value: u64,
    /// A bit for each byte that is written, in the order of their addresses.
    pub(super) mask: u8,
}

impl Store {
    pub(super) const WHOLE: u8 = u8::MAX;

    /// Returns a word after this store.
    #[inline]
    pub(super) fn applied_to(self, word: u64) -> u64 {
        if self.mask == Self::WHOLE {
            return self.value;
        }
        let mut bytes = word.to_ne_bytes();
        for index in ones(self.mask.into()) {
            bytes[index] = self.value.to_ne_bytes()[index];
        }
        u64::from_ne_bytes(bytes)
    }
}

/// Returns the bit that stands for a word in a Bloom filter.
#[inline]
pub(super) fn filter_bit(address: usize) -> u64 {
    1 << ((address as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 58)
}

/// The state in which a transaction has decided to sleep.
#[derive(Clone, Copy)]
pub(super) struct Watch {
    sequence: u64,
    wakeups: u32,
}

/// The shared words. All but the sequence require the lock.
#[derive(Clone, Copy)]
pub(super) struct Log<'r>(pub(super) &'r Region);

impl<'r> Log<'r> {
    #[inline]
    fn word(self, index: usize) -> &'r Word {
        self.0.fixed(offset::TRANSACTIONS + index * 8)
    }

    #[inline]
    fn mutex(self) -> &'r Mutex {
        self.0.memory.mutex(self.0.memory.base() + offset::TRANSACTIONS)
    }

    /// Returns the word that each commit increments twice. It is odd while the log is being applied.
    #[inline]
    pub(super) fn sequence(self) -> &'r Word {
        self.word(1)
    }

    /// Returns the number of objects to free. The log starts with their addresses.
    #[inline]
    fn frees(self) -> &'r Word {
        self.word(2)
    }

    /// Returns the number of stores, which follow with two words each.
    #[inline]
    fn stores(self) -> &'r Word {
        self.word(3)
    }

    /// Returns the address of the internal object that holds a long log, or zero.
    #[inline]
    fn overflow(self) -> &'r Word {
        self.word(4)
    }

    /// Returns the Bloom filter of the words that sleeping transactions have read.
    #[inline]
    fn watched(self) -> &'r Word {
        self.word(5)
    }

    /// Returns the futex on which they sleep.
    fn wakeups(self) -> &'r Word {
        self.word(6)
    }

    /// Returns the sequence once it is even, or `None` if that takes long. It writes nothing.
    pub(super) fn await_even(self) -> Option<u64> {
        for pause in PAUSES_US {
            for _ in 0..SPINS {
                let sequence = self.sequence().get();
                if sequence.is_multiple_of(2) {
                    return Some(sequence);
                }
                std::hint::spin_loop();
            }
            self.0.platform.host().sleep(Duration::from_micros(pause));
        }
        None
    }

    /// Takes the lock, finishes the commit of a dead owner, and returns the sequence.
    #[inline]
    pub(super) fn lock(self, me: ThreadId) -> Result<u64, Error> {
        if !self.mutex().acquire_fast(me) {
            // The sequence tells more precisely than the result whether there is anything to repair.
            let _ = self.mutex().acquire(self.0.platform.host(), me, Limit::Forever, Robustness::Robust)?;
        }
        let sequence = self.sequence().get();
        if sequence.is_multiple_of(2) {
            return Ok(sequence);
        }
        if has_bug(self.0, Bug::NoReplay) {
            self.stores().set(0);
        }
        self.apply(me)?;
        Ok(sequence + 1)
    }

    /// Releases the lock if `me` has it.
    #[inline]
    pub(super) fn unlock(self, me: ThreadId) {
        if !self.mutex().release_fast(me) && self.mutex().is_owned_by(me) {
            // If the wakeup fails, the waiters notice at their next recheck.
            let _ = self.mutex().release(self.0.platform.host());
        }
    }

    /// Writes the log, which means nothing until [`Self::commit`].
    #[inline]
    pub(super) fn prepare(self, me: ThreadId, stores: &[Store], frees: &[usize]) -> Result<(), Error> {
        let memory = &self.0.memory;
        self.free_overflow(me)?;
        let bytes = frees.len() * 8 + stores.len() * 16;
        let mut next = memory.base() + INLINE_LOG;
        if bytes > INLINE_BYTES {
            next = self.allocate_overflow(me, bytes)?;
        }
        self.frees().set(frees.len() as u64);
        self.stores().set(stores.len() as u64);
        if has_bug(self.0, Bug::CommitBeforeLogging) {
            self.sequence().fetch_or(1);
        }
        for address in frees {
            memory.word(next).set(*address as u64);
            next += 8;
        }
        for store in stores {
            // A page that is lost, or for which there is no memory, must fail the transaction now. Later it
            // would keep everybody from applying the log.
            std::hint::black_box(memory.word(store.address).get());
            memory.word(next).set(u64::from(store.mask) << MASK_SHIFT | store.address as u64);
            memory.word(next + 8).set(store.value);
            next += 16;
        }
        Ok(())
    }

    #[inline]
    pub(super) fn commit(self, me: ThreadId) -> Result<(), Error> {
        self.sequence().set(self.sequence().get() | 1);
        self.apply(me)
    }

    /// Performs what is left of the log, and makes the sequence even.
    fn apply(self, me: ThreadId) -> Result<(), Error> {
        let region = self.0;
        let frees = self.frees().get() as usize;
        let stores = self.stores().get() as usize;
        let start = self.locate(stores.saturating_mul(2).saturating_add(frees))?;
        let odd = self.sequence().get();
        if has_bug(region, Bug::EvenBeforeStores) {
            self.sequence().set(odd + 1);
        }
        // A reader that sees a stored byte must also see the odd sequence.
        fence(Ordering::Release);
        let mut written = 0;
        for index in 0..stores {
            let store = self.store_at(start + frees * 8 + index * 16)?;
            self.perform(store);
            written |= filter_bit(store.address);
        }
        // Freed memory is reused at once, so the stores must not be repeated from here on.
        if !has_bug(region, Bug::StoresAfterFrees) {
            self.stores().set(0);
        }
        if frees > 0 {
            self.free_objects(me, start, frees)?;
        }
        self.sequence().set(odd + 1);
        if self.watched().get() & written != 0 && !has_bug(region, Bug::NoWakeup) {
            self.wake();
        }
        self.free_overflow(me)
    }

    /// Returns the address of the log, which must have room for this many words.
    #[inline]
    fn locate(self, words: usize) -> Result<usize, Error> {
        let (address, bytes) = match self.overflow().get() as usize {
            0 => (self.0.memory.base() + INLINE_LOG, INLINE_BYTES),
            address => match self.0.object_at(address) {
                Some((Space::Internal, bytes)) => (address, bytes),
                _ => (address, 0),
            },
        };
        if words > bytes / 8 {
            return Err(Error::Corrupt { what: "an invalid transaction log", address });
        }
        Ok(address)
    }

    #[inline]
    fn store_at(self, entry: usize) -> Result<Store, Error> {
        let target = self.0.memory.word(entry).get();
        let address = (target & ((1 << MASK_SHIFT) - 1)) as usize;
        if self.0.chunk_of(address).is_none() || !address.is_multiple_of(8) {
            return Err(Error::Corrupt { what: "an invalid entry of the transaction log", address: entry });
        }
        Ok(Store { address, value: self.0.memory.word(entry + 8).get(), mask: (target >> MASK_SHIFT) as u8 })
    }

    #[inline]
    fn perform(self, store: Store) {
        if store.mask == Store::WHOLE {
            return self.0.memory.word(store.address).set(store.value);
        }
        // The other bytes may belong to data that is written outside of transactions.
        for index in ones(store.mask.into()) {
            self.0.memory.write(store.address + index, &[store.value.to_ne_bytes()[index]]);
        }
    }

    fn free_objects(self, me: ThreadId, start: usize, count: usize) -> Result<(), Error> {
        let allocator = Allocator::new(Space::Manual, me);
        for index in (0..count).rev() {
            // Repeating a free would hit the next user of the memory. A death in between leaks the object.
            if !has_bug(self.0, Bug::RepeatedFrees) {
                self.frees().set(index as u64);
            }
            match allocator.free(self.0, self.0.memory.word(start + index * 8).get() as usize) {
                // The program has also freed the object outside the transaction, which has committed by now.
                Ok(()) | Err(Error::NotAllocated { .. } | Error::Foreign { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    #[cold]
    fn allocate_overflow(self, me: ThreadId, bytes: usize) -> Result<usize, Error> {
        let mut allocator = Allocator::new(Space::Internal, me);
        let address = allocator.allocate(self.0, bytes, false);
        allocator.release(self.0);
        let address = address.map_err(|error| match error {
            Error::Exhausted { size } => Error::NoRoomForLog { size },
            error => error,
        })?;
        self.overflow().set(address as u64);
        Ok(address)
    }

    #[inline]
    fn free_overflow(self, me: ThreadId) -> Result<(), Error> {
        match self.overflow().take() {
            0 => Ok(()),
            address => Allocator::new(Space::Internal, me).free(self.0, address as usize),
        }
    }

    /// Asks the commits that write a word of the filter for a wakeup.
    pub(super) fn watch(self, filter: u64) -> Watch {
        self.watched().fetch_or(filter);
        Watch { sequence: self.sequence().get(), wakeups: self.wakeups().get() as u32 }
    }

    /// Sleeps for a while without the lock, and returns whether there has been any commit since the watch.
    pub(super) fn sleep(self, watch: Watch) -> Result<bool, Error> {
        self.0.platform.host().wait(self.wakeups().futex(), watch.wakeups, RECHECK)?;
        Ok(self.sequence().get() != watch.sequence)
    }

    #[cold]
    fn wake(self) {
        self.watched().set(0);
        self.wakeups().fetch_add(1);
        // The commit has succeeded. If the wakeup fails, the sleepers notice at their next recheck.
        let _ = self.0.platform.host().wake(self.wakeups().futex(), u32::MAX);
    }
}
