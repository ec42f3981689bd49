//! A file that extends a node's memory. It consists of page-sized *slots*, whose checksums stay in memory.
//!
//! No lock is held during I/O, so any thread may drop a block or ask for the status. A released slot keeps
//! its disk space for a while. Pages that return to memory thus make room for others even on a full disk.

use std::fmt;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use rustix::fs::{Advice, FallocateFlags, OFlags};
use rustix::process::{Resource, getrlimit};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::budget::{Budget, MetadataCharge};
use super::resident::ResidentSet;
use crate::Nanos;
use crate::limits::{
    PAGE_BYTES, SPILL_BLOCK_HEAP_BYTES, SPILL_BUDGET_FACTOR, SPILL_PUNCH_RUNS_MAX, SPILL_SPARE_SLOTS,
    SPILL_TRIM_INTERVAL,
};
use crate::metrics::{Counter, Registry};
use crate::sync::Mutex;

const PAGE: u64 = PAGE_BYTES as u64;
const SLOTS_MAX: u64 = 1 << 32;

/// The use of a node's spill file. Both values are zero if it has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpillStatus {
    pub used_bytes: u64,
    /// How much more fits, given the free disk space and the memory that is needed to track it.
    pub free_bytes: u64,
}

pub struct SpillFile {
    file: File,
    /// Whether the file system supports `O_DIRECT`. Otherwise each access is followed by dropping the cache.
    is_direct: bool,
    /// Growing the file beyond `RLIMIT_FSIZE` would kill the daemon.
    slots_max: u64,
    budget: Arc<Budget>,
    slots: Mutex<Slots>,
    /// Changed under the `slots` lock.
    charge: MetadataCharge,
    pages_written: Counter,
    pages_read: Counter,
    write_errors: Counter,
    read_errors: Counter,
    pages_repaired: Counter,
}

#[derive(Default)]
struct Slots {
    used: u64,
    /// The free slots that still have disk space.
    released: ResidentSet,
    /// The other free slots before `end`.
    holes: ResidentSet,
    end: u64,
    /// The free pages of the file system at the last trim, less those used since.
    disk_free: u64,
    trimmed_at: Option<Nanos>,
    /// The last write failed, and that has been logged.
    is_failing: bool,
}

/// One page in a spill file. Dropping it releases its slot.
#[derive(Debug)]
pub struct SpillBlock {
    file: Arc<SpillFile>,
    slot: u32,
    checksum: u64,
}

/// Zeroed pages that are aligned for `O_DIRECT`.
#[derive(Debug)]
pub struct SpillBuffer(Vec<u8>);

impl SpillBuffer {
    pub fn new(pages: usize) -> Self {
        Self(vec![0; (pages + 1) * PAGE_BYTES - 1])
    }

    pub fn pages(&mut self) -> &mut [[u8; PAGE_BYTES]] {
        let padding = self.0.as_ptr().addr().wrapping_neg() % PAGE_BYTES;
        self.0[padding..].as_chunks_mut().0
    }
}

impl SpillFile {
    pub(super) fn new(file: File, budget: &Arc<Budget>, registry: &Registry) -> Arc<Self> {
        let counter = |name, help| registry.counter(name, help, &[]);
        let size_max = getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX);
        let spill = Arc::new(Self {
            is_direct: rustix::fs::fcntl_setfl(&file, OFlags::DIRECT).is_ok(),
            file,
            slots_max: SLOTS_MAX.min(size_max / PAGE),
            budget: Arc::clone(budget),
            slots: Mutex::default(),
            charge: MetadataCharge::new(budget),
            pages_written: counter("scifs_spill_pages_written_total", "Pages moved to the spill file."),
            pages_read: counter("scifs_spill_pages_read_total", "Pages read from the spill file."),
            write_errors: counter("scifs_spill_write_errors_total", "Failed writes to the spill file."),
            read_errors: counter(
                "scifs_spill_read_errors_total",
                "Spilled pages found unreadable or corrupt.",
            ),
            pages_repaired: counter(
                "scifs_spill_pages_repaired_total",
                "Damaged pages that had an intact copy.",
            ),
        });
        let gauge = |name, help, part: fn(SpillStatus) -> u64| {
            let spill = Arc::clone(&spill);
            registry.observed_gauge(name, help, &[], move || part(spill.status()) as i64);
        };
        gauge("scifs_spill_used_bytes", "Pages in the spill file.", |status| status.used_bytes);
        gauge("scifs_spill_free_bytes", "Room for more pages in the spill file.", |status| status.free_bytes);
        spill.trim();
        spill
    }

    pub(super) fn status(&self) -> SpillStatus {
        let slots = self.slots.lock();
        SpillStatus { used_bytes: slots.used * PAGE, free_bytes: self.free_slots(&slots) * PAGE }
    }

    fn free_slots(&self, slots: &Slots) -> u64 {
        let limit = self.slots_max.min(self.budget.bytes() / PAGE * SPILL_BUDGET_FACTOR);
        slots
            .released
            .count()
            .max(limit.saturating_sub(slots.used))
            .min(slots.released.count() + slots.disk_free)
    }

    /// Writes the first `count` pages of a buffer, and returns their blocks. Stops early if the file is full
    /// or a write fails. Blocks.
    pub fn write(self: &Arc<Self>, buffer: &mut SpillBuffer, count: usize) -> Vec<Arc<SpillBlock>> {
        let mut rest = &buffer.pages()[..count];
        let mut blocks = Vec::new();
        while !rest.is_empty()
            && let Some(run) = self.allocate(rest.len() as u64)
        {
            let (pages, later) = rest.split_at((run.end - run.start) as usize);
            if let Err(error) = self.write_run(run.start, pages.as_flattened()) {
                self.on_write_failed(run, &error);
                break;
            }
            self.slots.lock().is_failing = false;
            blocks.extend(run.zip(pages).map(|(slot, page)| {
                Arc::new(SpillBlock {
                    file: Arc::clone(self),
                    slot: slot as u32,
                    checksum: SpillBlock::checksum_of(page),
                })
            }));
            rest = later;
        }
        self.pages_written.add(blocks.len() as u64);
        blocks
    }

    /// Takes up to `pages` consecutive slots, preferring those that have disk space.
    fn allocate(&self, pages: u64) -> Option<Range<u64>> {
        let slots = &mut *self.slots.lock();
        let pages = pages.min(self.free_slots(slots));
        if pages == 0 {
            return None;
        }
        let run = take_run(&mut slots.released, pages).unwrap_or_else(|| {
            let run = take_run(&mut slots.holes, pages).unwrap_or(slots.end..slots.end + pages);
            slots.end = slots.end.max(run.end);
            slots.disk_free -= run.end - run.start;
            run
        });
        self.set_used(slots, slots.used + (run.end - run.start));
        Some(run)
    }

    fn set_used(&self, slots: &mut Slots, used: u64) {
        slots.used = used;
        self.charge.set(used as usize * SPILL_BLOCK_HEAP_BYTES);
    }

    fn write_run(&self, slot: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, slot * PAGE)?;
        if !self.is_direct {
            // An error must be known before the caller frees the only copy.
            self.file.sync_data()?;
        }
        self.drop_cache();
        Ok(())
    }

    fn drop_cache(&self) {
        if !self.is_direct {
            // This is only advice.
            let _ = rustix::fs::fadvise(&self.file, 0, None, Advice::DontNeed);
        }
    }

    /// Frees the slots of a failed write, and stops growing the file until the next trim.
    fn on_write_failed(&self, run: Range<u64>, error: &io::Error) {
        self.write_errors.increment();
        // This fails if the write has allocated nothing that could be freed, or the disk is broken.
        let _ = self.punch(&run);
        let slots = &mut *self.slots.lock();
        self.set_used(slots, slots.used - (run.end - run.start));
        for slot in run {
            let _ = slots.holes.insert(slot);
        }
        slots.disk_free = 0;
        if !std::mem::replace(&mut slots.is_failing, true) {
            tracing::warn!(%error, "failed to write to the directory of spill=; the pages stay in memory");
        }
    }

    fn punch(&self, run: &Range<u64>) -> rustix::io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        rustix::fs::fallocate(&self.file, flags, run.start * PAGE, (run.end - run.start) * PAGE)
    }

    pub(super) fn needs_trim(&self) -> bool {
        self.slots.lock().trimmed_at.is_none_or(|at| at.elapsed() >= SPILL_TRIM_INTERVAL)
    }

    /// Returns the space of excess released slots to the file system, and measures its free space. Blocks.
    pub(super) fn trim(&self) {
        let take_excess = || {
            let mut slots = self.slots.lock();
            let excess = slots.released.count().saturating_sub(SPILL_SPARE_SLOTS.min(slots.used));
            (excess > 0).then(|| take_run(&mut slots.released, excess)).flatten()
        };
        for run in std::iter::from_fn(take_excess).take(SPILL_PUNCH_RUNS_MAX) {
            let is_punched = self.punch(&run).is_ok();
            let slots = &mut *self.slots.lock();
            let free = if is_punched { &mut slots.holes } else { &mut slots.released };
            for slot in run {
                let _ = free.insert(slot);
            }
            if !is_punched {
                break;
            }
        }
        let free = rustix::fs::fstatvfs(&self.file).map_or(0, |fs| fs.f_bavail.saturating_mul(fs.f_frsize));
        let mut slots = self.slots.lock();
        slots.disk_free = free / PAGE;
        slots.trimmed_at = Some(Nanos::monotonic());
    }
}

impl SpillBlock {
    /// Reads blocks of one file, with one system call for each run of slots. Also returns whether each page
    /// is intact. Blocks.
    pub fn read_all(blocks: &[&Self]) -> (SpillBuffer, Vec<bool>) {
        let mut buffer = SpillBuffer::new(blocks.len());
        let mut intact = Vec::new();
        for run in blocks.chunk_by(|a, b| a.slot.checked_add(1) == Some(b.slot)) {
            let pages = &mut buffer.pages()[intact.len()..][..run.len()];
            let spill = &run[0].file;
            let read =
                |block: &Self, into: &mut [u8]| spill.file.read_exact_at(into, u64::from(block.slot) * PAGE);
            let is_read = read(run[0], pages.as_flattened_mut()).is_ok();
            for (block, page) in run.iter().zip(pages) {
                // One bad sector must not take its neighbours with it.
                let result =
                    if is_read { Ok(()) } else { read(block, page) }.and_then(|()| block.verify(page));
                if let Err(error) = &result {
                    spill.read_errors.increment();
                    tracing::error!(%error, slot = block.slot, "a spilled page is damaged; check the disk");
                }
                intact.push(result.is_ok());
            }
            spill.drop_cache();
            spill.pages_read.add(run.len() as u64);
        }
        (buffer, intact)
    }

    /// Returns the checksum of the page as it was written. It identifies an intact copy.
    pub fn checksum(&self) -> u64 {
        self.checksum
    }

    pub fn checksum_of(page: &[u8]) -> u64 {
        XxHash3_64::oneshot(page)
    }

    /// Overwrites a damaged block with a copy that has its checksum. Blocks.
    pub fn repair(&self, page: &[u8; PAGE_BYTES]) {
        self.file.pages_repaired.increment();
        let mut buffer = SpillBuffer::new(1);
        buffer.pages()[0] = *page;
        if let Err(error) = self.file.write_run(self.slot.into(), &buffer.pages()[0]) {
            self.file.write_errors.increment();
            tracing::error!(%error, slot = self.slot, "failed to rewrite a damaged page; replace the disk");
        }
    }

    fn verify(&self, page: &[u8]) -> io::Result<()> {
        if Self::checksum_of(page) == self.checksum {
            Ok(())
        } else {
            Err(io::Error::other("checksum mismatch"))
        }
    }
}

impl Drop for SpillBlock {
    fn drop(&mut self) {
        let slots = &mut *self.file.slots.lock();
        slots.released.insert(self.slot.into());
        self.file.set_used(slots, slots.used - 1);
    }
}

impl fmt::Debug for SpillFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.status().fmt(f)
    }
}

/// Removes the first run of a set, up to `pages` long.
fn take_run(set: &mut ResidentSet, pages: u64) -> Option<Range<u64>> {
    let run = set.next_run(0..SLOTS_MAX).map(|run| run.start..run.end.min(run.start + pages))?;
    set.remove(run.clone());
    Some(run)
}
