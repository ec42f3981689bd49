//! Per-node simulator state.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::clock::Clock;
use super::conn::{ConnId, Side};
use super::queue::SimEvent;
use crate::NodeId;
use crate::verbs::{FabricConfig, Handler};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeState {
    /// Created but not started.
    New,
    Running,
    /// The process has exited. Its host refuses connections.
    Exited,
    /// The host is down and does not respond.
    HostDown,
}

pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) host: usize,
    pub(super) config: FabricConfig,
    pub(super) clock: Clock,
    pub(super) state: NodeState,
    pub(super) handler: Option<Arc<dyn Handler>>,
    pub(super) running: Arc<AtomicBool>,
    pub(super) paused: bool,
    /// Events deferred while the node is paused.
    pub(super) deferred: Vec<SimEvent>,
    /// Connected peers.
    pub(super) peers: BTreeMap<NodeId, (ConnId, Side)>,
    /// Connection attempts in progress, by address.
    pub(super) attempts: BTreeMap<String, u64>,
}

impl Node {
    pub(super) fn new(host: usize, config: FabricConfig, clock: Clock) -> Self {
        Self {
            id: config.id,
            host,
            config,
            clock,
            state: NodeState::New,
            handler: None,
            running: Arc::default(),
            paused: false,
            deferred: Vec::new(),
            peers: BTreeMap::new(),
            attempts: BTreeMap::new(),
        }
    }

    /// Terminates the node. The returned handler must be dropped with no lock held, because its destructor
    /// may re-enter the fabric.
    pub(super) fn terminate(&mut self, state: NodeState) -> Option<Arc<dyn Handler>> {
        self.state = state;
        self.running.store(false, Ordering::Relaxed);
        self.deferred.clear();
        self.peers.clear();
        self.attempts.clear();
        self.handler.take()
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.id).field("state", &self.state).finish_non_exhaustive()
    }
}
