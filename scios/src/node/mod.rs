//! A running node: its fabric, RPC endpoint, memory and cluster membership.
//!
//! A [`Node`] can outlive its membership. If the cluster expels it, a supervisor thread tears down the
//! current [`Incarnation`] and rejoins at the same address with a new [`NodeId`](crate::NodeId).

mod address;
mod config;
mod hooks;
mod incarnation;
mod ping;
mod status;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use parking_lot::{Mutex, RwLock};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use thiserror::Error;

pub use config::{FabricKind, FoundingConfig, NodeConfig};
pub use hooks::{AnyCluster, IncarnationContext, MembershipHooks, NoHooks};
pub use incarnation::Incarnation;
pub use ping::{Bandwidth, RoundTrips};
pub use status::{MemberStatus, NodeStatus};

use incarnation::Resources;

use crate::cluster::{Address, Cluster, Discovery, JoinError, Termination};
use crate::limits::{DESCRIPTORS_MAX, FLAP_BACKOFF_MAX_MS, FLAP_TIMEOUTS, REJOIN_PAUSE_MAX_MS, TICK_MS};
use crate::memory::{MachineMemory, Memory, MemoryError};
use crate::metrics::Registry;
use crate::verbs::FabricError;

#[derive(Debug, Error)]
pub enum NodeError {
    #[error(transparent)]
    Fabric(#[from] FabricError),
    #[error(transparent)]
    Memory(#[from] MemoryError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error("a node name must have 1 to {max} bytes, but {name:?} has {}; choose another name=", name.len())]
    Name { name: String, max: usize },
    #[error("the node name {0:?} contains control characters; choose another name=")]
    NameControlCharacters(String),
    #[error("getrandom failed: {0}")]
    Random(std::io::Error),
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
    #[error("the membership ended before this node finished joining: {0}")]
    Ended(String),
    #[error("a node with role=client cannot vote, so it cannot recover the cluster; run this on a member")]
    RecoveryOnClient,
}

/// A running node. To its peers, dropping it looks like a crash; use [`Node::leave`] for a graceful exit.
#[derive(Debug)]
pub struct Node {
    shared: Arc<Shared>,
    supervisor: Mutex<Option<JoinHandle<()>>>,
}

/// State shared between the `Node` handle and the supervisor thread.
#[derive(Debug)]
struct Shared {
    config: NodeConfig,
    resources: Resources,
    incarnation: RwLock<Arc<Incarnation>>,
    to_supervisor: Sender<SupervisorEvent>,
    /// The end of the latest wait before a rejoin.
    backoff_end: Mutex<Instant>,
}

/// A message to the supervisor. The incarnation number identifies stale events.
#[derive(Debug)]
enum SupervisorEvent {
    Ended { incarnation: u64, reason: Termination },
    Stop,
}

impl Node {
    /// Starts a node and blocks until it has joined or bootstrapped a cluster.
    pub fn start(config: NodeConfig, hooks: Arc<dyn MembershipHooks>) -> Result<Self, NodeError> {
        config.check()?;
        raise_descriptor_limit();
        let memory = Memory::growable(config.memory_bytes, MachineMemory::read()?.total_bytes)?;
        memory.follow_host()?;
        if let Err(reason) = crate::memory::check_huge_folios() {
            tracing::info!("frames are allocated one by one, which slows down bulk transfers: {reason}");
        }
        let registry = Registry::new();
        memory.register_metrics(&registry);
        crate::priority::register_metrics(&registry);
        // An incarnation sends only its end, and the next one starts after that has been received.
        let (to_supervisor, events) = unbounded();
        let resources = Resources { memory, registry, hooks };
        let incarnation = Incarnation::launch(&config, &resources, 0, None, to_supervisor.clone())?;
        if let Err(error) = incarnation.wait_until_member() {
            incarnation.end();
            return Err(error);
        }
        let config = NodeConfig { listen: Some(incarnation.address()), ..config };
        let shared = Arc::new(Shared {
            config,
            resources,
            incarnation: RwLock::new(incarnation),
            to_supervisor,
            backoff_end: Mutex::new(Instant::now()),
        });
        let supervisor = spawn_supervisor(&shared, events)?;
        Ok(Self { shared, supervisor: Mutex::new(Some(supervisor)) })
    }

    /// Returns the current incarnation, which changes whenever the node rejoins.
    pub fn incarnation(&self) -> Arc<Incarnation> {
        Arc::clone(&self.shared.incarnation.read())
    }

    pub fn memory(&self) -> &Arc<Memory> {
        &self.shared.resources.memory
    }

    pub fn registry(&self) -> &Arc<Registry> {
        &self.shared.resources.registry
    }

    pub fn config(&self) -> &NodeConfig {
        &self.shared.config
    }

    /// Starts re-forming a cluster that has lost its quorum, or a dry run unless `force` is set.
    /// [`NodeStatus::recovery`] reports the progress.
    pub fn recover(&self, force: bool) -> Result<(), NodeError> {
        if self.config().is_client {
            return Err(NodeError::RecoveryOnClient);
        }
        let cluster = crate::NodeId::random().map_err(NodeError::Random)?.get();
        self.incarnation().cluster().recover(force.then_some(cluster));
        Ok(())
    }

    /// Removes the member that listens on an address without waiting for the failure timeout. Its process must
    /// have exited. This has no effect unless this node is the leader.
    pub fn declare_dead(&self, address: &str) {
        let incarnation = self.incarnation();
        let cluster = incarnation.cluster();
        for member in cluster.view().members().filter(|member| member.address == address) {
            cluster.declare_dead(member.id);
        }
    }

    pub fn status(&self) -> NodeStatus {
        let backoff = self.shared.backoff_end.lock().saturating_duration_since(Instant::now());
        status::collect(&self.shared.config, &self.incarnation(), &self.shared.resources.memory, backoff)
    }

    /// Measures how fast the member called `name` can send to this node, which takes about a second.
    pub fn bandwidth(&self, name: &str) -> Bandwidth {
        let incarnation = self.incarnation();
        match incarnation.cluster().view().members().find(|member| member.name == name) {
            Some(member) => incarnation.pinger().bandwidth(incarnation.rpc(), member),
            None => Bandwidth {
                member: name.into(),
                error: Some("it is no longer a member".into()),
                ..Bandwidth::default()
            },
        }
    }

    /// Leaves the cluster gracefully and stops. Returns false if the removal was not confirmed in time.
    ///
    /// A node with data must first report its handover with [`AnyCluster::leave`] and wait for its removal.
    pub fn leave(&self) -> bool {
        self.leave_and_then(|| {})
    }

    /// Works like [`Self::leave`], but calls `removed` before the node closes its connections.
    pub fn leave_and_then(&self, removed: impl FnOnce()) -> bool {
        let orderly = self.incarnation().leave_and_wait();
        removed();
        self.stop();
        orderly
    }

    fn stop(&self) {
        // On a second call the supervisor has already exited.
        let _ = self.shared.to_supervisor.send(SupervisorEvent::Stop);
        if let Some(supervisor) = self.supervisor.lock().take()
            && supervisor.join().is_err()
        {
            tracing::error!("the supervisor thread panicked");
        }
        self.incarnation().end();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Raises `RLIMIT_NOFILE`. Each mapped segment and connection uses a descriptor, and the default of 1,024
/// exists only for the sake of `select`.
fn raise_descriptor_limit() {
    let limit = getrlimit(Resource::Nofile);
    let all = Rlimit { current: Some(DESCRIPTORS_MAX), maximum: Some(DESCRIPTORS_MAX) };
    // A privileged process can raise the hard limit too.
    if limit.maximum.is_some_and(|maximum| maximum < DESCRIPTORS_MAX)
        && setrlimit(Resource::Nofile, all).is_ok()
    {
        return;
    }
    let wanted = limit.maximum.map_or(DESCRIPTORS_MAX, |maximum| maximum.min(DESCRIPTORS_MAX));
    if limit.current.is_some_and(|current| current < wanted)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit })
    {
        tracing::warn!(%error, "cannot raise the limit on open files (ulimit -n)");
    }
}

fn spawn_supervisor(
    shared: &Arc<Shared>,
    events: Receiver<SupervisorEvent>,
) -> Result<JoinHandle<()>, NodeError> {
    let shared = Arc::clone(shared);
    std::thread::Builder::new()
        .name("supervisor".into())
        .spawn(move || supervise(&shared, &events))
        .map_err(NodeError::Thread)
}

/// Rejoins after each expulsion until the node is stopped. Backs off while incarnations are short-lived.
fn supervise(shared: &Shared, events: &Receiver<SupervisorEvent>) {
    let mut backoff_ms = 0;
    while let Ok(event) = events.recv() {
        match event {
            SupervisorEvent::Stop => return,
            SupervisorEvent::Ended { reason: Termination::Left { .. }, .. } => {}
            SupervisorEvent::Ended { incarnation, reason } => {
                let ended = Arc::clone(&shared.incarnation.read());
                if ended.number() != incarnation {
                    continue;
                }
                tracing::warn!(?reason, "membership ended; rejoining the cluster");
                ended.end();
                if ended.age() >= shared.config.failure_timeout * FLAP_TIMEOUTS {
                    backoff_ms = 0;
                }
                let backoff = Duration::from_millis(backoff_ms);
                *shared.backoff_end.lock() = Instant::now() + backoff;
                if !backoff.is_zero() {
                    tracing::warn!("this node {}", status::describe_rejoin(backoff));
                }
                if !pause(events, backoff_ms) || !rejoin(shared, &ended, events) {
                    return;
                }
                backoff_ms = (backoff_ms * 2).clamp(1_000, FLAP_BACKOFF_MAX_MS);
            }
        }
    }
}

/// Sleeps for `ms`. Returns false if a stop request interrupts the sleep.
fn pause(events: &Receiver<SupervisorEvent>, ms: u64) -> bool {
    let end = Instant::now() + Duration::from_millis(ms);
    // Other events come from failed join attempts and can be ignored.
    while let Ok(event) = events.recv_deadline(end) {
        if let SupervisorEvent::Stop = event {
            return false;
        }
    }
    true
}

/// Retries joining with exponential backoff. Returns false if the node is stopped first.
fn rejoin(shared: &Shared, ended: &Incarnation, events: &Receiver<SupervisorEvent>) -> bool {
    let unresolved = |texts: &[String]| texts.iter().map(|text| Address::new(text)).collect();
    let discovery = Discovery {
        listed: unresolved(&shared.config.join),
        remembered: unresolved(&ended.cluster().with(Cluster::rejoin_addresses)),
        former_cluster: Some(ended.cluster().view().cluster),
        ..Discovery::default()
    };
    let mut pause_ms = REJOIN_PAUSE_MAX_MS / 16;
    for number in ended.number() + 1.. {
        let to_supervisor = shared.to_supervisor.clone();
        let started = Incarnation::launch(
            &shared.config,
            &shared.resources,
            number,
            Some(discovery.clone()),
            to_supervisor,
        );
        while let Ok(incarnation) = &started
            && incarnation.is_joining()
        {
            if !pause(events, TICK_MS) {
                incarnation.cluster().abandon("it is stopping");
                incarnation.end();
                return false;
            }
        }
        match started.and_then(|incarnation| {
            incarnation
                .wait_until_member()
                .map(|()| Arc::clone(&incarnation))
                .inspect_err(|_| incarnation.end())
        }) {
            Ok(incarnation) => {
                *shared.incarnation.write() = incarnation;
                return true;
            }
            Err(error) => tracing::warn!(%error, "failed to rejoin; retrying"),
        }
        if !pause(events, pause_ms) {
            return false;
        }
        pause_ms = (pause_ms * 2).min(REJOIN_PAUSE_MAX_MS);
    }
    false
}
