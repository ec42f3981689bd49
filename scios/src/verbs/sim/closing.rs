//! Simulated connection teardown and liveness timeouts. Each side closes independently.

use super::call::OwnedEvent;
use super::conn::{ConnId, FRAME_BYTES, Frame, Side, State};
use super::net::Net;
use super::node::NodeState;
use super::queue::SimEvent;
use crate::Nanos;
use crate::verbs::DownReason;

/// How the peer learns that the connection was closed.
#[derive(Debug)]
pub(super) enum CloseKind {
    /// Graceful close. Frames in flight are randomly delivered or dropped, since a real network may do
    /// either.
    Close(DownReason),
    /// Abortive close. Frames in flight are dropped.
    Reset(DownReason),
}

impl Net {
    /// Closes one side immediately. `finish_close` delivers its `Down` later.
    pub(super) fn begin_close(&mut self, conn: ConnId, side: Side, reason: DownReason, kind: CloseKind) {
        let Some(endpoint) = self.endpoint_mut(conn, side) else { return };
        let node = endpoint.node;
        let previous = endpoint.state;
        if matches!(previous, State::Closing | State::Closed) {
            return;
        }
        endpoint.reason = Some(reason);
        endpoint.state = if previous == State::Up { State::Closing } else { State::Closed };
        if previous == State::Up {
            self.remove_peer(conn, side, node);
            self.queue.schedule(self.now, SimEvent::Close { conn, side });
        }
        self.notify_peer(conn, side, kind);
        self.update_liveness(conn, side.other());
        self.remove_if_closed(conn);
    }

    fn remove_peer(&mut self, conn: ConnId, side: Side, node: usize) {
        let Some(peer) = self.conn(conn).map(|c| c.endpoint(side.other()).id) else { return };
        if let Some(this) = self.nodes.get_mut(node)
            && this.peers.get(&peer) == Some(&(conn, side))
        {
            this.peers.remove(&peer);
        }
    }

    fn notify_peer(&mut self, conn: ConnId, side: Side, kind: CloseKind) {
        let (drop_in_flight, reason) = match kind {
            CloseKind::Close(reason) => (self.random.coin(), reason),
            CloseKind::Reset(reason) => (true, reason),
        };
        if drop_in_flight && let Some(endpoint) = self.endpoint_mut(conn, side) {
            endpoint.outgoing.frames.clear();
        }
        self.transmit(conn, side, FRAME_BYTES, Frame::Close(reason));
    }

    /// Delivers `Down`.
    pub(super) fn finish_close(&mut self, conn: ConnId, side: Side) {
        let Some(connection) = self.conns.get_mut(conn).and_then(Option::as_mut) else { return };
        let peer = connection.endpoint(side.other()).id;
        let endpoint = connection.endpoint_mut(side);
        if endpoint.state != State::Closing {
            return;
        }
        endpoint.state = State::Closed;
        let node = endpoint.node;
        let reason = endpoint.reason.clone().unwrap_or(DownReason::Closed);
        tracing::debug!(node = %self.nodes[node].id, %peer, %reason, now = %self.now, "down");
        self.emit(node, OwnedEvent::Down { peer, reason });
        self.remove_if_closed(conn);
    }

    /// Closes one side and delivers `Down` in the same step. Must not be used from within a `Fabric` call.
    pub(super) fn close_now(&mut self, conn: ConnId, side: Side, reason: DownReason, kind: CloseKind) {
        self.begin_close(conn, side, reason, kind);
        self.finish_close(conn, side);
    }

    /// Handles a `Close` frame from the peer.
    pub(super) fn closed_by_peer(&mut self, conn: ConnId, side: Side, reason: DownReason) {
        match self.endpoint_mut(conn, side).map(|endpoint| endpoint.state) {
            Some(State::Dialing) => self.on_handshake_aborted(conn, &reason),
            Some(State::Up | State::Accepted | State::Listening) => {
                self.close_now(conn, side, reason, CloseKind::Reset(DownReason::Closed));
            }
            Some(State::Closing | State::Closed) | None => {}
        }
    }

    /// Arms or cancels one side's liveness timer. Individual heartbeats are not simulated: a peer counts as
    /// alive while it is running and the path from it is not blocked.
    pub(super) fn update_liveness(&mut self, conn: ConnId, side: Side) {
        let Some(connection) = self.conn(conn) else { return };
        let endpoint = connection.endpoint(side);
        let other = connection.endpoint(side.other());
        if endpoint.state != State::Up {
            return;
        }
        let running = self.nodes.get(other.node).is_some_and(|n| n.state == NodeState::Running && !n.paused);
        let open = !self.blocked.contains(&(other.host, endpoint.host));
        let silent = !(running && open && !matches!(other.state, State::Closing | State::Closed));
        let previous = endpoint.timer_armed;
        if silent && !previous {
            self.arm_liveness_timer(conn, side);
        } else if !silent
            && previous
            && let Some(endpoint) = self.endpoint_mut(conn, side)
        {
            endpoint.timer_armed = false;
            endpoint.generation += 1;
        }
    }

    pub(super) fn update_all_liveness(&mut self) {
        for conn in 0..self.conns.len() {
            self.update_liveness(conn, Side::Dialer);
            self.update_liveness(conn, Side::Listener);
        }
    }

    /// Restarts an armed liveness timer. Frames already in flight can still arrive from an unresponsive peer.
    pub(super) fn refresh_liveness(&mut self, conn: ConnId, side: Side) {
        if self.conn(conn).is_some_and(|c| c.endpoint(side).timer_armed) {
            self.arm_liveness_timer(conn, side);
        }
    }

    fn arm_liveness_timer(&mut self, conn: ConnId, side: Side) {
        let Some(node) = self.conn(conn).and_then(|c| self.nodes.get(c.endpoint(side).node)) else { return };
        let timeout = node.clock.to_global(node.config.liveness_timeout_ms.saturating_mul(1_000_000));
        // The jitter models the unknown age of the last heartbeat.
        let at = Nanos(self.now.0.saturating_add(timeout).saturating_sub(self.random.up_to(timeout / 8)));
        let Some(endpoint) = self.endpoint_mut(conn, side) else { return };
        endpoint.timer_armed = true;
        endpoint.generation += 1;
        let generation = endpoint.generation;
        self.queue.schedule(at, SimEvent::LivenessTimeout { conn, side, generation });
    }

    pub(super) fn on_liveness_timeout(&mut self, conn: ConnId, side: Side, generation: u32) {
        let Some(connection) = self.conn(conn) else { return };
        let endpoint = connection.endpoint(side);
        if endpoint.state != State::Up || !endpoint.timer_armed || endpoint.generation != generation {
            return;
        }
        let timeout_ms = self.nodes.get(endpoint.node).map_or(0, |n| n.config.liveness_timeout_ms);
        let to_peer = DownReason::Lost("reset by peer after liveness timeout".into());
        self.close_now(conn, side, DownReason::TimedOut { timeout_ms }, CloseKind::Reset(to_peer));
    }
}
