//! Registers memory for one-sided transfers, and bounds how much of it a lane keeps pinned.
//!
//! Registrations are not cached, because punching a hole detaches one from its mapping.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Once};

use super::ffi::{Access, ProtectionDomain, Registration};
use crate::limits::RDMA_PINNED_BYTES_MAX;
use crate::memory::RegionSlice;

#[derive(Debug, Default)]
pub(super) struct PinBudget {
    used: Arc<AtomicUsize>,
}

#[derive(Debug)]
pub(super) struct Pinned {
    pub(super) registration: Registration,
    _charge: Charge,
}

/// A part of the budget, which is returned on drop.
#[derive(Debug)]
struct Charge {
    used: Arc<AtomicUsize>,
    bytes: usize,
}

impl PinBudget {
    pub(super) fn pin(
        &self,
        domain: &Arc<ProtectionDomain>,
        memory: &RegionSlice,
        access: Access,
    ) -> Option<Pinned> {
        let bytes = memory.bytes();
        let used = self.used.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let charge = Charge { used: Arc::clone(&self.used), bytes };
        if used > RDMA_PINNED_BYTES_MAX {
            return None;
        }
        match Registration::new(domain, memory, access) {
            Ok(registration) => Some(Pinned { registration, _charge: charge }),
            Err(error) => {
                static WARNING: Once = Once::new();
                WARNING
                    .call_once(|| tracing::warn!(%error, "pages are copied whenever RDMA cannot pin them"));
                None
            }
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
