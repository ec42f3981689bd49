//! The request handler of an out-of-process test peer (`tests/src/bin/peer.rs`).

use std::sync::Arc;

use scios::verbs::{Event, Fabric, Handler};

/// Prefix of a message that the peer echoes back.
pub const ECHO: &[u8] = b"echo ";

pub struct Peer {
    fabric: Arc<dyn Fabric>,
}

impl Peer {
    pub fn new(fabric: Arc<dyn Fabric>) -> Self {
        Self { fabric }
    }
}

impl Handler for Peer {
    fn on_event(&self, event: Event<'_>) {
        if let Event::Message { peer, bytes } = event
            && bytes.starts_with(ECHO)
        {
            // The requester may have disconnected.
            let _ = self.fabric.send(peer, bytes, &[]);
        }
    }
}

impl std::fmt::Debug for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Peer({})", self.fabric.id())
    }
}
