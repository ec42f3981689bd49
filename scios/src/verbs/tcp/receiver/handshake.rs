//! Drives the authentication handshake over a socket and resolves duplicate connections.
//!
//! # Duplicates
//!
//! Two nodes keep at most one connection per lane. The initiator's Confirm states whether it already has
//! one, and the responder's verdict accepts or rejects the new connection:
//!
//! - **Already connected.** If the initiator reports no connection, and the existing one was established
//!   before this handshake's Answer was sent, the existing one is half-open and is replaced. Otherwise the
//!   new one is a duplicate.
//! - **Simultaneous connect.** Each node is the responder of one handshake and awaits the verdict of the
//!   other. The connection initiated by the lower node ID wins, unless the initiator reports that it is
//!   already connected: it has then accepted the other connection, and that verdict is in flight.
//! - A node has at most one Confirm outstanding per peer and lane.
//!
//! A `connect` rejected as a duplicate stays pending until the surviving connection is up, or fails on
//! timeout.

use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};

use super::connections::Phase;
use super::{Deferred, Receiver};
use crate::Nanos;
use crate::auth::{Handshake, HandshakeError, Progress};
use crate::limits::{HANDSHAKE_BYTES_MAX, HANDSHAKE_TIMEOUT_MS};
use crate::verbs::tcp::shared::Route;
use crate::verbs::tcp::stream::CloseCause;
use crate::verbs::{ConnectError, DownReason, GuestOpening};

/// The result of one handshake step.
enum Outcome {
    Progress(Progress),
    Refused(HandshakeError),
    Lost(String),
}

impl Receiver {
    pub(super) fn receive_handshake(&mut self, token: u64) {
        let Some(connection) = self.connections.get_mut(token) else { return };
        let mut buffer = [0u8; 2 * HANDSHAKE_BYTES_MAX];
        // What follows the opening of a guest must stay in the socket.
        let wanted = match &connection.opening {
            Some(opening) => size_of::<GuestOpening>() - opening.len(),
            None => buffer.len(),
        };
        match rustix::net::recv(&*connection.socket, &mut buffer[..wanted], RecvFlags::DONTWAIT) {
            Ok((received, _)) if received > 0 => {
                let bytes = buffer.get(..received).unwrap_or_default();
                match connection.opening.take() {
                    Some(earlier) => self.advance_opening(token, [&earlier, bytes].concat()),
                    None => self.advance_handshake(token, bytes),
                }
            }
            Ok(_) => self.on_handshake_outcome(token, Outcome::Lost("connection closed by peer".into())),
            Err(Errno::AGAIN | Errno::INTR) => {}
            Err(error) => self.on_handshake_outcome(token, Outcome::Lost(error.to_string())),
        }
    }

    pub(super) fn advance_handshake(&mut self, token: u64, bytes: &[u8]) {
        let mut rest = bytes;
        while !rest.is_empty() {
            let Some(connection) = self.connections.get_mut(token) else { return };
            let Phase::Handshaking { handshake, answered, .. } = &mut connection.phase else { return };
            let outcome = handshake.receive(rest);
            if outcome == Ok((rest.len(), Progress::Waiting)) {
                return;
            }
            if let Ok((_, Progress::Answered)) = outcome {
                *answered = Some(Nanos::monotonic());
            }
            self.send_handshake(token);
            match outcome {
                Ok((consumed, progress)) => {
                    rest = rest.get(consumed..).unwrap_or_default();
                    if let Progress::Accepted | Progress::Confirmed { .. } = progress {
                        self.decide(token, progress, rest);
                        return;
                    }
                    self.on_handshake_outcome(token, Outcome::Progress(progress));
                }
                Err(error) => {
                    self.on_handshake_outcome(token, Outcome::Refused(error));
                    return;
                }
            }
        }
    }

    fn decide(&mut self, token: u64, progress: Progress, rest: &[u8]) {
        match progress {
            Progress::Confirmed { connected } => self.send_verdict(token, connected, rest),
            _ => {
                if let Some(old) = self.route_of(token).and_then(|route| self.shared.link(route)) {
                    self.close(old.token, CloseCause::Local(superseded()));
                }
                self.establish(token, rest);
            }
        }
    }

    /// Handles every outcome that cannot establish the connection.
    fn on_handshake_outcome(&mut self, token: u64, outcome: Outcome) {
        match outcome {
            Outcome::Progress(Progress::Identified) => self.confirm(token),
            Outcome::Progress(Progress::Duplicate) => self.defer(token),
            Outcome::Progress(_) => {}
            Outcome::Refused(error) => self.handshake_failed(
                token,
                |address| connect_error(address, error.clone()),
                &error.to_string(),
            ),
            Outcome::Lost(what) => self.handshake_failed(
                token,
                |address| ConnectError::HungUp { address: address.into(), what: what.clone() },
                &what,
            ),
        }
    }

    /// Sends pending handshake output. It fits the buffer of a new socket, so a short write means a dead
    /// connection and is not retried.
    pub(super) fn send_handshake(&mut self, token: u64) {
        let Some(connection) = self.connections.get_mut(token) else { return };
        let Phase::Handshaking { handshake, .. } = &mut connection.phase else { return };
        let output = handshake.take_padded_output();
        if output.is_empty() {
            return;
        }
        let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        if rustix::net::send(&*connection.socket, &output, flags) != Ok(output.len()) {
            tracing::debug!(remote = ?connection.remote, "the handshake could not be sent");
        }
    }

    /// Sends the initiator's Confirm, unless another connection already awaits a verdict from this peer.
    fn confirm(&mut self, token: u64) {
        let Some(route) = self.route_of(token) else { return };
        if self.awaits_verdict_of(route, token) {
            self.defer(token);
            return;
        }
        let connected = self.shared.link(route).is_some();
        let Some(connection) = self.connections.get_mut(token) else { return };
        let Phase::Handshaking { handshake, answered, .. } = &mut connection.phase else { return };
        *answered = Some(Nanos::monotonic());
        if let Err(error) = handshake.confirm(connected) {
            self.on_handshake_outcome(token, Outcome::Refused(error));
            return;
        }
        self.send_handshake(token);
    }

    fn route_of(&mut self, token: u64) -> Option<Route> {
        match &self.connections.get_mut(token)?.phase {
            Phase::Handshaking { handshake, .. } => route(handshake),
            _ => None,
        }
    }

    /// Returns true if another outbound handshake on `wanted` has sent its Confirm.
    fn awaits_verdict_of(&mut self, wanted: Route, except: u64) -> bool {
        self.connections.iter_mut().any(|(token, connection)| match &connection.phase {
            Phase::Handshaking { handshake, outgoing: Some(_), answered: Some(_) } => {
                token != except && route(handshake) == Some(wanted)
            }
            _ => false,
        })
    }

    /// Sends the responder's verdict, following the rules in the module documentation.
    fn send_verdict(&mut self, token: u64, connected: bool, rest: &[u8]) {
        let Some(route) = self.route_of(token) else { return };
        if !self.handlers.contains_key(&route.lane) {
            let what = format!("this node has no lane {}", route.lane.0);
            self.on_handshake_outcome(token, Outcome::Lost(what));
            return;
        }
        let up = self.shared.link(route).map(|link| link.token);
        let old = up.map(|old| Existing { is_stale: self.is_stale(old, token) });
        let competing = self
            .awaits_verdict_of(route, token)
            .then_some(Competing { loses_tie_break: route.peer < self.shared.local.id });
        let accept = should_accept(old, competing, connected);
        if accept && let Some(old) = up {
            self.close(old, CloseCause::Local(superseded()));
        }
        let Some(connection) = self.connections.get_mut(token) else { return };
        let Phase::Handshaking { handshake, .. } = &mut connection.phase else { return };
        if let Err(error) = handshake.verdict(accept) {
            self.on_handshake_outcome(token, Outcome::Refused(error));
            return;
        }
        self.send_handshake(token);
        if accept {
            self.establish(token, rest);
        } else {
            tracing::debug!(?route, "rejecting a duplicate connection");
            self.drop_connection(token);
        }
    }

    fn is_stale(&mut self, old: u64, new: u64) -> bool {
        let answered = match self.connections.get_mut(new).map(|connection| &connection.phase) {
            Some(Phase::Handshaking { answered, .. }) => *answered,
            _ => None,
        };
        let since = self.connections.get_mut(old).map(|connection| connection.since);
        matches!((since, answered), (Some(since), Some(answered)) if since < answered)
    }

    /// Closes a duplicate outbound connection and keeps the `connect` pending until the surviving one is up.
    fn defer(&mut self, token: u64) {
        let route = self.route_of(token);
        let Some(connection) = self.drop_connection(token) else { return };
        let Phase::Handshaking { outgoing: Some(target), .. } = connection.phase else { return };
        if let Some(route) = route
            && self.shared.link(route).is_none()
        {
            let deadline = Nanos::monotonic() + Duration::from_millis(HANDSHAKE_TIMEOUT_MS);
            self.deferred.push(Deferred { route, target, deadline });
        }
    }

    fn handshake_failed(&mut self, token: u64, reason: impl Fn(&str) -> ConnectError, what: &str) {
        let Some(connection) = self.drop_connection(token) else { return };
        let Phase::Handshaking { outgoing, .. } = connection.phase else { return };
        match outgoing {
            Some(target) => self.connect_failed(&target, reason(&target.address)),
            None => {
                if let Some(suppressed) = self.log_limiter.allow(Nanos::monotonic()) {
                    tracing::warn!(remote = ?connection.remote, what, suppressed, "handshake failed");
                }
            }
        }
    }
}

fn route(handshake: &Handshake) -> Option<Route> {
    Some(Route { peer: handshake.peer()?.id, lane: handshake.lane() })
}

/// An established connection to the same peer.
#[derive(Clone, Copy)]
struct Existing {
    /// Established before the new handshake's Answer was sent.
    is_stale: bool,
}

/// An outbound connection to the same peer that is awaiting its verdict.
#[derive(Clone, Copy)]
struct Competing {
    /// The peer has the lower node ID.
    loses_tie_break: bool,
}

/// Decides whether the responder accepts a connection. `connected` is the flag from the initiator's Confirm.
fn should_accept(old: Option<Existing>, competing: Option<Competing>, connected: bool) -> bool {
    match (old, competing) {
        (Some(old), _) => old.is_stale && !connected,
        (None, Some(competing)) => competing.loses_tie_break && !connected,
        (None, None) => true,
    }
}

fn superseded() -> DownReason {
    DownReason::Lost("replaced by a new connection".into())
}

pub(super) fn connect_error(address: &str, error: HandshakeError) -> ConnectError {
    let address = address.to_owned();
    match error {
        HandshakeError::Version { ours, theirs } => ConnectError::Version { address, ours, theirs },
        HandshakeError::WrongSecret => ConnectError::WrongSecret { address },
        HandshakeError::SecretRequired => ConnectError::SecretRequired { address },
        HandshakeError::SecretUnexpected => ConnectError::SecretUnexpected { address },
        HandshakeError::Encryption { is_on_here } => {
            let (ours, theirs) = if is_on_here { ("on", "off") } else { ("off", "on") };
            ConnectError::Encryption { address, ours, theirs }
        }
        HandshakeError::SelfConnection => ConnectError::Itself { address },
        HandshakeError::NotSciFs(what) => ConnectError::NotSciFs { address, what: what.into() },
        error @ (HandshakeError::UnexpectedStep(_)
        | HandshakeError::Unconfirmed
        | HandshakeError::Crypto(_)) => ConnectError::NotSciFs { address, what: error.to_string() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simultaneous_connect_keeps_one_connection() {
        let competing = |loses_tie_break| Some(Competing { loses_tie_break });
        assert!(should_accept(None, competing(true), false));
        assert!(!should_accept(None, competing(false), false));
        assert!(should_accept(None, None, false));
    }

    /// In a simultaneous connect, the lower ID may accept the higher ID's connection before sending its own
    /// Confirm, which then has `connected` set. The higher ID must reject that second connection despite the
    /// tie-break, or both nodes would deliver `Up` twice.
    #[test]
    fn the_connected_flag_overrides_the_tie_break() {
        assert!(!should_accept(None, Some(Competing { loses_tie_break: true }), true));
    }

    #[test]
    fn an_existing_connection_is_replaced_only_if_half_open() {
        let old = |is_stale| Some(Existing { is_stale });
        assert!(should_accept(old(true), None, false));
        assert!(!should_accept(old(true), None, true));
        assert!(!should_accept(old(false), None, false));
        assert!(should_accept(None, None, true), "the peer may not have noticed the disconnect yet");
    }
}
