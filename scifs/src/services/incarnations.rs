//! Tracks the incarnations of a node, and which of them serves requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use parking_lot::RwLock;
use rustix::io::Errno;

use super::incarnation::Services;

/// The services of all incarnations that have not ended.
#[derive(Debug, Default)]
pub(crate) struct Incarnations {
    by_incarnation: RwLock<BTreeMap<u64, Arc<Services>>>,
    current: ArcSwapOption<Services>,
    latest: ArcSwapOption<Services>,
    latest_number: AtomicU64,
}

impl Incarnations {
    /// Returns the services for new requests. Fails with EIO while the node is rejoining the cluster.
    pub(crate) fn current(&self) -> Result<Arc<Services>, Errno> {
        self.current.load_full().ok_or(Errno::IO)
    }

    /// Returns the services that filled the page cache, even if their incarnation has ended.
    pub(crate) fn latest(&self) -> Result<Arc<Services>, Errno> {
        self.latest.load_full().ok_or(Errno::IO)
    }

    pub(super) fn get(&self, incarnation: u64) -> Option<Arc<Services>> {
        self.by_incarnation.read().get(&incarnation).cloned()
    }

    /// Returns whether an incarnation is the last that was activated.
    pub(super) fn is_latest(&self, incarnation: u64) -> bool {
        self.latest_number.load(Ordering::SeqCst) == incarnation
    }

    pub(super) fn insert(&self, incarnation: u64, services: Arc<Services>) {
        self.by_incarnation.write().insert(incarnation, services);
    }

    pub(super) fn activate(&self, incarnation: u64) {
        // The lock keeps `remove` from running in between.
        if let Some(services) = self.by_incarnation.read().get(&incarnation) {
            self.latest_number.store(incarnation, Ordering::SeqCst);
            self.latest.store(Some(Arc::clone(services)));
            self.current.store(Some(Arc::clone(services)));
        }
    }

    pub(super) fn remove(&self, incarnation: u64) -> Option<Arc<Services>> {
        let removed = self.by_incarnation.write().remove(&incarnation)?;
        // The next incarnation may already be active.
        self.current.compare_and_swap(Arc::as_ptr(&removed), None);
        Some(removed)
    }
}
