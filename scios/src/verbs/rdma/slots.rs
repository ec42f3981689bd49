//! Pool of registered buffers (slots) for outgoing messages.
//!
//! Pinned memory is scarce, so all connections share one pool and each may hold at most a quarter of it. A
//! connection that finds the pool empty joins a wait list and is retried when buffers are freed.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use super::ffi::{Access, ProtectionDomain, Registration, Sge, VerbsError};
use crate::limits::{MESSAGE_BYTES_MAX, RDMA_SEND_BUFFER_SHORT_BYTES, RDMA_SEND_BUFFERS_SHORT};
use crate::memory::RegionSlice;

/// A connection's quota is the number of buffers in a size class divided by this.
const QUOTA_DIVISOR: u32 = 4;

#[derive(Debug)]
pub(super) struct SlotPool {
    registration: Registration,
    /// The number of buffers per size class.
    counts: [u32; 2],
    free: Mutex<Free>,
}

#[derive(Debug, Default)]
struct Free {
    /// Offsets of the free buffers, per size class.
    offsets: [Vec<u32>; 2],
    /// Connections waiting for a shared resource, in FIFO order.
    waiting: VecDeque<u32>,
}

/// The number of buffers that one connection holds, per size class.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SlotUsage([u32; 2]);

/// An allocated buffer, which returns to the pool on drop.
#[derive(Debug)]
pub(super) struct Slot {
    pool: Arc<SlotPool>,
    class: usize,
    offset: u32,
    /// Less than half of the size class was free at allocation time.
    pub(super) pool_low: bool,
}

const BYTES: [usize; 2] = [RDMA_SEND_BUFFER_SHORT_BYTES, MESSAGE_BYTES_MAX];

impl SlotPool {
    pub(super) fn new(domain: &Arc<ProtectionDomain>, long_buffers: u32) -> Result<Arc<Self>, VerbsError> {
        let counts = [RDMA_SEND_BUFFERS_SHORT, long_buffers];
        let mut free = Free::default();
        let mut offset = 0;
        for ((offsets, count), bytes) in free.offsets.iter_mut().zip(counts).zip(BYTES) {
            offsets.extend((0..count).map(|index| offset + index * bytes as u32));
            offset += count * bytes as u32;
        }
        let registration = Registration::allocate(domain, "scifs-send", offset as usize, Access::Local)?;
        Ok(Arc::new(Self { registration, counts, free: Mutex::new(free) }))
    }

    /// Allocates a buffer of at least `bytes`. Returns `None` if the connection is at its quota, in which
    /// case one of its own completions unblocks it, or if the pool is empty, in which case it joins the wait
    /// list.
    pub(super) fn take(
        self: &Arc<Self>,
        bytes: usize,
        connection: u32,
        usage: &mut SlotUsage,
    ) -> Option<Slot> {
        let class = usize::from(bytes > RDMA_SEND_BUFFER_SHORT_BYTES);
        let holds = usage.0.get_mut(class)?;
        let count = self.counts.get(class)?;
        if *holds >= count / QUOTA_DIVISOR {
            return None;
        }
        let mut free = self.free.lock();
        let offsets = free.offsets.get_mut(class)?;
        let pool_low = offsets.len() < *count as usize / 2;
        let Some(offset) = offsets.pop() else {
            if !free.waiting.contains(&connection) {
                free.waiting.push_back(connection);
            }
            return None;
        };
        *holds += 1;
        Some(Slot { pool: Arc::clone(self), class, offset, pool_low })
    }

    /// Adds a connection that is blocked on a shared resource to the wait list.
    pub(super) fn wait(&self, connection: u32) {
        let mut free = self.free.lock();
        if !free.waiting.contains(&connection) {
            free.waiting.push_back(connection);
        }
    }

    /// Empties and returns the wait list. A connection whose retry fails is added again.
    pub(super) fn take_waiters(&self) -> VecDeque<u32> {
        std::mem::take(&mut self.free.lock().waiting)
    }
}

impl Slot {
    pub(super) fn is_long(&self) -> bool {
        self.class > 0
    }

    /// Returns the first `bytes` of the buffer, which must not exceed the allocated size.
    pub(super) fn part(&self, bytes: usize) -> Option<RegionSlice> {
        self.pool.registration.slice().part(self.offset as usize, bytes).ok()
    }

    pub(super) fn sge(&self, part: &RegionSlice) -> Option<Sge> {
        self.pool.registration.sge(part)
    }

    /// Frees the buffer and credits it to the connection's quota.
    pub(super) fn release(self, usage: &mut SlotUsage) {
        if let Some(holds) = usage.0.get_mut(self.class) {
            *holds = holds.saturating_sub(1);
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(offsets) = self.pool.free.lock().offsets.get_mut(self.class) {
            offsets.push(self.offset);
        }
    }
}
