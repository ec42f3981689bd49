//! The device resources that all connections share.

use std::sync::Arc;

use super::ffi::{
    Channel, CompletionQueue, ProtectionDomain, QueuePair, QueuePairSizes, ReceiveQueue, VerbsError,
};
use super::survey::OpenPort;
use crate::Lane;
use crate::limits::{
    MESSAGE_BYTES_MAX, RDMA_COMPLETIONS, RDMA_INLINE_BYTES_MAX, RDMA_RECEIVE_BUFFERS,
    RDMA_RECEIVE_BUFFERS_FEW, RDMA_SEND_BUFFERS_LONG, RDMA_SEND_BUFFERS_LONG_FEW, RDMA_SEND_QUEUE_DEPTH,
};
use crate::metrics::Counter;

/// A peer's credit window is the shared receive queue depth divided by this.
const WINDOW_DIVISOR: u32 = 4;

#[derive(Debug)]
pub(super) struct Adapter {
    pub(super) receives: Arc<ReceiveQueue>,
    pub(super) completions: Arc<CompletionQueue>,
    pub(super) domain: Arc<ProtectionDomain>,
    pub(super) port: OpenPort,
    /// Maximum outstanding work requests across all connections. Prevents completion queue overrun.
    pub(super) work_requests_max: u64,
    /// Credit window advertised to each peer, in messages.
    pub(super) window: u8,
    /// The number of long send buffers that the limit on locked memory allows.
    pub(super) long_send_buffers: u32,
    /// Whether this node takes part in one-sided transfers.
    pub(super) one_sided: bool,
}

impl Adapter {
    /// Creates the queues and buffers of the main connections, or of one lane.
    pub(super) fn new(
        port: OpenPort,
        lane: Lane,
        one_sided: bool,
        registrations: &Counter,
    ) -> Result<Self, VerbsError> {
        let device = &port.device;
        let limits = device.limits()?;
        let domain = ProtectionDomain::with_counter(device, registrations)?;
        let completions_max = RDMA_COMPLETIONS.min(limits.completions_max);
        // On a common vector, one CPU would take the interrupts of all lanes.
        let completions = CompletionQueue::on_vector(&Channel::new(device)?, completions_max, lane.0.into())?;
        let receives_max = RDMA_RECEIVE_BUFFERS.min(limits.receives_max);
        let all_receives = ReceiveQueue::new(&domain, receives_max, MESSAGE_BYTES_MAX);
        // Under a low RLIMIT_MEMLOCK, pinned frames and more buffers would use up what new queue pairs need.
        let one_sided = one_sided && all_receives.is_ok();
        let long_send_buffers =
            if all_receives.is_ok() { RDMA_SEND_BUFFERS_LONG } else { RDMA_SEND_BUFFERS_LONG_FEW };
        let receives = all_receives
            .or_else(|_| ReceiveQueue::new(&domain, RDMA_RECEIVE_BUFFERS_FEW, MESSAGE_BYTES_MAX))?;
        tracing::info!(lane = lane.0, vector = completions.vector(), one_sided, "RDMA queues");
        Ok(Self {
            window: u8::try_from(receives.count() / WINDOW_DIVISOR).unwrap_or(u8::MAX).max(1),
            receives,
            completions,
            domain,
            port,
            work_requests_max: completions_max.saturating_sub(receives_max).into(),
            long_send_buffers,
            one_sided,
        })
    }

    pub(super) fn queue_pair(&self) -> Result<QueuePair, VerbsError> {
        let sizes = QueuePairSizes {
            send_queue_depth: RDMA_SEND_QUEUE_DEPTH,
            max_sge: 1,
            inline_bytes: RDMA_INLINE_BYTES_MAX as u32,
        };
        QueuePair::new(&self.domain, &self.completions, &self.receives, sizes)
    }
}
