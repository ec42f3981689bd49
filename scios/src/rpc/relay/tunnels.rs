//! The state machine that opens, uses and closes a node's tunnels, without I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::BuildHasher;
use std::time::Duration;

use rustc_hash::FxBuildHasher;

use super::neighbors::Neighbors;
use super::wire::{HEADER_BYTES_MAX, Header, Kind, PAYLOAD_BYTES_MAX};
use crate::limits::{
    MESSAGE_BYTES_MAX, TUNNEL_DELAY_MS, TUNNEL_OPEN_TIMEOUT_MS, TUNNEL_REDIAL_MS, TUNNEL_WINDOW_BYTES,
};
use crate::rpc::codec::DecodeError;
use crate::verbs::SendError;
use crate::{Lane, Nanos, NodeId};

/// A member of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Contact {
    pub(crate) address: String,
    pub(crate) is_client: bool,
}

/// What one connection or tunnel leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Route {
    pub(super) peer: NodeId,
    pub(super) lane: Lane,
}

/// Identifies one of the tunnels that a route has over time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TunnelId {
    pub(super) relay: NodeId,
    serial: u64,
}

#[derive(Debug)]
pub(super) enum Effect {
    Up {
        id: TunnelId,
        address: String,
    },
    Message(Vec<u8>),
    Writable,
    Down,
    /// Try a direct connection again.
    Redial {
        address: String,
    },
}

#[derive(Debug)]
struct Tunnel {
    id: TunnelId,
    /// The peer's own address.
    address: String,
    is_accepted: bool,
    /// When to give up waiting for `Accept`, and afterwards when to redial.
    deadline: Nanos,
    /// The bytes that this node has sent, and for which it has no credit yet.
    in_flight: usize,
    /// The bytes that this node has received, and for which it has given no credit yet.
    uncredited: usize,
    /// The first parts of an incoming message.
    partial: Vec<u8>,
}

#[derive(Debug)]
pub(super) struct Tunnels {
    me: NodeId,
    last_lane: Lane,
    members: BTreeMap<NodeId, Contact>,
    direct: BTreeSet<Route>,
    /// The routes that are being dialed, and when each gets a tunnel instead.
    dialing: BTreeMap<Route, Nanos>,
    tunnels: BTreeMap<Route, Tunnel>,
    /// The number of tunnels that this node has tried to open.
    attempts: u64,
    /// Holds the frames that the driver must send.
    pub(super) neighbors: Neighbors,
    /// The driver must perform these in order.
    pub(super) effects: VecDeque<(Route, Effect)>,
}

impl Tunnels {
    pub(super) fn new(me: NodeId, last_lane: Lane) -> Self {
        Self {
            me,
            last_lane,
            members: BTreeMap::new(),
            direct: BTreeSet::new(),
            dialing: BTreeMap::new(),
            tunnels: BTreeMap::new(),
            attempts: 0,
            neighbors: Neighbors::default(),
            effects: VecDeque::new(),
        }
    }

    pub(super) fn set_members(&mut self, members: BTreeMap<NodeId, Contact>) {
        self.members = members;
    }

    /// Records an attempt to connect. Like that, it leads to only one attempt at a tunnel.
    pub(super) fn on_dial(&mut self, now: Nanos, lane: Lane, address: &str) {
        let is_client = self.members.get(&self.me).is_some_and(|me| me.is_client);
        for (&peer, contact) in &self.members {
            // Contributors get no tunnels between them, so that the cluster depends on no relay.
            if contact.address == address && peer != self.me && (is_client || contact.is_client) {
                let is_known_unreachable = self.tunnels.keys().any(|route| route.peer == peer);
                let delay_ms = if is_known_unreachable { 0 } else { TUNNEL_DELAY_MS };
                self.dialing.entry(Route { peer, lane }).or_insert(now + Duration::from_millis(delay_ms));
            }
        }
    }

    /// Records a direct connection, which replaces a tunnel.
    pub(super) fn on_up(&mut self, route: Route) {
        self.close(route);
        self.dialing.remove(&route);
        self.direct.insert(route);
        if route.lane == Lane::MAIN {
            self.neighbors.insert(route.peer);
        }
    }

    pub(super) fn on_down(&mut self, route: Route) {
        self.direct.remove(&route);
        if route.lane == Lane::MAIN {
            self.neighbors.remove(route.peer);
            self.close_all(|_, tunnel| tunnel.id.relay == route.peer);
        }
    }

    pub(super) fn tick(&mut self, now: Nanos) {
        self.close_all(|_, tunnel| !tunnel.is_accepted && tunnel.deadline <= now);
        for (route, tunnel) in self.tunnels.iter_mut().filter(|(_, tunnel)| tunnel.deadline <= now) {
            tunnel.deadline = now + Duration::from_millis(TUNNEL_REDIAL_MS);
            self.effects.push_back((*route, Effect::Redial { address: tunnel.address.clone() }));
        }
        let overdue: Vec<_> = self.dialing.extract_if(.., |_, deadline| *deadline <= now).collect();
        for (route, _) in overdue {
            self.open(now, route);
        }
    }

    fn open(&mut self, now: Nanos, route: Route) {
        self.attempts += 1;
        let contributors = self.members.iter().filter(|(_, contact)| !contact.is_client).map(|(id, _)| *id);
        let relays = contributors.filter(|id| *id != route.peer && self.neighbors.contains(*id));
        // The hash spreads the load, and lets a later attempt avoid a relay that cannot reach the peer.
        let Some(relay) = relays.max_by_key(|id| FxBuildHasher.hash_one((self.attempts, self.me, id))) else {
            return;
        };
        let id = TunnelId { relay, serial: 2 * self.attempts + u64::from(self.me < route.peer) };
        if self.insert(now, route, id) {
            self.queue(route, id, Kind::Open, &[]);
        }
    }

    /// Adds a tunnel that is not accepted yet. Returns false if the route is in use or leads nowhere.
    fn insert(&mut self, now: Nanos, route: Route, id: TunnelId) -> bool {
        let Some(contact) = self.members.get(&route.peer) else { return false };
        if route.lane > self.last_lane || self.direct.contains(&route) || self.tunnels.contains_key(&route) {
            return false;
        }
        let tunnel = Tunnel {
            id,
            address: contact.address.clone(),
            is_accepted: false,
            deadline: now + Duration::from_millis(TUNNEL_OPEN_TIMEOUT_MS),
            in_flight: 0,
            uncredited: 0,
            partial: Vec::new(),
        };
        self.tunnels.insert(route, tunnel);
        true
    }

    pub(super) fn close(&mut self, route: Route) {
        let Some(tunnel) = self.tunnels.remove(&route) else { return };
        self.queue(route, tunnel.id, Kind::Close, &[]);
        if tunnel.is_accepted {
            self.effects.push_back((route, Effect::Down));
        }
    }

    fn close_all(&mut self, is_affected: impl Fn(&Route, &Tunnel) -> bool) {
        let affected = self.tunnels.iter().filter(|(route, tunnel)| is_affected(route, tunnel));
        for route in Vec::from_iter(affected.map(|(route, _)| *route)) {
            self.close(route);
        }
    }

    pub(super) fn send(&mut self, route: Route, id: TunnelId, message: &[u8]) -> Result<(), SendError> {
        let tunnel = self.tunnels.get_mut(&route).filter(|tunnel| tunnel.id == id);
        let tunnel = tunnel.ok_or(SendError::NotConnected(route.peer))?;
        if message.len() > MESSAGE_BYTES_MAX {
            return Err(SendError::TooLong { bytes: message.len(), max: MESSAGE_BYTES_MAX });
        }
        if tunnel.in_flight >= TUNNEL_WINDOW_BYTES {
            return Err(SendError::Full);
        }
        tunnel.in_flight += HEADER_BYTES_MAX + message.len();
        let (excess, last) = message.split_at(message.len().saturating_sub(PAYLOAD_BYTES_MAX));
        if !excess.is_empty() {
            self.queue(route, id, Kind::Data { is_last: false }, excess);
        }
        self.queue(route, id, Kind::Data { is_last: true }, last);
        Ok(())
    }

    fn queue(&mut self, route: Route, id: TunnelId, kind: Kind, payload: &[u8]) {
        let header = Header { from: self.me, to: route.peer, lane: route.lane.0, serial: id.serial, kind };
        self.neighbors.queue(id.relay, header.encode(payload));
    }

    /// Handles a frame from a neighbor, which must be disconnected after an error.
    pub(super) fn on_frame(&mut self, now: Nanos, neighbor: NodeId, frame: &[u8]) -> Result<(), DecodeError> {
        let (header, payload) = Header::decode(frame)?;
        if header.to != self.me {
            if header.from != neighbor {
                return Err(DecodeError::Invalid { what: "sender", value: header.from.get() });
            }
            self.neighbors.forward(header, frame);
            return Ok(());
        }
        let route = Route { peer: header.from, lane: Lane(header.lane) };
        let id = TunnelId { relay: neighbor, serial: header.serial };
        match header.kind {
            Kind::Open => self.on_open(now, route, id),
            Kind::Lost => {
                self.close_all(|other, tunnel| other.peer == route.peer && tunnel.id.relay == neighbor)
            }
            kind => self.advance(now, route, id, kind, payload),
        }
        Ok(())
    }

    fn on_open(&mut self, now: Nanos, route: Route, id: TunnelId) {
        // If both ends open a tunnel at once, that of the lower ID remains.
        if route.peer < self.me && self.tunnels.get(&route).is_some_and(|own| !own.is_accepted) {
            self.close(route);
        }
        if self.insert(now, route, id) {
            self.queue(route, id, Kind::Accept, &[]);
            self.advance(now, route, id, Kind::Accept, &[]);
        } else {
            self.queue(route, id, Kind::Close, &[]);
        }
    }

    /// Applies a frame to its tunnel. If that is gone, the peer has been told or will be.
    fn advance(&mut self, now: Nanos, route: Route, id: TunnelId, kind: Kind, payload: &[u8]) {
        let Some(tunnel) = self.tunnels.get_mut(&route).filter(|tunnel| tunnel.id == id) else { return };
        let fits = tunnel.partial.len() + payload.len() <= MESSAGE_BYTES_MAX;
        match kind {
            Kind::Accept if !tunnel.is_accepted => {
                tunnel.is_accepted = true;
                tunnel.deadline = now + Duration::from_millis(TUNNEL_REDIAL_MS);
                self.effects.push_back((route, Effect::Up { id, address: tunnel.address.clone() }));
            }
            Kind::Data { is_last } if tunnel.is_accepted && fits => {
                tunnel.partial.extend_from_slice(payload);
                if is_last {
                    tunnel.uncredited += HEADER_BYTES_MAX + tunnel.partial.len();
                    self.effects.push_back((route, Effect::Message(std::mem::take(&mut tunnel.partial))));
                }
                if tunnel.uncredited >= TUNNEL_WINDOW_BYTES / 2 {
                    let bytes = std::mem::take(&mut tunnel.uncredited) as u32;
                    self.queue(route, id, Kind::Credit { bytes }, &[]);
                }
            }
            Kind::Credit { bytes } if bytes as usize <= tunnel.in_flight => {
                if tunnel.in_flight >= TUNNEL_WINDOW_BYTES {
                    self.effects.push_back((route, Effect::Writable));
                }
                tunnel.in_flight -= bytes as usize;
            }
            // A frame that breaks the protocol has the same effect as `Close`.
            _ => self.close(route),
        }
    }
}
