//! Connects a client to the nodes that it cannot reach, by *tunnels* through a contributor, their *relay*.
//!
//! Two laptops can rarely connect to each other, yet pages, locks and recovery all send messages between any
//! two nodes. [`RelayedFabric`] therefore wraps a node's fabric, and makes a tunnel look like a connection to
//! the layers above. A tunnel ends when either of its two connections does, or when a direct one comes up.
//!
//! - `tunnels`: the state machine of a tunnel's ends, which this file drives.
//! - `neighbors`: the queues of frames, and the relay.
//! - `wire`: the frames.

mod neighbors;
mod tunnels;
mod wire;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};

pub(crate) use self::tunnels::Contact;
use self::tunnels::{Effect, Route, TunnelId, Tunnels};
use crate::memory::RegionSlice;
use crate::metrics::{Gauge, Registry};
use crate::verbs::{DownReason, Event, Fabric, FabricError, Handler, OneSided, PollHook, SendError};
use crate::{Lane, Nanos, NodeId};

/// A fabric with tunnels, or one of its lanes. It carries only RPC frames.
#[derive(Clone)]
pub(crate) struct RelayedFabric {
    shared: Arc<Shared>,
    lane: Lane,
}

struct Shared {
    /// The wrapped fabric, and then its lanes.
    fabrics: Vec<Arc<dyn Fabric>>,
    handlers: RwLock<BTreeMap<Lane, Arc<dyn Handler>>>,
    /// Never locked while a handler runs.
    tunnels: Mutex<Tunnels>,
    /// Held while effects are performed, which keeps them in order. Only receive threads take it.
    performing: Mutex<()>,
    /// The tunnels from the start of their `Up` event to the end of their `Down`. A message that took a newer
    /// connection meanwhile could arrive although its predecessor was lost.
    announced: RwLock<BTreeMap<Route, TunnelId>>,
    /// Spares a node without tunnels any lock when it sends.
    has_announced: AtomicBool,
    count: Gauge,
}

impl RelayedFabric {
    pub(crate) fn new(direct: Arc<dyn Fabric>, registry: &Registry) -> Self {
        let lanes = direct.lanes();
        let count =
            registry.gauge("scifs_tunnels_count", "Connections that are relayed by another node", &[]);
        // An earlier incarnation may have had some.
        count.set(0);
        let shared = Shared {
            tunnels: Mutex::new(Tunnels::new(direct.id(), Lane(lanes.len() as u8))),
            fabrics: std::iter::once(direct).chain(lanes).collect(),
            handlers: RwLock::default(),
            performing: Mutex::default(),
            announced: RwLock::default(),
            has_announced: AtomicBool::new(false),
            count,
        };
        Self { shared: Arc::new(shared), lane: Lane::MAIN }
    }

    /// Sets the nodes that can be the ends and the relays of new tunnels.
    pub(crate) fn set_members(&self, members: BTreeMap<NodeId, Contact>) {
        self.shared.tunnels.lock().set_members(members);
    }

    fn direct(&self) -> &dyn Fabric {
        self.shared.fabric(self.lane)
    }

    fn route(&self, peer: NodeId) -> Route {
        Route { peer, lane: self.lane }
    }

    /// Sends a message through the peer's tunnel, or returns `None` if it has none.
    fn try_tunnel(&self, peer: NodeId, head: &[u8], body: &[RegionSlice]) -> Option<Result<(), SendError>> {
        if !self.shared.has_announced.load(Ordering::Acquire) {
            return None;
        }
        let route = self.route(peer);
        let id = *self.shared.announced.read().get(&route)?;
        let mut message = head.to_vec();
        for slice in body {
            message.extend(slice.to_vec());
        }
        Some(self.shared.update(|tunnels| tunnels.send(route, id, &message)))
    }
}

impl Shared {
    fn fabric(&self, lane: Lane) -> &dyn Fabric {
        &*self.fabrics[usize::from(lane.0)]
    }

    /// Passes an input to the state machine, and sends the resulting frames.
    fn update<T>(&self, input: impl FnOnce(&mut Tunnels) -> T) -> T {
        let mut tunnels = self.tunnels.lock();
        let result = input(&mut tunnels);
        tunnels.neighbors.flush(|peer, frame| self.fabric(Lane::MAIN).send(peer, frame, &[]));
        result
    }

    /// Returns once all effects so far have been performed, by this thread or another.
    fn perform_effects(&self) {
        let _performing = self.performing.lock();
        let next = || self.tunnels.lock().effects.pop_front();
        while let Some((route, effect)) = next() {
            self.perform(route, effect);
        }
    }

    fn perform(&self, route: Route, effect: Effect) {
        let Route { peer, lane } = route;
        let Some(handler) = self.handlers.read().get(&lane).cloned() else { return };
        match effect {
            Effect::Up { id, address } => {
                tracing::warn!(
                    %peer,
                    address,
                    lane = lane.0,
                    relay = %id.relay,
                    "cannot connect to a node directly, so a member relays the traffic; for full speed, check \
                     the route and any firewall"
                );
                self.announce(route, Some(id));
                handler.on_event(Event::Up { peer, address: &address });
            }
            Effect::Message(bytes) => handler.on_event(Event::Message { peer, bytes: &bytes }),
            Effect::Writable => handler.on_event(Event::Writable { peer }),
            Effect::Down => {
                handler
                    .on_event(Event::Down { peer, reason: DownReason::Lost("its tunnel has closed".into()) });
                self.announce(route, None);
            }
            Effect::Redial { address } => self.redial(lane, address),
        }
    }

    fn announce(&self, route: Route, tunnel: Option<TunnelId>) {
        let mut announced = self.announced.write();
        match tunnel {
            Some(id) => announced.insert(route, id),
            None => announced.remove(&route),
        };
        self.has_announced.store(!announced.is_empty(), Ordering::Release);
        self.count.set(announced.len() as i64);
    }

    fn redial(&self, lane: Lane, address: String) {
        let fabric = Arc::clone(&self.fabrics[usize::from(lane.0)]);
        let may_block = fabric.needs_name_lookup(&address);
        // After a failure the tunnel remains, and the attempt is repeated.
        let dial = move || drop(fabric.connect(&address));
        if !may_block {
            dial();
        } else if let Err(error) = std::thread::Builder::new().name("dialer".into()).spawn(dial) {
            tracing::warn!(%error, "failed to spawn the dialer thread");
        }
    }

    fn on_frame(&self, peer: NodeId, frame: &[u8]) {
        let main = self.fabric(Lane::MAIN);
        if let Err(error) = self.update(|tunnels| tunnels.on_frame(main.now(), peer, frame)) {
            tracing::warn!(%peer, %error, "closing connection after a malformed frame of a tunnel");
            main.disconnect(peer);
        }
        self.perform_effects();
    }

    fn tick(&self, now: Nanos) {
        let (broken, has_effects) = self.update(|tunnels| {
            tunnels.tick(now);
            (Vec::from_iter(tunnels.neighbors.broken()), !tunnels.effects.is_empty())
        });
        for peer in broken {
            tracing::warn!(%peer, "closing the connection to a node that does not keep up with its tunnels");
            self.fabric(Lane::MAIN).disconnect(peer);
        }
        if has_effects {
            self.perform_effects();
        }
    }
}

/// Receives the events of the wrapped fabric, or of one of its lanes.
struct DirectHandler {
    fabric: RelayedFabric,
    upper: Arc<dyn Handler>,
}

impl Handler for DirectHandler {
    fn on_event(&self, event: Event<'_>) {
        let shared = &self.fabric.shared;
        // A lane may be unencrypted, so it must not be able to carry a tunnel for the main connection.
        let is_main = self.fabric.lane == Lane::MAIN;
        match event {
            Event::Message { peer, bytes: frame @ [wire::MARKER, ..] } if is_main => {
                return shared.on_frame(peer, frame);
            }
            Event::Up { peer, .. } => {
                // The `Down` of a tunnel that this connection replaces comes first.
                shared.update(|tunnels| tunnels.on_up(self.fabric.route(peer)));
                shared.perform_effects();
            }
            Event::Down { peer, .. } => {
                // This comes before the `Up` of a tunnel that replaces the connection.
                self.upper.on_event(event);
                shared.update(|tunnels| tunnels.on_down(self.fabric.route(peer)));
                return shared.perform_effects();
            }
            Event::Writable { .. } if is_main => shared.update(|_| ()),
            Event::Tick { now } if is_main => shared.tick(now),
            _ => {}
        }
        self.upper.on_event(event);
    }
}

// A default method would hide that of the wrapped fabric.
#[deny(clippy::missing_trait_methods)]
impl Fabric for RelayedFabric {
    fn id(&self) -> NodeId {
        self.direct().id()
    }

    fn address(&self) -> String {
        self.direct().address()
    }

    fn now(&self) -> Nanos {
        self.direct().now()
    }

    fn lanes(&self) -> Vec<Arc<dyn Fabric>> {
        if self.lane != Lane::MAIN {
            return Vec::new();
        }
        let lanes = (1..self.shared.fabrics.len() as u8).map(Lane);
        lanes.map(|lane| Arc::new(Self { lane, ..self.clone() }) as _).collect()
    }

    fn start(&self, upper: Arc<dyn Handler>) -> Result<(), FabricError> {
        self.shared.handlers.write().insert(self.lane, Arc::clone(&upper));
        self.direct().start(Arc::new(DirectHandler { fabric: self.clone(), upper }))
    }

    fn connect(&self, address: &str) -> Result<(), FabricError> {
        self.shared.tunnels.lock().on_dial(self.now(), self.lane, address);
        self.direct().connect(address)
    }

    fn needs_name_lookup(&self, address: &str) -> bool {
        self.direct().needs_name_lookup(address)
    }

    fn stalled_peers(&self) -> Vec<String> {
        self.direct().stalled_peers()
    }

    fn disconnect(&self, peer: NodeId) {
        // The caller may be a handler, so the next tick delivers a tunnel's `Down`.
        self.shared.update(|tunnels| tunnels.close(self.route(peer)));
        self.direct().disconnect(peer);
    }

    fn send(&self, peer: NodeId, head: &[u8], body: &[RegionSlice]) -> Result<(), SendError> {
        self.try_tunnel(peer, head, body).unwrap_or_else(|| self.direct().send(peer, head, body))
    }

    fn send_piggybacked(&self, peer: NodeId, head: &[u8]) -> Result<(), SendError> {
        self.try_tunnel(peer, head, &[]).unwrap_or_else(|| self.direct().send_piggybacked(peer, head))
    }

    fn send_urgent(&self, peer: NodeId, head: &[u8], body: &[RegionSlice]) -> Result<(), SendError> {
        self.try_tunnel(peer, head, body).unwrap_or_else(|| self.direct().send_urgent(peer, head, body))
    }

    fn flush_piggybacked(&self) {
        self.direct().flush_piggybacked();
    }

    fn one_sided(&self, peer: NodeId) -> Option<Box<dyn OneSided>> {
        // A message in a tunnel could overtake a write on a direct connection.
        let direct = self.direct().one_sided(peer)?;
        (!self.shared.announced.read().contains_key(&self.route(peer))).then_some(direct)
    }

    fn set_poll_hook(&self, hook: Weak<dyn PollHook>) {
        self.direct().set_poll_hook(hook);
    }

    fn stop(&self) {
        self.direct().stop();
        // The handler refers to this fabric, so it would never be freed.
        let handler = self.shared.handlers.write().remove(&self.lane);
        drop(handler);
    }
}

#[cfg(test)]
mod tests;
