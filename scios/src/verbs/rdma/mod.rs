//! The RDMA backend: reliable-connection queue pairs on an RDMA NIC or soft-RoCE.
//!
//! A message is copied to a buffer that was registered at startup, and sent with SEND into the peer's shared
//! receive queue. One-sided transfers use RDMA WRITE instead, and copy nothing. `WIRE.md` describes both.
//!
//! - `ffi`: safe wrappers around libibverbs.
//! - `selection`: the choice of a port, from the attributes that `survey` reads.
//! - `adapter`: shared device resources. `slots`: send buffers. `metrics`: the costs of sending.
//! - `control`, `inbox`, `lifecycle`: connection management over a TCP fabric. That fabric authenticates
//!   peers, encrypts the setup messages if a secret is set, and detects failures, which a queue pair may not
//!   report for more than ten seconds.
//! - `sending`, `posting`, `link`, `credit`: the send path and flow control.
//! - `writes`, `pins`: one-sided transfers, and the bound on their memory.
//! - `receiver`: the receive thread, which polls completions and calls the handler.
//! - `events`: that thread's reactions to changes of the port and failures of the device.
//!
//! A lane is a complete fabric of this kind, with its own queues, buffers and thread. It manages its connections
//! over the same lane of the TCP fabric.

mod adapter;
mod control;
mod credit;
mod events;
pub mod ffi;
mod inbox;
mod lifecycle;
mod link;
mod metrics;
mod pins;
mod posting;
mod receiver;
mod selection;
mod sending;
mod shared;
mod slots;
mod survey;
mod writes;

#[cfg(test)]
mod tests;

use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use rustix::process::{Resource, geteuid, getrlimit};

use self::adapter::Adapter;
use self::inbox::{ControlHandler, Inbox, Input};
use self::metrics::Metrics;
use self::receiver::Receiver;
use self::shared::Shared;
use self::survey::OpenPort;
use super::tcp::TcpFabric;
use super::{Fabric, FabricConfig, FabricError, Handler, OneSided, PollHook, SendError};
use crate::limits::{CONNECTIONS_MAX, HANDSHAKE_TIMEOUT_MS, RDMA_LANE_LOCKED_BYTES};
use crate::memory::RegionSlice;
use crate::metrics::Registry;
use crate::{Lane, Nanos, NodeId};

pub use self::ffi::PartitionKey;
pub use self::selection::RdmaOptions;
pub use self::survey::describe_ports;

/// A [`Fabric`] over RDMA verbs.
#[derive(Debug)]
pub struct RdmaFabric {
    shared: Arc<Shared>,
    receiver: Mutex<ThreadState>,
    lanes: Vec<Arc<RdmaFabric>>,
}

#[derive(Debug)]
enum ThreadState {
    NotStarted,
    Running(JoinHandle<()>),
    Stopped,
}

impl RdmaFabric {
    /// Opens the device and binds the control listener. If libibverbs, a device or a GID is missing, the
    /// error explains how to fix that.
    pub fn new(config: FabricConfig, registry: &Registry) -> Result<Arc<Self>, FabricError> {
        // Control connections carry only a few messages, so busy polling would be wasted. They are always
        // encrypted, because those messages give access to the queue pairs.
        let control = TcpFabric::new(FabricConfig { spin_us: 0, encrypts_lanes: true, ..config.clone() })?;
        let lane_controls = control.lanes();
        let metrics = Metrics::new(registry);
        let port = OpenPort::find(&control.address(), &config.rdma)?;
        let mut fabric = Self::on_port(&config, Lane::MAIN, control, &port, &metrics)?;
        for (number, control) in (1..=lockable_lanes()).zip(lane_controls) {
            match Self::on_port(&config, Lane(number), control, &port, &metrics) {
                Ok(lane) => fabric.lanes.push(Arc::new(lane)),
                Err(error) => {
                    tracing::warn!(%error, "failed to open lane {number}");
                    break;
                }
            }
        }
        if fabric.lanes.len() < config.lanes.into() {
            let mebibytes = RDMA_LANE_LOCKED_BYTES >> 20;
            tracing::warn!(
                "using {} of {} lanes; raise ulimit -l by {mebibytes} MiB for each further one",
                fabric.lanes.len(),
                config.lanes
            );
        }
        Ok(Arc::new(fabric))
    }

    fn on_port(
        config: &FabricConfig,
        lane: Lane,
        control: Arc<dyn Fabric>,
        port: &OpenPort,
        metrics: &Metrics,
    ) -> Result<Self, FabricError> {
        let port = port.open_again().map_err(unavailable)?;
        let adapter =
            Adapter::new(port, lane, config.one_sided, &metrics.registrations).map_err(unavailable)?;
        let inbox = Inbox::new()
            .map_err(|source| FabricError::System { operation: "creating an eventfd", source })?;
        let shared = Shared::new(config.clone(), lane, control, inbox, adapter, metrics.clone())
            .map_err(unavailable)?;
        Ok(Self {
            shared: Arc::new(shared),
            receiver: Mutex::new(ThreadState::NotStarted),
            lanes: Vec::new(),
        })
    }
}

fn unavailable(error: impl std::error::Error) -> FabricError {
    FabricError::Verbs { what: error.to_string() }
}

/// Returns how many lanes leave enough lockable memory for the queue pairs that will be created later.
fn lockable_lanes() -> u8 {
    match getrlimit(Resource::Memlock).current {
        Some(limit) if !geteuid().is_root() => {
            u8::try_from((limit / RDMA_LANE_LOCKED_BYTES).saturating_sub(1)).unwrap_or(u8::MAX)
        }
        _ => u8::MAX,
    }
}

impl Fabric for RdmaFabric {
    fn id(&self) -> NodeId {
        self.shared.config.id
    }

    fn address(&self) -> String {
        self.shared.control.address()
    }

    fn now(&self) -> Nanos {
        Nanos::monotonic()
    }

    fn lanes(&self) -> Vec<Arc<dyn Fabric>> {
        self.lanes.iter().map(|lane| Arc::clone(lane) as _).collect()
    }

    fn start(&self, handler: Arc<dyn Handler>) -> Result<(), FabricError> {
        let mut state = self.receiver.lock();
        if !matches!(*state, ThreadState::NotStarted) {
            return Err(FabricError::Stopped);
        }
        let failed = |source| FabricError::System { operation: "starting the receive thread", source };
        let receiver = Receiver::new(Arc::clone(&self.shared), handler).map_err(failed)?;
        let name = match self.shared.lane {
            Lane::MAIN => "scifs-rdma".into(),
            Lane(lane) => format!("scifs-lane-{lane}"),
        };
        let thread = std::thread::Builder::new().name(name).spawn(move || receiver.run()).map_err(failed)?;
        *state = ThreadState::Running(thread);
        drop(state);
        self.shared.control.start(Arc::new(ControlHandler {
            inbox: Arc::clone(&self.shared.inbox),
            control: Arc::downgrade(&self.shared.control),
            message_counts: Mutex::new(FxHashMap::default()),
        }))
    }

    fn connect(&self, address: &str) -> Result<(), FabricError> {
        if self.shared.inbox.is_stopping() {
            return Err(FabricError::Stopped);
        }
        let mut connecting = self.shared.connecting.lock();
        // After the failure of a port, every lane redials every member several times a second. If each call
        // started a handshake, a slow node would have so many that all of them time out.
        let now = self.now();
        if connecting.get(address).is_some_and(|&until| now < until) {
            return Ok(());
        }
        if connecting.len() < CONNECTIONS_MAX {
            connecting.insert(address.into(), now + Duration::from_millis(HANDSHAKE_TIMEOUT_MS));
        }
        drop(connecting);
        self.shared.control.connect(address).inspect_err(|_| {
            self.shared.connecting.lock().remove(address);
        })
    }

    fn stalled_peers(&self) -> Vec<String> {
        self.shared.control.stalled_peers()
    }

    fn disconnect(&self, peer: NodeId) {
        if let Some(connection) = self.shared.peer(peer) {
            connection.link.lock().closing = true;
            self.shared.inbox.push(Input::Disconnect { peer });
        }
    }

    fn send(&self, peer: NodeId, head: &[u8], body: &[RegionSlice]) -> Result<(), SendError> {
        self.shared.send(peer, head, body)
    }

    fn one_sided(&self, peer: NodeId) -> Option<Box<dyn OneSided>> {
        Some(Box::new(writes::Connection::find(&self.shared, peer)?))
    }

    fn set_poll_hook(&self, hook: Weak<dyn PollHook>) {
        for lane in &self.lanes {
            lane.set_poll_hook(Weak::clone(&hook));
        }
        self.shared.hook.set(hook);
    }

    fn stop(&self) {
        for lane in &self.lanes {
            lane.stop();
        }
        let state = std::mem::replace(&mut *self.receiver.lock(), ThreadState::Stopped);
        if let ThreadState::Running(thread) = state {
            let from_handler = thread.thread().id() == std::thread::current().id();
            if from_handler {
                self.shared.inbox.mute();
            }
            self.shared.inbox.stop();
            if !from_handler && thread.join().is_err() {
                tracing::error!("the RDMA receive thread panicked");
            }
        }
        self.shared.control.stop();
    }
}

impl Drop for RdmaFabric {
    fn drop(&mut self) {
        self.stop();
    }
}
