//! A heap in the anonymous memory of one process, for `scifs spread`, which shares all of that memory.
//!
//! Threads move between nodes there, so each thread counts as a node and has its own chunks.
//!
//! Programs such as LULESH allocate and free dozens of arrays in each step, so the heap keeps freed memory.
//! How much it keeps depends on the cost of getting memory back:
//!
//! - In private memory, that is a page fault. Free chunks serve any thread and any size, and are returned to
//!   the kernel before they would raise the heap's peak.
//! - In shared memory, holes and the chunks of other threads cost round trips. Each thread therefore keeps the
//!   runs that it has freed as *spares*.

#![allow(unsafe_code)]

use std::ops::Range;
use std::sync::LazyLock;
use std::sync::atomic::AtomicU32;
use std::time::{Duration, Instant};

use rustix::mm::{Advice, madvise};
use rustix::thread::futex;
use scifs_client::Errno;
use scifs_client::primitives::{Clock, Host, ProcessId, ThreadId, Woken};

use crate::allocator::Allocator;
use crate::memory::Memory;
use crate::region::{Chunk, Entry, Platform, Region, Space};
use crate::{Error, chunks};

/// In private memory, a larger run is returned to the kernel as soon as it is freed. glibc has the same limit.
const KEPT_RUN_BYTES_MAX: usize = 32 << 20;
/// Free chunks may raise the heap's peak by one such part. Searching for them then takes constant time for
/// each chunk by which the heap grows.
const SLACK_PARTS: usize = 32;
/// A heap of this many chunks does not search for free ones.
const CHUNK_LIMIT_MIN: usize = 4;
/// The limit rises by one such part of the chunks that were returned to keep it. A loop whose steps cannot
/// reuse each other's chunks thus soon stops faulting them in again.
const RELENTING_PARTS: usize = 16;
/// In shared memory, a thread keeps this many freed runs.
const SPARES_MAX: usize = 24;

/// What a [`ThreadHeap`] must know about the memory of its process.
#[derive(Clone, Copy, Debug)]
pub struct Sharing {
    /// Returns whether several nodes share the memory by now.
    pub is_shared: fn() -> bool,
    /// Returns whether private memory is being paged. Kept runs would then be stored and fetched for nothing.
    pub is_paged: fn() -> bool,
    /// The total size of a thread's spares that may exceed 32 MiB each. NumPy allocates the result of each
    /// operation anew.
    pub large_spare_bytes_max: usize,
}

/// One thread's access to the heap. Its methods may use the global allocator.
#[derive(Debug)]
pub struct ThreadHeap {
    region: Region,
    allocator: Allocator,
    sharing: Sharing,
    /// The heap may occupy this many chunks before the thread returns the free ones.
    chunk_limit: usize,
    largest_freed_bytes: usize,
    /// The oldest is last. Unused entries are empty.
    spares: [Range<usize>; SPARES_MAX],
}

impl ThreadHeap {
    /// Joins the heap as a thread with a unique, positive number. `forks` counts the ancestors of the process
    /// that have used the heap. Their threads are treated as dead.
    ///
    /// # Safety
    /// The addresses must belong to a private anonymous mapping that is never removed or used in other ways.
    pub unsafe fn new(addresses: Range<usize>, thread: u32, forks: u32, sharing: Sharing) -> Self {
        let process = ProcessId::new(u64::from(forks) + 1).expect("the number is positive");
        let me = ThreadId::new(process, thread);
        // SAFETY: guaranteed by the caller.
        let memory = unsafe { Memory::new(addresses.start, addresses.len()) };
        let platform = Box::new(Anonymous { base: addresses.start, me });
        Self {
            region: Region::new(memory, addresses.len(), 1, thread, platform),
            allocator: Allocator::new(Space::Manual, me),
            sharing,
            chunk_limit: CHUNK_LIMIT_MIN,
            largest_freed_bytes: 0,
            spares: Default::default(),
        }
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
        let needs_hole = is_zeroed && size > KEPT_RUN_BYTES_MAX;
        if !needs_hole && let Some(address) = self.take_spare(size) {
            if is_zeroed {
                self.region.memory.zero(address, size);
            }
            return Some(address);
        }
        // In shared memory, the free chunks of runs are holes already.
        let punches = needs_hole && !(self.sharing.is_shared)();
        let address = self.allocator.allocate(&self.region, size, is_zeroed && !punches).ok()?;
        if punches && !self.punch_hole(address, size) {
            self.region.memory.zero(address, size);
        }
        self.keep_limit();
        Some(address)
    }

    fn take_spare(&mut self, size: usize) -> Option<usize> {
        if size <= self.region.chunk_bytes() {
            return None;
        }
        let spare = self.spares.iter_mut().find(|spare| (spare.len() / 2..=spare.len()).contains(&size))?;
        Some(std::mem::take(spare).start)
    }

    /// Enlarges an object without moving it. Returns false if it is not a run, or if there is no room.
    pub fn extend(&mut self, address: usize, size: usize) -> bool {
        let Some((first, bytes)) = run_at(&self.region, address) else { return false };
        let is_extended =
            size <= bytes || self.allocator.extend_run(&self.region, first, size).unwrap_or(false);
        self.keep_limit();
        is_extended
    }

    /// Returns the memory of all free chunks if the heap has outgrown its limit. The program has not yet
    /// touched the chunks that were just acquired, so the peak has not risen.
    fn keep_limit(&mut self) {
        if !self.allocator.has_acquired.take() || (self.sharing.is_shared)() {
            return;
        }
        let before = chunks::occupied(&self.region);
        if before <= self.chunk_limit {
            return;
        }
        // After a failure, the chunks only stay occupied.
        let _ = self.allocator.release_all_empty(&self.region).and_then(|()| chunks::trim(&self.region));
        let needed = chunks::occupied(&self.region);
        let relented = self.chunk_limit + before.saturating_sub(needed).div_ceil(RELENTING_PARTS);
        self.chunk_limit = relented.max(needed + needed / SLACK_PARTS);
    }

    /// Frees an object of any thread. Returns false if there is none at the address.
    #[inline]
    pub fn free(&mut self, address: usize) -> bool {
        self.allocator.free_fast(&self.region, address) || self.free_run(address)
    }

    #[cold]
    fn free_run(&mut self, address: usize) -> bool {
        let Some((first, bytes)) = run_at(&self.region, address) else { return false };
        if self.spares.iter().any(|spare| spare.start == address) {
            return false;
        }
        if (self.sharing.is_shared)() {
            let is_own = first.entry().node() == self.region.node;
            let unwanted = if is_own { self.add_spare(address..address + bytes) } else { Some(address) };
            return unwanted.is_none_or(|address| self.allocator.free(&self.region, address).is_ok());
        }
        // The limit does not see what the program maps itself, as Python does for its objects. A run is
        // therefore kept only if its size recurs, which is not so for the buffer of an input file.
        let is_kept = bytes <= self.largest_freed_bytes && !(self.sharing.is_paged)();
        if bytes <= KEPT_RUN_BYTES_MAX {
            self.largest_freed_bytes = self.largest_freed_bytes.max(bytes);
        }
        let is_clean =
            !is_kept && self.punch_hole(address, first.entry().length() * self.region.chunk_bytes());
        let free = if is_clean { Entry::CLEAN } else { Entry::dirty(self.region.node) };
        self.allocator.release_run(&self.region, first, free).is_ok()
    }

    /// Keeps a freed run. Returns the address of a run for which there is no room, which may be this one.
    fn add_spare(&mut self, run: Range<usize>) -> Option<usize> {
        let is_large = |bytes: &usize| *bytes > KEPT_RUN_BYTES_MAX;
        let large_bytes: usize = self.spares.iter().map(Range::len).filter(is_large).sum();
        if is_large(&run.len()) && large_bytes + run.len() > self.sharing.large_spare_bytes_max {
            return Some(run.start);
        }
        let last = self.spares.iter().position(Range::is_empty).unwrap_or(SPARES_MAX - 1);
        self.spares[..=last].rotate_right(1);
        let evicted = std::mem::replace(&mut self.spares[0], run);
        (!evicted.is_empty()).then_some(evicted.start)
    }

    /// Discards the contents of a run. This fails if the program has locked its pages.
    fn punch_hole(&self, address: usize, bytes: usize) -> bool {
        self.region.platform.punch_hole(address - self.region.memory.base(), bytes).is_ok()
    }

    /// Returns the number of bytes that the object at an address can hold.
    pub fn usable_size(&self, address: usize) -> Option<usize> {
        self.region.object_at(address).map(|(_, bytes)| bytes)
    }
}

/// Returns the first chunk and the size of the object at an address, if that object spans several chunks.
fn run_at(region: &Region, address: usize) -> Option<(Chunk<'_>, usize)> {
    let first = region.chunk_of(address).filter(|chunk| chunk.entry().length() > 1)?;
    Some((first, region.object_at(address)?.1))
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
        // SAFETY: the heap punches only chunks whose contents nobody needs.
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
