//! A simulated node: production membership and RPC sessions on a simulated fabric.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use scios::NodeId;
use scios::cluster::{
    ClusterNode, Config, Discovery, Outcome, ProposeError, Termination, Timing, View, Watcher,
};
use scios::rpc::Rpc;
use scios::verbs::sim::SimFabric;
use scios::verbs::{Fabric, FabricConfig};

use super::machine::{CommandList, Histories};

/// Locks a mutex and ignores poisoning, so that only the original panic is reported.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A node and a view that it installed.
pub type InstalledView = (NodeId, Arc<View>);

/// The events that the nodes of a run observed, in order.
#[derive(Clone, Debug, Default)]
pub struct Journal {
    pub(crate) views: Arc<Mutex<Vec<InstalledView>>>,
    pub histories: Histories,
    pub(crate) calls: Arc<Mutex<Vec<Call>>>,
    clock: Arc<AtomicU64>,
}

/// One proposal. `called` and `ended` carry logical timestamps that are ordered across the whole run.
#[derive(Clone, Debug)]
pub struct Call {
    pub node: NodeId,
    pub command: u64,
    pub called: u64,
    pub ended: Option<(u64, Result<u64, ProposeError>)>,
}

#[derive(Debug)]
struct Recorder {
    id: NodeId,
    journal: Journal,
    ended: Arc<Mutex<Option<Termination>>>,
}

impl Watcher for Recorder {
    fn on_view(&self, view: &Arc<View>) {
        lock(&self.journal.views).push((self.id, Arc::clone(view)));
    }

    fn on_ended(&self, end: &Termination) {
        *lock(&self.ended) = Some(end.clone());
    }
}

/// Settings shared by all nodes of a run.
#[derive(Clone, Debug)]
pub struct Setup {
    pub timing: Timing,
    pub voters_max: u8,
    /// The timeout for joining and for leaving.
    pub timeout: Duration,
    /// The number of `u64`s of padding in each snapshot.
    pub snapshot_padding: usize,
    /// The nodes that start from now on are clients.
    pub starts_clients: bool,
}

impl Default for Setup {
    fn default() -> Self {
        // The timeout is effectively infinite; join timeouts have their own tests.
        Self {
            timing: Timing::default(),
            voters_max: 3,
            timeout: Duration::from_secs(600),
            snapshot_padding: 0,
            starts_clients: false,
        }
    }
}

#[derive(Debug)]
pub struct SimNode {
    pub id: NodeId,
    pub name: String,
    pub fabric: Arc<SimFabric>,
    pub cluster: Arc<ClusterNode<CommandList>>,
    rpc: Arc<Rpc>,
    journal: Journal,
    ended: Arc<Mutex<Option<Termination>>>,
    /// The node is in its own `join=` list.
    pub is_listed: bool,
    pub crashed: bool,
    pub paused: bool,
    /// The node was asked to leave.
    pub leaving: bool,
}

impl SimNode {
    /// Starts a node on a fresh fabric.
    pub fn start(
        fabric: Arc<SimFabric>,
        name: String,
        discovery: Discovery,
        setup: &Setup,
        journal: &Journal,
        random: u64,
    ) -> Self {
        let id = fabric.id();
        let rpc = Rpc::new(Arc::clone(&fabric) as Arc<dyn Fabric>);
        let is_listed = discovery.listed.iter().any(|address| address.text == fabric.address());
        let config = Config {
            memory: 1 << 30,
            is_client: setup.starts_clients,
            discovery,
            voters_max: setup.voters_max,
            timing: setup.timing,
            join_timeout: setup.timeout,
            leave_timeout: setup.timeout,
            seed: random,
            ..Config::new(id, &name, &fabric.address())
        };
        let ended = Arc::new(Mutex::new(None));
        let recorder = Recorder { id, journal: journal.clone(), ended: Arc::clone(&ended) };
        let machine = CommandList::new(journal.histories.clone(), setup.snapshot_padding);
        let cluster = ClusterNode::new(&rpc, config, machine, Arc::new(recorder));
        rpc.start().expect("failed to start the simulated fabric");
        cluster.start(random | 1);
        let journal = journal.clone();
        let crashed = false;
        let paused = false;
        let leaving = false;
        Self { id, name, fabric, cluster, rpc, journal, ended, is_listed, crashed, paused, leaving }
    }

    /// Configures connections to time out before members do, as in production.
    pub fn fabric_config(id: NodeId, setup: &Setup) -> FabricConfig {
        let liveness_timeout_ms = setup.timing.failure.as_millis() as u64 / 2;
        FabricConfig { liveness_timeout_ms, ..FabricConfig::new(id) }
    }

    /// Returns how the membership ended, if it has.
    pub fn end(&self) -> Option<Termination> {
        lock(&self.ended).clone()
    }

    /// Returns whether the node is running and either joining or a member.
    pub fn is_live(&self) -> bool {
        !self.crashed && self.end().is_none()
    }

    /// Returns whether the node believes that its lease is valid.
    pub fn has_lease(&self) -> bool {
        self.is_live() && self.cluster.has_lease()
    }

    /// Proposes a command and records its result in the journal.
    pub fn propose(&self, command: u64, timeout: Duration) {
        let journal = self.journal.clone();
        let index = {
            let mut calls = lock(&journal.calls);
            let called = journal.clock.fetch_add(1, Ordering::Relaxed);
            calls.push(Call { node: self.id, command, called, ended: None });
            calls.len() - 1
        };
        self.cluster.propose(command.to_le_bytes().to_vec(), timeout, move |decision| {
            let result = decision.and_then(|outcome| match outcome {
                Outcome::Value(bytes) => Ok(bytes.try_into().map_or(0, u64::from_le_bytes)),
                // Rejected: the node was removed before the command was applied.
                _ => Err(ProposeError::NotMember),
            });
            let clock = journal.clock.fetch_add(1, Ordering::Relaxed);
            if let Some(call) = lock(&journal.calls).get_mut(index) {
                call.ended = Some((clock, result));
            }
        });
    }

    /// Stops the endpoint, which breaks the node's reference cycles.
    pub fn stop(&self) {
        self.rpc.stop();
    }
}
