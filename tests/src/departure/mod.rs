//! Simulates how nodes leave and clusters end. It runs the production engines of departure, replication,
//! coherence and membership together, on contributors with and without `state=` and on clients.
//!
//! While programs write, an operator unmounts, drains, forces, kills and restarts nodes, shuts the cluster
//! down, and lets memory and disks fill up. `promises.rs` has the invariants. Checkpoints, the leave lock and
//! the pager's handover loop are stand-ins. Set `SCIFS_VERBOSE` to print what happens.

mod daemon;
mod disk;
mod operator;
mod pages;
mod promises;

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use scifs::coherence::MemberNo;
use scifs::daemon::departure::{self, Engine, Host, Settings};
use scifs::namespace::Command;
use scifs::procedure::poll_once;
use scifs::replication;
use scifs_control::reports::departure::Blocker;
use scios::cluster::{ClusterPhase, Timing, View};
use scios::verbs::Fabric;
use scios::verbs::sim::SimConfig;
use scios::{Nanos, NodeId};

use self::daemon::{Daemon, Life, Process};
use self::pages::{Pages, Shape};
pub use self::promises::BrokenPromise;
use crate::cluster;
use crate::model::host::Op;
use crate::model::jobs::ReplicaStep;
use crate::model::random::Random;
use crate::model::world::Step;
use crate::procedures::Procedure;
use crate::sync_sim::{SimResult, Stats};

const FAILURE_TIMEOUT: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(5);
const PAGE_STEPS_PER_TICK: usize = 12;

/// The operator and the programs are active for this many ticks at a time.
const ACTIVE_TICKS: u64 = 200;
/// Exceeds the time after which a departure repeats a checkpoint or gives up on a failover.
const SETTLING_TICKS: u64 = 900;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    Departure(departure::Mutation),
    Replication(replication::Mutation),
}

/// What all daemons share.
struct Shared {
    random: RefCell<Random>,
    mutation: Option<Mutation>,
    now: Cell<Nanos>,
    /// The latest process on each machine.
    engines: RefCell<Vec<Rc<Engine<Daemon>>>>,
    /// The newest view of any node.
    view: RefCell<Arc<View>>,
    pages: RefCell<Pages>,
    leave_lock: Cell<Option<NodeId>>,
    is_memory_short: Cell<bool>,
    /// The node that has crashed or been forced out.
    victim: Cell<Option<NodeId>>,
    /// A node has been blocked after it had asked for its removal.
    has_stale_removal: Cell<bool>,
    /// Counts the changes that programs have made to pages and names.
    changes: Cell<u64>,
    /// Set once a node with `state=` has started.
    newest_image: Cell<Option<u64>>,
    broken: RefCell<Option<BrokenPromise>>,
    stats: RefCell<Stats>,
    is_verbose: bool,
}

impl Shared {
    fn engine(&self, id: NodeId) -> Option<Rc<Engine<Daemon>>> {
        self.engines.borrow().iter().find(|engine| engine.host().id == id).cloned()
    }

    fn any(&self, condition: impl Fn(&Daemon) -> bool) -> bool {
        self.engines.borrow().iter().any(|engine| condition(engine.host()))
    }

    fn chance(&self, percent: u64) -> bool {
        self.random.borrow_mut().percent(percent)
    }

    fn count(&self, event: &'static str) {
        self.stats.borrow_mut().add(event, 1);
    }

    fn trace(&self, text: fmt::Arguments<'_>) {
        if self.is_verbose {
            eprintln!("[{}] {text}", self.now.get());
        }
    }
}

struct Sim {
    shared: Rc<Shared>,
    shape: Shape,
    membership: cluster::World,
    procedures: Vec<(Daemon, Procedure)>,
    ticks: u64,
    /// The nodes handle the removal of their replicas once in this many ticks.
    event_ticks: u64,
    /// The chance that a contributor starts with `state=`.
    state_percent: u64,
    /// Multiplies the chance that a program acts.
    load: u64,
    /// One node may crash or be forced out.
    has_victim: bool,
    /// When the cluster has ended. The pages no longer matter then.
    ended_at: Option<Nanos>,
}

/// Simulates one seed, optionally with an injected bug.
pub fn run(seed: u64, mutation: Option<Mutation>) -> SimResult<Stats> {
    let mut sim = Sim::new(seed, mutation)?;
    for node in 0..sim.membership.nodes.len() {
        sim.start(node, sim.state_percent);
    }
    sim.run_actively()?;
    sim.settle()?;
    sim.run_actively()?;
    sim.make_room();
    sim.finish()
}

/// Works like [`run`] for an order that a random operator rarely chooses. The only node with `state=` leaves
/// while programs are busy, and then all others are unmounted at once, sometimes just as a drain begins.
pub fn run_state_node_first(seed: u64, mutation: Option<Mutation>) -> SimResult<Stats> {
    let mut sim = Sim::new(seed, mutation)?;
    sim.load = 10;
    let state_node = sim.shape.contributors - 1;
    for node in 0..sim.membership.nodes.len() {
        sim.start(node, if node == state_node { 100 } else { 0 });
    }
    for tick in 0..ACTIVE_TICKS / 2 {
        if tick > ACTIVE_TICKS / 10 {
            sim.shared.engines.borrow()[state_node].host().request_stop();
        }
        sim.tick(true)?;
    }
    if sim.shared.chance(50) {
        sim.shared.engines.borrow()[0].start_drain();
    }
    sim.unmount_all();
    sim.finish()
}

fn found_cluster(seed: u64, shape: Shape) -> SimResult<cluster::World> {
    let config = SimConfig { delay_max_us: 3_000, tick_ms: 10, ..SimConfig::default() };
    let setup = cluster::Setup {
        timing: Timing::new(FAILURE_TIMEOUT),
        timeout: FAILURE_TIMEOUT * 3,
        ..cluster::Setup::default()
    };
    let mut world = cluster::World::new(seed, config, setup);
    // The simulation of membership checks these.
    world.invariants.clear();
    for node in 0..shape.contributors + shape.clients {
        world.setup.starts_clients = node >= shape.contributors;
        world.add();
        let has_joined = world.run(FAILURE_TIMEOUT * 10, cluster::World::is_converged);
        if !has_joined.map_err(|failure| failure.to_string())? {
            return Err(format!("node {node} has not joined").into());
        }
    }
    Ok(world)
}

impl Sim {
    fn new(seed: u64, mutation: Option<Mutation>) -> SimResult<Self> {
        let mut random = Random::new(seed);
        let shape = Shape {
            contributors: random.between(2, 5) as usize,
            clients: *random.pick(&[0, 0, 1, 2]),
            replicas: *random.pick(&[1, 2, 2, 3]),
            pages: *random.pick(&[0, 1, 2, 2]),
        };
        let membership = found_cluster(seed, shape)?;
        let view = membership.nodes[0].cluster.view();
        let replication_bug = match mutation {
            Some(Mutation::Replication(mutation)) => Some(mutation),
            _ => None,
        };
        let event_ticks = *random.pick(&[1, 400]);
        let state_percent = *random.pick(&[0, 30, 60]);
        let has_victim = random.percent(30);
        let shared = Rc::new(Shared {
            random: RefCell::new(random),
            mutation,
            now: Cell::new(membership.net.now()),
            engines: RefCell::default(),
            pages: RefCell::new(Pages::new(shape, view.departures, replication_bug)?),
            view: RefCell::new(view),
            leave_lock: Cell::new(None),
            is_memory_short: Cell::new(false),
            victim: Cell::new(None),
            has_stale_removal: Cell::new(false),
            changes: Cell::new(0),
            newest_image: Cell::new(None),
            broken: RefCell::new(None),
            stats: RefCell::default(),
            is_verbose: std::env::var_os("SCIFS_VERBOSE").is_some(),
        });
        shared.trace(format_args!("{shape:?}"));
        let procedures = Vec::new();
        Ok(Self {
            shared,
            shape,
            membership,
            procedures,
            ticks: 0,
            event_ticks,
            state_percent,
            has_victim,
            ended_at: None,
            load: 1,
        })
    }

    /// Starts the daemon for a machine's new membership engine.
    fn start(&mut self, node: usize, state_percent: u64) {
        let machine = &self.membership.nodes[node];
        let is_client = node >= self.shape.contributors;
        let has_state = !is_client && self.shared.chance(state_percent);
        self.shared.trace(format_args!("node {node} starts as {}, with state=: {has_state}", machine.name));
        let daemon = Daemon {
            shared: Rc::clone(&self.shared),
            node,
            id: machine.id,
            address: machine.fabric.address(),
            is_client,
            cluster: Arc::clone(&machine.cluster),
            process: Rc::new(Process { disk: has_state.then(RefCell::default), ..Process::default() }),
        };
        let settings = Settings { name: machine.name.clone(), is_client, failure_timeout: FAILURE_TIMEOUT };
        let engine = Rc::new(Engine::new(daemon, settings));
        self.spawn(engine.host(), operator::stop_when_asked(Rc::clone(&engine)));
        let mut engines = self.shared.engines.borrow_mut();
        match engines.get_mut(node) {
            Some(previous) => *previous = engine,
            None => engines.push(engine),
        }
    }

    fn spawn(&mut self, daemon: &Daemon, procedure: impl Future<Output = ()> + 'static) {
        self.procedures.push((daemon.clone(), Box::pin(procedure)));
    }

    fn run_actively(&mut self) -> SimResult {
        let percent = self.shared.random.borrow_mut().between(1, 7);
        for _ in 0..ACTIVE_TICKS {
            if self.ended_at.is_none() && self.shared.chance(percent) {
                self.operate();
            }
            self.tick(true)?;
        }
        Ok(())
    }

    fn settle(&mut self) -> SimResult {
        for _ in 0..SETTLING_TICKS {
            // Each running daemon has its main procedure.
            let mounted = self
                .shared
                .engines
                .borrow()
                .iter()
                .filter(|engine| engine.host().life() == Life::Mounted)
                .count();
            if self.procedures.len() == mounted {
                break;
            }
            self.tick(false)?;
        }
        Ok(())
    }

    fn finish(&mut self) -> SimResult<Stats> {
        self.settle()?;
        // The members of an ended cluster must all exit, which `check_progress` enforces.
        while self.ended_at.is_some()
            && self.shared.must_make_progress()
            && self.shared.any(|daemon| daemon.life() == Life::Leaving)
        {
            self.tick(false)?;
        }
        self.check_departures(true);
        self.check()?;
        if self.shared.is_healthy() && self.ended_at.is_none() {
            self.shared.pages.borrow().check_settled()?;
        }
        Ok(self.shared.stats.take())
    }

    fn tick(&mut self, programs_run: bool) -> SimResult {
        self.ticks += 1;
        self.membership.net.run_for(TICK);
        self.shared.now.set(self.membership.net.now());
        self.follow_views();
        let engines = self.shared.engines.borrow().clone();
        for engine in engines.iter().filter(|engine| engine.host().is_running()) {
            self.tick_daemon(engine.host(), programs_run);
        }
        for (daemon, mut procedure) in std::mem::take(&mut self.procedures) {
            if daemon.is_running() && poll_once(&mut procedure).is_pending() {
                self.procedures.push((daemon, procedure));
            } else if !daemon.is_running() && self.membership.nodes[daemon.node].id == daemon.id {
                self.membership.nodes[daemon.node].stop();
            }
            // A single voter commits at once.
            self.follow_views();
        }
        if self.ended_at.is_none() {
            self.move_pages(programs_run);
        }
        self.check_departures(false);
        self.check()
    }

    fn check(&self) -> SimResult {
        self.shared.pages.borrow().check()?;
        self.shared.broken.take().map_or(Ok(()), |broken| Err(broken.into()))
    }

    fn tick_daemon(&mut self, daemon: &Daemon, programs_run: bool) {
        let shared = &daemon.shared;
        if daemon.life() == Life::Starting {
            mount_once_joined(daemon);
            return;
        }
        if let Some(disk) = &daemon.process.disk {
            disk.borrow_mut().on_tick(shared.now.get(), shared.changes.get());
            shared.newest_image.set(shared.newest_image.get().max(Some(disk.borrow().image())));
        }
        if programs_run && daemon.life() == Life::Mounted && shared.chance(2 * self.load) {
            // A program creates a name, and syncs the file.
            shared.changes.set(shared.changes.get() + 1);
            if self.shape.replicas > 1 && !daemon.process.is_syncing.replace(true) {
                self.spawn(daemon, operator::sync(daemon.clone()));
            }
        }
    }

    fn follow_views(&mut self) {
        let views = std::mem::take(&mut *self.membership.journal.views.lock().expect("no node has panicked"));
        for (id, view) in views {
            if let Some(engine) = self.shared.engine(id) {
                engine.host().process.expulsions.borrow_mut().on_view(self.shared.now.get(), &view);
            }
            if view.epoch > self.shared.view.borrow().epoch {
                let previous = self.shared.view.replace(Arc::clone(&view));
                if self.ended_at.is_none() {
                    self.on_view(&previous, &view);
                }
            }
        }
    }

    fn on_view(&mut self, previous: &View, view: &View) {
        let shared = &self.shared;
        if view.phase == ClusterPhase::Ended {
            shared.count(if shared.newest_image.get().is_some() { "saved ends" } else { "unsaved ends" });
            shared.check_end();
        }
        if view.phase == ClusterPhase::Ended || view.contributors().next().is_none() {
            self.ended_at = Some(shared.now.get());
            return;
        }
        let mut epochs = view.departures - previous.departures;
        for engine in shared.engines.borrow().iter() {
            let daemon = engine.host();
            let node = daemon.node;
            let step = match (previous.member(daemon.id), view.member(daemon.id)) {
                (Some(member), None) if view.handed_over == Some(member.number) => {
                    shared.count(if daemon.is_client { "client handovers" } else { "handovers" });
                    epochs -= 1;
                    Step::Depart { node }
                }
                (Some(_), None) => {
                    shared.check_abrupt_removal(daemon);
                    epochs -= 1;
                    Step::Crash { node }
                }
                (None, Some(_)) => {
                    shared.count("joins");
                    Step::Restart { node }
                }
                (Some(_), Some(member)) if member.leaving => {
                    shared.pages.borrow_mut().replication().on_removal_requested(MemberNo(node as u32));
                    continue;
                }
                _ => continue,
            };
            shared.trace(format_args!("{step:?}"));
            shared.pages.borrow_mut().apply(step);
        }
        for _ in 0..epochs {
            shared.pages.borrow_mut().apply(Step::BumpEpoch);
        }
    }

    /// Takes random steps of coherence and replication on the running nodes.
    fn move_pages(&self, programs_run: bool) {
        let shared = &self.shared;
        let mut pages = shared.pages.borrow_mut();
        pages.replication().clock = Some(shared.now.get());
        let life = |node: usize| shared.engines.borrow()[node].host().life();
        let is_due = |step: &Step| match *step {
            Step::Begin { node, .. } => {
                programs_run && life(node) == Life::Mounted && shared.chance(self.load)
            }
            Step::Replicate { step: ReplicaStep::Flush, .. } if !shared.chance(2) => false,
            Step::Replicate { step: ReplicaStep::Unkeep, .. }
                if !self.ticks.is_multiple_of(self.event_ticks) =>
            {
                false
            }
            Step::Deliver { to, .. } => life(to.0 as usize) != Life::Exited,
            Step::Replicate { node, .. } | Step::Timer { node, .. } | Step::View { node } => {
                life(node) != Life::Exited
            }
            _ => false,
        };
        let mut have_handled_events = Vec::new();
        for _ in 0..PAGE_STEPS_PER_TICK {
            let mut steps = pages.steps();
            steps.retain(|step| is_due(step) && !have_handled_events.contains(step));
            if steps.is_empty() {
                return;
            }
            let step = *shared.random.borrow_mut().pick(&steps);
            shared.trace(format_args!("  {step:?}"));
            match step {
                Step::Begin { op: Op::Write(_), .. } => shared.changes.set(shared.changes.get() + 1),
                Step::Replicate { step: ReplicaStep::Unkeep, .. } => have_handled_events.push(step),
                _ => {}
            }
            pages.apply(step);
        }
    }

    fn check_departures(&self, has_settled: bool) {
        for engine in
            self.shared.engines.borrow().iter().filter(|engine| engine.host().life() == Life::Leaving)
        {
            self.shared.check_progress(engine.host(), self.ended_at);
            let Some(blocker) = engine.progress().and_then(|progress| progress.blocker) else { continue };
            match blocker {
                Blocker::StateLeft => self.shared.count("ticks without state="),
                Blocker::Checkpoint { .. } => self.shared.count("ticks with a full disk"),
                Blocker::NoMemory { .. } => self.shared.count("ticks without memory"),
                Blocker::OnlyClients { .. } => self.shared.count("ticks with only clients"),
                _ => {}
            }
            self.shared.check_blocker(engine.host(), blocker, has_settled);
        }
    }
}

/// Mounts a node once it is a member, and the others know whether it has `state=`.
fn mount_once_joined(daemon: &Daemon) {
    let view = daemon.cluster.view();
    let Some(me) = view.member(daemon.id) else { return };
    let has_state = daemon.process.disk.is_some();
    if me.is_persistent != has_state {
        daemon.cluster.describe(me.memory, has_state);
    } else if daemon.cluster.has_lease() {
        if has_state {
            let report = Command::ReportCheckpoint { node: me.name.clone(), error: None };
            daemon.shared.pages.borrow_mut().commit(daemon.node, &report);
        }
        daemon.process.life.set(Life::Mounted);
    }
}

impl Drop for Sim {
    fn drop(&mut self) {
        // The daemons refer back to the shared state.
        self.shared.engines.take();
    }
}
