//! Simulated connection setup (`Hello`, `Accept`, `Confirm`). It produces the same errors as the real
//! handshake and resolves simultaneous connects to a single connection.

use std::io;

use super::call::OwnedEvent;
use super::closing::CloseKind;
use super::conn::{Conn, ConnId, Endpoint, FRAME_BYTES, Frame, Side, State};
use super::net::Net;
use super::node::{Node, NodeState};
use super::queue::SimEvent;
use crate::Nanos;
use crate::limits::{ADDRESS_BYTES_MAX, HANDSHAKE_TIMEOUT_MS};
use crate::verbs::{ConnectError, DownReason, FabricError};

impl Net {
    pub(super) fn connect(&mut self, node: usize, address: &str) -> Result<(), FabricError> {
        let this = self.nodes.get(node).ok_or(FabricError::Stopped)?;
        if this.state != NodeState::Running {
            return Err(FabricError::Stopped);
        }
        let host = self.resolve(address)?;
        let peer = host.and_then(|host| self.hosts.get(host)?.node).and_then(|peer| self.nodes.get(peer));
        let up = peer.is_some_and(|peer| this.peers.contains_key(&peer.id));
        if up || this.attempts.contains_key(address) {
            return Ok(());
        }
        let peer_id = peer.map_or(this.id, |peer| peer.id);
        let dialer = Endpoint::new(node, this.host, this.id, State::Dialing);
        self.attempts += 1;
        let attempt = self.attempts;
        self.nodes[node].attempts.insert(address.to_string(), attempt);
        let deadline = Nanos(self.now.0 + HANDSHAKE_TIMEOUT_MS * 1_000_000);
        self.queue.schedule(deadline, SimEvent::ConnectTimeout { node, attempt });
        let conn = self.conns.len();
        // If nothing listens on the port, the host refuses the connection.
        let target = host.unwrap_or(usize::MAX);
        let listener = Endpoint::new(usize::MAX, target, peer_id, State::Listening);
        self.conns.push(Some(Box::new(Conn::new(address.to_string(), dialer, listener))));
        self.queue.schedule(deadline, SimEvent::HandshakeTimeout { conn });
        self.transmit(conn, Side::Dialer, FRAME_BYTES, Frame::Hello);
        Ok(())
    }

    /// Resolves an address to a host index. Returns `None` if the host name exists but the port does not.
    fn resolve(&self, address: &str) -> Result<Option<usize>, FabricError> {
        let bad = || FabricError::Address { address: address.to_string() };
        let (name, port) = address.rsplit_once(':').ok_or_else(bad)?;
        if name.is_empty() || port.parse::<u16>().is_err() || address.len() > ADDRESS_BYTES_MAX {
            return Err(bad());
        }
        if let Some(host) = self.by_address.get(address) {
            return Ok(Some(*host));
        }
        let same_name = |known: &String| known.rsplit_once(':').is_some_and(|(known, _)| known == name);
        if self.by_address.keys().any(same_name) {
            return Ok(None);
        }
        let source = io::Error::new(io::ErrorKind::NotFound, "no such name in this simulation");
        Err(FabricError::Resolve { address: address.to_string(), source })
    }

    pub(super) fn on_hello(&mut self, conn: ConnId) {
        let Some(connection) = self.conn(conn) else { return };
        let dialer = connection.endpoint(Side::Dialer).node;
        let host = connection.endpoint(Side::Listener).host;
        let listener = self.hosts.get(host).map(|host| host.node);
        let address = connection.address.clone();
        let refusal = match listener {
            None => Some(refused(address)),
            Some(None) => Some(ConnectError::NotSciFs { address, what: "unexpected response".into() }),
            Some(Some(node)) if self.nodes[node].state != NodeState::Running => Some(refused(address)),
            Some(Some(node)) if node == dialer => Some(ConnectError::Itself { address }),
            Some(Some(node)) => mismatch(&self.nodes[dialer], &self.nodes[node], address),
        };
        if let Some(refusal) = refusal {
            return self.reject(conn, Some(refusal));
        }
        let Some(Some(listener)) = listener else { return };
        if self.duplicate(conn, dialer, listener) {
            return self.reject(conn, None);
        }
        let id = self.nodes[listener].id;
        if let Some(endpoint) = self.endpoint_mut(conn, Side::Listener) {
            endpoint.node = listener;
            endpoint.id = id;
            endpoint.state = State::Accepted;
        }
        self.transmit(conn, Side::Listener, FRAME_BYTES, Frame::Accept);
    }

    fn reject(&mut self, conn: ConnId, error: Option<ConnectError>) {
        if let Some(endpoint) = self.endpoint_mut(conn, Side::Listener) {
            endpoint.state = State::Closed;
        }
        self.transmit(conn, Side::Listener, FRAME_BYTES, Frame::Reject(error));
    }

    /// Returns true if `conn` duplicates another connection between the same nodes. Also closes half-open
    /// connections that the dialer has abandoned.
    fn duplicate(&mut self, conn: ConnId, dialer: usize, listener: usize) -> bool {
        for other in 0..self.conns.len() {
            if other == conn {
                continue;
            }
            let Some(connection) = self.conn(other) else { continue };
            let simultaneous = connection.endpoint(Side::Listener).state == State::Listening
                && connection.endpoint(Side::Dialer).state == State::Dialing
                && connection.endpoint(Side::Dialer).node == listener
                && Some(&connection.endpoint(Side::Listener).host) == self.nodes.get(dialer).map(|n| &n.host);
            let local = connection.side_of(listener);
            let (Some(local), Some(remote)) = (local, local.map(Side::other)) else { continue };
            if simultaneous {
                // Simultaneous connect: both sides keep the connection dialed by the lower ID.
                if self.nodes[listener].id < self.nodes[dialer].id {
                    return true;
                }
                continue;
            }
            if connection.endpoint(remote).node != dialer {
                continue;
            }
            let closed = |state| matches!(state, State::Closing | State::Closed);
            match (connection.endpoint(local).state, connection.endpoint(remote).state) {
                (state, _) if closed(state) => {}
                (_, state) if closed(state) => {
                    let lost = DownReason::Lost("replaced by a new connection".into());
                    self.close_now(other, local, lost, CloseKind::Reset(DownReason::Closed));
                }
                _ => return true,
            }
        }
        false
    }

    pub(super) fn on_accept(&mut self, conn: ConnId) {
        if self.endpoint_mut(conn, Side::Dialer).is_some_and(|endpoint| endpoint.state == State::Dialing) {
            self.transmit(conn, Side::Dialer, FRAME_BYTES, Frame::Confirm);
            self.establish(conn, Side::Dialer);
        }
    }

    pub(super) fn on_confirm(&mut self, conn: ConnId) {
        if self.endpoint_mut(conn, Side::Listener).is_some_and(|endpoint| endpoint.state == State::Accepted) {
            self.establish(conn, Side::Listener);
        }
    }

    fn establish(&mut self, conn: ConnId, side: Side) {
        let Some(connection) = self.conn(conn) else { return };
        let node = connection.endpoint(side).node;
        let other = connection.endpoint(side.other());
        let peer = other.id;
        let host = other.host;
        let Some(address) = self.hosts.get(host).map(|host| host.address.clone()) else { return };
        if let Some(&(old, old_side)) = self.nodes[node].peers.get(&peer) {
            let lost = DownReason::Lost("replaced by a new connection".into());
            self.close_now(old, old_side, lost, CloseKind::Reset(DownReason::Closed));
        }
        if let Some(endpoint) = self.endpoint_mut(conn, side) {
            endpoint.state = State::Up;
        }
        self.nodes[node].peers.insert(peer, (conn, side));
        self.nodes[node].attempts.remove(&address);
        tracing::debug!(node = %self.nodes[node].id, %peer, now = %self.now, "up");
        self.emit(node, OwnedEvent::Up { peer, address });
        self.update_liveness(conn, side);
    }

    pub(super) fn on_reject(&mut self, conn: ConnId, error: Option<ConnectError>) {
        let Some(endpoint) = self.endpoint_mut(conn, Side::Dialer) else { return };
        if endpoint.state != State::Dialing {
            return;
        }
        endpoint.state = State::Closed;
        let node = endpoint.node;
        match error {
            Some(reason) => self.attempt_failed(conn, node, reason),
            None => self.attempt_superseded(conn, node),
        }
        self.remove_if_closed(conn);
    }

    /// Handles a rejected duplicate. The attempt stays pending unless the surviving connection is already up.
    fn attempt_superseded(&mut self, conn: ConnId, node: usize) {
        let Some(connection) = self.conn(conn) else { return };
        let peer = self.by_address.get(&connection.address).and_then(|host| self.hosts.get(*host)?.node);
        let Some(peer) = peer.and_then(|peer| self.nodes.get(peer)).map(|peer| peer.id) else { return };
        if self.nodes[node].peers.contains_key(&peer) {
            let address = connection.address.clone();
            self.nodes[node].attempts.remove(&address);
        }
    }

    /// Handles a close by the peer during the handshake.
    pub(super) fn on_handshake_aborted(&mut self, conn: ConnId, reason: &DownReason) {
        let Some(connection) = self.conn(conn) else { return };
        let node = connection.endpoint(Side::Dialer).node;
        let address = connection.address.clone();
        if let Some(endpoint) = self.endpoint_mut(conn, Side::Dialer) {
            endpoint.state = State::Closed;
        }
        let what = format!("closed during the handshake ({reason})");
        self.attempt_failed(conn, node, ConnectError::Unreachable { address, what });
        self.remove_if_closed(conn);
    }

    fn attempt_failed(&mut self, conn: ConnId, node: usize, reason: ConnectError) {
        let Some(address) = self.conn(conn).map(|c| c.address.clone()) else { return };
        if self.nodes[node].attempts.remove(&address).is_some() {
            self.emit(node, OwnedEvent::ConnectFailed { address, reason });
        }
    }

    pub(super) fn on_connect_timeout(&mut self, node: usize, attempt: u64) {
        let Some(this) = self.nodes.get_mut(node) else { return };
        let Some(address) = this.attempts.iter().find(|(_, n)| **n == attempt).map(|(a, _)| a.clone()) else {
            return;
        };
        this.attempts.remove(&address);
        let reason = ConnectError::Timeout { address: address.clone(), timeout_ms: HANDSHAKE_TIMEOUT_MS };
        self.emit(node, OwnedEvent::ConnectFailed { address, reason });
    }

    /// Closes the endpoints that have not completed the handshake by the deadline.
    pub(super) fn on_handshake_timeout(&mut self, conn: ConnId) {
        let Some(connection) = self.conn(conn) else { return };
        let dialer = connection.endpoint(Side::Dialer).state;
        let listener = connection.endpoint(Side::Listener).state;
        let late = DownReason::Lost("handshake timed out".into());
        if matches!(listener, State::Listening | State::Accepted) {
            self.begin_close(conn, Side::Listener, late.clone(), CloseKind::Reset(late.clone()));
        }
        if dialer == State::Dialing {
            self.begin_close(conn, Side::Dialer, late.clone(), CloseKind::Reset(late));
        }
    }
}

fn refused(address: String) -> ConnectError {
    ConnectError::Refused { address }
}

/// Checks that two nodes are compatible. A version mismatch takes precedence over a secret mismatch.
fn mismatch(dialer: &Node, listener: &Node, address: String) -> Option<ConnectError> {
    let ours = dialer.config.version;
    let theirs = listener.config.version;
    if ours != theirs {
        return Some(ConnectError::Version { address, ours, theirs });
    }
    match (&dialer.config.secret, &listener.config.secret) {
        (None, Some(_)) => Some(ConnectError::SecretRequired { address }),
        (Some(_), None) => Some(ConnectError::SecretUnexpected { address }),
        (Some(ours), Some(theirs)) if ours != theirs => Some(ConnectError::WrongSecret { address }),
        _ => None,
    }
}
