//! Handles the asynchronous events of the device on the receive thread.
//!
//! The control connections may run over another network and stay healthy when the RDMA port fails. Without
//! these events, a connection would then fail only once it is used, and nothing would say why.

use super::ffi::{AsyncEvent, AsyncEventKind};
use super::lifecycle::CloseMode;
use super::receiver::Receiver;
use super::selection::{Selection, SelectionError};
use super::survey::OpenPort;
use crate::Lane;
use crate::limits::RDMA_EVENTS_MAX;
use crate::verbs::DownReason;

/// What a receive thread knows about its port. Every change closes all of its connections.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PortState {
    Usable(Selection),
    /// The port is down, or has lost its GID or P_Key. It may recover.
    Unusable(SelectionError),
    /// The queues are lost for good, for this reason.
    Failed(String),
}

impl PortState {
    pub(super) fn read(port: &OpenPort) -> Self {
        port.select().map_or_else(Self::Unusable, Self::Usable)
    }

    /// Returns the local end for a new connection, or the reason why there can be none.
    pub(super) fn selection(&self) -> Result<&Selection, String> {
        match self {
            Self::Usable(selection) => Ok(selection),
            Self::Unusable(error) => Err(error.to_string()),
            Self::Failed(reason) => Err(reason.clone()),
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        matches!(self, Self::Failed(_))
    }
}

impl Receiver {
    pub(super) fn process_events(&mut self) {
        if self.port.has_failed() {
            return;
        }
        let mut has_port_changed = false;
        for _ in 0..RDMA_EVENTS_MAX {
            let AsyncEvent { kind, name } = match self.shared.adapter.port.device.next_event() {
                Ok(Some(event)) => event,
                Ok(None) => break,
                // The kernel fails the read once the driver has been unloaded.
                Err(error) => return self.on_fatal(&error.to_string()),
            };
            self.shared.metrics.events.increment();
            tracing::debug!(lane = self.shared.lane.0, ?kind, "RDMA event: {name}");
            match kind {
                AsyncEventKind::PortChanged { .. } => has_port_changed = true,
                AsyncEventKind::QueuePairFailed { queue_pair } => {
                    if let Some(peer) = self.shared.peer_by_queue_pair(queue_pair) {
                        tracing::warn!(peer = %peer.id, "an RDMA connection has failed: {name}");
                        self.tear_down(&peer, DownReason::Lost(name), CloseMode::Wait);
                    }
                }
                AsyncEventKind::Fatal => return self.on_fatal(&name),
                AsyncEventKind::Routine => {}
            }
        }
        if has_port_changed {
            self.refresh_port();
        }
    }

    /// Reads the port again. Connections survive events about other ports and addresses, and a flap that is
    /// over.
    pub(super) fn refresh_port(&mut self) {
        let state = PortState::read(&self.shared.adapter.port);
        if state == self.port {
            return;
        }
        let reason = match state.selection() {
            Ok(selection) => format!("RDMA now uses {selection}"),
            Err(reason) => reason,
        };
        // All lanes see the same change.
        if self.shared.lane == Lane::MAIN {
            tracing::warn!("{reason}");
        }
        self.change_port(state, &reason);
    }

    /// Gives up the queues. The thread keeps running, because the expiry of the node's lease needs its ticks.
    fn on_fatal(&mut self, what: &str) {
        let device = self.shared.adapter.port.device.name();
        let reason = format!("{device} has failed ({what}); check dmesg, and restart the node");
        tracing::error!(lane = self.shared.lane.0, "{reason}");
        self.change_port(PortState::Failed(reason.clone()), &reason);
    }

    fn change_port(&mut self, state: PortState, reason: &str) {
        self.port = state;
        for peer in self.shared.peers() {
            self.tear_down(&peer, DownReason::Lost(reason.into()), CloseMode::Now);
        }
    }
}
