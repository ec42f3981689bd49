//! Runs the heap under a deterministic scheduler, in memory that simulated processes share.

mod gc;
mod manual;
mod survey;
mod transactions;
mod weak;

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

use scifs_client::primitives::{Clock, Host, ProcessId, ThreadId};
use scifs_client::{Errno, Error, Woken};
use scifs_interleave as sim;

use crate::Heap;
use crate::memory::Memory;
use crate::region::{PAGE_BYTES, Platform, Region};
use crate::transaction::Bug;

fn is_full() -> bool {
    std::env::var("SCIFS_FULL").is_ok_and(|full| full == "1")
}

fn seeds(quick: u64) -> u64 {
    if is_full() { 20 * quick } else { quick }
}

/// The file and the daemons.
#[derive(Clone, Debug)]
struct Cluster {
    words: Arc<[AtomicU64]>,
    size: usize,
    zones: usize,
    punched_bytes: Arc<AtomicU64>,
    pinned_offset: Arc<AtomicU64>,
    replicas: u32,
    syncs: Arc<AtomicU64>,
    bug: Option<Bug>,
}

impl Cluster {
    fn new(size: usize) -> Self {
        Self::with_zones(size, 1)
    }

    fn with_zones(size: usize, zones: usize) -> Self {
        let words = (0..(zones * size + PAGE_BYTES) / 8).map(|_| AtomicU64::new(0)).collect();
        Self {
            words,
            size,
            zones,
            punched_bytes: Arc::default(),
            pinned_offset: Arc::default(),
            replicas: 1,
            syncs: Arc::default(),
            bug: None,
        }
    }

    #[allow(unsafe_code)]
    fn memory(&self) -> Memory {
        // SAFETY: the range is within `words`, and every user keeps a clone of `self`.
        unsafe {
            Memory::new((self.words.as_ptr() as usize).next_multiple_of(PAGE_BYTES), self.zones * self.size)
        }
    }

    fn open(&self, node: u32) -> Heap {
        Heap::new(Region::new(self.memory(), self.size, self.zones, node, Box::new(self.clone())))
    }
}

impl Platform for Cluster {
    fn host(&self) -> &dyn Host {
        self
    }

    fn thread(&self) -> Result<ThreadId, Error> {
        sim::step();
        let (process, thread) = sim::identity();
        Ok(ThreadId::new(ProcessId::new(process).unwrap(), thread))
    }

    fn punch_hole(&self, offset: usize, bytes: usize) -> Result<(), Errno> {
        sim::step();
        self.memory().zero(self.memory().base() + offset, bytes);
        self.punched_bytes.fetch_add(bytes as u64, SeqCst);
        Ok(())
    }

    fn set_diff_unit(&self, _: usize, _: usize, _: u32) -> Result<(), Error> {
        Ok(())
    }

    fn make_strict(&self, offset: usize, _: usize) -> Result<(), Error> {
        self.pinned_offset.store(offset as u64, SeqCst);
        Ok(())
    }

    fn replicas(&self) -> Result<u32, crate::Error> {
        Ok(self.replicas)
    }

    fn sync(&self) -> Result<(), Error> {
        self.syncs.fetch_add(1, SeqCst);
        Ok(())
    }

    fn seeded_bug(&self) -> Option<Bug> {
        self.bug
    }
}

impl Host for Cluster {
    #[allow(unsafe_code)]
    fn wait(&self, address: usize, expected: u32, timeout: Duration) -> Result<Woken, Error> {
        sim::step();
        // SAFETY: the address is that of a word in the heap.
        Ok(match unsafe { AtomicU32::from_ptr(address as *mut u32) }.load(SeqCst) {
            value if value != expected => Woken::OtherValue,
            _ if sim::wait(address, timeout) => {
                // The nodes get a command at different times.
                sim::sleep(Duration::from_micros(pick(&[0, 0, 100, 100, 2000, 15_000])));
                Woken::Notified
            }
            _ => Woken::TimedOut,
        })
    }

    fn wake(&self, address: usize, count: u32) -> Result<u32, Error> {
        sim::step();
        Ok(sim::wake(address, count))
    }

    fn is_alive(&self, process: ProcessId) -> Result<bool, Error> {
        Ok(sim::is_alive(process.get()))
    }

    fn claim(&self, _: usize) -> Result<usize, Error> {
        unreachable!("the heap has no reader-writer locks")
    }

    fn unclaim(&self, _: usize) {}

    fn is_claimed(&self, _: usize) -> Result<bool, Error> {
        Ok(false)
    }

    fn sleep(&self, time: Duration) {
        sim::sleep(time);
    }

    fn now(&self, _: Clock) -> Duration {
        sim::now()
    }
}

fn assert_consistent(heap: &Heap) {
    assert_eq!(heap.check(|_, _| {}).unwrap().problems, Vec::<String>::new());
}

fn pick<T: Copy>(choices: &[T]) -> T {
    choices[sim::random(choices.len() as u64) as usize]
}
