//! Global simulator state, event dispatch and frame delivery.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use super::call::{Call, OwnedEvent};
use super::config::SimConfig;
use super::conn::{Conn, ConnId, Endpoint, Frame, Side, State};
use super::node::{Node, NodeState};
use super::queue::{Queue, SimEvent};
use super::random::Random;
use super::trace::Trace;
use crate::Nanos;
use crate::limits::SEND_QUEUE_BYTES_MAX;
use crate::verbs::Handler;

const US: u64 = 1_000;

/// An address and the node that listens on it.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) address: String,
    /// `None` for a non-SciFS server.
    pub(super) node: Option<usize>,
}

pub(super) struct Net {
    pub(super) config: SimConfig,
    pub(super) random: Random,
    pub(super) now: Nanos,
    pub(super) queue: Queue,
    pub(super) hosts: Vec<Host>,
    pub(super) by_address: BTreeMap<String, usize>,
    pub(super) nodes: Vec<Node>,
    /// Indexes are never reused, so a stale event cannot hit a newer connection.
    pub(super) conns: Vec<Option<Box<Conn>>>,
    /// Partitioned (source, destination) host pairs.
    pub(super) blocked: BTreeSet<(usize, usize)>,
    pub(super) attempts: u64,
    pub(super) calls: Vec<Call>,
    pub(super) trace: Trace,
}

impl Net {
    pub(super) fn new(seed: u64, config: SimConfig) -> Self {
        Self {
            config,
            random: Random::new(seed),
            now: Nanos::ZERO,
            queue: Queue::default(),
            hosts: Vec::new(),
            by_address: BTreeMap::new(),
            nodes: Vec::new(),
            conns: Vec::new(),
            blocked: BTreeSet::new(),
            attempts: 0,
            calls: Vec::new(),
            trace: Trace::default(),
        }
    }

    /// Processes the next event and appends the resulting handler calls to `calls`.
    pub(super) fn advance(&mut self) -> bool {
        let Some((at, event)) = self.queue.next() else { return false };
        self.now = self.now.max(at);
        self.trace.events += 1;
        self.trace.word(self.now.0);
        if let Some(node) = self.target_node(event).and_then(|node| self.nodes.get_mut(node))
            && node.paused
        {
            node.deferred.push(event);
            return true;
        }
        match event {
            SimEvent::Arrive { conn, from } => self.arrive(conn, from),
            SimEvent::Close { conn, side } => self.finish_close(conn, side),
            SimEvent::Writable { conn, side } => self.emit_writable(conn, side),
            SimEvent::LivenessTimeout { conn, side, generation } => {
                self.on_liveness_timeout(conn, side, generation)
            }
            SimEvent::HandshakeTimeout { conn } => self.on_handshake_timeout(conn),
            SimEvent::ConnectTimeout { node, attempt } => self.on_connect_timeout(node, attempt),
            SimEvent::Tick { node } => self.tick(node),
        }
        true
    }

    /// Returns the node whose pause would defer this event. Frames for a paused node stay in their channel
    /// instead.
    fn target_node(&self, event: SimEvent) -> Option<usize> {
        match event {
            SimEvent::Close { conn, side }
            | SimEvent::Writable { conn, side }
            | SimEvent::LivenessTimeout { conn, side, .. } => Some(self.conn(conn)?.endpoint(side).node),
            SimEvent::ConnectTimeout { node, .. } | SimEvent::Tick { node } => Some(node),
            SimEvent::Arrive { .. } | SimEvent::HandshakeTimeout { .. } => None,
        }
    }

    pub(super) fn conn(&self, conn: ConnId) -> Option<&Conn> {
        self.conns.get(conn)?.as_deref()
    }

    pub(super) fn endpoint_mut(&mut self, conn: ConnId, side: Side) -> Option<&mut Endpoint> {
        Some(self.conns.get_mut(conn)?.as_mut()?.endpoint_mut(side))
    }

    pub(super) fn emit(&mut self, node: usize, event: OwnedEvent) {
        let Some(node) = self.nodes.get(node) else { return };
        if let Some(handler) = &node.handler {
            event.record(&mut self.trace);
            let handler = Arc::clone(handler);
            let running = Arc::clone(&node.running);
            self.calls.push(Call { handler, running, event });
        }
    }

    /// Samples the latency of one frame, including retransmissions.
    pub(super) fn delay_ns(&mut self) -> u64 {
        let config = &self.config;
        let mut delay_us = self.random.between(config.delay_min_us, config.delay_max_us);
        let mut wait_us = config.retransmit_us;
        while wait_us < config.retransmit_us << 6 && self.random.chance(config.loss_ppm) {
            delay_us += wait_us;
            wait_us *= 2;
        }
        delay_us * US
    }

    pub(super) fn transmit(&mut self, conn: ConnId, from: Side, bytes: usize, frame: Frame) {
        let delay = self.delay_ns();
        let now = self.now;
        let transmit_ns = (bytes as u64 * US).checked_div(self.config.bytes_per_us).unwrap_or(0);
        let Some(endpoint) = self.endpoint_mut(conn, from) else { return };
        let queue = &mut endpoint.outgoing;
        queue.busy_until = Nanos(queue.busy_until.max(now).0 + transmit_ns);
        queue.last_arrival = queue.last_arrival.max(Nanos(queue.busy_until.0 + delay));
        let arrival = queue.last_arrival;
        queue.frames.push_back((arrival, bytes, frame));
        if !std::mem::replace(&mut queue.scheduled, true) {
            self.queue.schedule(arrival, SimEvent::Arrive { conn, from });
        }
    }

    fn arrive(&mut self, conn: ConnId, from: Side) {
        let deliverable = self.can_deliver(conn, from);
        let now = self.now;
        let Some(endpoint) = self.endpoint_mut(conn, from) else { return };
        let queue = &mut endpoint.outgoing;
        match queue.frames.front() {
            Some((at, ..)) if *at > now => {
                let at = *at;
                return self.queue.schedule(at, SimEvent::Arrive { conn, from });
            }
            Some(_) if deliverable => {}
            _ => {
                queue.scheduled = false;
                return;
            }
        }
        let Some((_, bytes, frame)) = queue.frames.pop_front() else { return };
        let next = queue.frames.front().map(|(at, ..)| (*at).max(now));
        queue.scheduled = next.is_some();
        if let Some(at) = next {
            self.queue.schedule(at, SimEvent::Arrive { conn, from });
        }
        self.drained(conn, from, bytes);
        self.refresh_liveness(conn, from.other());
        self.dispatch(conn, from.other(), frame);
    }

    /// Frees send queue space, and schedules `Writable` for a blocked sender once the queue is half empty.
    fn drained(&mut self, conn: ConnId, side: Side, bytes: usize) {
        let Some(endpoint) = self.endpoint_mut(conn, side) else { return };
        endpoint.queued_bytes = endpoint.queued_bytes.saturating_sub(bytes);
        if endpoint.wants_writable && endpoint.queued_bytes <= SEND_QUEUE_BYTES_MAX / 2 {
            endpoint.wants_writable = false;
            self.queue.schedule(self.now, SimEvent::Writable { conn, side });
        }
    }

    fn emit_writable(&mut self, conn: ConnId, side: Side) {
        let Some(connection) = self.conn(conn) else { return };
        let endpoint = connection.endpoint(side);
        let peer = connection.endpoint(side.other()).id;
        if endpoint.state == State::Up {
            self.emit(endpoint.node, OwnedEvent::Writable { peer });
        }
    }

    /// Returns true if the path is not partitioned and the destination can accept the channel's next frame.
    fn can_deliver(&self, conn: ConnId, from: Side) -> bool {
        let Some(connection) = self.conn(conn) else { return false };
        let sender = connection.endpoint(from);
        let receiver = connection.endpoint(from.other());
        // A connection request goes to the node that currently listens on the address.
        let listening = receiver.state == State::Listening;
        let node = if listening {
            self.hosts.get(receiver.host).and_then(|host| host.node)
        } else {
            Some(receiver.node)
        };
        let accepts = node
            .and_then(|node| self.nodes.get(node))
            .is_none_or(|n| !n.paused && n.state != NodeState::HostDown);
        accepts && !self.blocked.contains(&(sender.host, receiver.host))
    }

    /// Restarts stalled channels after a partition heals or a node resumes.
    pub(super) fn unblock(&mut self) {
        for conn in 0..self.conns.len() {
            for from in [Side::Dialer, Side::Listener] {
                if self.can_deliver(conn, from) {
                    self.unblock_channel(conn, from);
                }
            }
        }
    }

    fn unblock_channel(&mut self, conn: ConnId, from: Side) {
        let Some(endpoint) = self.endpoint_mut(conn, from) else { return };
        let queue = &mut endpoint.outgoing;
        if queue.scheduled || queue.frames.is_empty() {
            return;
        }
        queue.scheduled = true;
        let at = Nanos(self.now.0 + self.delay_ns());
        if let Some((arrival, ..)) =
            self.endpoint_mut(conn, from).and_then(|endpoint| endpoint.outgoing.frames.front_mut())
        {
            *arrival = at;
        }
        self.queue.schedule(at, SimEvent::Arrive { conn, from });
    }

    fn tick(&mut self, node: usize) {
        let Some(this) = self.nodes.get(node) else { return };
        if this.state == NodeState::Running {
            let now = this.clock.at(self.now);
            self.emit(node, OwnedEvent::Tick { now });
            self.queue
                .schedule(Nanos(self.now.0 + self.config.tick_ms * 1_000 * US), SimEvent::Tick { node });
        }
    }

    /// Removes a connection once both sides are closed.
    pub(super) fn remove_if_closed(&mut self, conn: ConnId) {
        let closed = self.conn(conn).is_some_and(|c| {
            c.endpoint(Side::Dialer).state == State::Closed
                && c.endpoint(Side::Listener).state == State::Closed
        });
        if closed && let Some(slot) = self.conns.get_mut(conn) {
            *slot = None;
        }
    }

    /// Terminates all nodes and returns their handlers, which must be dropped with no lock held.
    pub(super) fn terminate_all(&mut self) -> Vec<Option<Arc<dyn Handler>>> {
        self.nodes.iter_mut().map(|node| node.terminate(NodeState::Exited)).collect()
    }
}

impl fmt::Debug for Net {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Net").field("now", &self.now).field("nodes", &self.nodes).finish_non_exhaustive()
    }
}
