//! Accounts for frames and metadata against the node's memory budget, and triggers eviction when it is
//! exhausted.

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

use super::MemoryError;
use super::ceiling::{Ceiling, ReadHost, Use};
use crate::limits::{EVICTIONS_MAX, PAGE_BYTES, RESERVE_FRAMES_MAX, RESERVE_SHARE};
use crate::metrics::{Counter, Registry};
use crate::sync::{Mutex, RwLock};

/// Whether a reservation may use the emergency reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    /// Must leave the reserve intact.
    Normal,
    /// Uses the reserve and then overdraws the budget, because the page would otherwise be lost.
    Mandatory,
}

/// Frees frames on demand. Runs on the allocating thread with no lock of this module held, so it may release
/// pages. Calls can be concurrent. A reservation made from inside the evictor does not recurse: it fails if
/// no frame is free.
pub trait Evictor: Send + Sync + 'static {
    /// Tries to free at least `frames` frames. Returns false if no more can be freed right now.
    fn evict(&self, frames: u64) -> bool;
}

/// A snapshot of the budget. Free, used and withheld bytes sum to `budget_bytes`, unless it is overdrawn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryStatus {
    pub budget_bytes: u64,
    pub free_bytes: u64,
    /// The part of the budget for which the host has no room at present.
    pub withheld_bytes: u64,
    /// The size of the emergency reserve, kept for pages that this node must accept from other nodes.
    pub reserve_bytes: u64,
    /// Resident segment pages.
    pub segments_bytes: u64,
    /// The sum of all [`MetadataCharge`]s, in whole frames.
    pub metadata_bytes: u64,
    /// Always zero; part of the JSON schema.
    pub pool_bytes: u64,
    /// Always zero; part of the JSON schema.
    pub staging_bytes: u64,
    /// Calls to the evictor.
    pub evictions_total: u64,
    /// Failed reservations.
    pub refusals_total: u64,
}

impl MemoryStatus {
    pub fn used_bytes(&self) -> u64 {
        self.segments_bytes + self.metadata_bytes
    }

    /// Returns the bytes that can be allocated without eviction or use of the reserve.
    pub fn available_bytes(&self) -> u64 {
        self.free_bytes.saturating_sub(self.reserve_bytes)
    }
}

/// The part of the budget that one data structure occupies on the heap. Dropping it returns the memory.
///
/// A charge never fails, because replicated state cannot be refused. It leaves less room for frames instead.
#[derive(Debug)]
pub struct MetadataCharge {
    budget: Arc<Budget>,
    bytes: AtomicU64,
}

impl MetadataCharge {
    pub(super) fn new(budget: &Arc<Budget>) -> Self {
        Self { budget: Arc::clone(budget), bytes: AtomicU64::new(0) }
    }

    /// Changes the charge to `bytes`. Calls must not be concurrent.
    pub fn set(&self, bytes: usize) {
        let before = self.bytes.load(Ordering::Relaxed);
        let bytes = bytes as u64;
        if bytes != before {
            self.bytes.store(bytes, Ordering::Relaxed);
            self.budget.metadata_bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }
}

impl Drop for MetadataCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

pub(super) struct Budget {
    /// Changed under the `target` lock, and never below it.
    frames: AtomicU64,
    target: Mutex<u64>,
    ceiling: Ceiling,
    /// The frames of resident pages.
    resident: AtomicU64,
    metadata_bytes: AtomicU64,
    evictor: RwLock<Option<Arc<dyn Evictor>>>,
    evictions: Counter,
    refusals: Counter,
}

thread_local! {
    /// The addresses of the budgets whose evictor is running on this thread.
    static EVICTING: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
}

impl Budget {
    pub(super) fn new(frames: u64) -> Self {
        Self {
            frames: AtomicU64::new(frames),
            target: Mutex::new(frames),
            ceiling: Ceiling::new(),
            resident: AtomicU64::new(0),
            metadata_bytes: AtomicU64::new(0),
            evictor: RwLock::new(None),
            evictions: Counter::default(),
            refusals: Counter::default(),
        }
    }

    /// Returns the frames of the budget for which the host has room.
    fn frames(&self) -> u64 {
        self.frames.load(Ordering::Relaxed).min(self.ceiling.frames())
    }

    pub(super) fn set_host(&self, read: ReadHost) {
        self.ceiling.set_host(read);
        self.measure_host();
    }

    pub(super) fn measure_host(&self) {
        let resident = || self.resident.load(Ordering::Acquire);
        self.ceiling.renew(|| Use { resident: resident(), metadata: self.metadata_frames() });
        // A budget that is shrinking need not wait for the frames that the host withholds anyway.
        self.shrink(0);
    }

    pub(super) fn is_reading_outdated(&self) -> bool {
        self.ceiling.is_outdated()
    }

    fn reserve(&self) -> u64 {
        RESERVE_FRAMES_MAX.min(self.frames() / RESERVE_SHARE)
    }

    pub(super) fn resize(&self, frames: u64) {
        let mut target = self.target.lock();
        *target = frames;
        self.frames.store(self.frames().max(frames), Ordering::Relaxed);
    }

    /// Gives up at most `frames` of the frames beyond the target.
    pub(super) fn shrink(&self, frames: u64) {
        let target = self.target.lock();
        self.frames.store(self.frames().saturating_sub(frames).max(*target), Ordering::Relaxed);
    }

    pub(super) fn target_bytes(&self) -> u64 {
        *self.target.lock() * PAGE_BYTES as u64
    }

    pub(super) fn set_evictor(&self, evictor: Arc<dyn Evictor>) {
        *self.evictor.write() = Some(evictor);
    }

    /// Reserves frames if enough are free. Never evicts, so it is safe to call with locks held.
    pub(super) fn try_reserve(&self, frames: u64, priority: Priority) -> bool {
        if self.ceiling.spend(frames) {
            self.measure_host();
        }
        let limit = match priority {
            Priority::Normal => self.frames().saturating_sub(self.reserve() + self.metadata_frames()),
            Priority::Mandatory => u64::MAX,
        };
        let add = |resident: u64| resident.checked_add(frames).filter(|total| *total <= limit);
        self.resident.try_update(Ordering::AcqRel, Ordering::Acquire, add).is_ok()
    }

    fn metadata_frames(&self) -> u64 {
        self.metadata_bytes.load(Ordering::Relaxed).div_ceil(PAGE_BYTES as u64)
    }

    fn used(&self) -> u64 {
        self.resident.load(Ordering::Acquire) + self.metadata_frames()
    }

    /// Returns how many frames must be freed to allocate `frames` and also refill the reserve.
    fn missing(&self, frames: u64) -> u64 {
        (self.used() + frames + self.reserve()).saturating_sub(self.frames())
    }

    pub(super) fn credit(&self, frames: u64) {
        let resident = self.resident.fetch_sub(frames, Ordering::AcqRel);
        debug_assert!(frames <= resident, "more frames credited than charged");
    }

    /// Returns the number of free frames, including the reserve.
    pub(super) fn free(&self) -> u64 {
        self.frames().saturating_sub(self.used())
    }

    /// Returns the size of the budget, including what the host withholds.
    pub(super) fn bytes(&self) -> u64 {
        self.frames.load(Ordering::Relaxed) * PAGE_BYTES as u64
    }

    pub(super) fn usable_bytes(&self) -> u64 {
        self.frames() * PAGE_BYTES as u64
    }

    pub(super) fn available_bytes(&self) -> u64 {
        self.free().saturating_sub(self.reserve()) * PAGE_BYTES as u64
    }

    pub(super) fn status(&self) -> MemoryStatus {
        let segments_bytes = self.resident.load(Ordering::Acquire) * PAGE_BYTES as u64;
        let metadata_bytes = self.metadata_frames() * PAGE_BYTES as u64;
        let budget_bytes = self.bytes();
        let usable_bytes = self.usable_bytes();
        MemoryStatus {
            budget_bytes,
            free_bytes: usable_bytes.saturating_sub(segments_bytes + metadata_bytes),
            withheld_bytes: budget_bytes.saturating_sub(usable_bytes),
            reserve_bytes: self.reserve() * PAGE_BYTES as u64,
            segments_bytes,
            metadata_bytes,
            pool_bytes: 0,
            staging_bytes: 0,
            evictions_total: self.evictions.get(),
            refusals_total: self.refusals.get(),
        }
    }

    pub(super) fn register_metrics(self: &Arc<Self>, registry: &Registry) {
        type Part = fn(&MemoryStatus) -> u64;
        let gauge = |name, help, labels: &[(&'static str, &str)], part: Part| {
            let budget = Arc::clone(self);
            registry.observed_gauge(name, help, labels, move || part(&budget.status()) as i64);
        };
        gauge("scifs_memory_budget_bytes", "Memory that this node donates.", &[], |s| s.budget_bytes);
        gauge("scifs_memory_free_bytes", "Unused memory in the budget.", &[], |s| s.free_bytes);
        let help = "Memory in the budget for which the host has no room.";
        gauge("scifs_memory_withheld_bytes", help, &[], |s| s.withheld_bytes);
        let classes: [(&str, Part); 4] = [
            ("segments", |s| s.segments_bytes),
            ("metadata", |s| s.metadata_bytes),
            ("pool", |s| s.pool_bytes),
            ("staging", |s| s.staging_bytes),
        ];
        for (class, part) in classes {
            let help = "Used memory in the budget, by class.";
            gauge("scifs_memory_used_bytes", help, &[("class", class)], part);
        }
        let counters = [
            ("scifs_memory_evictions_total", "Calls to the evictor to free frames.", &self.evictions),
            ("scifs_memory_refusals_total", "Frame reservations that failed.", &self.refusals),
        ];
        for (name, help, counter) in counters {
            registry.register_counter(name, help, &[], counter);
        }
    }

    /// Counts a failed reservation and returns its error.
    pub(super) fn refuse(&self, frames: u64) -> MemoryError {
        self.refusals.increment();
        let status = self.status();
        MemoryError::Full {
            needed: frames.saturating_mul(PAGE_BYTES as u64),
            free: status.available_bytes(),
            budget: status.budget_bytes,
        }
    }

    /// Calls the evictor once. Returns false if none is set, it freed nothing, or it is already running on
    /// this thread.
    fn evict(&self, frames: u64) -> bool {
        let Some(evictor) = self.evictor.read().clone() else { return false };
        let Some(_guard) = EvictionGuard::enter(std::ptr::from_ref(self).addr()) else { return false };
        self.evictions.increment();
        evictor.evict(frames)
    }
}

/// Retries `attempt` a bounded number of times, evicting enough for `frames` after each failure.
pub(super) fn retry_with_eviction(
    budget: &Budget,
    frames: u64,
    mut attempt: impl FnMut() -> bool,
) -> Result<(), MemoryError> {
    if frames <= budget.frames().saturating_sub(budget.reserve()) {
        for _ in 0..EVICTIONS_MAX {
            if attempt() {
                return Ok(());
            }
            if !budget.evict(budget.missing(frames)) {
                break;
            }
        }
        // Another thread may have freed frames in the meantime.
        if attempt() {
            return Ok(());
        }
    }
    Err(budget.refuse(frames))
}

/// Prevents recursive eviction for one budget on this thread.
struct EvictionGuard;

impl EvictionGuard {
    fn enter(budget: usize) -> Option<Self> {
        EVICTING.with_borrow_mut(|inside| {
            if inside.contains(&budget) {
                return None;
            }
            inside.push(budget);
            Some(Self)
        })
    }
}

impl Drop for EvictionGuard {
    fn drop(&mut self) {
        EVICTING.with_borrow_mut(|inside| inside.pop());
    }
}

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.status().fmt(f)
    }
}
