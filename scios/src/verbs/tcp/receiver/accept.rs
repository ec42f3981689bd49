//! Accepting inbound connections and initiating outbound ones.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use scios_machine::tcp;

use super::connections::{Connection, Phase};
use super::{LISTENER, Receiver};
use crate::Nanos;
use crate::auth::Handshake;
use crate::limits::{CONNECTIONS_MAX, HANDSHAKE_STALL_MS, HANDSHAKE_TIMEOUT_MS, HANDSHAKES_MAX};
use crate::verbs::ConnectError;
use crate::verbs::tcp::shared::Target;

const ACCEPTS_PER_EVENT: usize = 16;

impl Receiver {
    pub(super) fn accept(&mut self) {
        for _ in 0..ACCEPTS_PER_EVENT {
            let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
            match rustix::net::acceptfrom_with(&self.listener, flags) {
                Ok((socket, remote)) => {
                    let remote = remote.and_then(|remote| SocketAddr::try_from(remote).ok());
                    self.accepted(socket, remote);
                }
                Err(Errno::AGAIN) => return,
                Err(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM) => {
                    self.pause_listening();
                    return;
                }
                // The client aborted the connection before it was accepted.
                Err(_) => {}
            }
        }
    }

    /// Stops polling the listener until the next sweep. Without free descriptors, it would stay readable
    /// forever.
    fn pause_listening(&mut self) {
        tracing::error!("cannot accept connections: out of file descriptors or memory; raise ulimit -n");
        self.listening = self.poller().pause(&self.listener, LISTENER).is_err();
    }

    pub(super) fn resume_listening(&mut self) {
        if !self.listening && self.stop_deadline.is_none() {
            self.listening = self.poller().watch_writable(&self.listener, LISTENER, false).is_ok();
        }
    }

    fn accepted(&mut self, socket: OwnedFd, remote: Option<SocketAddr>) {
        if self.connections.len() >= CONNECTIONS_MAX {
            if let Some(suppressed) = self.log_limiter.allow(Nanos::monotonic()) {
                tracing::warn!(
                    ?remote,
                    max = CONNECTIONS_MAX,
                    suppressed,
                    "connection limit reached; refusing a connection"
                );
            }
            return;
        }
        let handshake = Box::new(Handshake::responder(&self.shared.local));
        let phase = Phase::Handshaking { handshake, outgoing: None, answered: None };
        if let Ok(token) = self.register_socket(socket, remote, phase) {
            self.unauthenticated.push_back(token);
            self.evict_unauthenticated();
        }
    }

    /// Closes the oldest unauthenticated connections over the limit, so that idle clients cannot lock out
    /// peers.
    fn evict_unauthenticated(&mut self) {
        if self.unauthenticated.len() <= HANDSHAKES_MAX {
            return;
        }
        let Self { unauthenticated, connections, .. } = self;
        let is_unauthenticated = |token: &u64| {
            connections
                .get_mut(*token)
                .is_some_and(|c| matches!(c.phase, Phase::Handshaking { outgoing: None, .. }))
        };
        unauthenticated.retain(is_unauthenticated);
        while self.unauthenticated.len() > HANDSHAKES_MAX {
            let Some(oldest) = self.unauthenticated.pop_front() else { return };
            if let Some(connection) = self.drop_connection(oldest)
                && let Some(suppressed) = self.log_limiter.allow(Nanos::monotonic())
            {
                tracing::warn!(
                    remote = ?connection.remote, max = HANDSHAKES_MAX, suppressed,
                    "too many unauthenticated connections; closing the oldest"
                );
            }
        }
    }

    /// Adds a socket to the connection table and to epoll.
    fn register_socket(
        &mut self,
        socket: OwnedFd,
        remote: Option<SocketAddr>,
        phase: Phase,
    ) -> Result<u64, Errno> {
        // Fails only on a broken socket, which the next I/O detects.
        let _ = rustix::net::sockopt::set_tcp_nodelay(&socket, true);
        let liveness_timeout = Duration::from_millis(self.shared.liveness_timeout_ms);
        // With a short timeout, a new connection replaces this one before TCP's pauses have grown long.
        if liveness_timeout > Duration::from_millis(HANDSHAKE_TIMEOUT_MS) {
            tcp::outlast_outages(&socket, liveness_timeout.max(tcp::DEFAULT_PATIENCE));
        }
        let socket = Arc::new(socket);
        let now = Nanos::monotonic();
        let deadline = now + Duration::from_millis(HANDSHAKE_TIMEOUT_MS);
        let connecting = matches!(phase, Phase::Connecting { .. });
        let opening = (!connecting && self.shared.guests.is_some()).then(Vec::new);
        let connection =
            Connection { socket: Arc::clone(&socket), remote, deadline, since: now, phase, opening };
        let token = self.connections.insert(connection);
        self.poller().add(&*socket, token, connecting).inspect_err(|error| {
            tracing::error!(%error, "epoll_ctl failed; closing a connection");
            self.connections.remove(token);
        })?;
        Ok(token)
    }

    pub(super) fn connect(&mut self, target: Target, resolved: Vec<SocketAddr>) {
        if self.stop_deadline.is_none() && !self.is_dial_redundant(&target) {
            self.connect_next(target, resolved.into_iter(), Errno::ADDRNOTAVAIL);
        }
    }

    /// Returns true if a connected peer advertises the address, or if a handshake with it is under way.
    ///
    /// Callers redial several times a second. If each call started a handshake, a busy node would get so many
    /// that it evicted them before they finish.
    fn is_dial_redundant(&mut self, target: &Target) -> bool {
        let now = Nanos::monotonic();
        self.connections.iter_mut().any(|(_, connection)| match &connection.phase {
            Phase::Up(up) => {
                up.link.lane == target.lane && up.address == target.address && up.closing.is_none()
            }
            Phase::Handshaking { outgoing: Some(dialed), .. } => {
                dialed == target && now < connection.since + Duration::from_millis(HANDSHAKE_STALL_MS)
            }
            _ => false,
        })
    }

    /// Dials the next resolved address. If none is left, reports `error`, the result of the previous attempt.
    pub(super) fn connect_next(
        &mut self,
        target: Target,
        mut fallbacks: std::vec::IntoIter<SocketAddr>,
        mut error: Errno,
    ) {
        while let Some(remote) = fallbacks.next() {
            if self.connections.len() >= CONNECTIONS_MAX {
                error = Errno::MFILE;
                break;
            }
            match begin_connect(&remote) {
                Ok(socket) => {
                    let phase = Phase::Connecting { target: target.clone(), fallbacks: fallbacks.clone() };
                    match self.register_socket(socket, Some(remote), phase) {
                        Ok(_) => return,
                        Err(refused) => error = refused,
                    }
                }
                Err(refused) => error = refused,
            }
        }
        let address = target.address.clone();
        let reason = if error == Errno::CONNREFUSED {
            ConnectError::Refused { address }
        } else {
            ConnectError::Unreachable { address, what: std::io::Error::from(error).to_string() }
        };
        self.connect_failed(&target, reason);
    }

    /// Handles the completion of a non-blocking `connect`.
    pub(super) fn connected(&mut self, token: u64) {
        let Some(connection) = self.connections.get_mut(token) else { return };
        let outcome = rustix::net::sockopt::socket_error(&*connection.socket);
        let error = match outcome {
            Ok(Ok(())) => None,
            Ok(Err(error)) | Err(error) => Some(error),
        };
        if let Some(error) = error {
            if let Some(Connection { phase: Phase::Connecting { target, fallbacks }, .. }) =
                self.drop_connection(token)
            {
                self.connect_next(target, fallbacks, error);
            }
            return;
        }
        let Phase::Connecting { target, .. } = &connection.phase else { return };
        let target = target.clone();
        match Handshake::lane_initiator(&self.shared.local, target.lane) {
            Ok(handshake) => {
                let handshake = Box::new(handshake);
                connection.phase = Phase::Handshaking { handshake, outgoing: Some(target), answered: None };
                let _ = self.shared.poller.watch_writable(&*connection.socket, token, false);
                self.send_handshake(token);
            }
            Err(error) => {
                self.drop_connection(token);
                let reason = super::handshake::connect_error(&target.address, error);
                self.connect_failed(&target, reason);
            }
        }
    }
}

fn begin_connect(remote: &SocketAddr) -> Result<OwnedFd, Errno> {
    let family = if remote.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
    match rustix::net::connect(&socket, remote) {
        Ok(()) | Err(Errno::INPROGRESS) => Ok(socket),
        Err(error) => Err(error),
    }
}
