//! Memory registration cache. Registration needs a system call and pins every page, which often costs more
//! than the transfer itself.
//!
//! Explicitly registered regions (`Fabric::register`) stay cached until they are deregistered. Other memory
//! is registered on demand and evicted in LRU order. Reference counting keeps an evicted registration alive
//! while a transfer or memory window uses it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ffi::{Access, ProtectionDomain, Registration, VerbsError};
use crate::limits::{PAGE_BYTES, PLACED_BYTES_MAX, RDMA_REGISTERED_BYTES_MAX, RDMA_REGISTRATIONS_MAX};
use crate::memory::{Region, RegionId, RegionSlice};

#[derive(Debug)]
pub(super) struct RegistrationCache {
    domain: Arc<ProtectionDomain>,
    entries: BTreeMap<(RegionId, u64), Entry>,
    /// Evictable entries, ordered by last use.
    lru: BTreeMap<u64, (RegionId, u64)>,
    uses: u64,
    /// Total size of the evictable entries.
    bytes: u64,
}

#[derive(Debug)]
struct Entry {
    registration: Arc<Registration>,
    last_used: u64,
    /// Registered explicitly, and therefore never evicted.
    explicit: bool,
}

impl RegistrationCache {
    pub(super) fn new(domain: &Arc<ProtectionDomain>) -> Self {
        Self { domain: Arc::clone(domain), entries: BTreeMap::new(), lru: BTreeMap::new(), uses: 0, bytes: 0 }
    }

    /// Registers a whole region and exempts it from eviction.
    pub(super) fn register(&mut self, region: &Arc<Region>) -> Result<(), VerbsError> {
        let whole = region.whole();
        let existing = self.entries.get(&(region.id(), 0)).filter(|entry| entry.registration.covers(&whole));
        let registration = match existing {
            Some(entry) => Arc::clone(&entry.registration),
            None => Arc::new(Registration::new(&self.domain, &whole, Access::Windows)?),
        };
        self.deregister(region.id());
        self.insert(registration, true);
        Ok(())
    }

    /// Returns a registration that covers `slice`, creating one on a cache miss.
    pub(super) fn get(&mut self, slice: &RegionSlice) -> Result<Arc<Registration>, VerbsError> {
        let id = slice.region().id();
        // Try the closest entry at or before the slice, then the one at offset 0, which may be larger.
        let near = self.entries.range((id, 0)..=(id, slice.offset())).next_back();
        let first = self.entries.get_key_value(&(id, 0));
        let found = near.into_iter().chain(first).find(|(_, entry)| entry.registration.covers(slice));
        if let Some(key) = found.map(|(key, _)| *key) {
            return self.touch(key).ok_or_else(|| VerbsError::Call {
                operation: "finding a registration",
                source: std::io::Error::from(std::io::ErrorKind::NotFound),
            });
        }
        self.evict(
            RDMA_REGISTRATIONS_MAX - 1,
            RDMA_REGISTERED_BYTES_MAX.saturating_sub(slice.bytes() as u64),
        );
        let range = registration_range(slice);
        let registration = Registration::new(&self.domain, &range, Access::Windows).or_else(|_| {
            // Probably RLIMIT_MEMLOCK: empty the cache and retry with the exact range.
            self.evict(0, 0);
            Registration::new(&self.domain, slice, Access::Windows)
        })?;
        Ok(self.insert(Arc::new(registration), false))
    }

    /// Drops all cached registrations of a region.
    pub(super) fn deregister(&mut self, region: RegionId) {
        let keys: Vec<_> =
            self.entries.range((region, 0)..=(region, u64::MAX)).map(|(key, _)| *key).collect();
        keys.into_iter().for_each(|key| self.remove(key));
    }

    fn insert(&mut self, registration: Arc<Registration>, explicit: bool) -> Arc<Registration> {
        let key = (registration.slice().region().id(), registration.slice().offset());
        self.remove(key);
        self.uses += 1;
        if !explicit {
            self.bytes += registration.slice().bytes() as u64;
            self.lru.insert(self.uses, key);
        }
        self.entries
            .insert(key, Entry { registration: Arc::clone(&registration), last_used: self.uses, explicit });
        registration
    }

    fn touch(&mut self, key: (RegionId, u64)) -> Option<Arc<Registration>> {
        let entry = self.entries.get_mut(&key)?;
        if !entry.explicit {
            self.uses += 1;
            self.lru.remove(&entry.last_used);
            entry.last_used = self.uses;
            self.lru.insert(entry.last_used, key);
        }
        Some(Arc::clone(&entry.registration))
    }

    fn remove(&mut self, key: (RegionId, u64)) {
        if let Some(entry) = self.entries.remove(&key) {
            self.lru.remove(&entry.last_used);
            if !entry.explicit {
                self.bytes -= entry.registration.slice().bytes() as u64;
            }
        }
    }

    fn evict(&mut self, entries_max: usize, bytes_max: u64) {
        while self.lru.len() > entries_max || self.bytes > bytes_max {
            let Some((_, &oldest)) = self.lru.first_key_value() else { break };
            self.remove(oldest);
        }
    }
}

/// Returns the range to register for `slice`: the whole region if it fits in one transfer, otherwise the
/// slice rounded to page boundaries.
fn registration_range(slice: &RegionSlice) -> RegionSlice {
    let region = slice.region();
    if region.bytes() <= PLACED_BYTES_MAX as u64 {
        return region.whole();
    }
    let page = PAGE_BYTES as u64;
    let start = slice.offset() / page * page;
    let end = (slice.offset() + slice.bytes() as u64).next_multiple_of(page).min(region.bytes());
    usize::try_from(end - start)
        .ok()
        .and_then(|bytes| region.slice(start, bytes).ok())
        .unwrap_or_else(|| slice.clone())
}
