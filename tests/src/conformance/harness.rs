//! The per-case test harness, which creates nodes on a backend and provides common operations and waits.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::sync::Arc;

use scios::NodeId;
use scios::memory::{Region, RegionSlice};
use scios::verbs::{DownReason, Event, Fabric, FabricConfig, FabricError, SendError};

use super::backend::{Backend, Endpoint, Process};
use super::recorder::{Recorded, Recorder};
use super::signal::Signal;

pub struct Harness<'w> {
    backend: &'w dyn Backend,
    signal: Arc<Signal>,
    nodes: RefCell<Vec<Arc<Node>>>,
    next_id: Cell<u64>,
}

/// A started fabric and the recorder of its events.
pub struct Node {
    pub id: NodeId,
    pub fabric: Arc<dyn Fabric>,
    pub recorder: Arc<Recorder>,
}

impl<'w> Harness<'w> {
    pub fn new(backend: &'w dyn Backend) -> Self {
        Self { backend, signal: Arc::default(), nodes: RefCell::default(), next_id: Cell::new(1) }
    }

    /// Returns the backend's default configuration with a fresh node ID.
    pub fn config(&self) -> FabricConfig {
        let id = self.next_id.replace(self.next_id.get() + 1);
        // Scatter the IDs to catch code that confuses them with indexes.
        let id = NodeId::new(id.wrapping_mul(0x9e37_79b9_7f4a_7c15)).expect("an odd factor never gives zero");
        self.backend.config(id)
    }

    pub fn node(&self) -> Arc<Node> {
        self.node_with(self.config())
    }

    pub fn node_with(&self, config: FabricConfig) -> Arc<Node> {
        let id = config.id;
        let fabric = self.fabric(config).unwrap_or_else(|error| panic!("failed to create a node: {error}"));
        assert_eq!(fabric.id(), id);
        let recorder = Arc::new(Recorder::new(Arc::clone(&self.signal)));
        fabric.start(recorder.clone()).expect("start");
        let node = Arc::new(Node { id, fabric, recorder });
        self.nodes.borrow_mut().push(Arc::clone(&node));
        node
    }

    /// Creates a fabric without starting it.
    pub fn fabric(&self, config: FabricConfig) -> Result<Arc<dyn Fabric>, FabricError> {
        self.backend.fabric(config)
    }

    /// Creates two connected nodes.
    pub fn pair(&self) -> (Arc<Node>, Arc<Node>) {
        let a = self.node();
        let b = self.node();
        self.connect(&a, &b);
        (a, b)
    }

    pub fn connect(&self, a: &Node, b: &Node) {
        let ups_a = a.ups(b.id);
        let ups_b = b.ups(a.id);
        let are_up = || a.ups(b.id) > ups_a && b.ups(a.id) > ups_b;
        let failures = || a.recorder.count(|event| matches!(event, Recorded::ConnectFailed { .. }));
        for attempts_left in (0..self.backend.connect_attempts()).rev() {
            let before = failures();
            a.fabric.connect(&b.fabric.address()).expect("connect");
            self.wait("both to be up", || are_up() || (attempts_left > 0 && failures() > before));
            if are_up() {
                return;
            }
        }
    }

    pub fn process(&self, config: FabricConfig) -> Box<dyn Process> {
        self.backend.process(config)
    }

    pub fn foreign_server(&self) -> Endpoint {
        self.backend.foreign_server()
    }

    pub fn silent_server(&self) -> Endpoint {
        self.backend.silent_server()
    }

    pub fn closed_port(&self) -> Endpoint {
        self.backend.closed_port()
    }

    pub fn stall(&self, node: &Node) {
        self.backend.stall(node.id, &node.recorder);
    }

    pub fn resume(&self, node: &Node) {
        self.backend.resume(node.id, &node.recorder);
    }

    pub fn wait(&self, what: &str, mut done: impl FnMut() -> bool) {
        if !self.backend.wait(&self.signal, &mut done) {
            let logs: Vec<_> = self.nodes.borrow().iter().map(|node| format!("\n  {node:?}")).collect();
            panic!("timed out waiting for {what}; events:{}", logs.concat());
        }
    }

    /// Waits for 50 ticks of `node`, to give unexpected events time to occur.
    pub fn wait_idle(&self, node: &Node) {
        let until = node.recorder.ticks() + 50;
        self.wait("ticks", || node.recorder.ticks() >= until);
    }

    pub fn wait_down(&self, node: &Node, peer: NodeId) -> DownReason {
        self.wait("a peer to be down", || node.down(peer).is_some());
        node.down(peer).expect("checked by the wait")
    }

    /// Sends a message, waiting for `Writable` if the queue is full.
    pub fn send(&self, from: &Node, to: NodeId, head: &[u8], body: &[RegionSlice]) {
        loop {
            let before = from.writables(to);
            match from.fabric.send(to, head, body) {
                Ok(()) => return,
                Err(SendError::Full) => {
                    self.wait("Writable", || from.writables(to) > before);
                }
                Err(SendError::NotConnected(_)) => panic!("disconnected: {:?}", self.wait_down(from, to)),
                Err(error) => panic!("cannot send: {error}"),
            }
        }
    }

    /// Delivers a ping in each direction, which also ensures that all earlier messages have arrived.
    pub fn round_trip(&self, a: &Node, b: &Node) {
        for (from, to) in [(a, b), (b, a)] {
            let ping = format!("ping {}", to.recorder.with(<[Recorded]>::len));
            self.send(from, to.id, ping.as_bytes(), &[]);
            self.wait("a ping", || to.has_message(from.id, ping.as_bytes()));
        }
    }

    /// Checks the event log invariants on every node.
    pub fn check_invariants(&self) -> Result<(), String> {
        for node in self.nodes.borrow().iter() {
            node.recorder
                .check_invariants()
                .map_err(|what| format!("{what}; {} saw {:?}", node.id, node.recorder))?;
        }
        Ok(())
    }
}

impl fmt::Debug for Harness<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Harness").field("nodes", &self.nodes.borrow()).finish_non_exhaustive()
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {:?}", self.id, self.recorder)
    }
}

impl Drop for Harness<'_> {
    fn drop(&mut self) {
        for node in self.nodes.borrow().iter() {
            // `stop` would deadlock on a stalled handler.
            node.recorder.resume();
            node.fabric.stop();
            node.recorder.set_callback(None);
        }
    }
}

impl Node {
    pub fn ups(&self, peer: NodeId) -> usize {
        self.recorder.peer_stats(peer, |stats| stats.ups)
    }

    pub fn downs(&self, peer: NodeId) -> usize {
        self.recorder.peer_stats(peer, |stats| stats.downs)
    }

    /// Returns the reason of the peer's latest `Down`.
    pub fn down(&self, peer: NodeId) -> Option<DownReason> {
        self.recorder.peer_stats(peer, |stats| stats.reason.clone())
    }

    pub fn messages(&self, peer: NodeId) -> Vec<Vec<u8>> {
        self.recorder.with(|log| {
            let of_peer = log.iter().filter_map(|event| match event {
                Recorded::Message { peer: p, bytes } if *p == peer => Some(bytes.clone()),
                _ => None,
            });
            of_peer.collect()
        })
    }

    pub fn has_message(&self, peer: NodeId, expected: &[u8]) -> bool {
        self.recorder.with(|log| {
            log.iter().rev().any(
                |event| matches!(event, Recorded::Message { peer: p, bytes } if *p == peer && bytes == expected),
            )
        })
    }

    pub fn message_count(&self, peer: NodeId) -> usize {
        self.recorder.peer_stats(peer, |stats| stats.messages)
    }

    pub fn writables(&self, peer: NodeId) -> usize {
        self.recorder.peer_stats(peer, |stats| stats.writables)
    }

    pub fn set_callback(&self, callback: impl Fn(&Event<'_>) + Send + Sync + 'static) {
        self.recorder.set_callback(Some(Arc::new(callback)));
    }
}

pub fn region(bytes: u64) -> Arc<Region> {
    Region::new("conformance", bytes).expect("memory for the test")
}

/// Allocates a slice that contains `bytes`.
pub fn filled(bytes: &[u8]) -> RegionSlice {
    let slice = region(bytes.len().max(1) as u64).slice(0, bytes.len()).expect("in range");
    slice.write_from(bytes).expect("in range");
    slice
}

/// Returns pseudorandom bytes determined by `seed`.
pub fn pattern(seed: u64, bytes: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut out = Vec::with_capacity(bytes + 8);
    while out.len() < bytes {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        out.extend_from_slice(&state.to_le_bytes());
    }
    out.truncate(bytes);
    out
}
