//! Simulates the cache of names and attributes on three nodes, with the production engine and namespace.
//!
//! `kernel` models the system calls, and `daemon` the code around the engine. Every name and attribute that a
//! call sees must have been true in the log during that call. Without a fault, no call may be slow.
//! Set `SCIFS_VERBOSE` to print what happens.

mod daemon;
mod kernel;

use std::cell::{Cell, Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use scifs::fuse::cache::Mutation;
use scifs::namespace::{Attr, Command, FsError, Namespace, NewInode, Query, QueryResult, RootAttrs, Time};
use scifs::procedure::poll_once;
use scifs_control::files::{Inode, ROOT};
use scios::Nanos;

use self::daemon::Node;
use self::kernel::Program;
use crate::model::jobs::NOW;
use crate::model::random::Random;
use crate::procedures::{Procedure, pass};
use crate::sync_sim::{SimResult, Stats};

const NODES: u32 = 3;
const DIRECTORIES: [Inode; 2] = [ROOT, ROOT + 1];
const ROUNDS: usize = 6;
const RUN_TIME_MAX: Nanos = Nanos::from_millis(1_800_000);

/// What all nodes share.
struct World {
    random: RefCell<Random>,
    has_faults: bool,
    failure_timeout: Duration,
    now: Cell<Nanos>,
    /// The suspended procedures, by the time at which they continue.
    procedures: RefCell<BTreeMap<Nanos, Vec<Procedure>>>,
    /// When the procedure that has just suspended itself wants to continue.
    wake_at: Cell<Nanos>,
    /// The namespace after each entry. It is deterministic, so a replica is just an index into this list.
    log: RefCell<Vec<Namespace>>,
    members: RefCell<BTreeSet<u32>>,
    last_id: Cell<u32>,
    /// The programs and outages that have yet to end.
    activities: Cell<usize>,
    nodes: RefCell<Vec<Rc<Node>>>,
    verdict: RefCell<Option<Result<(), String>>>,
    stats: RefCell<Stats>,
    is_verbose: bool,
}

/// Simulates one seed, optionally with an injected bug. Every third seed is free of faults.
pub fn run(seed: u64, mutation: Option<Mutation>) -> SimResult<Stats> {
    let world = Rc::new(World::new(seed));
    world.nodes.replace((0..NODES).map(|_| Node::start(&world, mutation)).collect());
    world.spawn(run_rounds(Rc::clone(&world)));
    while world.verdict.borrow().is_none() && world.now() < RUN_TIME_MAX {
        let (now, due) = world.procedures.borrow_mut().pop_first().expect("the nodes keep sweeping");
        world.now.set(now);
        for mut procedure in due {
            if poll_once(&mut procedure).is_pending() {
                world.procedures.borrow_mut().entry(world.wake_at.get()).or_default().push(procedure);
            }
        }
    }
    // Both refer to the world, which would otherwise never be freed.
    world.procedures.take();
    world.nodes.take();
    world.verdict.take().ok_or("a call or a rejoin never finishes")??;
    Ok(world.stats.take())
}

/// Alternates between quiet phases, in which the caches fill, and bursts of changes.
async fn run_rounds(world: Rc<World>) {
    let nodes = world.nodes.borrow().clone();
    for _ in 0..ROUNDS {
        // A node that sits out the quiet phase takes its leases in the middle of the burst.
        for node in nodes.iter().filter(|_| world.percent(75)) {
            Program { calls: 50, pause_max: millis(120), is_changing: false }.start(node);
        }
        world.sleep(millis(2000) + world.up_to(millis(500))).await;
        if world.has_faults && world.percent(40) {
            world.start_activity(world.pick(&nodes).suffer_outage());
        }
        for node in &nodes {
            Program { calls: 20, pause_max: millis(4), is_changing: false }.start(node);
            Program { calls: 20, pause_max: millis(world.pick(&[10, 300])), is_changing: false }.start(node);
            for _ in 0..world.pick(&[0, 1, 2]) {
                let pause_max = millis(world.pick(&[5, 5, 100]));
                Program { calls: world.pick(&[1, 2, 4]), pause_max, is_changing: true }.start(node);
            }
        }
        world.until(|| world.activities.get() == 0).await;
    }
    world.sleep(Duration::from_secs(15)).await;
    if nodes.iter().any(|node| node.has_leases()) {
        world.fail("an idle node still has leases".into());
    }
    world.verdict.borrow_mut().get_or_insert(Ok(()));
}

impl World {
    fn new(seed: u64) -> Self {
        let empty = Namespace::new(&RootAttrs { uid: 0, gid: 0, mode: 0o755, now: NOW });
        let mut namespace = empty.clone();
        let mkdir = create(&subdirectory(), NewInode::Directory, NOW);
        namespace.apply(1, &mkdir).result.expect("the directory can be created");
        Self {
            random: Random::new(seed).into(),
            has_faults: !seed.is_multiple_of(3),
            // Only with a short failure timeout does the membership lease limit the kernel's timeouts.
            failure_timeout: Duration::from_secs(if seed % 3 == 1 { 2 } else { 10 }),
            now: Cell::default(),
            procedures: RefCell::default(),
            wake_at: Cell::default(),
            log: vec![empty, namespace].into(),
            members: RefCell::default(),
            last_id: Cell::default(),
            activities: Cell::default(),
            nodes: RefCell::default(),
            verdict: RefCell::default(),
            stats: RefCell::default(),
            is_verbose: std::env::var_os("SCIFS_VERBOSE").is_some(),
        }
    }

    fn now(&self) -> Nanos {
        self.now.get()
    }

    fn next_id(&self) -> u32 {
        self.last_id.update(|id| id + 1);
        self.last_id.get()
    }

    fn percent(&self, chance: u64) -> bool {
        self.random.borrow_mut().percent(chance)
    }

    fn pick<T: Clone>(&self, all: &[T]) -> T {
        self.random.borrow_mut().pick(all).clone()
    }

    fn up_to(&self, bound: Duration) -> Duration {
        Duration::from_nanos(self.random.borrow_mut().below(bound.as_nanos() as u64))
    }

    fn count(&self, event: &'static str) {
        self.stats.borrow_mut().add(event, 1);
    }

    fn fail(&self, violation: String) {
        self.verdict.borrow_mut().get_or_insert(Err(violation));
    }

    fn spawn(&self, procedure: impl Future<Output = ()> + 'static) {
        self.procedures.borrow_mut().entry(self.now()).or_default().push(Box::pin(procedure));
    }

    fn start_activity(self: &Rc<Self>, activity: impl Future<Output = ()> + 'static) {
        let world = Rc::clone(self);
        self.activities.update(|count| count + 1);
        self.spawn(async move {
            activity.await;
            world.activities.update(|count| count - 1);
        });
    }

    async fn sleep(&self, time: Duration) {
        self.wake_at.set(self.now() + time);
        pass().await;
    }

    /// Waits for a CPU or the network. That stays within the margin of an expulsion.
    async fn delay(&self) {
        let bound = match self.random.borrow_mut().below(200) {
            0 if self.has_faults => self.failure_timeout / 10,
            0..12 => millis(20),
            _ => Duration::from_micros(500),
        };
        self.sleep(self.up_to(bound)).await;
    }

    /// Polls a condition, less and less often so that long waits are cheap.
    async fn until(&self, mut condition: impl FnMut() -> bool) {
        let started = self.now();
        while !condition() {
            self.sleep((self.now().since(started) / 4).clamp(millis(1) / 4, millis(50))).await;
        }
    }

    fn last_index(&self) -> usize {
        self.log.borrow().len() - 1
    }

    fn namespace_at(&self, index: usize) -> Ref<'_, Namespace> {
        Ref::map(self.log.borrow(), |log| &log[index])
    }

    /// Commits an entry, which each node applies some time later.
    fn append<T>(&self, apply: impl FnOnce(&mut Namespace, u64) -> T) -> T {
        let mut namespace = self.namespace_at(self.last_index()).clone();
        let result = apply(&mut namespace, self.last_index() as u64 + 1);
        self.log.borrow_mut().push(namespace);
        for node in self.nodes.borrow().iter() {
            self.spawn(Rc::clone(node).replicate(self.last_index()));
        }
        result
    }

    fn change_members(&self, change: impl FnOnce(&mut BTreeSet<u32>) -> bool) {
        change(&mut self.members.borrow_mut());
        self.trace(format_args!("the members are {:?}", self.members.borrow()));
        self.append(|namespace, index| {
            namespace.skip(index);
            namespace.set_members(self.members.borrow().clone());
        });
    }

    fn trace(&self, text: fmt::Arguments<'_>) {
        if self.is_verbose {
            eprintln!("{} {text}", self.now());
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    parent: Inode,
    text: Vec<u8>,
}

/// A request has failed, so its caller learns nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Failed;

#[derive(Clone, Copy, Debug)]
enum Question<'a> {
    Lookup(&'a Name),
    GetAttr(Inode),
}

impl Question<'_> {
    fn answer(self, namespace: &Namespace) -> Result<Option<Attr>, Failed> {
        let query = match self {
            Self::Lookup(name) => Query::Lookup { parent: name.parent, name: name.text.clone() },
            Self::GetAttr(inode) => Query::GetAttr { inode },
        };
        match namespace.query(&query) {
            Ok(QueryResult::Attr(attr)) => Ok(Some(attr)),
            Err(FsError::NotFound) => Ok(None),
            _ => Err(Failed),
        }
    }
}

fn subdirectory() -> Name {
    Name { parent: ROOT, text: b"d"[..].into() }
}

fn create(name: &Name, kind: NewInode, now: Time) -> Command {
    Command::Create { parent: name.parent, name: name.text.clone(), kind, mode: 0o755, uid: 0, gid: 0, now }
}

const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}
