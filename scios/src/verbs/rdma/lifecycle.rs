//! Connection setup and teardown, which run on the receive thread.
//!
//! Once the TCP control connection is up, each side sends its queue pair address (`Endpoint`), connects to
//! the peer's, and sends `Ready`. `Up` is delivered when the local queue pair is connected and either `Ready`
//! or an RDMA message has arrived from the peer.
//!
//! Teardown moves the queue pair to the error state, which flushes outstanding work requests, and closes the
//! control connection. `Down` is delivered when the control connection is down and the flush has finished or
//! timed out.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::MutexGuard;

use super::control::{ControlError, ControlMessage, Endpoint, NUMBER_MASK};
use super::events::PortState;
use super::ffi::{PathToPeer, Payload, VerbsError, WorkKind, WorkRequest, random_bits};
use super::inbox::Input;
use super::link::{InFlight, Link, Peer, Phase, Teardown};
use super::receiver::Receiver;
use super::selection::Selection;
use crate::limits::{HANDSHAKE_TIMEOUT_MS, RDMA_DRAIN_MS};
use crate::verbs::{ConnectError, DownReason, Event};
use crate::{Nanos, NodeId};

/// How teardown treats the control connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CloseMode {
    /// Close it immediately.
    Now,
    /// Wait briefly for the peer to close it, since the peer may report a more precise reason.
    Wait,
    /// It is already closed.
    ControlDown,
}

impl Receiver {
    pub(super) fn process_inputs(&mut self) {
        for input in self.shared.inbox.take() {
            match input {
                Input::ControlUp { peer, address } => self.control_up(peer, &address),
                Input::Control { peer, message } => {
                    if let Some(peer) = self.shared.peer(peer) {
                        self.control(&peer, message);
                    }
                }
                Input::ControlDown { peer, reason } => {
                    // An attempt that found this peer connected has ended without an event, and may have used
                    // any of its addresses. The next `connect` must not wait for that attempt.
                    for until in self.shared.connecting.lock().values_mut() {
                        *until = Nanos::ZERO;
                    }
                    if let Some(peer) = self.shared.peer(peer) {
                        self.tear_down(&peer, reason, CloseMode::ControlDown);
                    }
                }
                Input::ControlFailed { address, reason } => {
                    self.shared.connecting.lock().remove(&address);
                    self.deliver(Event::ConnectFailed { address: &address, reason });
                }
                Input::Disconnect { peer } => {
                    if let Some(peer) = self.shared.peer(peer) {
                        self.tear_down(&peer, DownReason::Closed, CloseMode::Now);
                    }
                }
                Input::Broken { number, what } => {
                    if let Some(peer) = self.shared.peer_by_number(number) {
                        self.tear_down(&peer, DownReason::Lost(what), CloseMode::Wait);
                    }
                }
            }
        }
    }

    fn control_up(&mut self, id: NodeId, address: &str) {
        if let Some(old) = self.shared.peer(id) {
            // The peer reconnected before the old connection finished draining.
            self.finish_teardown(&old);
        }
        // The peer must not be given an address that has just changed.
        self.process_events();
        if matches!(self.port, PortState::Unusable(_)) {
            // If a query has merely failed, no event announces the recovery.
            self.refresh_port();
        }
        let what = match self.port.selection().cloned() {
            Ok(local) => {
                let Err(error) = self.start_setup(id, address, &local) else { return };
                tracing::error!(peer = %id, %error, "RDMA connection setup failed");
                error.to_string()
            }
            // This was logged when the port changed, and peers keep dialing.
            Err(reason) => reason,
        };
        self.shared.control.disconnect(id);
        self.connect_failed(address, what);
    }

    /// Creates the local queue pair and sends its address to the peer.
    fn start_setup(&mut self, id: NodeId, address: &str, local: &Selection) -> Result<(), VerbsError> {
        let adapter = &self.shared.adapter;
        let queue_pair = adapter.queue_pair()?;
        let endpoint = Endpoint {
            mtu: local.port.mtu,
            window: adapter.window,
            queue_pair: queue_pair.number(),
            psn: random_psn()?,
            lid: local.port.lid,
            gid: local.gid.raw,
            one_sided: adapter.one_sided,
        };
        let deadline = Nanos::monotonic() + Duration::from_millis(HANDSHAKE_TIMEOUT_MS);
        let peer = self.shared.add(|number| Peer::new(id, address, number, queue_pair, &endpoint, deadline));
        self.transitioning.insert(peer.number);
        self.send_control(&peer, ControlMessage::Endpoint(endpoint));
        Ok(())
    }

    fn control(&mut self, peer: &Arc<Peer>, message: Result<ControlMessage, ControlError>) {
        match message {
            Ok(ControlMessage::Endpoint(endpoint)) => match self.connect(peer, &endpoint) {
                Ok(()) => self.send_control(peer, ControlMessage::Ready),
                Err(error) => self.tear_down(peer, DownReason::Lost(error.to_string()), CloseMode::Now),
            },
            Ok(ControlMessage::Ready) => {
                let ready = self.on_peer_ready(peer).is_some();
                if !ready && !peer.link.lock().closing {
                    self.tear_down(
                        peer,
                        DownReason::Protocol("received Ready before Endpoint".into()),
                        CloseMode::Now,
                    );
                }
            }
            Err(error) => self.tear_down(peer, DownReason::Protocol(error.to_string()), CloseMode::Now),
        }
    }

    /// Connects the local queue pair to the peer's.
    fn connect(&self, peer: &Peer, remote: &Endpoint) -> Result<(), VerbsError> {
        let adapter = &self.shared.adapter;
        let local = self.port.selection().map_err(|what| VerbsError::NoPort { what })?;
        let mut link = peer.link.lock();
        let link = &mut *link;
        let (Phase::Connecting { ready: ready @ false, .. }, Some(queue_pair)) =
            (&mut link.phase, &link.queue_pair)
        else {
            return Err(VerbsError::Call {
                operation: "connecting a second time",
                source: std::io::ErrorKind::AlreadyExists.into(),
            });
        };
        queue_pair.connect(&PathToPeer {
            local_port: local.port.number,
            local_gid_index: local.gid.index,
            local_pkey_index: local.pkey_index,
            local_psn: link.psn,
            queue_pair: remote.queue_pair,
            remote_psn: remote.psn,
            gid: remote.gid,
            lid: remote.lid,
            mtu: local.port.mtu.min(remote.mtu),
            traffic_class: self.shared.config.rdma.traffic_class,
            service_level: self.shared.config.rdma.service_level,
            reads_max: 0,
        })?;
        *ready = true;
        link.credit.open(remote.window);
        link.one_sided = adapter.one_sided && remote.one_sided;
        Ok(())
    }

    /// Records that the peer is ready, and delivers `Up` if that completes setup. Returns the locked link if
    /// events may be delivered for this peer.
    pub(super) fn on_peer_ready<'a>(&mut self, peer: &'a Peer) -> Option<MutexGuard<'a, Link>> {
        let mut link = peer.link.lock();
        match &link.phase {
            _ if link.closing => return None,
            Phase::Up => return Some(link),
            Phase::Teardown(teardown) => return teardown.was_up.then_some(link),
            Phase::Connecting { ready: false, .. } => return None,
            Phase::Connecting { ready: true, .. } => link.phase = Phase::Up,
        }
        drop(link);
        self.transitioning.remove(&peer.number);
        self.shared.connecting.lock().remove(&peer.address);
        tracing::debug!(peer = %peer.id, address = peer.address, "RDMA connection established");
        self.deliver(Event::Up { peer: peer.id, address: &peer.address });
        Some(peer.link.lock())
    }

    fn send_control(&self, peer: &Peer, message: ControlMessage) {
        // A failure needs no handling: the control connection is about to be reported down.
        if let Err(error) = self.shared.control.send(peer.id, &message.encode(), &[]) {
            tracing::debug!(peer = %peer.id, %error, ?message, "failed to send a control message");
        }
    }

    /// Starts tearing down a connection, or updates a teardown in progress.
    pub(super) fn tear_down(&mut self, peer: &Peer, reason: DownReason, mode: CloseMode) {
        let mut close = mode == CloseMode::Now;
        let mut link = peer.link.lock();
        match &mut link.phase {
            Phase::Teardown(teardown) => {
                if teardown.provisional && mode != CloseMode::Wait {
                    teardown.reason = reason;
                    teardown.provisional = false;
                }
                teardown.control_down |= mode == CloseMode::ControlDown;
                close &= !teardown.control_closed;
                teardown.control_closed |= close;
            }
            Phase::Connecting { .. } | Phase::Up => {
                let teardown = Teardown {
                    was_up: matches!(link.phase, Phase::Up),
                    reason,
                    provisional: mode == CloseMode::Wait,
                    control_closed: close,
                    control_down: mode == CloseMode::ControlDown,
                    deadline: Nanos::monotonic() + Duration::from_millis(RDMA_DRAIN_MS),
                };
                self.fail(peer, &mut link, teardown);
            }
        }
        drop(link);
        if close {
            self.shared.control.disconnect(peer.id);
        }
    }

    /// Moves the queue pair to the error state, which stops traffic and flushes outstanding work requests.
    fn fail(&mut self, peer: &Peer, link: &mut Link, teardown: Teardown) {
        let was_connected = !matches!(link.phase, Phase::Connecting { ready: false, .. });
        link.phase = Phase::Teardown(teardown);
        self.transitioning.insert(peer.number);
        peer.mark_failed();
        if !was_connected {
            // Nothing has been posted, and the kernel refuses the transition from RESET to the error state.
            return;
        }
        if let Some(queue_pair) = &link.queue_pair
            && let Err(error) = queue_pair.fail()
        {
            tracing::error!(peer = %peer.id, %error);
        }
        // Post a drain marker, which completes last. Earlier requests are flushed with a completion even if
        // they were unsignaled.
        let last = WorkRequest {
            id: 0,
            signaled: true,
            kind: WorkKind::Send { imm: 0 },
            payload: Payload::Inline(&[]),
        };
        self.shared.post(peer, link, last, InFlight::default());
    }

    /// Advances connections in setup or teardown and enforces their deadlines.
    pub(super) fn advance_transitions(&mut self, now: Nanos) {
        for number in self.transitioning.clone() {
            let Some(peer) = self.shared.peer_by_number(number) else {
                self.transitioning.remove(&number);
                continue;
            };
            let mut link = peer.link.lock();
            let drained = link.in_flight.is_empty();
            match &mut link.phase {
                Phase::Up => {}
                Phase::Connecting { deadline, .. } => {
                    if now >= *deadline {
                        drop(link);
                        let what = format!("no RDMA connection within {HANDSHAKE_TIMEOUT_MS} ms");
                        self.tear_down(&peer, DownReason::Lost(what), CloseMode::Now);
                    }
                }
                Phase::Teardown(teardown) => {
                    let overdue = now >= teardown.deadline;
                    let close = overdue && !teardown.control_closed && !teardown.control_down;
                    let finished = teardown.control_down && (drained || overdue);
                    teardown.control_closed |= close;
                    drop(link);
                    if close {
                        self.shared.control.disconnect(peer.id);
                    }
                    if finished {
                        self.finish_teardown(&peer);
                    }
                }
            }
        }
    }

    /// Destroys the queue pair, discards the unsent messages and delivers `Down`.
    pub(super) fn finish_teardown(&mut self, peer: &Arc<Peer>) {
        self.transitioning.remove(&peer.number);
        let mut link = peer.link.lock();
        // Destroy the queue pair first, so that DMA has stopped before the messages release their memory.
        drop(link.queue_pair.take());
        link.retire(u64::MAX);
        link.pending.clear();
        self.shared.work_requests.fetch_sub(peer.advance_completed(link.posted), Ordering::AcqRel);
        let (was_up, reason) = match &link.phase {
            Phase::Teardown(teardown) => (teardown.was_up, teardown.reason.clone()),
            Phase::Connecting { .. } | Phase::Up => (matches!(link.phase, Phase::Up), DownReason::Closed),
        };
        drop(link);
        self.shared.remove(peer);
        if was_up {
            self.deliver(Event::Down { peer: peer.id, reason });
        } else {
            self.connect_failed(&peer.address, reason.to_string());
        }
    }

    /// Delivers `ConnectFailed` if this node initiated the connection.
    fn connect_failed(&self, address: &str, what: String) {
        if self.shared.connecting.lock().remove(address).is_some() {
            let reason = ConnectError::Fabric { address: address.into(), fabric: "verbs", what };
            self.deliver(Event::ConnectFailed { address, reason });
        }
    }

    /// Closes all remaining connections at shutdown.
    pub(super) fn close_all(&mut self) {
        for peer in self.shared.peers() {
            self.tear_down(&peer, DownReason::Closed, CloseMode::Now);
        }
        // Terminates because all queue pairs are in the error state.
        while self.process_completions() {}
        for peer in self.shared.peers() {
            self.finish_teardown(&peer);
        }
    }
}

fn random_psn() -> Result<u32, VerbsError> {
    Ok(random_bits("generating a random PSN")? as u32 & NUMBER_MASK)
}
