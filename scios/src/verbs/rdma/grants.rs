//! Index of grants by expiry time and by region. The grants themselves are owned by their connections.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::ffi::Window;
use crate::Nanos;
use crate::limits::GRANTS_MAX;
use crate::memory::RegionId;

/// Connection number and rkey.
pub(super) type GrantId = (u32, u32);

/// A bound memory window with an expiry time. Dropping it revokes access immediately.
#[derive(Debug)]
pub(super) struct Grant {
    pub(super) _window: Window,
    pub(super) region: RegionId,
    pub(super) until: Nanos,
    /// Sequence number of the bind work request.
    pub(super) bind: u64,
}

#[derive(Debug)]
pub(super) struct GrantIndex {
    sets: Mutex<Sets>,
    /// Earliest expiry time, cached so that the receive thread can check it without locking.
    first: AtomicU64,
}

#[derive(Debug, Default)]
struct Sets {
    by_expiry: BTreeSet<(Nanos, GrantId)>,
    by_region: BTreeSet<(RegionId, GrantId)>,
}

impl GrantIndex {
    pub(super) fn new() -> Self {
        Self { sets: Mutex::default(), first: AtomicU64::new(u64::MAX) }
    }

    pub(super) fn next_expiry(&self) -> Nanos {
        Nanos(self.first.load(Ordering::Relaxed))
    }

    /// Adds a grant. Returns false if `GRANTS_MAX` has been reached.
    pub(super) fn add(&self, id: GrantId, region: RegionId, until: Nanos) -> bool {
        let mut sets = self.sets.lock();
        if sets.by_expiry.len() >= GRANTS_MAX {
            return false;
        }
        sets.by_expiry.insert((until, id));
        sets.by_region.insert((region, id));
        self.update_next_expiry(&sets);
        true
    }

    pub(super) fn remove(&self, id: GrantId, region: RegionId, until: Nanos) {
        let mut sets = self.sets.lock();
        sets.by_expiry.remove(&(until, id));
        sets.by_region.remove(&(region, id));
        self.update_next_expiry(&sets);
    }

    /// Removes and returns the next expired grant.
    pub(super) fn pop_expired(&self, now: Nanos) -> Option<GrantId> {
        let mut sets = self.sets.lock();
        let (_, id) = sets.by_expiry.first().copied().filter(|(until, _)| *until <= now)?;
        sets.by_expiry.pop_first();
        self.update_next_expiry(&sets);
        Some(id)
    }

    pub(super) fn of_region(&self, region: RegionId) -> Vec<GrantId> {
        let sets = self.sets.lock();
        let all = (region, (0, 0))..=(region, (u32::MAX, u32::MAX));
        sets.by_region.range(all).map(|(_, id)| *id).collect()
    }

    fn update_next_expiry(&self, sets: &Sets) {
        let first = sets.by_expiry.first().map_or(u64::MAX, |(until, _)| until.0);
        self.first.store(first, Ordering::Relaxed);
    }
}
