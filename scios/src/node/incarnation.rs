//! One incarnation of a node: a fabric, an RPC endpoint and a cluster membership with a common lifetime.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use parking_lot::{Condvar, Mutex};

use super::config::NodeConfig;
use super::hooks::{AnyCluster, IncarnationContext, MembershipHooks};
use super::ping::Pinger;
use super::{NodeError, SupervisorEvent, address};
use crate::Nanos;
use crate::NodeId;
use crate::cluster::{
    Cluster, ClusterNode, Config, Discovery, Member, Standing, Termination, Timing, View, Watcher,
};
use crate::memory::Memory;
use crate::metrics::{Gauge, Registry};
use crate::rpc::relay::{Contact, RelayedFabric};
use crate::rpc::{Listener, Rpc};
use crate::verbs::Fabric;

/// How often a starting node says what it is waiting for. Most joins take less than this.
const WAITING_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Everything that belongs to one [`NodeId`]. A node that rejoins the cluster gets a new incarnation.
pub struct Incarnation {
    number: u64,
    started: Instant,
    rpc: Arc<Rpc>,
    cluster: Arc<AnyCluster>,
    observer: Arc<Observer>,
    pinger: Arc<Pinger>,
}

/// Resources shared by all incarnations of a node.
pub(super) struct Resources {
    pub(super) memory: Arc<Memory>,
    pub(super) registry: Arc<Registry>,
    pub(super) hooks: Arc<dyn MembershipHooks>,
}

impl fmt::Debug for Resources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resources").field("memory", &self.memory).finish_non_exhaustive()
    }
}

impl Incarnation {
    /// Opens the fabric and starts joining. Use `wait_until_member` to get the result. `rejoin` replaces the
    /// configured search for a cluster.
    pub(super) fn launch(
        config: &NodeConfig,
        resources: &Resources,
        number: u64,
        rejoin: Option<Discovery>,
        to_supervisor: Sender<SupervisorEvent>,
    ) -> Result<Arc<Self>, NodeError> {
        let Resources { memory, registry, hooks } = resources;
        let id = NodeId::random().map_err(NodeError::Random)?;
        let fabric = RelayedFabric::new(config.open_fabric(id, registry, hooks.guests())?, registry);
        id.set_name(&config.name);
        if let Some(failpoint) = crate::failpoint::Directory::get() {
            failpoint.register(&config.name, id, config.failure_timeout);
        }
        let rpc = Rpc::with_metrics(Arc::new(fabric.clone()), registry);
        let observer = Observer::new(number, fabric.clone(), to_supervisor, resources);
        let timing = Timing::new(config.failure_timeout);
        let address = address::identify(&fabric.address(), true);
        let membership = Config {
            memory: memory.target_bytes(),
            lanes: rpc.lanes().len() as u8,
            is_client: config.is_client,
            discovery: rejoin.unwrap_or_else(|| config.discovery(&address)),
            address,
            voters_max: config.voters_max,
            join_timeout: timing.failure * 5,
            leave_timeout: timing.failure * 3,
            timing,
            ..Config::new(id, &config.name, &fabric.address())
        };
        let watcher = Arc::clone(&observer) as Arc<dyn Watcher>;
        let is_client = config.is_client;
        let machine =
            hooks.on_start(&IncarnationContext { number, id, is_client, rpc: &rpc, memory, registry });
        let cluster = ClusterNode::new(&rpc, membership, machine, watcher);
        hooks.on_cluster(number, &cluster);
        rpc.listen(Arc::new(Announcer {
            cluster: Arc::clone(&cluster),
            id,
            is_persistent: config.is_persistent,
            memory: Arc::clone(memory),
            due: Mutex::default(),
        }));
        let incarnation = Self::start(&rpc, &cluster, number, observer);
        // Without a stop, reference cycles would keep the port bound and block the next incarnation.
        incarnation.inspect_err(|_| rpc.stop())
    }

    fn start(
        rpc: &Arc<Rpc>,
        cluster: &Arc<AnyCluster>,
        number: u64,
        observer: Arc<Observer>,
    ) -> Result<Arc<Self>, NodeError> {
        let pinger = Pinger::serve(rpc)?;
        rpc.start()?;
        cluster.start(NodeId::random().map_err(NodeError::Random)?.get());
        let rpc = Arc::clone(rpc);
        let cluster = Arc::clone(cluster);
        Ok(Arc::new(Self { number, started: Instant::now(), rpc, cluster, observer, pinger }))
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    pub(super) fn age(&self) -> Duration {
        self.started.elapsed()
    }

    pub fn id(&self) -> NodeId {
        self.fabric().id()
    }

    pub fn address(&self) -> String {
        self.fabric().address()
    }

    pub fn rpc(&self) -> &Arc<Rpc> {
        &self.rpc
    }

    pub fn fabric(&self) -> &Arc<dyn Fabric> {
        self.rpc.fabric()
    }

    pub fn cluster(&self) -> &Arc<AnyCluster> {
        &self.cluster
    }

    pub fn pinger(&self) -> &Arc<Pinger> {
        &self.pinger
    }

    /// Returns why the node was expelled, if it was.
    pub(super) fn expulsion(&self) -> Option<String> {
        match &self.observer.state.lock().ended {
            Some(Termination::Expelled { why }) => Some(why.clone()),
            _ => None,
        }
    }

    pub(super) fn is_joining(&self) -> bool {
        let state = self.observer.state.lock();
        state.ended.is_none() && state.standing != Standing::Serving
    }

    /// Says what the node is waiting for, if it has not been admitted yet.
    pub(super) fn waiting_for(&self) -> Option<String> {
        self.cluster.with(Cluster::waiting_for)
    }

    /// Blocks until the node holds a lease or joining has failed, and meanwhile tells the hooks why.
    pub(super) fn wait_until_member(&self) -> Result<(), NodeError> {
        let is_done = |state: &State| state.ended.is_some() || state.standing == Standing::Serving;
        while !self.observer.wait_for(WAITING_REPORT_INTERVAL, is_done) {
            if let Some(reason) = self.waiting_for() {
                self.observer.hooks.on_waiting(&reason);
            }
        }
        match self.observer.wait(is_done) {
            None => Ok(()),
            Some(Termination::JoinFailed(error)) => Err(error.into()),
            Some(Termination::Left { .. }) => Err(NodeError::Ended("it left".into())),
            Some(Termination::Expelled { why }) => Err(NodeError::Ended(why)),
        }
    }

    /// Leaves the cluster. Returns whether the cluster confirmed the removal.
    pub(super) fn leave_and_wait(&self) -> bool {
        self.cluster.leave(None);
        matches!(self.observer.wait(|state| state.ended.is_some()), Some(Termination::Left { orderly: true }))
    }

    pub(super) fn end(&self) {
        self.rpc.stop();
    }
}

impl fmt::Debug for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Incarnation")
            .field("Incarnation", &self.number)
            .field("id", &self.id())
            .finish_non_exhaustive()
    }
}

/// Forwards membership events to the fabric, the hooks, the metrics, the supervisor and any waiting thread.
struct Observer {
    number: u64,
    fabric: RelayedFabric,
    hooks: Arc<dyn MembershipHooks>,
    to_supervisor: Sender<SupervisorEvent>,
    state: Mutex<State>,
    changed: Condvar,
    view: Mutex<Option<Arc<View>>>,
    members: Gauge,
    epoch: Gauge,
}

#[derive(Debug)]
struct State {
    standing: Standing,
    ended: Option<Termination>,
}

impl Observer {
    fn new(
        number: u64,
        fabric: RelayedFabric,
        to_supervisor: Sender<SupervisorEvent>,
        resources: &Resources,
    ) -> Arc<Self> {
        let registry = &resources.registry;
        Arc::new(Self {
            number,
            fabric,
            hooks: Arc::clone(&resources.hooks),
            to_supervisor,
            state: Mutex::new(State { standing: Standing::Joining, ended: None }),
            changed: Condvar::new(),
            view: Mutex::default(),
            members: registry.gauge("scifs_members_count", "Number of members in this node's view", &[]),
            epoch: registry.gauge("scifs_view_count", "Epoch of this node's view", &[]),
        })
    }

    /// Blocks until `done` holds. The cluster's own timeouts must guarantee that it eventually does.
    fn wait(&self, done: impl Fn(&State) -> bool) -> Option<Termination> {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| !done(state));
        state.ended.clone()
    }

    /// Returns whether `done` holds within `timeout`.
    fn wait_for(&self, timeout: Duration, done: impl Fn(&State) -> bool) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| !done(state), timeout);
        done(&state)
    }
}

impl Watcher for Observer {
    fn on_view(&self, view: &Arc<View>) {
        let previous = self.view.lock().replace(Arc::clone(view));
        log_changes(previous.as_deref(), view);
        let contact =
            |member: &Member| Contact { address: member.address.clone(), is_client: member.is_client };
        self.fabric.set_members(view.members().map(|member| (member.id, contact(member))).collect());
        self.members.set(view.len() as i64);
        self.epoch.set(view.epoch.0 as i64);
        let names: Vec<_> = view.members().map(|member| member.name.as_str()).collect();
        tracing::info!(epoch = view.epoch.0, members = names.join(" "), "view changed");
        self.hooks.on_view(self.number, view);
    }

    fn on_standing(&self, standing: Standing) {
        tracing::info!(?standing, "membership state changed");
        // Run the hook before waking waiters, so that the upper layers are ready when `Node::start` returns.
        self.hooks.on_standing(self.number, standing);
        self.state.lock().standing = standing;
        self.changed.notify_all();
    }

    fn on_ended(&self, end: &Termination) {
        self.hooks.on_ended(self.number, end);
        self.state.lock().ended = Some(end.clone());
        self.changed.notify_all();
        // There is no supervisor during startup and shutdown; the caller then waits on `state` instead.
        let _ =
            self.to_supervisor.send(SupervisorEvent::Ended { incarnation: self.number, reason: end.clone() });
    }
}

/// Registers the names of new members, and logs each departure with its cause.
fn log_changes(previous: Option<&View>, view: &View) {
    for member in view.members().filter(|member| previous.is_none_or(|old| !old.contains(member.id))) {
        member.id.set_name(&member.name);
    }
    for member in previous.into_iter().flat_map(View::members).filter(|member| !view.contains(member.id)) {
        let name = &member.name;
        let address = &member.address;
        if member.leaving {
            tracing::info!(%address, "{name} left the cluster");
        } else {
            tracing::warn!(%address, "{name} was expelled: it was unreachable for the failure timeout");
        }
    }
}

/// Periodically reports this node's free memory and load to the cluster.
struct Announcer {
    cluster: Arc<AnyCluster>,
    id: NodeId,
    is_persistent: bool,
    memory: Arc<Memory>,
    due: Mutex<Nanos>,
}

const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(500);

impl Listener for Announcer {
    fn tick(&self, now: Nanos) {
        {
            let mut due = self.due.lock();
            if now < *due {
                return;
            }
            *due = now + ANNOUNCE_INTERVAL;
        }
        self.cluster.announce(self.memory.available_bytes(), load_per_mille(), self.memory.spill_status());
        let memory = self.memory.target_bytes();
        let view = self.cluster.view();
        if view
            .member(self.id)
            .is_some_and(|me| (me.memory, me.is_persistent) != (memory, self.is_persistent))
        {
            self.cluster.describe(memory, self.is_persistent);
        }
    }
}

/// Returns the one-minute load average per CPU, in thousandths.
fn load_per_mille() -> u32 {
    let load = rustix::system::sysinfo().loads[0];
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get) as u64;
    // sysinfo(2) reports loads in fixed point with 16 fractional bits.
    u32::try_from(load * 1000 / 65_536 / cpus).unwrap_or(u32::MAX)
}
