//! RDMA device selection, and the device resources that all connections share.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::ffi::{
    Channel, CompletionQueue, Device, DeviceLimits, Gid, GidKind, Library, Port, ProtectionDomain, QueuePair,
    QueuePairSizes, ReceiveQueue, ReceiveRing, VerbsError, Window,
};
use crate::limits::{
    MESSAGE_BYTES_MAX, RDMA_COMPLETIONS, RDMA_GID_WAIT_MS, RDMA_INLINE_BYTES_MAX, RDMA_RECEIVE_BUFFERS,
    RDMA_RECEIVE_BUFFERS_FEW, RDMA_RING_BUFFERS, RDMA_SEND_BUFFERS_LONG, RDMA_SEND_BUFFERS_LONG_FEW,
    RDMA_SEND_QUEUE_DEPTH,
};
use crate::metrics::Counter;

/// A peer's credit window is the shared receive queue depth divided by this.
const WINDOW_DIVISOR: u32 = 4;

#[derive(Debug)]
pub(super) struct Adapter {
    pub(super) receives: Arc<ReceiveQueue>,
    pub(super) completions: Arc<CompletionQueue>,
    pub(super) domain: Arc<ProtectionDomain>,
    device: Arc<Device>,
    pub(super) port: Port,
    pub(super) gid: Gid,
    /// Maximum outstanding work requests across all connections. Prevents completion queue overrun.
    pub(super) work_requests_max: u64,
    /// Credit window advertised to each peer, in messages.
    pub(super) window: u8,
    /// The number of long send buffers that the limit on locked memory allows.
    pub(super) long_send_buffers: u32,
    /// Whether this node sends long messages with RDMA WRITE, and whether it offers rings to receive them.
    pub(super) sends_writes: bool,
    receives_writes: bool,
}

/// An active port and one of its GIDs.
struct Candidate {
    device: Arc<Device>,
    port: Port,
    gid: Gid,
}

impl Adapter {
    /// Opens the port whose GID matches the listen address, or else the first one with a routable GID.
    pub(super) fn open(listen: &str, one_sided: bool, registrations: &Counter) -> Result<Self, VerbsError> {
        let devices = Library::load()?.devices()?;
        let candidate = select_port(&devices, listen.parse::<SocketAddr>().ok().map(|address| address.ip()))?;
        Self::on_port(candidate, one_sided, registrations)
    }

    /// Creates separate queues and buffers on the same port, for a lane.
    pub(super) fn open_again(&self, one_sided: bool, registrations: &Counter) -> Result<Self, VerbsError> {
        Self::on_port(
            Candidate { device: Arc::clone(&self.device), port: self.port, gid: self.gid },
            one_sided,
            registrations,
        )
    }

    fn on_port(
        Candidate { device, port, gid }: Candidate,
        one_sided: bool,
        registrations: &Counter,
    ) -> Result<Self, VerbsError> {
        let limits = device.limits()?;
        check_capabilities(&device, &limits)?;

        let domain = ProtectionDomain::with_counter(&device, registrations)?;
        let completions_max = RDMA_COMPLETIONS.min(limits.completions_max);
        let completions = CompletionQueue::new(&Channel::new(&device)?, completions_max)?;
        let receives_max = RDMA_RECEIVE_BUFFERS.min(limits.receives_max);
        let all_receives = ReceiveQueue::new(&domain, receives_max, MESSAGE_BYTES_MAX);
        // Under a low RLIMIT_MEMLOCK, rings and more buffers would use up what new queue pairs need.
        let one_sided = one_sided && all_receives.is_ok();
        let long_send_buffers =
            if all_receives.is_ok() { RDMA_SEND_BUFFERS_LONG } else { RDMA_SEND_BUFFERS_LONG_FEW };
        let receives = all_receives
            .or_else(|_| ReceiveQueue::new(&domain, RDMA_RECEIVE_BUFFERS_FEW, MESSAGE_BYTES_MAX))?;
        let sends_writes = one_sided;
        let receives_writes = one_sided && limits.windows;
        tracing::info!(
            device = device.name(),
            port = port.number,
            gid = %gid.ip(),
            mtu = port.mtu,
            sends_writes,
            receives_writes,
            "RDMA device"
        );
        Ok(Self {
            window: u8::try_from(receives.count() / WINDOW_DIVISOR).unwrap_or(u8::MAX).max(1),
            receives,
            completions,
            domain,
            device,
            port,
            gid,
            work_requests_max: completions_max.saturating_sub(receives_max).into(),
            long_send_buffers,
            sends_writes,
            receives_writes,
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

    /// Creates a ring for one peer's RDMA WRITEs, or returns `None` if the peer must use SEND.
    pub(super) fn ring(&self) -> Option<(ReceiveRing, Window)> {
        let ring = self
            .receives_writes
            .then(|| ReceiveRing::new(&self.domain, RDMA_RING_BUFFERS, MESSAGE_BYTES_MAX))?;
        ring.inspect_err(|error| tracing::info!(%error, "receiving from a peer by SEND only")).ok()
    }
}

fn check_capabilities(device: &Device, limits: &DeviceLimits) -> Result<(), VerbsError> {
    let unsupported = |what| Err(VerbsError::Unsupported { device: device.name().into(), what });
    if limits.receives_max == 0 {
        return unsupported("share a receive queue among connections");
    }
    if limits.send_queue_depth_max < RDMA_SEND_QUEUE_DEPTH
        || limits.completions_max <= limits.receives_max.min(RDMA_RECEIVE_BUFFERS)
    {
        return unsupported("queue 512 work requests per connection");
    }
    Ok(())
}

/// Selects a port and GID. Retries briefly, because a GID appears some time after its IP address is
/// configured.
fn select_port(devices: &[Arc<Device>], listen: Option<IpAddr>) -> Result<Candidate, VerbsError> {
    let deadline = Instant::now() + Duration::from_millis(RDMA_GID_WAIT_MS);
    let wanted = listen.filter(|ip| !ip.is_unspecified());
    loop {
        let mut candidates = list_candidates(devices)?;
        if let Some(at) = candidates.iter().position(|candidate| Some(candidate.gid.ip()) == wanted) {
            return Ok(candidates.swap_remove(at));
        }
        if Instant::now() < deadline && (candidates.is_empty() || wanted.is_some()) {
            std::thread::sleep(Duration::from_millis(10));
            continue;
        }
        // Prefer addresses that other hosts can reach.
        let unroutable = |candidate: &Candidate| {
            candidate.gid.kind == GidKind::RoceV2 && is_unroutable(candidate.gid.ip())
        };
        let best = candidates
            .into_iter()
            .min_by_key(|candidate| (unroutable(candidate), !candidate.gid.ip().is_ipv4()));
        return best.ok_or_else(|| VerbsError::NoPort { what: describe(devices) });
    }
}

fn is_unroutable(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unicast_link_local(),
    }
}

fn list_candidates(devices: &[Arc<Device>]) -> Result<Vec<Candidate>, VerbsError> {
    let mut candidates = Vec::new();
    for device in devices {
        for port in device.ports()?.into_iter().filter(|port| port.active) {
            candidates.extend(device.gids(&port).into_iter().map(|gid| Candidate {
                device: Arc::clone(device),
                port,
                gid,
            }));
        }
    }
    Ok(candidates)
}

fn describe(devices: &[Arc<Device>]) -> String {
    let each =
        devices.iter().map(|device| format!("{} has no active port with an IP address", device.name()));
    each.collect::<Vec<_>>().join(", ")
}
