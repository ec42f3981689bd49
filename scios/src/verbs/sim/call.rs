//! Deferred handler calls. They run after the simulator's lock is released, because handlers re-enter the
//! fabric.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::trace::Trace;
use crate::verbs::{ConnectError, DownReason, Event, Handler};
use crate::{Nanos, NodeId};

/// An [`Event`] that owns its bytes.
#[derive(Debug)]
pub enum OwnedEvent {
    Up { peer: NodeId, address: String },
    Down { peer: NodeId, reason: DownReason },
    ConnectFailed { address: String, reason: ConnectError },
    Message { peer: NodeId, bytes: Vec<u8> },
    Writable { peer: NodeId },
    Tick { now: Nanos },
}

pub(super) struct Call {
    pub(super) handler: Arc<dyn Handler>,
    /// Whether the node is still running. An earlier call in the same step may have stopped it.
    pub(super) running: Arc<AtomicBool>,
    pub(super) event: OwnedEvent,
}

impl Call {
    pub(super) fn invoke(&self) {
        if self.running.load(Ordering::Relaxed) {
            self.handler.on_event(self.event.as_event());
        }
    }
}

impl From<Event<'_>> for OwnedEvent {
    fn from(event: Event<'_>) -> Self {
        match event {
            Event::Up { peer, address } => Self::Up { peer, address: address.into() },
            Event::Down { peer, reason } => Self::Down { peer, reason },
            Event::ConnectFailed { address, reason } => {
                Self::ConnectFailed { address: address.into(), reason }
            }
            Event::Message { peer, bytes } => Self::Message { peer, bytes: bytes.into() },
            Event::Writable { peer } => Self::Writable { peer },
            Event::Tick { now } => Self::Tick { now },
        }
    }
}

impl OwnedEvent {
    pub fn as_event(&self) -> Event<'_> {
        match self {
            Self::Up { peer, address } => Event::Up { peer: *peer, address },
            Self::Down { peer, reason } => Event::Down { peer: *peer, reason: reason.clone() },
            Self::ConnectFailed { address, reason } => {
                Event::ConnectFailed { address, reason: reason.clone() }
            }
            Self::Message { peer, bytes } => Event::Message { peer: *peer, bytes },
            Self::Writable { peer } => Event::Writable { peer: *peer },
            Self::Tick { now } => Event::Tick { now: *now },
        }
    }

    /// Hashes the event, including its payload, into the trace digest.
    pub(super) fn record(&self, trace: &mut Trace) {
        let (kind, peer) = match self {
            Self::Up { peer, .. } => (1, *peer),
            Self::Down { peer, .. } => (2, *peer),
            Self::Message { peer, .. } => (3, *peer),
            Self::Writable { peer } => (4, *peer),
            Self::Tick { now } => return trace.word(now.0),
            Self::ConnectFailed { address, reason } => {
                trace.bytes(address.as_bytes());
                return trace.bytes(reason.to_string().as_bytes());
            }
        };
        trace.word(kind);
        trace.word(peer.get());
        match self {
            Self::Message { bytes, .. } => trace.bytes(bytes),
            Self::Down { reason, .. } => trace.bytes(reason.to_string().as_bytes()),
            _ => {}
        }
    }
}
