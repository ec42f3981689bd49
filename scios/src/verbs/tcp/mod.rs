//! The TCP backend, which is the default and needs no setup.
//!
//! - [`frame`], [`inbox`]: the wire format (`WIRE.md`) and its decoder.
//! - `link`: the send path, which runs on the caller's thread. `queue` holds unsent data.
//! - `receiver`: the receive thread and connection management. `stream` is the per-connection receive path.
//! - `bulk`: decides when a lane gets a thread.
//! - `stalls`: finds the links that drop large packets.
//!
//! All lanes share the listener and the connection table. The handshake names the lane of a connection.

mod activity;
mod address;
mod bulk;
pub mod frame;
pub mod inbox;
mod link;
mod poll;
mod queue;
mod receiver;
mod shared;
mod stalls;
mod stream;

use std::net::TcpListener;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use parking_lot::Mutex;

use self::frame::Header;
use self::link::{Link, Order, Parts, body_bytes};
use self::receiver::Receiver;
use self::shared::{Command, Route, Shared, Target};
use super::{Fabric, FabricConfig, FabricError, Handler, PollHook, SendError};
use crate::auth::Local;
use crate::limits::{GATHER_SLICES_MAX, MESSAGE_BYTES_MAX};
use crate::memory::RegionSlice;
use crate::{Lane, Nanos, NodeId};

/// A [`Fabric`] over TCP, or one of its lanes.
#[derive(Debug)]
pub struct TcpFabric {
    shared: Arc<Shared>,
    lane: Lane,
    /// Moved to the receive thread by `start`. A lane has neither.
    listener: Mutex<Option<TcpListener>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl TcpFabric {
    /// Binds the listener. Connections are not accepted until `start`.
    pub fn new(config: FabricConfig) -> Result<Arc<Self>, FabricError> {
        let (listener, address) = address::listen(&config.listen, config.secret.is_some())?;
        if config.secret.is_none() {
            tracing::warn!(
                address,
                "no secret is set: traffic is not encrypted, and only local processes can connect"
            );
        }
        let poller = poll::Poller::new().map_err(system_error("creating an epoll instance"))?;
        let local = Local::new(config.id, address, config.version, config.secret.as_ref())
            .with_lane_encryption(config.encrypts_lanes);
        let shared = Shared {
            local: Arc::new(local),
            activity: activity::Activity::default(),
            spin_us: config.spin_us,
            liveness_timeout_ms: config.liveness_timeout_ms,
            lanes: config.lanes,
            poller,
            lane_handlers: Default::default(),
            peers: Default::default(),
            commands: Default::default(),
            stalls: Default::default(),
            hook: Default::default(),
            guests: config.guests,
            stopping: Default::default(),
        };
        let listener = Mutex::new(Some(listener));
        Ok(Arc::new(Self { shared: Arc::new(shared), lane: Lane::MAIN, listener, thread: Mutex::new(None) }))
    }

    fn is_stopped(&self) -> bool {
        self.shared.stopping.load(Ordering::SeqCst)
    }

    fn route(&self, peer: NodeId) -> Route {
        Route { peer, lane: self.lane }
    }

    fn link(&self, peer: NodeId) -> Result<Arc<Link>, SendError> {
        self.shared.link(self.route(peer)).ok_or(SendError::NotConnected(peer))
    }

    fn send_ordered(
        &self,
        order: Order,
        peer: NodeId,
        head: &[u8],
        body: &[RegionSlice],
    ) -> Result<(), SendError> {
        let links = self.shared.peers.load();
        let link = links.get(&self.route(peer)).ok_or(SendError::NotConnected(peer))?;
        let bytes = head.len().saturating_add(gather_len(body)?);
        let header = Header::Message { bytes: checked_len(bytes)? };
        link.send(&header, Parts { head, body }, order)
    }
}

fn system_error(operation: &'static str) -> impl Fn(rustix::io::Errno) -> FabricError {
    move |error| FabricError::System { operation, source: error.into() }
}

impl Fabric for TcpFabric {
    fn id(&self) -> NodeId {
        self.shared.local.id
    }

    fn address(&self) -> String {
        self.shared.local.address.clone()
    }

    fn now(&self) -> Nanos {
        Nanos::monotonic()
    }

    fn lanes(&self) -> Vec<Arc<dyn Fabric>> {
        let mut lanes: Vec<Arc<dyn Fabric>> = Vec::new();
        if self.lane == Lane::MAIN {
            for lane in (1..=self.shared.lanes).map(Lane) {
                let shared = Arc::clone(&self.shared);
                lanes.push(Arc::new(Self {
                    shared,
                    lane,
                    listener: Mutex::default(),
                    thread: Mutex::default(),
                }));
            }
        }
        lanes
    }

    fn start(&self, handler: Arc<dyn Handler>) -> Result<(), FabricError> {
        if self.lane != Lane::MAIN {
            self.shared.lane_handlers.insert(self.lane, handler);
            return Ok(());
        }
        let mut thread = self.thread.lock();
        let listener = self.listener.lock().take().ok_or(FabricError::Stopped)?;
        let receiver = Receiver::new(Arc::clone(&self.shared), handler, listener)
            .map_err(system_error("watching the listener"))?;
        let builder = std::thread::Builder::new().name(format!("scifs-tcp-{:04x}", self.id().get() as u16));
        let spawned = builder
            .spawn(move || receiver.run())
            .map_err(|source| FabricError::System { operation: "starting the receive thread", source })?;
        *thread = Some(spawned);
        Ok(())
    }

    fn connect(&self, address: &str) -> Result<(), FabricError> {
        if self.is_stopped() {
            return Err(FabricError::Stopped);
        }
        let resolved = address::resolve(address)?;
        let target = Target { address: address.into(), lane: self.lane };
        self.shared.command(Command::Connect { target, resolved });
        Ok(())
    }

    fn stalled_peers(&self) -> Vec<String> {
        self.shared.stalls.lock().addresses()
    }

    fn disconnect(&self, peer: NodeId) {
        self.shared.command(Command::Disconnect(self.route(peer)));
    }

    fn send(&self, peer: NodeId, head: &[u8], body: &[RegionSlice]) -> Result<(), SendError> {
        self.send_ordered(Order::Fifo, peer, head, body)
    }

    fn send_urgent(&self, peer: NodeId, head: &[u8], body: &[RegionSlice]) -> Result<(), SendError> {
        self.send_ordered(Order::Urgent, peer, head, body)
    }

    fn send_piggybacked(&self, peer: NodeId, head: &[u8]) -> Result<(), SendError> {
        let header = Header::Message { bytes: checked_len(head.len())? };
        self.link(peer)?.defer(&header, head)
    }

    fn flush_piggybacked(&self) {
        self.shared.flush_deferred();
    }

    fn set_poll_hook(&self, hook: Weak<dyn PollHook>) {
        self.shared.hook.set(hook);
    }

    fn stop(&self) {
        if self.lane != Lane::MAIN {
            return;
        }
        // If the fabric was never started, they would otherwise keep it alive.
        drop(self.shared.lane_handlers.take());
        self.shared.stopping.store(true, Ordering::SeqCst);
        self.listener.lock().take();
        self.shared.poller.wake();
        // A fabric thread may drop the last reference, and it cannot join itself.
        if receiver::is_fabric_thread() {
            return;
        }
        // Hold the lock across the join so that concurrent `stop` calls also wait.
        let mut owned = self.thread.lock();
        if let Some(thread) = owned.take()
            && thread.join().is_err()
        {
            tracing::error!("a handler panicked on the receive thread");
        }
    }
}

impl Drop for TcpFabric {
    fn drop(&mut self) {
        self.stop();
    }
}

fn gather_len(slices: &[RegionSlice]) -> Result<usize, SendError> {
    if slices.len() > GATHER_SLICES_MAX {
        return Err(SendError::TooManySlices);
    }
    Ok(body_bytes(slices))
}

fn checked_len(bytes: usize) -> Result<u32, SendError> {
    match u32::try_from(bytes) {
        Ok(fits) if bytes <= MESSAGE_BYTES_MAX => Ok(fits),
        _ => Err(SendError::TooLong { bytes, max: MESSAGE_BYTES_MAX }),
    }
}

#[cfg(test)]
mod tests;
