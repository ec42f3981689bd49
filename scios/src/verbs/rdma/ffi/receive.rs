//! The shared receive queue (SRQ) and its buffer pool, which serve all connections.

use std::fmt;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::bindings;
use super::protection::unsupported;
use super::{Access, ProtectionDomain, Registration, VerbsError};

pub struct ReceiveQueue {
    srq: NonNull<bindings::ibv_srq>,
    /// Marks the buffers owned by the device. A buffer is either posted or held by a [`ReceiveBuffer`], never
    /// both.
    posted: Vec<AtomicBool>,
    buffer_bytes: usize,
    registration: Registration,
    domain: Arc<ProtectionDomain>,
}

// SAFETY: libibverbs is thread-safe, and each buffer has a single owner (see `posted`).
unsafe impl Send for ReceiveQueue {}
// SAFETY: as above.
unsafe impl Sync for ReceiveQueue {}

impl ReceiveQueue {
    /// Creates the queue and posts `count` buffers of `buffer_bytes` each.
    pub fn new(
        domain: &Arc<ProtectionDomain>,
        count: u32,
        buffer_bytes: usize,
    ) -> Result<Arc<Self>, VerbsError> {
        const OPERATION: &str = "creating a shared receive queue";
        let bytes = count as usize * buffer_bytes;
        let registration = Registration::allocate(domain, "scifs-receive", bytes, Access::Local)?;
        let mut attr = bindings::ibv_srq_init_attr::default();
        attr.attr.max_wr = count;
        attr.attr.max_sge = 1;
        // SAFETY: the domain is valid, and the returned queue keeps it alive.
        let srq = unsafe { domain.device().library().verbs().ibv_create_srq(domain.raw(), &mut attr) };
        let srq = NonNull::new(srq).ok_or_else(|| VerbsError::last(OPERATION))?;
        let posted = (0..count).map(|_| AtomicBool::new(false)).collect();
        let this = Arc::new(Self { srq, posted, buffer_bytes, registration, domain: Arc::clone(domain) });
        (0..count).try_for_each(|index| this.post(index))?;
        Ok(this)
    }

    /// Returns the number of buffers.
    pub fn count(&self) -> u32 {
        u32::try_from(self.posted.len()).unwrap_or(u32::MAX)
    }

    pub(super) fn raw(&self) -> *mut bindings::ibv_srq {
        self.srq.as_ptr()
    }

    /// Takes ownership of a completed buffer. Returns `None` if it was not posted, which indicates a driver
    /// bug.
    pub fn take(self: &Arc<Self>, id: u64) -> Option<ReceiveBuffer> {
        let index = u32::try_from(id).ok()?;
        let posted = self.posted.get(index as usize)?;
        posted.swap(false, Ordering::AcqRel).then(|| ReceiveBuffer { queue: Arc::clone(self), index })
    }

    /// Posts a buffer, which the caller must own.
    fn post(&self, index: u32) -> Result<(), VerbsError> {
        const OPERATION: &str = "posting a receive buffer";
        let post = self.domain.device().ops().post_srq_recv.ok_or_else(|| unsupported(OPERATION))?;
        let offset = index as usize * self.buffer_bytes;
        let part = self.registration.slice().part(offset, self.buffer_bytes).ok();
        let mut sge =
            part.and_then(|part| self.registration.sge(&part)).ok_or_else(|| unsupported(OPERATION))?;
        let mut wr = bindings::ibv_recv_wr {
            wr_id: index.into(),
            sg_list: sge.raw(),
            num_sge: 1,
            ..Default::default()
        };
        let mut bad = std::ptr::null_mut();
        if let Some(posted) = self.posted.get(index as usize) {
            posted.store(true, Ordering::Release);
        }
        // SAFETY: the request and SGE outlive the call, which copies them. The buffer is registered and is
        // not read until its completion.
        VerbsError::check(OPERATION, unsafe { post(self.raw(), &mut wr, &mut bad) })
    }
}

impl Drop for ReceiveQueue {
    fn drop(&mut self) {
        // SAFETY: queue pairs and `ReceiveBuffer`s hold a reference to the queue, so none remain.
        let ret = unsafe { self.domain.device().library().verbs().ibv_destroy_srq(self.raw()) };
        if let Err(error) = VerbsError::check("destroying a shared receive queue", ret) {
            tracing::error!(%error);
        }
    }
}

impl fmt::Debug for ReceiveQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReceiveQueue").field("buffers", &self.posted.len()).finish_non_exhaustive()
    }
}

/// A completed receive buffer. Dropping it reposts it.
#[derive(Debug)]
pub struct ReceiveBuffer {
    queue: Arc<ReceiveQueue>,
    index: u32,
}

impl ReceiveBuffer {
    /// Returns the first `bytes` bytes, clamped to the buffer size.
    pub fn bytes(&self, bytes: usize) -> &[u8] {
        let offset = self.index as usize * self.queue.buffer_bytes;
        let base = self.queue.registration.slice().base().wrapping_add(offset);
        // SAFETY: the range lies within the pool, which the queue keeps mapped. It cannot change while
        // borrowed: the buffer is reposted only on drop, and the memfd is private to this process.
        unsafe { std::slice::from_raw_parts(base, bytes.min(self.queue.buffer_bytes)) }
    }
}

impl Drop for ReceiveBuffer {
    fn drop(&mut self) {
        if let Err(error) = self.queue.post(self.index) {
            tracing::error!(%error, "failed to repost a receive buffer");
        }
    }
}
