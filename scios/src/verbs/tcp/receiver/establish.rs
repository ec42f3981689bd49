//! Connection establishment and teardown. Each connection delivers exactly one `Up` and one `Down`.

use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::RecvFlags;

use super::Receiver;
use super::connections::{Phase, ReadMode, Up};
use crate::Nanos;
use crate::limits::LINGER_MS;
use crate::verbs::liveness::Liveness;
use crate::verbs::tcp::frame::Bye;
use crate::verbs::tcp::link::Link;
use crate::verbs::tcp::shared::Route;
use crate::verbs::tcp::stream::{CloseCause, Stream};
use crate::verbs::{DownReason, Event};

impl Receiver {
    /// Brings a peer up after a successful handshake. `rest` is any data received after the handshake's last
    /// message.
    pub(super) fn establish(&mut self, token: u64, rest: &[u8]) {
        let Some(handshake) = self.connections.take_handshake(token) else { return };
        let Some(connection) = self.connections.get_mut(token) else { return };
        let socket = Arc::clone(&connection.socket);
        let handler = self.handlers.get(&handshake.lane()).cloned();
        let (Ok(established), Some(handler)) = (handshake.finish(), handler) else {
            self.drop_connection(token);
            return;
        };
        let peer = established.peer.id;
        let route = Route { peer, lane: established.lane };
        let address = established.peer.address;
        let (sealer, opener) = established.records.unzip();
        let shared = Arc::clone(&self.shared);
        let link = Arc::new(Link::new(route, token, Arc::clone(&socket), shared, sealer));
        let now = Nanos::monotonic();
        let stream = Stream::new(Arc::clone(&link), socket, opener, handler);
        let Some(slot) = self.connections.get_mut(token) else { return };
        slot.phase = Phase::Up(Up {
            link: Arc::clone(&link),
            address: address.clone(),
            liveness: Liveness::new(self.shared.liveness_timeout_ms, now),
            read_mode: ReadMode::Inline(Box::new(stream)),
            closing: None,
        });
        slot.since = now;
        self.deferred.retain(|deferred| deferred.route != route);
        self.shared.add_peer(&link);
        self.shared.stalls.lock().on_connected(&address);
        tracing::info!(%peer, address, lane = route.lane.0, "peer up");
        self.deliver(route.lane, Event::Up { peer, address: &address });
        self.process_early_data(token, rest);
        self.start_reader(token);
    }

    fn process_early_data(&mut self, token: u64, rest: &[u8]) {
        let Some(connection) = self.connections.get_mut(token) else { return };
        let Phase::Up(Up { read_mode: ReadMode::Inline(stream), .. }) = &mut connection.phase else { return };
        if let Err(cause) = stream.process_early_data(rest) {
            self.close(token, cause);
        }
    }

    /// Closes an established connection and reports the peer down.
    pub(super) fn close(&mut self, token: u64, cause: CloseCause) {
        // Busy polling a lingering connection would starve the others.
        self.cool(token);
        let Some(connection) = self.connections.get_mut(token) else { return };
        let Phase::Up(up) = &mut connection.phase else { return };
        let link = Arc::clone(&up.link);
        let (bye, mut reason) = close_reasons(cause);
        let reader = matches!(up.read_mode, ReadMode::Thread(_));
        link.close(bye);
        if reader && bye.is_some() {
            // The reader thread drains the socket until the peer closes in response to `Bye`. `Down` follows
            // then.
            link.set_closing();
            connection.deadline = Nanos::monotonic() + Duration::from_millis(LINGER_MS);
            up.closing.get_or_insert(reason);
            return;
        }
        if let Some(earlier) = up.closing.take() {
            reason = earlier;
        }
        if bye.is_some() {
            connection.phase = Phase::Lingering { link: Arc::clone(&link) };
            connection.deadline = Nanos::monotonic() + Duration::from_millis(LINGER_MS);
        } else if let Some(removed) = self.drop_connection(token)
            && let Phase::Up(Up { read_mode: ReadMode::Thread(reader), .. }) = removed.phase
        {
            link.abort();
            self.join_reader(reader);
        }
        self.down(&link, reason);
    }

    fn down(&mut self, link: &Link, reason: DownReason) {
        let peer = link.peer;
        self.shared.remove_peer(link.route());
        let lane = link.lane.0;
        match &reason {
            DownReason::Closed => tracing::info!(%peer, lane, "peer down: {reason}"),
            _ => tracing::warn!(%peer, lane, "peer down: {reason}"),
        }
        self.deliver(link.lane, Event::Down { peer, reason });
    }

    /// Discards input on a lingering connection and drops the connection at EOF.
    pub(super) fn drain_lingering(&mut self, token: u64) {
        let Some(connection) = self.connections.get_mut(token) else { return };
        let mut buffer = [0u8; 16 << 10];
        match rustix::net::recv(&*connection.socket, &mut buffer, RecvFlags::DONTWAIT) {
            Ok((received, _)) if received > 0 => {}
            Err(Errno::AGAIN | Errno::INTR) => {}
            _ => {
                self.drop_connection(token);
            }
        }
    }

    /// Starts a graceful shutdown of all connections.
    pub(super) fn begin_stop(&mut self) {
        let now = Nanos::monotonic();
        self.stop_deadline = Some(now + Duration::from_millis(LINGER_MS));
        // Stop accepting. Fails only if the listener was not registered.
        let _ = self.poller().remove(&self.listener);
        let tokens: Vec<_> = self.connections.iter_mut().map(|(token, _)| token).collect();
        for token in tokens {
            self.close(token, CloseCause::Local(DownReason::Closed));
            let lingers = self
                .connections
                .get_mut(token)
                .is_some_and(|connection| matches!(connection.phase, Phase::Lingering { .. } | Phase::Up(_)));
            if !lingers {
                self.drop_connection(token);
            }
        }
    }

    /// Returns true once shutdown has closed all connections or the linger timeout has expired.
    pub(super) fn has_stopped(&self) -> bool {
        self.stop_deadline.is_some_and(|by| self.connections.len() == 0 || Nanos::monotonic() >= by)
    }
}

/// Returns the `Bye` to send to the peer, if any, and the reason to report to the handler.
fn close_reasons(cause: CloseCause) -> (Option<Bye>, DownReason) {
    match cause {
        CloseCause::Bye(Bye::Closed) => (None, DownReason::Closed),
        CloseCause::Bye(Bye::Protocol) => (None, DownReason::Protocol("reported by the peer".into())),
        CloseCause::Lost(what) => (None, DownReason::Lost(what)),
        CloseCause::Violation(what) => (Some(Bye::Protocol), DownReason::Protocol(what)),
        CloseCause::Local(reason @ DownReason::Closed) => (Some(Bye::Closed), reason),
        CloseCause::Local(reason) => (None, reason),
    }
}
