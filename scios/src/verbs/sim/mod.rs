//! The simulated backend: a deterministic discrete-event simulator that runs any number of nodes on one
//! thread in virtual time. All randomness derives from one seed, so runs are exactly reproducible.
//!
//! ```text
//! let net = SimNet::new(seed, SimConfig::default());
//! let node = net.add_node(FabricConfig::new(id));
//! node.start(handler)?;
//! net.run_until(deadline, |net| everything_is_done(net));
//! ```
//!
//! Each `step` processes one event and calls the affected handlers on the caller's thread, with no lock held.
//! The simulator randomizes exactly the behavior that the [`Fabric`](crate::verbs::Fabric) contract leaves
//! unspecified: latency, and whether a close drops data in flight.
//!
//! - `net`, `queue`: global state, frame delivery and the event queue.
//! - `conn`, `handshake`, `transfer`, `closing`: connection state, setup, data transfer and teardown.
//! - `faults`: fault injection.

mod call;
mod clock;
mod closing;
mod config;
mod conn;
mod fabric;
mod faults;
mod handshake;
mod net;
mod node;
mod queue;
mod random;
mod trace;
mod transfer;

#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use self::call::Call;
pub use self::call::OwnedEvent;
use self::clock::Clock;
pub use self::config::SimConfig;
pub use self::fabric::SimFabric;
use self::net::{Host, Net};
use self::node::Node;
use crate::verbs::FabricConfig;
use crate::{Nanos, NodeId};

/// A simulated network, with methods to advance time and inject faults.
///
/// Node IDs remain valid after a node has stopped. Methods panic on an ID that was never added.
pub struct SimNet {
    net: Arc<Mutex<Net>>,
    calls: RefCell<Vec<Call>>,
}

impl SimNet {
    pub fn new(seed: u64, config: SimConfig) -> Self {
        Self { net: Arc::new(Mutex::new(Net::new(seed, config))), calls: RefCell::default() }
    }

    /// Adds a node on a new host, named `sim-1`, `sim-2` and so on. `config.listen` is ignored.
    pub fn add_node(&self, config: FabricConfig) -> Arc<SimFabric> {
        let host = self.add_host();
        self.create_node(host, config)
    }

    /// Adds a server that does not speak the SciFS protocol and returns its address.
    pub fn add_foreign_server(&self) -> String {
        let host = self.add_host();
        self.net.lock().hosts[host].address.clone()
    }

    /// Creates a new node at the address of `old`, crashing `old` if it is still running. Partitions persist.
    pub fn restart(&self, old: NodeId, config: FabricConfig) -> Arc<SimFabric> {
        let old = self.node(old);
        let handler = self.net.lock().crash(old);
        drop(handler);
        let host = self.net.lock().nodes[old].host;
        let fabric = self.create_node(host, config);
        self.net.lock().reboot_host(old);
        fabric
    }

    /// Processes the next event. Returns false if the event queue is empty.
    pub fn step(&self) -> bool {
        let mut calls = self.calls.try_borrow_mut().expect("step was called from within a handler");
        {
            let mut net = self.net.lock();
            if !net.advance() {
                return false;
            }
            std::mem::swap(&mut *calls, &mut net.calls);
        }
        for call in calls.drain(..) {
            call.invoke();
        }
        true
    }

    /// Runs until `done` holds or virtual time reaches `deadline`. Returns false on timeout.
    pub fn run_until(&self, deadline: Nanos, mut done: impl FnMut(&Self) -> bool) -> bool {
        loop {
            if done(self) {
                return true;
            }
            let more = self.net.lock().queue.next_at().is_some_and(|at| at <= deadline);
            if !more {
                let mut net = self.net.lock();
                net.now = net.now.max(deadline);
                return false;
            }
            self.step();
        }
    }

    /// Advances the simulation by `time`.
    pub fn run_for(&self, time: Duration) {
        self.run_until(self.now() + time, |_| false);
    }

    /// Returns the global time, from which each node's clock may deviate.
    pub fn now(&self) -> Nanos {
        self.net.lock().now
    }

    /// Returns the time of the next event.
    pub fn next_event_at(&self) -> Option<Nanos> {
        self.net.lock().queue.next_at()
    }

    /// Returns the number of events processed.
    pub fn events(&self) -> u64 {
        self.net.lock().trace.events
    }

    /// Returns a digest of all events and delivered payloads. The same seed yields the same digest.
    pub fn trace_digest(&self) -> u64 {
        self.net.lock().trace.digest()
    }

    /// Blocks traffic between two groups in both directions.
    pub fn partition(&self, some: &[NodeId], others: &[NodeId]) {
        let some = self.hosts(some);
        let others = self.hosts(others);
        let mut net = self.net.lock();
        net.block(&some, &others);
        net.block(&others, &some);
    }

    /// Blocks traffic from one group to the other, leaving the reverse direction unchanged.
    pub fn partition_one_way(&self, from: &[NodeId], to: &[NodeId]) {
        let from = self.hosts(from);
        let to = self.hosts(to);
        self.net.lock().block(&from, &to);
    }

    /// Unblocks traffic between two groups in both directions.
    pub fn heal_between(&self, some: &[NodeId], others: &[NodeId]) {
        let some = self.hosts(some);
        let others = self.hosts(others);
        let mut net = self.net.lock();
        net.open(&some, &others);
        net.open(&others, &some);
    }

    /// Removes all partitions.
    pub fn heal(&self) {
        self.net.lock().heal();
    }

    /// Crashes a node: its handler is dropped and calls on its fabric fail. `SimConfig::crash_resets`
    /// determines whether peers see a reset or a timeout.
    pub fn crash(&self, node: NodeId) {
        let node = self.node(node);
        let handler = self.net.lock().crash(node);
        drop(handler);
    }

    /// Freezes a node until `resume`, like SIGSTOP.
    pub fn pause(&self, node: NodeId) {
        let node = self.node(node);
        self.net.lock().pause(node);
    }

    pub fn resume(&self, node: NodeId) {
        let node = self.node(node);
        self.net.lock().resume(node);
    }

    /// Sets the drift of a node's clock in parts per million.
    pub fn set_drift(&self, node: NodeId, ppm: i64) {
        assert!(ppm > -1_000_000, "clocks must be monotonic");
        let node = self.node(node);
        let mut net = self.net.lock();
        let now = net.now;
        net.nodes[node].clock.set_drift(now, ppm);
    }

    /// Steps a node's clock forward, as after a suspend and resume.
    pub fn jump_clock(&self, node: NodeId, by: Duration) {
        let node = self.node(node);
        let by = u64::try_from(by.as_nanos()).unwrap_or(u64::MAX);
        self.net.lock().nodes[node].clock.jump(by);
    }

    fn add_host(&self) -> usize {
        let mut net = self.net.lock();
        let host = net.hosts.len();
        let address = format!("sim-{}:7000", host + 1);
        net.by_address.insert(address.clone(), host);
        net.hosts.push(Host { address, node: None });
        host
    }

    fn create_node(&self, host: usize, config: FabricConfig) -> Arc<SimFabric> {
        let mut net = self.net.lock();
        let id = config.id;
        assert!(net.nodes.iter().all(|node| node.id != id), "node {id} exists already");
        let skew = net.config.skew_ms_max;
        let drift = u64::from(net.config.drift_ppm_max);
        let reading = Nanos(net.now.0 + net.random.up_to(skew * 1_000_000));
        let drift = net.random.up_to(2 * drift) as i64 - drift as i64;
        let clock = Clock::new(reading, net.now, drift);
        let node = net.nodes.len();
        net.nodes.push(Node::new(host, config, clock));
        net.hosts[host].node = Some(node);
        let address = net.hosts[host].address.clone();
        Arc::new(SimFabric { net: Arc::clone(&self.net), node, id, address })
    }

    fn node(&self, id: NodeId) -> usize {
        let found = self.net.lock().nodes.iter().position(|node| node.id == id);
        found.unwrap_or_else(|| panic!("no node {id} was ever added to this simulation"))
    }

    fn hosts(&self, ids: &[NodeId]) -> Vec<usize> {
        ids.iter().map(|id| self.node(*id)).map(|node| self.net.lock().nodes[node].host).collect()
    }
}

impl Drop for SimNet {
    /// Breaks the reference cycle from the network through the handlers and their fabrics.
    fn drop(&mut self) {
        let handlers = self.net.lock().terminate_all();
        drop(handlers);
    }
}

impl fmt::Debug for SimNet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimNet").field("net", &*self.net.lock()).finish_non_exhaustive()
    }
}
