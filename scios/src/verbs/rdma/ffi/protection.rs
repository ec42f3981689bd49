//! Memory protection: protection domains and memory regions.

use std::io;
use std::ptr::NonNull;
use std::sync::Arc;

use super::bindings::{self, IBV_ACCESS_LOCAL_WRITE, IBV_ACCESS_REMOTE_READ, IBV_ACCESS_REMOTE_WRITE};
use super::{Device, Remote, Sge, VerbsError};
use crate::limits::HUGE_FOLIO_BYTES;
use crate::memory::{Region, RegionSlice};
use crate::metrics::Counter;

/// A protection domain (`ibv_pd`). Objects from different domains cannot be used together.
#[derive(Debug)]
pub struct ProtectionDomain {
    pd: NonNull<bindings::ibv_pd>,
    device: Arc<Device>,
    registrations: Counter,
}

// SAFETY: libibverbs is thread-safe.
unsafe impl Send for ProtectionDomain {}
// SAFETY: as above.
unsafe impl Sync for ProtectionDomain {}

impl ProtectionDomain {
    pub fn new(device: &Arc<Device>) -> Result<Arc<Self>, VerbsError> {
        Self::with_counter(device, &Counter::default())
    }

    /// Creates a domain that counts every [`Registration`] in it.
    pub fn with_counter(device: &Arc<Device>, registrations: &Counter) -> Result<Arc<Self>, VerbsError> {
        // SAFETY: the device is open.
        let pd = unsafe { device.library().verbs().ibv_alloc_pd(device.raw()) };
        let pd = NonNull::new(pd).ok_or_else(|| VerbsError::last("creating a protection domain"))?;
        Ok(Arc::new(Self { pd, device: Arc::clone(device), registrations: registrations.clone() }))
    }

    pub(super) fn raw(&self) -> *mut bindings::ibv_pd {
        self.pd.as_ptr()
    }

    pub(super) fn device(&self) -> &Arc<Device> {
        &self.device
    }
}

impl Drop for ProtectionDomain {
    fn drop(&mut self) {
        // SAFETY: all objects in the domain hold a reference to it, so none remain.
        let ret = unsafe { self.device.library().verbs().ibv_dealloc_pd(self.raw()) };
        if let Err(error) = VerbsError::check("freeing a protection domain", ret) {
            tracing::error!(%error);
        }
    }
}

/// Access flags of a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Only the source of local work requests.
    ReadOnly,
    /// Source or destination of local work requests.
    Local,
    /// Like `Local`, and a peer that knows [`Registration::remote`] may read it.
    RemoteRead,
    /// Like `Local`, and such a peer may write it.
    RemoteWrite,
}

/// A registered memory region (`ibv_mr`). Its pages stay pinned until it is dropped, which also ends all
/// remote access.
#[derive(Debug)]
pub struct Registration {
    mr: NonNull<bindings::ibv_mr>,
    slice: RegionSlice,
    /// The address of the first byte in work requests.
    address: u64,
    domain: Arc<ProtectionDomain>,
}

// SAFETY: libibverbs is thread-safe.
unsafe impl Send for Registration {}
// SAFETY: as above.
unsafe impl Sync for Registration {}

impl Registration {
    pub fn new(
        domain: &Arc<ProtectionDomain>,
        slice: &RegionSlice,
        access: Access,
    ) -> Result<Self, VerbsError> {
        const OPERATION: &str = "registering memory";
        let flags = match access {
            Access::ReadOnly => 0,
            Access::Local => IBV_ACCESS_LOCAL_WRITE,
            Access::RemoteRead => IBV_ACCESS_LOCAL_WRITE | IBV_ACCESS_REMOTE_READ,
            Access::RemoteWrite => IBV_ACCESS_LOCAL_WRITE | IBV_ACCESS_REMOTE_WRITE,
        };
        let address = match access {
            Access::ReadOnly | Access::Local => slice.base() as u64,
            Access::RemoteRead | Access::RemoteWrite => random_address(slice)?,
        };
        let verbs = domain.device.library().verbs();
        // SAFETY: the slice is mapped, and the clone stored in `Self` keeps it mapped until after
        // deregistration.
        let mr = unsafe {
            verbs.ibv_reg_mr_iova(
                domain.raw(),
                slice.base().cast(),
                slice.bytes(),
                address,
                flags.cast_signed(),
            )
        };
        let Some(mr) = NonNull::new(mr) else {
            let source = io::Error::last_os_error();
            return Err(match source.raw_os_error() {
                Some(libc::ENOMEM) => {
                    VerbsError::MemlockLimit { operation: OPERATION, bytes: slice.bytes(), source }
                }
                _ => VerbsError::Call { operation: OPERATION, source },
            });
        };
        domain.registrations.increment();
        Ok(Self { mr, slice: slice.clone(), address, domain: Arc::clone(domain) })
    }

    /// Allocates and registers a new region.
    pub fn allocate(
        domain: &Arc<ProtectionDomain>,
        name: &str,
        bytes: usize,
        access: Access,
    ) -> Result<Self, VerbsError> {
        let region = Region::new(name, bytes as u64).map_err(|error| VerbsError::Call {
            operation: "allocating RDMA buffers",
            source: io::Error::other(error),
        })?;
        Self::new(domain, &region.whole(), access)
    }

    fn raw(&self) -> *mut bindings::ibv_mr {
        self.mr.as_ptr()
    }

    pub fn slice(&self) -> &RegionSlice {
        &self.slice
    }

    /// Returns the address and key that a peer must use.
    pub fn remote(&self) -> Remote {
        // SAFETY: the registration lives as long as self.
        Remote { address: self.address, key: unsafe { (*self.raw()).rkey } }
    }

    /// Returns true if `slice` lies entirely within this registration.
    fn covers(&self, slice: &RegionSlice) -> bool {
        let outer = &self.slice;
        let inner = slice;
        Arc::ptr_eq(outer.region(), inner.region())
            && outer.offset() <= inner.offset()
            && inner.offset() + inner.bytes() as u64 <= outer.offset() + outer.bytes() as u64
    }

    /// Returns a scatter/gather entry for `slice`, or `None` if this registration does not cover it.
    pub fn sge(&self, slice: &RegionSlice) -> Option<Sge> {
        let bytes = u32::try_from(slice.bytes()).ok()?;
        // SAFETY: the registration lives as long as self.
        let lkey = unsafe { (*self.raw()).lkey };
        self.covers(slice)
            .then(|| Sge::new(self.address + (slice.offset() - self.slice.offset()), bytes, lkey))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // SAFETY: created by `new` and destroyed once.
        let ret = unsafe { self.domain.device.library().verbs().ibv_dereg_mr(self.raw()) };
        if let Err(error) = VerbsError::check("deregistering memory", ret) {
            tracing::error!(%error);
        }
    }
}

/// Chooses the address under which peers see a slice.
///
/// A NIC soon reuses its keys, and a daemon its frames. With a random address, a late or guessed access
/// misses even a registration that has the same key and memory. The low bits stay, so that the NIC can use
/// large pages.
fn random_address(slice: &RegionSlice) -> Result<u64, VerbsError> {
    const RANDOM_BITS: u64 = (1 << 63) - HUGE_FOLIO_BYTES;
    Ok((random_bits("choosing a remote address")? & RANDOM_BITS) | (slice.base() as u64 % HUGE_FOLIO_BYTES))
}

/// Returns bits that no peer can predict. An error names `operation`.
pub(crate) fn random_bits(operation: &'static str) -> Result<u64, VerbsError> {
    let mut bytes = [0; 8];
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())
        .map_err(|errno| VerbsError::Call { operation, source: errno.into() })?;
    Ok(u64::from_le_bytes(bytes))
}

pub(super) fn unsupported(operation: &'static str) -> VerbsError {
    VerbsError::Call { operation, source: io::Error::from_raw_os_error(libc::EOPNOTSUPP) }
}
