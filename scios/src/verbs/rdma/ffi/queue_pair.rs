//! Reliable-connection (RC) queue pairs.

use std::ptr::NonNull;
use std::sync::Arc;

use super::bindings::{
    self, IBV_ACCESS_REMOTE_READ, IBV_ACCESS_REMOTE_WRITE, IBV_QP_ACCESS_FLAGS, IBV_QP_AV, IBV_QP_DEST_QPN,
    IBV_QP_MAX_DEST_RD_ATOMIC, IBV_QP_MAX_QP_RD_ATOMIC, IBV_QP_MIN_RNR_TIMER, IBV_QP_PATH_MTU,
    IBV_QP_PKEY_INDEX, IBV_QP_PORT, IBV_QP_RETRY_CNT, IBV_QP_RNR_RETRY, IBV_QP_RQ_PSN, IBV_QP_SQ_PSN,
    IBV_QP_STATE, IBV_QP_TIMEOUT, IBV_QPS_ERR, IBV_QPS_INIT, IBV_QPS_RTR, IBV_QPS_RTS, IBV_QPT_RC,
};
use super::protection::unsupported;
use super::{CompletionQueue, ProtectionDomain, ReceiveQueue, VerbsError, WorkRequest};

/// Local ack timeout (4.096 µs << 14 = 67 ms) and retry count. The total of about 0.5 s tolerates 5% packet
/// loss. Dead peers are detected by the control connection, not by this timeout.
const ACK_TIMEOUT: u8 = 14;
const ACK_RETRIES: u8 = 7;

/// Receiver-not-ready NAKs are retried every 1.28 ms, indefinitely: they indicate a slow peer, not a dead
/// one.
const RNR_TIMER: u8 = 14;
const RNR_RETRY_INFINITE: u8 = 7;

const HOP_LIMIT: u8 = 64;

#[derive(Clone, Copy, Debug)]
pub struct QueuePairSizes {
    pub send_queue_depth: u32,
    pub max_sge: u32,
    /// Requested inline data size. The device may provide less.
    pub inline_bytes: u32,
}

/// Addressing and negotiated parameters for connecting a queue pair.
#[derive(Clone, Copy, Debug)]
pub struct PathToPeer {
    pub local_port: u8,
    pub local_gid_index: u8,
    pub local_pkey_index: u16,
    pub local_psn: u32,
    pub queue_pair: u32,
    pub remote_psn: u32,
    pub gid: [u8; 16],
    pub lid: u16,
    pub mtu: u8,
    pub traffic_class: u8,
    pub service_level: u8,
    /// Maximum outstanding RDMA READs in each direction.
    pub reads_max: u8,
}

#[derive(Debug)]
pub struct QueuePair {
    qp: NonNull<bindings::ibv_qp>,
    inline_bytes: usize,
    _completions: Arc<CompletionQueue>,
    _receives: Arc<ReceiveQueue>,
    domain: Arc<ProtectionDomain>,
}

// SAFETY: libibverbs is thread-safe.
unsafe impl Send for QueuePair {}
// SAFETY: as above.
unsafe impl Sync for QueuePair {}

impl QueuePair {
    pub fn new(
        domain: &Arc<ProtectionDomain>,
        completions: &Arc<CompletionQueue>,
        receives: &Arc<ReceiveQueue>,
        sizes: QueuePairSizes,
    ) -> Result<Self, VerbsError> {
        let verbs = domain.device().library().verbs();
        let mut inline_bytes = sizes.inline_bytes;
        loop {
            let mut attr = bindings::ibv_qp_init_attr {
                send_cq: completions.raw(),
                recv_cq: completions.raw(),
                srq: receives.raw(),
                cap: bindings::ibv_qp_cap {
                    max_send_wr: sizes.send_queue_depth,
                    max_send_sge: sizes.max_sge,
                    max_inline_data: inline_bytes,
                    ..Default::default()
                },
                qp_type: IBV_QPT_RC,
                ..Default::default()
            };
            // SAFETY: the domain and queues are valid, and the returned queue pair keeps them alive.
            if let Some(qp) = NonNull::new(unsafe { verbs.ibv_create_qp(domain.raw(), &mut attr) }) {
                return Ok(Self {
                    qp,
                    inline_bytes: attr.cap.max_inline_data as usize,
                    _completions: Arc::clone(completions),
                    _receives: Arc::clone(receives),
                    domain: Arc::clone(domain),
                });
            }
            if inline_bytes == 0 {
                return Err(VerbsError::last("creating a queue pair"));
            }
            // The inline limit cannot be queried, so probe for it.
            inline_bytes /= 2;
        }
    }

    pub fn number(&self) -> u32 {
        // SAFETY: the pointer is valid for the lifetime of `self`.
        unsafe { (*self.qp.as_ptr()).qp_num }
    }

    pub fn inline_bytes(&self) -> usize {
        self.inline_bytes
    }

    /// Transitions the queue pair from RESET through INIT and RTR to RTS.
    pub fn connect(&self, path: &PathToPeer) -> Result<(), VerbsError> {
        let mut init = bindings::ibv_qp_attr {
            qp_state: IBV_QPS_INIT,
            port_num: path.local_port,
            pkey_index: path.local_pkey_index,
            // These operations also need a registration that permits them.
            qp_access_flags: IBV_ACCESS_REMOTE_READ | IBV_ACCESS_REMOTE_WRITE,
            ..Default::default()
        };
        let mask = IBV_QP_STATE | IBV_QP_PKEY_INDEX | IBV_QP_PORT | IBV_QP_ACCESS_FLAGS;
        self.modify("initializing a queue pair", &mut init, mask)?;

        let mut receive = bindings::ibv_qp_attr {
            qp_state: IBV_QPS_RTR,
            path_mtu: path.mtu.into(),
            dest_qp_num: path.queue_pair,
            rq_psn: path.remote_psn,
            max_dest_rd_atomic: path.reads_max,
            min_rnr_timer: RNR_TIMER,
            ..Default::default()
        };
        receive.ah_attr.is_global = 1;
        receive.ah_attr.dlid = path.lid;
        receive.ah_attr.sl = path.service_level;
        receive.ah_attr.port_num = path.local_port;
        receive.ah_attr.grh.dgid.raw = path.gid;
        receive.ah_attr.grh.sgid_index = path.local_gid_index;
        receive.ah_attr.grh.hop_limit = HOP_LIMIT;
        receive.ah_attr.grh.traffic_class = path.traffic_class;
        let mask = IBV_QP_STATE
            | IBV_QP_AV
            | IBV_QP_PATH_MTU
            | IBV_QP_DEST_QPN
            | IBV_QP_RQ_PSN
            | IBV_QP_MAX_DEST_RD_ATOMIC
            | IBV_QP_MIN_RNR_TIMER;
        self.modify("moving a queue pair to RTR", &mut receive, mask)?;

        let mut send = bindings::ibv_qp_attr {
            qp_state: IBV_QPS_RTS,
            timeout: ACK_TIMEOUT,
            retry_cnt: ACK_RETRIES,
            rnr_retry: RNR_RETRY_INFINITE,
            sq_psn: path.local_psn,
            max_rd_atomic: path.reads_max,
            ..Default::default()
        };
        let mask = IBV_QP_STATE
            | IBV_QP_TIMEOUT
            | IBV_QP_RETRY_CNT
            | IBV_QP_RNR_RETRY
            | IBV_QP_SQ_PSN
            | IBV_QP_MAX_QP_RD_ATOMIC;
        self.modify("moving a queue pair to RTS", &mut send, mask)
    }

    /// Moves the queue pair to the error state. Outstanding and future work requests complete as `Flushed`.
    pub fn fail(&self) -> Result<(), VerbsError> {
        let mut attr = bindings::ibv_qp_attr { qp_state: IBV_QPS_ERR, ..Default::default() };
        self.modify("moving a queue pair to the error state", &mut attr, IBV_QP_STATE)
    }

    fn modify(
        &self,
        operation: &'static str,
        attr: &mut bindings::ibv_qp_attr,
        mask: bindings::ibv_qp_attr_mask,
    ) -> Result<(), VerbsError> {
        // SAFETY: the queue pair is alive, and all fields of `attr` selected by the mask are set.
        let ret = unsafe {
            self.domain.device().library().verbs().ibv_modify_qp(self.qp.as_ptr(), attr, mask.cast_signed())
        };
        VerbsError::check(operation, ret)
    }

    pub fn post(&self, work: &WorkRequest<'_>) -> Result<(), VerbsError> {
        const OPERATION: &str = "posting a work request";
        let post = self.domain.device().ops().post_send.ok_or_else(|| unsupported(OPERATION))?;
        let mut request = bindings::ibv_send_wr::default();
        let mut inline = bindings::ibv_sge::default();
        work.fill(&mut request, &mut inline);
        let mut bad = std::ptr::null_mut();
        // SAFETY: the request, gather list and inline data outlive the call, which copies them. Later DMA
        // targets registered memory only, which the device enforces.
        VerbsError::check(OPERATION, unsafe { post(self.qp.as_ptr(), &mut request, &mut bad) })
    }
}

impl Drop for QueuePair {
    fn drop(&mut self) {
        // SAFETY: created by `new` and destroyed once.
        let ret = unsafe { self.domain.device().library().verbs().ibv_destroy_qp(self.qp.as_ptr()) };
        if let Err(error) = VerbsError::check("destroying a queue pair", ret) {
            tracing::error!(%error);
        }
    }
}
