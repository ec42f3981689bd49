//! The simulator's implementation of `Fabric`.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use super::net::Net;
use crate::memory::RegionSlice;
use crate::verbs::{Fabric, FabricError, Handler, SendError};
use crate::{Nanos, NodeId};

/// One node's fabric in a `SimNet`.
pub struct SimFabric {
    pub(super) net: Arc<Mutex<Net>>,
    pub(super) node: usize,
    pub(super) id: NodeId,
    pub(super) address: String,
}

impl Fabric for SimFabric {
    fn id(&self) -> NodeId {
        self.id
    }

    fn address(&self) -> String {
        self.address.clone()
    }

    fn now(&self) -> Nanos {
        let net = self.net.lock();
        net.nodes.get(self.node).map_or(net.now, |node| node.clock.at(net.now))
    }

    fn start(&self, handler: Arc<dyn Handler>) -> Result<(), FabricError> {
        self.net.lock().start(self.node, handler)
    }

    fn needs_name_lookup(&self, _address: &str) -> bool {
        false
    }

    fn connect(&self, address: &str) -> Result<(), FabricError> {
        self.net.lock().connect(self.node, address)
    }

    fn disconnect(&self, peer: NodeId) {
        self.net.lock().disconnect(self.node, peer);
    }

    fn send(&self, peer: NodeId, head: &[u8], body: &[RegionSlice]) -> Result<(), SendError> {
        self.net.lock().send(self.node, peer, head, body)
    }

    fn stop(&self) {
        let handler = self.net.lock().stop(self.node);
        drop(handler);
    }
}

impl fmt::Debug for SimFabric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimFabric")
            .field("id", &self.id)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}
