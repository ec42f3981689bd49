//! Memory protection: protection domains, memory regions (local access) and memory windows (remote access).

use std::io;
use std::ptr::NonNull;
use std::sync::Arc;

use super::bindings::{
    self, IBV_ACCESS_LOCAL_WRITE, IBV_ACCESS_MW_BIND, IBV_ACCESS_REMOTE_READ, IBV_ACCESS_REMOTE_WRITE,
    IBV_MW_TYPE_2,
};
use super::{Device, Remote, Sge, VerbsError};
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

/// Access flags of a registration. Remote access is only ever granted through memory windows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Source or destination of local work requests.
    Local,
    /// Like `Local`, and memory windows may be bound to it.
    Windows,
}

/// A registered memory region (`ibv_mr`). Its pages stay pinned until it is dropped.
#[derive(Debug)]
pub struct Registration {
    mr: NonNull<bindings::ibv_mr>,
    slice: RegionSlice,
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
            Access::Local => IBV_ACCESS_LOCAL_WRITE,
            Access::Windows => IBV_ACCESS_LOCAL_WRITE | IBV_ACCESS_MW_BIND,
        };
        let verbs = domain.device.library().verbs();
        // SAFETY: the slice is mapped, and the clone stored in `Self` keeps it mapped until after
        // deregistration.
        let mr = unsafe {
            verbs.ibv_reg_mr(domain.raw(), slice.base().cast(), slice.bytes(), flags.cast_signed())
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
        Ok(Self { mr, slice: slice.clone(), domain: Arc::clone(domain) })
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

    pub(super) fn raw(&self) -> *mut bindings::ibv_mr {
        self.mr.as_ptr()
    }

    pub fn slice(&self) -> &RegionSlice {
        &self.slice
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
        self.covers(slice).then(|| Sge::new(slice.base() as u64, bytes, lkey))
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

/// A type 2 memory window, which grants one peer access to a registration once it is bound
/// (`WorkKind::Bind`). It always covers the whole registration, because soft-RoCE checks no other bounds.
/// Dropping it revokes access synchronously. It must be dropped before its queue pair.
#[derive(Debug)]
pub struct Window {
    mw: NonNull<bindings::ibv_mw>,
    key: u32,
    /// The underlying region. It outlives the window because fields are dropped after `Drop::drop` has run.
    registration: Arc<Registration>,
}

// SAFETY: libibverbs is thread-safe.
unsafe impl Send for Window {}
// SAFETY: as above.
unsafe impl Sync for Window {}

impl Window {
    pub fn new(registration: Arc<Registration>) -> Result<Self, VerbsError> {
        const OPERATION: &str = "creating a memory window";
        let device = &registration.domain.device;
        let Some(alloc) = device.ops().alloc_mw else {
            return Err(unsupported(OPERATION));
        };
        // SAFETY: the registration keeps the domain alive.
        let mw = unsafe { alloc(registration.domain.raw(), IBV_MW_TYPE_2) };
        let mw = NonNull::new(mw).ok_or_else(|| VerbsError::last(OPERATION))?;
        // SAFETY: `mw` was just allocated. As in `ibv_alloc_mw`, the caller must set the context and domain.
        let key = unsafe {
            (*mw.as_ptr()).context = device.raw();
            (*mw.as_ptr()).pd = registration.domain.raw();
            (*mw.as_ptr()).rkey
        };
        // A bind needs a new tag in the low byte, as from `ibv_inc_rkey`.
        Ok(Self { mw, key: (key & !0xff) | (key.wrapping_add(1) & 0xff), registration })
    }

    pub(super) fn raw(&self) -> *mut bindings::ibv_mw {
        self.mw.as_ptr()
    }

    pub(super) fn registration(&self) -> &Registration {
        &self.registration
    }

    /// Returns the address and key that the peer must use once the window is bound.
    pub fn remote(&self) -> Remote {
        Remote { address: self.registration.slice.base() as u64, key: self.key }
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        let device = &self.registration.domain.device;
        let result = match device.ops().dealloc_mw {
            // SAFETY: created by `new` and destroyed once.
            Some(dealloc) => VerbsError::check("freeing a memory window", unsafe { dealloc(self.raw()) }),
            None => Err(unsupported("freeing a memory window")),
        };
        if let Err(error) = result {
            tracing::error!(%error);
        }
    }
}

pub(super) fn unsupported(operation: &'static str) -> VerbsError {
    VerbsError::Call { operation, source: io::Error::from_raw_os_error(libc::EOPNOTSUPP) }
}

/// What a memory window lets the peer do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoteAccess {
    Read,
    Write,
}

impl RemoteAccess {
    pub(super) fn flags(self) -> u32 {
        match self {
            Self::Read => IBV_ACCESS_REMOTE_READ,
            Self::Write => IBV_ACCESS_REMOTE_WRITE,
        }
    }
}
