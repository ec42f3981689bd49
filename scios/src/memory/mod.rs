//! Shared memory and its accounting. Other modules need no `unsafe` for it, because they access bytes through the
//! bounds-checked [`RegionSlice`].
//!
//! [`Memory`] divides the `memory=SIZE` budget into page-sized frames, and each resident page of a
//! [`SegmentMemory`] is charged one frame. A frame lives in one of two places:
//!
//! - the segment's sparse memfd, which client processes can map and the daemon maps in windows. If
//!   possible, it is really a file on a private tmpfs, where ranges that are used whole come from huge folios;
//! - the frame pool, private memory that is reused across segments and is cheaper to fill.
//!
//! Heap memory that grows with the number of files or pages is charged through a [`MetadataCharge`].
//!
//! The budget is an upper bound. A node that [follows its host](Memory::follow_host) uses less while the host
//! has no room for it.
#![allow(unsafe_code)]

mod budget;
mod ceiling;
#[allow(unsafe_code)]
mod diff;
mod file;
mod gather;
mod huge_tmpfs;
mod machine;
mod pool;
mod region;
mod resident;
mod segment;
mod spill;
#[cfg(test)]
mod tests;
mod truncation;
mod windows;

use std::sync::{Arc, OnceLock};

use scios_machine::Gauge;

pub use budget::{Evictor, MemoryStatus, MetadataCharge};
pub use diff::{Diff, LINE_BYTES};
pub use file::check_huge_folios;
pub use gather::{coalesce, recv_into, send_gather, write_gather};
pub use huge_tmpfs::NoHugeFolios;
pub use machine::MachineMemory;
pub use pool::ReuseGuard;
pub use region::{MemoryError, Region, RegionSlice};
pub use segment::{SegmentMemory, next_huge_folio};
pub use spill::{SpillBlock, SpillBuffer, SpillFile, SpillStatus};

use crate::limits::{PAGE_BYTES, WINDOW_BYTES, WINDOWS_MAX};
use crate::metrics::Registry;
use budget::Budget;
use pool::FramePool;
use segment::OpenMemfds;
use windows::Clock;

/// The memory that a node contributes to the cluster. Thread-safe.
#[derive(Debug)]
pub struct Memory {
    budget: Arc<Budget>,
    pool: Option<Arc<FramePool>>,
    windows: Arc<Clock>,
    memfds: Arc<OpenMemfds>,
    spill: OnceLock<Arc<SpillFile>>,
}

impl Memory {
    /// Creates a budget of `budget_bytes`, rounded down to whole pages, without allocating any frames. Use
    /// [`MachineMemory::check`] to validate the size.
    pub fn new(budget_bytes: u64) -> Result<Arc<Self>, MemoryError> {
        Self::growable(budget_bytes, budget_bytes)
    }

    /// Works like `new`, and reserves address space so that the frame pool can grow to `limit_bytes`.
    pub fn growable(budget_bytes: u64, limit_bytes: u64) -> Result<Arc<Self>, MemoryError> {
        let frames = budget_bytes / PAGE_BYTES as u64;
        if frames == 0 {
            return Err(MemoryError::TooSmall { requested: budget_bytes, min: PAGE_BYTES as u64 });
        }
        let budget = Arc::new(Budget::new(frames));
        let pool =
            FramePool::new(frames.max(limit_bytes / PAGE_BYTES as u64)).or_else(|| FramePool::new(frames));
        Ok(Arc::new(Self {
            budget,
            pool,
            windows: Clock::new(WINDOWS_MAX),
            memfds: Arc::default(),
            spill: OnceLock::new(),
        }))
    }

    /// From now on, withholds the part of the budget for which the machine or a control group has no room.
    pub fn follow_host(&self) -> Result<(), MemoryError> {
        let gauge = Gauge::open().map_err(MemoryError::Machine)?;
        self.budget.set_host(Box::new(move || gauge.read()));
        Ok(())
    }

    /// Adapts the budget to the room that the host has now.
    pub fn measure_host(&self) {
        self.budget.measure_host();
    }

    /// Calls [`Self::measure_host`], unless the last measurement is recent.
    pub fn poll_host(&self) {
        if self.budget.is_reading_outdated() {
            self.measure_host();
        }
    }

    /// Returns whether the host withholds a part of the budget.
    pub fn is_host_short(&self) -> bool {
        self.budget.usable_bytes() < self.budget.bytes()
    }

    /// Sets the size that the budget should have. It grows at once, and shrinks through [`Self::shrink`].
    pub fn resize(&self, bytes: u64) {
        self.budget.resize(bytes / PAGE_BYTES as u64);
    }

    /// Lowers the budget towards its target, as far as `available_bytes` stay available.
    pub fn shrink(&self, available_bytes: u64) {
        self.budget.shrink(self.available_bytes().saturating_sub(available_bytes) / PAGE_BYTES as u64);
    }

    /// Returns the size that the budget has, or is shrinking to.
    pub fn target_bytes(&self) -> u64 {
        self.budget.target_bytes()
    }

    /// Sets or replaces the evictor that is called when the budget is exhausted.
    pub fn set_evictor(&self, evictor: Arc<dyn Evictor>) {
        self.budget.set_evictor(evictor);
    }

    /// Makes an empty file the spill file, unless there already is one.
    pub fn set_spill(&self, file: std::fs::File, registry: &Registry) {
        self.spill.get_or_init(|| SpillFile::new(file, &self.budget, registry));
    }

    pub fn spill(&self) -> Option<&Arc<SpillFile>> {
        self.spill.get()
    }

    pub fn spill_status(&self) -> SpillStatus {
        self.spill().map(|spill| spill.status()).unwrap_or_default()
    }

    /// Returns the size of all pages in frames and in the spill file.
    pub fn stored_bytes(&self) -> u64 {
        self.status().segments_bytes + self.spill_status().used_bytes
    }

    /// Creates the backing store for a segment. No two segments may have the same `id` at the same time.
    pub fn segment(&self, id: u64) -> SegmentMemory {
        SegmentMemory::new(self, id, WINDOW_BYTES)
    }

    /// Returns the number of segments whose memfd is open.
    pub fn open_memfd_count(&self) -> usize {
        self.memfds.lock().len()
    }

    /// Returns the IDs of the segments whose memfd is open.
    pub fn open_memfds(&self) -> Vec<u64> {
        self.memfds.lock().iter().copied().collect()
    }

    /// Creates a charge of `bytes` for heap memory.
    pub fn charge_metadata(&self, bytes: usize) -> MetadataCharge {
        let charge = MetadataCharge::new(&self.budget);
        charge.set(bytes);
        charge
    }

    /// Defers the reuse of freed pool frames until the guard is dropped, so that a reader racing with a
    /// release never sees another page's data.
    pub fn defer_reuse(&self) -> Option<ReuseGuard> {
        self.pool.as_ref().map(FramePool::guard)
    }

    /// Returns whether the frame pool or the spill file may have space to return to the kernel.
    pub fn needs_trim(&self) -> bool {
        self.pool.as_ref().is_some_and(|pool| pool.needs_trim(self.budget.free()))
            || self.spill().is_some_and(|spill| spill.needs_trim())
    }

    /// Returns the excess space of the frame pool and the spill file to the kernel. May be slow.
    pub fn trim(&self) {
        if let Some(pool) = &self.pool {
            pool.trim(self.budget.free());
        }
        for spill in self.spill().into_iter().filter(|spill| spill.needs_trim()) {
            spill.trim();
        }
    }

    pub fn status(&self) -> MemoryStatus {
        self.budget.status()
    }

    /// Returns the bytes that can be allocated without eviction or use of the reserve.
    pub fn available_bytes(&self) -> u64 {
        self.budget.available_bytes()
    }

    /// Returns the size of the budget, less what the host withholds.
    pub fn budget_bytes(&self) -> u64 {
        self.budget.usable_bytes()
    }

    pub fn register_metrics(&self, registry: &Registry) {
        self.budget.register_metrics(registry);
    }
}
