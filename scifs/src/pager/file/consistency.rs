//! The guarantees that this node gives for a file: strict or lazy consistency, and replication.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use scios::sync::{Mutex, RwLock};

use super::pins::{PinRun, Pins};
use crate::pager::error::PagerError;
use crate::pager::limits::DIFF_UNIT_RANGES_MAX;

#[derive(Debug, Default)]
pub struct FileConsistency {
    lazy: AtomicBool,
    pins: RwLock<Pins>,
    /// Later entries take precedence.
    diff_units: RwLock<Vec<DiffUnit>>,
    /// Held until a change of `lazy` or `pins` has reached the shards.
    pinning: Mutex<()>,
    /// Whether the file is replicated (the lowest bit), as of the log index in the other bits.
    replicated: AtomicU64,
}

/// A range of pages whose diffs consist of aligned words.
#[derive(Debug)]
struct DiffUnit {
    pages: RangeInclusive<u32>,
    word_bytes: u8,
}

impl FileConsistency {
    pub(super) fn is_lazy(&self) -> bool {
        self.lazy.load(Ordering::SeqCst)
    }

    /// Sets the consistency model and forgets all pins. Calls `make_strict` if the file was lazy and no
    /// longer is.
    pub(in crate::pager) fn set_lazy(&self, lazy: bool, make_strict: impl FnOnce()) {
        let _pinning = self.pinning.lock();
        let was_lazy = self.lazy.swap(lazy, Ordering::SeqCst);
        *self.pins.write() = Pins::default();
        self.diff_units.write().clear();
        if was_lazy && !lazy {
            make_strict();
        }
    }

    /// Pins pages of a lazy file, and calls `make_strict` unless they already were.
    pub(in crate::pager) fn pin(
        &self,
        pages: &RangeInclusive<u32>,
        make_strict: impl FnOnce(&RangeInclusive<u32>),
    ) {
        let _pinning = self.pinning.lock();
        if self.is_lazy() && !self.pins.read().contains(pages) {
            let added = self.pins.write().insert(pages.clone());
            make_strict(&added);
        }
    }

    /// Returns the longest run of at most `pages_max` pages from `first` that is all pinned or all unpinned.
    pub(in crate::pager) fn pin_run(&self, first: u32, pages_max: u32) -> PinRun {
        self.pins.read().run(first, pages_max)
    }

    /// Makes this node's diffs for some pages consist of aligned words of `unit` bytes, so that racing stores
    /// to a word do not mix. This lasts as long as a pin.
    pub fn set_diff_unit(&self, pages: RangeInclusive<u32>, unit: u8) -> Result<(), PagerError> {
        let mut units = self.diff_units.write();
        units.retain(|other| other.pages != pages);
        if units.len() >= DIFF_UNIT_RANGES_MAX || !matches!(unit, 1 | 2 | 4 | 8) {
            return Err(PagerError::Range);
        }
        units.push(DiffUnit { pages, word_bytes: unit });
        Ok(())
    }

    pub(in crate::pager) fn diff_unit(&self, page: u32) -> u8 {
        let units = self.diff_units.read();
        units.iter().rfind(|unit| unit.pages.contains(&page)).map_or(1, |unit| unit.word_bytes)
    }

    pub(super) fn is_replicated(&self) -> bool {
        self.replicated.load(Ordering::SeqCst) & 1 == 1
    }

    /// Records whether the file is replicated as of Raft log index `index`, unless newer state is known.
    pub(in crate::pager) fn set_replicated(&self, index: u64, is_replicated: bool) {
        self.replicated.fetch_max(index << 1 | u64::from(is_replicated), Ordering::SeqCst);
    }

    pub(super) fn forget_replication(&self) {
        self.replicated.store(0, Ordering::SeqCst);
    }
}
