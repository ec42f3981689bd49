//! Gives the simulated fabric what the pager expects of TCP: lanes, a receive thread for each, and messages
//! that wait to be piggybacked.
//!
//! A `SimNet` calls all handlers on one thread, but those of the pager may block. Its events are therefore
//! only queued there.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use scifs_interleave as interleave;
use scios::limits::{LANE_TICK_MS, TICK_MS};
use scios::memory::RegionSlice;
use scios::verbs::sim::{OwnedEvent, SimConfig, SimFabric, SimNet};
use scios::verbs::{Event, Fabric, FabricConfig, FabricError, Handler, SendError};
use scios::{Nanos, NodeId};

use super::plan::Plan;
use super::runtime::{now, spawn};

/// One `SimNet` for the main connections, and one for each lane.
pub(super) struct Network(Mutex<Vec<SimNet>>);

impl Network {
    pub(super) fn start(plan: &Plan) -> Arc<Self> {
        let net = |index| {
            let tick_ms = if index == 0 { TICK_MS } else { LANE_TICK_MS };
            let config = SimConfig { delay_max_us: plan.latency_max_us, tick_ms, ..SimConfig::default() };
            SimNet::new(interleave::random(u64::MAX), config)
        };
        let network = Arc::new(Self(Mutex::new((0..=plan.lanes).map(net).collect())));
        let this = Arc::clone(&network);
        spawn("network", move || {
            loop {
                this.catch_up();
                let next = this.0.lock().iter().filter_map(SimNet::next_event_at).min();
                interleave::wait(address_of(&*this), next.unwrap_or(Nanos::MAX).since(now()));
            }
        });
        network
    }

    pub(super) fn add_node(self: &Arc<Self>, id: NodeId) -> Arc<Endpoint> {
        let endpoint = |net: &SimNet, lanes| {
            Arc::new(Endpoint {
                network: Arc::clone(self),
                fabric: net.add_node(FabricConfig::new(id)),
                lanes,
                inbox: Arc::default(),
                is_stopped: AtomicBool::new(false),
            })
        };
        let nets = self.0.lock();
        endpoint(&nets[0], nets[1..].iter().map(|net| endpoint(net, Vec::new())).collect())
    }

    pub(super) fn digest(&self) -> u64 {
        self.0.lock().iter().map(SimNet::trace_digest).fold(0, u64::wrapping_add)
    }

    fn catch_up(&self) {
        let now = now();
        for net in self.0.lock().iter() {
            net.run_until(now, |_| false);
        }
    }

    /// Performs an operation at the present time, and lets the network's thread see the events that it
    /// causes.
    fn perform<T>(&self, operation: impl FnOnce() -> T) -> T {
        self.catch_up();
        interleave::wake(address_of(self), 1);
        operation()
    }
}

fn address_of<T>(object: &T) -> usize {
    std::ptr::from_ref(object).addr()
}

/// A node's end of the main connections or of one lane.
pub(super) struct Endpoint {
    network: Arc<Network>,
    fabric: Arc<SimFabric>,
    lanes: Vec<Arc<Endpoint>>,
    inbox: Arc<Inbox>,
    /// A node stops after the simulation has ended.
    is_stopped: AtomicBool,
}

#[derive(Default)]
struct Inbox {
    events: Mutex<VecDeque<OwnedEvent>>,
    connections: Mutex<BTreeMap<NodeId, Connection>>,
}

#[derive(Default)]
struct Connection {
    piggybacked: Vec<Vec<u8>>,
    /// The `Down` events that the handler has not finished with. Until it has, it must not reach a new
    /// connection with messages that are meant for the old one.
    unhandled_downs: usize,
}

impl Handler for Inbox {
    fn on_event(&self, event: Event<'_>) {
        if let Event::Down { peer, .. } = event {
            let mut connections = self.connections.lock();
            let connection = connections.entry(peer).or_default();
            connection.unhandled_downs += 1;
            connection.piggybacked.clear();
        }
        self.events.lock().push_back(OwnedEvent::from(event));
        interleave::wake(address_of(self), 1);
    }
}

/// The part of an endpoint that its receive thread needs.
struct Receiver {
    network: Arc<Network>,
    fabric: Arc<SimFabric>,
    inbox: Arc<Inbox>,
    handler: Arc<dyn Handler>,
}

impl Receiver {
    fn run(self) {
        loop {
            let Some(event) = self.inbox.events.lock().pop_front() else {
                interleave::wait(address_of(&*self.inbox), Duration::MAX);
                continue;
            };
            self.handler.on_event(event.as_event());
            match event {
                OwnedEvent::Tick { .. } => self.inbox.flush_all(&self.network, &self.fabric),
                OwnedEvent::Down { peer, .. } => {
                    self.inbox.connections.lock().entry(peer).or_default().unhandled_downs -= 1;
                }
                _ => {}
            }
        }
    }
}

impl Inbox {
    fn flush_all(&self, network: &Network, fabric: &SimFabric) {
        if self.connections.lock().values().all(|connection| connection.piggybacked.is_empty()) {
            return;
        }
        network.perform(|| {
            for (peer, connection) in self.connections.lock().iter_mut() {
                connection.flush(fabric, *peer);
            }
        });
    }
}

impl Connection {
    fn flush(&mut self, fabric: &SimFabric, peer: NodeId) {
        for message in self.piggybacked.drain(..) {
            if let Err(error) = fabric.send(peer, &message, &[]) {
                assert_eq!(error, SendError::NotConnected(peer));
            }
        }
    }
}

impl Endpoint {
    fn with_connection(
        &self,
        peer: NodeId,
        send: impl FnOnce(&mut Connection) -> Result<(), SendError>,
    ) -> Result<(), SendError> {
        if self.is_stopped.load(Ordering::Relaxed) {
            return Err(SendError::NotConnected(peer));
        }
        interleave::step();
        self.network.perform(|| {
            let mut connections = self.inbox.connections.lock();
            let connection = connections.entry(peer).or_default();
            if connection.unhandled_downs > 0 { Err(SendError::NotConnected(peer)) } else { send(connection) }
        })
    }
}

impl Fabric for Endpoint {
    fn id(&self) -> NodeId {
        self.fabric.id()
    }

    fn address(&self) -> String {
        self.fabric.address()
    }

    fn now(&self) -> Nanos {
        Nanos::monotonic()
    }

    fn lanes(&self) -> Vec<Arc<dyn Fabric>> {
        self.lanes.iter().map(|lane| Arc::clone(lane) as _).collect()
    }

    fn start(&self, handler: Arc<dyn Handler>) -> Result<(), FabricError> {
        let receiver = Receiver {
            network: Arc::clone(&self.network),
            fabric: Arc::clone(&self.fabric),
            inbox: Arc::clone(&self.inbox),
            handler,
        };
        spawn(&format!("receiver of {}", self.address()), move || receiver.run());
        self.network.perform(|| self.fabric.start(Arc::clone(&self.inbox) as _))
    }

    fn connect(&self, address: &str) -> Result<(), FabricError> {
        self.network.perform(|| self.fabric.connect(address))
    }

    fn needs_name_lookup(&self, _: &str) -> bool {
        false
    }

    fn disconnect(&self, peer: NodeId) {
        self.network.perform(|| self.fabric.disconnect(peer));
    }

    fn send(&self, peer: NodeId, head: &[u8], body: &[RegionSlice]) -> Result<(), SendError> {
        self.with_connection(peer, |connection| {
            connection.flush(&self.fabric, peer);
            self.fabric.send(peer, head, body)
        })
    }

    fn send_piggybacked(&self, peer: NodeId, head: &[u8]) -> Result<(), SendError> {
        self.with_connection(peer, |connection| {
            connection.piggybacked.push(head.to_vec());
            Ok(())
        })
    }

    fn send_urgent(&self, peer: NodeId, head: &[u8], body: &[RegionSlice]) -> Result<(), SendError> {
        self.with_connection(peer, |_| self.fabric.send(peer, head, body))
    }

    fn flush_piggybacked(&self) {
        for endpoint in self.lanes.iter().map(Arc::as_ref).chain([self]) {
            endpoint.inbox.flush_all(&self.network, &endpoint.fabric);
        }
    }

    fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}
