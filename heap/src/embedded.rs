//! A heap in the anonymous memory of one process, for `scifs spread`, which shares all of that memory.
//!
//! Threads move between nodes there, so each thread counts as a node and has its own chunks.

#![allow(unsafe_code)]

use std::ops::Range;
use std::sync::LazyLock;
use std::sync::atomic::AtomicU32;
use std::time::{Duration, Instant};

use rustix::mm::{Advice, madvise};
use rustix::thread::futex;
use scifs_client::Errno;
use scifs_client::primitives::{Clock, Host, ProcessId, ThreadId, Woken};

use crate::Error;
use crate::allocator::Allocator;
use crate::memory::Memory;
use crate::region::{Platform, Region, Space};

/// A thread keeps this many freed runs of chunks, of up to this size. Freeing a run punches a hole, and
/// programs such as LULESH allocate and free dozens of arrays in each step. glibc has the same size limit.
const SPARES_MAX: usize = 24;
const SPARE_BYTES_MAX: usize = 32 << 20;

/// One thread's access to the heap. Its methods may use the global allocator.
#[derive(Debug)]
pub struct ThreadHeap {
    region: Region,
    allocator: Allocator,
    /// The oldest is last. Unused entries are empty.
    spares: [Range<usize>; SPARES_MAX],
    /// The total size of the spares that may exceed [`SPARE_BYTES_MAX`].
    large_spare_bytes_max: usize,
}

impl ThreadHeap {
    /// Joins the heap as a thread with a unique, positive number. `forks` counts the ancestors of the process
    /// that have used the heap. Their threads are treated as dead.
    ///
    /// # Safety
    /// The addresses must belong to a private anonymous mapping that is never removed or used in other ways.
    pub unsafe fn new(addresses: Range<usize>, thread: u32, forks: u32) -> Self {
        let process = ProcessId::new(u64::from(forks) + 1).expect("the number is positive");
        let me = ThreadId::new(process, thread);
        // SAFETY: guaranteed by the caller.
        let memory = unsafe { Memory::new(addresses.start, addresses.len()) };
        let platform = Box::new(Anonymous { base: addresses.start, me });
        Self {
            region: Region::new(memory, addresses.len(), 1, thread, platform),
            allocator: Allocator::new(Space::Manual, me),
            spares: Default::default(),
            large_spare_bytes_max: 0,
        }
    }

    /// Also keeps larger runs, up to a total size. NumPy allocates the result of each operation anew.
    pub fn with_large_spares(self, total_bytes_max: usize) -> Self {
        Self { large_spare_bytes_max: total_bytes_max, ..self }
    }

    /// Returns the address of a new object, which is aligned as for [`crate::Heap::alloc`].
    #[inline]
    pub fn allocate(&mut self, size: usize, is_zeroed: bool) -> Option<usize> {
        match self.allocator.allocate_fast(&self.region, size, is_zeroed) {
            None => self.allocate_slowly(size, is_zeroed),
            found => found,
        }
    }

    #[cold]
    fn allocate_slowly(&mut self, size: usize, is_zeroed: bool) -> Option<usize> {
        // Zeroing would touch all of a large array, of which the program may use little.
        if size > self.region.chunk_bytes()
            && (!is_zeroed || size <= SPARE_BYTES_MAX)
            && let Some(spare) =
                self.spares.iter_mut().find(|spare| (spare.len() / 2..=spare.len()).contains(&size))
        {
            let address = std::mem::take(spare).start;
            if is_zeroed {
                self.region.memory.zero(address, size);
            }
            return Some(address);
        }
        self.allocator.allocate(&self.region, size, is_zeroed).ok()
    }

    /// Frees an object of any thread. Returns false if there is none at the address.
    #[inline]
    pub fn free(&mut self, address: usize) -> bool {
        self.allocator.free_fast(&self.region, address) || self.free_run(address)
    }

    #[cold]
    fn free_run(&mut self, address: usize) -> bool {
        let Some(bytes) = self.usable_size(address) else { return false };
        if self.spares.iter().any(|spare| spare.start == address) {
            return false;
        }
        let is_own =
            self.region.chunk_of(address).is_some_and(|chunk| chunk.entry().node() == self.region.node);
        let large_bytes: usize = self.spares.iter().map(Range::len).filter(|it| *it > SPARE_BYTES_MAX).sum();
        if !is_own || (bytes > SPARE_BYTES_MAX && large_bytes + bytes > self.large_spare_bytes_max) {
            return self.allocator.free(&self.region, address).is_ok();
        }
        let last = self.spares.iter().position(Range::is_empty).unwrap_or(SPARES_MAX - 1);
        self.spares[..=last].rotate_right(1);
        let evicted = std::mem::replace(&mut self.spares[0], address..address + bytes);
        evicted.is_empty() || self.allocator.free(&self.region, evicted.start).is_ok()
    }

    /// Returns the number of bytes that the object at an address can hold.
    pub fn usable_size(&self, address: usize) -> Option<usize> {
        self.region.object_at(address).map(|(_, bytes)| bytes)
    }
}

#[derive(Debug)]
struct Anonymous {
    base: usize,
    me: ThreadId,
}

impl Platform for Anonymous {
    fn host(&self) -> &dyn Host {
        self
    }

    fn thread(&self) -> Result<ThreadId, scifs_client::Error> {
        Ok(self.me)
    }

    fn punch_hole(&self, offset: usize, bytes: usize) -> Result<(), Errno> {
        // SAFETY: the heap punches only its own free chunks.
        unsafe { madvise((self.base + offset) as *mut _, bytes, Advice::LinuxDontNeed) }
    }

    fn make_strict(&self, _offset: usize, _bytes: usize) -> Result<(), scifs_client::Error> {
        Ok(())
    }

    fn set_diff_unit(&self, _offset: usize, _bytes: usize, _unit: u32) -> Result<(), scifs_client::Error> {
        Ok(())
    }

    fn replicas(&self) -> Result<u32, Error> {
        Ok(1)
    }

    fn sync(&self) -> Result<(), scifs_client::Error> {
        Ok(())
    }
}

fn futex_word(address: usize) -> &'static AtomicU32 {
    // SAFETY: the address is that of a half of one of the heap's locks, and only the kernel reads through it.
    unsafe { &*(address as *const AtomicU32) }
}

impl Host for Anonymous {
    fn wait(&self, address: usize, expected: u32, timeout: Duration) -> Result<Woken, scifs_client::Error> {
        let timeout = timeout.try_into().ok();
        match futex::wait(futex_word(address), futex::Flags::PRIVATE, expected, timeout.as_ref()) {
            Ok(()) => Ok(Woken::Notified),
            Err(Errno::AGAIN) => Ok(Woken::OtherValue),
            Err(Errno::TIMEDOUT) => Ok(Woken::TimedOut),
            Err(Errno::INTR) => Ok(Woken::Interrupted),
            Err(errno) => Err(scifs_client::Error::Node { what: "futex wait", errno }),
        }
    }

    fn wake(&self, address: usize, count: u32) -> Result<u32, scifs_client::Error> {
        match futex::wake(futex_word(address), futex::Flags::PRIVATE, count) {
            Ok(woken) => Ok(woken as u32),
            Err(errno) => Err(scifs_client::Error::Node { what: "futex notify", errno }),
        }
    }

    /// The heap's locks only measure intervals. The default would open files to find the vDSO, within malloc.
    fn now(&self, _clock: Clock) -> Duration {
        static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
        ORIGIN.elapsed()
    }

    fn is_alive(&self, process: ProcessId) -> Result<bool, scifs_client::Error> {
        Ok(process == self.me.process())
    }

    /// Only reader-writer locks take claims, and the heap has none.
    fn claim(&self, _address: usize) -> Result<usize, scifs_client::Error> {
        Err(scifs_client::Error::NotOffered { what: "claims" })
    }

    fn unclaim(&self, _claim: usize) {}

    fn is_claimed(&self, _address: usize) -> Result<bool, scifs_client::Error> {
        Ok(false)
    }
}
