//! A deterministic discrete-event simulation of a cluster.
//!
//! One seed determines message delays, revocation delays, hold times, prefetch runs, evictions, crashes,
//! expulsions, joins and broken connections. Links are FIFO, except that deferrable acks may be overtaken.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;
use std::time::Duration;

use scifs::coherence::limits::CROWD_COPIES;
use scifs::coherence::{
    Body, Config, Diff, DiffMessage, Epoch, FirstTouch, Input, MapperId, MemberNo, Mutation, PageId,
    Placement, SegmentId, Spread, Strict,
};
use scios::Nanos;

use super::history::History;
use super::host::{Context, Expelled, Host, Observed, Op, Output, Packet};
use super::invariants::{self, ClusterState};
use super::jobs::{Budget, FromTable, ReplicaSetup, ReplicaStep, Replication};
use super::membership::{Membership, Removal};
use super::oracle::Oracle;
use super::random::Random;
use super::violation::Violation;
use super::workload::{Mix, Workload};

/// Statistics of one or more runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    pub nodes: usize,
    pub events: usize,
    pub operations: usize,
    pub messages: usize,
    pub pages_sent: usize,
    pub lost: usize,
    pub deaths: usize,
    pub expulsions: usize,
    pub breaks: usize,
    pub departures: usize,
    /// The diffs that a home has sent to another holder.
    pub updates: usize,
    /// The stores to a byte next to one with another node's unreleased store.
    pub adjacent_stores: usize,
    pub flushes: usize,
    pub repairs: usize,
    /// The logged diffs that a home has had applied to a backup.
    pub replays: usize,
    /// The pages that were on the disk after each spill.
    pub spilled: usize,
}

impl Summary {
    pub fn add(&mut self, other: Self) {
        self.nodes += other.nodes;
        self.events += other.events;
        self.operations += other.operations;
        self.messages += other.messages;
        self.pages_sent += other.pages_sent;
        self.lost += other.lost;
        self.deaths += other.deaths;
        self.expulsions += other.expulsions;
        self.breaks += other.breaks;
        self.departures += other.departures;
        self.updates += other.updates;
        self.adjacent_stores += other.adjacent_stores;
        self.flushes += other.flushes;
        self.repairs += other.repairs;
        self.replays += other.replays;
        self.spilled += other.spilled;
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    Deliver { from: (MemberNo, u32), packet: usize },
    Begin { thread: usize },
    Release { page: PageId, mapper: MapperId },
    ContinueRelease,
    Background,
    Replicate,
    Timer { page: PageId },
    View { view: usize },
    Evict,
    Spill,
    Crash,
    Expel,
    Join,
    PollReady,
    Break { other: usize },
    Leave,
    PollLeave,
    CommitLeave { epoch: u64 },
}

/// Time, tie-breaking sequence number, node, incarnation and action.
type ScheduledEvent = Reverse<(u64, u64, usize, u32, Action)>;

#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) host: Option<Host>,
    pub(super) expelled: Option<Expelled>,
    /// The node has joined, but has not taken up its duties yet.
    pub(super) is_joining: bool,
    /// Counts how often this member number has been vacated.
    pub(super) incarnation: u32,
    /// Delivery time of the last view scheduled for this node. Keeps views in order.
    pub(super) view_at: u64,
    /// The diffs that the node has applied to its frames, in order.
    patches: Vec<(PageId, Diff)>,
}

/// The ordering state of a one-way link.
#[derive(Debug, Default)]
struct Link {
    /// Arrival time of the last message other than a deferrable ack.
    last: u64,
    /// Page runs and arrival times of the deferrable acks in flight.
    acks: Vec<((PageId, u16), u64)>,
}

#[derive(Debug)]
pub struct Sim {
    pub(super) random: Random,
    config: Arc<Config>,
    pub(super) now: u64,
    sequence: u64,
    pub(super) queue: BinaryHeap<ScheduledEvent>,
    pub(super) nodes: Vec<Node>,
    pub(super) packets: Vec<Option<Packet>>,
    /// For each packet, how many `Node::patches` its sender had when it sent it.
    patches_before: Vec<usize>,
    links: BTreeMap<(MemberNo, MemberNo), Link>,
    /// Links that drop all messages older than the given epoch.
    pub(super) broken: BTreeMap<(MemberNo, MemberNo), Epoch>,
    pub(super) membership: Membership,
    /// The members that were anchors when the cluster last had recovered, and have not failed since.
    pub(super) anchors: Vec<usize>,
    /// The epoch of the first failure since then.
    pub(super) first_failure: Option<Epoch>,
    pub(super) oracle: Oracle,
    pub(super) replication: Replication,
    /// An `Action::Replicate` is scheduled.
    is_replicating: bool,
    /// The last complete replica does not fail.
    pub(super) keeps_a_replica: bool,
    history: History,
    /// Maps (node, incarnation, thread) to the thread's ID in the history.
    thread_ids: BTreeMap<(usize, u32, usize), usize>,
    pub(super) pages: Vec<PageId>,
    /// Thread configurations, with one mapper per thread. Each node picks one.
    mappers: Vec<Vec<MapperId>>,
    pub(super) workload: Workload,
    /// The last anchor does not fail, as is usual in a cluster that keeps its quorum.
    pub(super) keeps_an_anchor: bool,
    pub(super) allows_crashes: bool,
    pub(super) summary: Summary,
}

const EVENTS_MAX: usize = 1_000_000;

/// Simulates one seed with strict pages to completion, checking the invariants and the history.
pub fn run(seed: u64) -> Result<Summary, Violation> {
    let mut random = Random::new(seed);
    let setup = Setup::random(&mut random, seed);
    simulate(random, setup)
}

/// Works like [`run`], with programs that use lazy pages, and optionally with an injected bug.
pub fn run_lazy(seed: u64, mutation: Option<Mutation>) -> Result<Summary, Violation> {
    let mut random = Random::new(seed);
    let mut setup = Setup::lazy(&mut random, seed);
    setup.config = Arc::new(Config { mutation, ..(*setup.config).clone() });
    simulate(random, setup)
}

/// Works like [`run`] or [`run_lazy`], with two or three replicas of each page.
pub fn run_replicated(seed: u64, mutation: Option<Mutation>) -> Result<Summary, Violation> {
    let mut random = Random::new(seed);
    let mut setup = Setup::replicated(&mut random, seed);
    setup.config = Arc::new(Config { mutation, ..(*setup.config).clone() });
    simulate(random, setup)
}

/// Works like one of the other three, on nodes that keep moving their pages to a disk.
pub fn run_spilling(seed: u64) -> Result<Summary, Violation> {
    let mut random = Random::new(seed);
    let mut setup = [Setup::random, Setup::lazy, Setup::replicated][seed as usize % 3](&mut random, seed);
    setup.workload.spills = random.between(10, 200);
    simulate(random, setup)
}

fn simulate(random: Random, setup: Setup) -> Result<Summary, Violation> {
    let mut sim = Sim::new(random, setup);
    sim.plan_failures();
    sim.run_events()?;
    // A history with a rollback is not sequentially consistent. The oracle has checked each access.
    if !sim.replication.is_enabled() {
        sim.history.check_each_page()?;
        sim.history.check_all_pages()?;
    }
    Ok(sim.summary)
}

/// Measures fairness: returns the writes that each node completes in 50 simulated milliseconds when all nodes
/// store to one page every 0.2 µs, with a network latency of 2 to 60 µs.
pub fn shares(seed: u64, nodes: u32, hold_min: Duration) -> Result<Vec<usize>, Violation> {
    let setup = Setup {
        nodes,
        config: config(hold_min, Arc::new(FirstTouch)),
        pages: vec![PageId { segment: SegmentId(1), index: 0 }],
        mappers: vec![vec![MapperId(1)]],
        workload: Workload {
            ops_per_thread: u32::MAX,
            think_ns: 100..300,
            mix: Mix::Writes,
            until_ns: 50_000_000,
            ..Workload::strict()
        },
        replication: ReplicaSetup::default(),
        keeps_an_anchor: true,
    };
    let mut sim = Sim::new(Random::new(seed), setup);
    sim.run_events()?;
    let mut shares = vec![0; nodes as usize];
    for ((node, ..), thread) in &sim.thread_ids {
        shares[*node] += sim.history.count(*thread);
    }
    Ok(shares)
}

/// The parameters of a simulation.
#[derive(Debug)]
struct Setup {
    nodes: u32,
    config: Arc<Config>,
    pages: Vec<PageId>,
    /// Thread configurations, with one mapper per thread. Each node picks one.
    mappers: Vec<Vec<MapperId>>,
    workload: Workload,
    replication: ReplicaSetup,
    keeps_an_anchor: bool,
}

fn config(hold_min: Duration, placement: Arc<dyn Placement>) -> Arc<Config> {
    Arc::new(Config {
        hold_min,
        crowd_copies: CROWD_COPIES,
        placement,
        protocol: Arc::new(Strict),
        replicas: Arc::new(FromTable),
        unflushed: Arc::default(),
        mutation: None,
    })
}

impl Setup {
    fn random(random: &mut Random, seed: u64) -> Self {
        let placement: Arc<dyn Placement> =
            if random.percent(50) { Arc::new(FirstTouch) } else { Arc::new(Spread) };
        let hold_min = Duration::from_micros(*random.pick(&[0, 10, 40]));
        let kinds = [MapperId::FILE, MapperId(1), MapperId(1), MapperId(2), MapperId::DIRECT];
        let mut threads = |count| (0..count).map(|_| *random.pick(&kinds)).collect();
        Self {
            mappers: vec![threads(1), threads(1), threads(2), threads(2), threads(2)],
            nodes: random.between(2, 10) as u32,
            config: config(hold_min, placement),
            pages: (0..random.between(1, 4))
                .flat_map(|segment| (0..4).map(move |index| PageId { segment: SegmentId(segment), index }))
                .collect(),
            workload: Workload::strict(),
            replication: ReplicaSetup::default(),
            keeps_an_anchor: !seed.is_multiple_of(8),
        }
    }

    /// Uses fewer nodes and pages, so that more accesses interact, and only the pager's three mappers.
    fn lazy(random: &mut Random, seed: u64) -> Self {
        let mut setup = Self::random(random, seed);
        for mapper in setup.mappers.iter_mut().flatten().filter(|mapper| **mapper == MapperId(2)) {
            *mapper = MapperId::VM;
        }
        // Few runs have enough nodes for the real threshold.
        let crowd_copies = *random.pick(&[2, 3, CROWD_COPIES, CROWD_COPIES]);
        setup.config = Arc::new(Config { crowd_copies, ..(*setup.config).clone() });
        let pages_per_extent = random.between(1, 4) as u32;
        setup.pages.retain(|page| page.index < pages_per_extent);
        Self { nodes: random.between(2, 7) as u32, workload: Workload::lazy(random, &setup.pages), ..setup }
    }

    fn replicated(random: &mut Random, seed: u64) -> Self {
        let mut setup =
            if random.percent(30) { Self::random(random, seed) } else { Self::lazy(random, seed) };
        setup.nodes = setup.nodes.max(3);
        setup.keeps_an_anchor = true;
        let first = random.below(setup.nodes.into());
        let replicas: Vec<_> =
            (0..random.between(2, 4)).map(|n| ((first + n) % u64::from(setup.nodes)) as usize).collect();
        let budget = Budget {
            flushes: *random.pick(&[2, 10, 60]),
            repairs: 16,
            retirements: random.below(3) as u32,
            shortages: *random.pick(&[0, 0, 1, 3]),
        };
        setup.replication =
            ReplicaSetup { has_slow_jobs: true, ..ReplicaSetup::placed_on(&replicas, budget) };
        setup
    }
}

impl Sim {
    fn new(random: Random, setup: Setup) -> Self {
        let membership = Membership::new(setup.nodes as usize, &[]);
        let replication = Replication::new(&setup.replication, setup.pages.clone(), membership.newest());
        let mut sim = Self {
            random,
            config: setup.config,
            now: 0,
            sequence: 0,
            queue: BinaryHeap::new(),
            nodes: Vec::new(),
            packets: Vec::new(),
            links: BTreeMap::new(),
            broken: BTreeMap::new(),
            membership,
            anchors: Vec::new(),
            first_failure: None,
            oracle: Oracle::new(setup.replication.is_enabled()),
            replication,
            is_replicating: false,
            keeps_a_replica: false,
            history: History::default(),
            thread_ids: BTreeMap::new(),
            pages: setup.pages,
            patches_before: Vec::new(),
            mappers: setup.mappers,
            workload: setup.workload,
            keeps_an_anchor: setup.keeps_an_anchor,
            allows_crashes: false,
            summary: Summary { nodes: setup.nodes as usize, ..Summary::default() },
        };
        for node in 0..setup.nodes as usize {
            sim.nodes.push(Node::default());
            sim.start(node);
        }
        sim.update_anchors();
        sim
    }

    /// Starts a node with the latest view.
    pub(super) fn start(&mut self, node: usize) {
        let view = self.membership.newest().clone();
        let mappers = self.random.pick(&self.mappers).clone();
        let lazy = self.workload.lazy_pages(&mut self.random, &self.pages);
        let (host, hello) = Host::new(MemberNo(node as u32), &self.config, view, &mappers, lazy, false);
        let memory = self.nodes[node].expelled.take();
        let incarnation = self.nodes[node].incarnation;
        self.nodes[node].host = Some(host);
        for thread in 0..mappers.len() {
            self.begin_later(node, incarnation, thread);
        }
        self.with(node, |host, cx| host.start(cx, hello, memory)).expect("a new host can start");
    }

    pub(super) fn schedule(&mut self, after: u64, node: usize, incarnation: u32, action: Action) {
        self.sequence += 1;
        self.queue.push(Reverse((self.now + after, self.sequence, node, incarnation, action)));
    }

    fn run_events(&mut self) -> Result<(), Violation> {
        while let Some(Reverse((time, _, node, incarnation, action))) = self.queue.pop() {
            if time > self.workload.until_ns {
                return Ok(());
            }
            self.now = time;
            self.summary.events += 1;
            if self.summary.events > EVENTS_MAX {
                return Err(Violation::EventLimit(EVENTS_MAX));
            }
            self.update_anchors();
            let spares_anchor = self.keeps_an_anchor && self.anchors == [node];
            match action {
                Action::Crash | Action::Expel if spares_anchor && self.recovered() => {}
                Action::Crash | Action::Expel if spares_anchor => {
                    self.schedule(50_000, node, incarnation, action)
                }
                Action::PollLeave | Action::PollReady if self.nodes[node].incarnation != incarnation => {}
                Action::PollLeave | Action::CommitLeave { .. }
                    if self.anchors == [node] && !self.recovered() =>
                {
                    self.schedule(50_000, node, incarnation, action)
                }
                Action::PollReady => self.poll_ready(node),
                Action::PollLeave => self.poll_leave(node)?,
                Action::CommitLeave { epoch } if self.nodes[node].incarnation == incarnation => {
                    self.commit_leave(node, epoch)
                }
                Action::Leave => self.leave(node)?,
                Action::Crash => self.fail(node, Removal::Crash)?,
                Action::Expel => self.fail(node, Removal::Expulsion)?,
                Action::Join => self.join(node),
                Action::Replicate => self.replicate()?,
                Action::Break { other } => self.break_connection(node, other),
                action
                    if self.nodes[node].incarnation == incarnation
                        || matches!(action, Action::Evict | Action::Spill | Action::Background) =>
                {
                    self.step(node, action)?
                }
                _ => {}
            }
            invariants::check(&self.cluster(false))?;
            if !self.is_replicating && !self.replica_steps().is_empty() {
                self.is_replicating = true;
                let after = self.random.between(300, 12_000);
                self.schedule(after, 0, 0, Action::Replicate);
            }
        }
        invariants::check(&self.cluster(true))?;
        Ok(())
    }

    fn replica_steps(&self) -> Vec<(usize, ReplicaStep)> {
        let hosts = self.nodes.iter().enumerate().filter_map(|(at, node)| Some((at, node.host.as_ref()?)));
        hosts
            .flat_map(|(at, host)| self.replication.steps(host).into_iter().map(move |step| (at, step)))
            .collect()
    }

    /// Takes a random step of replication on any node.
    fn replicate(&mut self) -> Result<(), Violation> {
        self.is_replicating = false;
        let steps = self.replica_steps();
        let Some((node, step)) = (!steps.is_empty()).then(|| *self.random.pick(&steps)) else {
            return Ok(());
        };
        self.summary.flushes += usize::from(step == ReplicaStep::Flush);
        self.summary.repairs += usize::from(step == ReplicaStep::Repair);
        self.with(node, |host, cx| host.replicate(cx, step))
    }

    fn cluster(&self, quiescent: bool) -> ClusterState<'_> {
        static NO_PAGES: BTreeSet<PageId> = BTreeSet::new();
        let hosts = (self.nodes.iter().enumerate())
            .filter_map(|(no, node)| node.host.as_ref().map(|s| (MemberNo(no as u32), s)))
            .collect();
        ClusterState {
            hosts,
            oracle: &self.oracle,
            replication: &self.replication,
            quiescent,
            view_changed: self.membership.views.len() > 1,
            has_failed: self.summary.deaths + self.summary.expulsions > 0,
            all_returned: self.membership.is_complete(),
            must_survive: &NO_PAGES,
        }
    }

    fn step(&mut self, node: usize, action: Action) -> Result<(), Violation> {
        let Some(host) = &self.nodes[node].host else { return Ok(()) };
        match action {
            Action::Begin { .. } if host.is_leaving() => Ok(()),
            Action::Begin { thread } => {
                let mut random = self.random.clone();
                let me = MemberNo(node as u32);
                let cluster = self.cluster(false);
                let op = self.workload.choose(&mut random, &self.pages, me, &cluster);
                let is_contended = |page, at| !self.oracle.is_race_free(me, page, at);
                self.summary.adjacent_stores +=
                    usize::from(matches!(op, Op::Store(page, at, _) if is_contended(page, at ^ 1)));
                let run = random.between(1, 5) as u16;
                let is_short_of_memory = random.percent(self.workload.short_of_memory_percent);
                self.random = random;
                self.with(node, |host, cx| {
                    host.lazy.is_short_of_memory = is_short_of_memory;
                    host.begin(cx, thread, op, run)
                })
            }
            Action::Release { page, mapper } => self.with(node, |host, cx| host.release(cx, page, mapper)),
            Action::ContinueRelease => self.with(node, Host::continue_release),
            Action::Background => {
                let actions = host.background_actions();
                let action = (!actions.is_empty()).then(|| *self.random.pick(&actions));
                action.map_or(Ok(()), |action| self.with(node, |host, cx| host.background(cx, action)))
            }
            Action::Timer { page } => self.with(node, |host, cx| host.feed(cx, Input::Timer { page }, &[])),
            Action::Evict => {
                let page = *self.random.pick(&self.pages);
                self.with(node, |host, cx| host.evict(cx, page))
            }
            Action::Spill => {
                self.with(node, Host::spill)?;
                self.summary.spilled += self.nodes[node].host.as_ref().map_or(0, Host::spilled_pages);
                Ok(())
            }
            Action::View { view } => {
                let input = Input::View(self.membership.views[view].clone());
                self.with(node, |host, cx| host.feed(cx, input, &[]))
            }
            Action::Deliver { from, packet } => {
                let patches_before = self.patches_before[packet];
                let Some(packet) = self.packets[packet].take() else { return Ok(()) };
                let sender = &self.nodes[from.0.0 as usize];
                let epoch = packet.message.epoch;
                if self.nodes[node].host.as_ref().is_some_and(|host| host.engine.epoch() == epoch)
                    && sender.incarnation == from.1
                    && let Some(supplier) = &sender.host
                {
                    supplier.check_stable(&packet, &sender.patches[patches_before..])?;
                }
                let input = Input::Message { from: from.0, message: packet.message };
                self.with(node, |host, cx| host.feed(cx, input, &packet.data))
            }
            Action::Crash
            | Action::Expel
            | Action::Join
            | Action::Replicate
            | Action::PollReady
            | Action::Break { .. }
            | Action::Leave
            | Action::PollLeave
            | Action::CommitLeave { .. } => Ok(()),
        }
    }

    /// Runs a step on a host, and applies its output.
    pub(super) fn with(
        &mut self,
        node: usize,
        step: impl FnOnce(&mut Host, &mut Context<'_>) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        let Some(host) = &mut self.nodes[node].host else { return Ok(()) };
        let mut cx = Context::new(Nanos(self.now), &mut self.oracle, &mut self.replication);
        step(host, &mut cx)?;
        let out = cx.out;
        if host.ready_release().is_some() {
            let after = self.random.between(100, 20_000);
            self.schedule(after, node, self.nodes[node].incarnation, Action::ContinueRelease);
        }
        self.apply_output(node, out);
        Ok(())
    }

    fn begin_later(&mut self, node: usize, incarnation: u32, thread: usize) {
        let after = self.random.between(self.workload.think_ns.start, self.workload.think_ns.end);
        self.schedule(after, node, incarnation, Action::Begin { thread });
    }

    /// Schedules the events caused by a step and records its completed operations.
    fn apply_output(&mut self, node: usize, out: Output) {
        let incarnation = self.nodes[node].incarnation;
        let from = MemberNo(node as u32);
        let mut patches = out.patches.into_iter().peekable();
        for (position, (to, packet)) in out.sent.into_iter().enumerate() {
            while let Some((_, page, diff)) = patches.next_if(|(sent, ..)| *sent <= position) {
                self.nodes[node].patches.push((page, diff));
            }
            self.send(from, incarnation, to, packet);
        }
        self.nodes[node].patches.extend(patches.map(|(_, page, diff)| (page, diff)));
        for (page, mapper) in out.revocations {
            let after = self.random.between(500, 30_000);
            self.schedule(after, node, incarnation, Action::Release { page, mapper });
        }
        for (page, at) in out.timers {
            self.schedule(at.0.saturating_sub(self.now), node, incarnation, Action::Timer { page });
        }
        for event in out.events {
            let new = self.thread_ids.len();
            let thread_id = *self.thread_ids.entry((node, incarnation, event.thread)).or_insert(new);
            if let Some((page, observed)) = event.observed {
                self.history.push(thread_id, page, observed);
                self.summary.lost += usize::from(observed == Observed::Lost);
            }
            self.summary.operations += 1;
            let done = self.nodes[node].host.as_ref().map(|s| s.threads[event.thread].done);
            if done.is_some_and(|done| done < self.workload.ops_per_thread) {
                self.begin_later(node, incarnation, event.thread);
            }
        }
    }

    fn send(&mut self, from: MemberNo, incarnation: u32, to: MemberNo, packet: Packet) {
        self.summary.messages += 1;
        self.summary.pages_sent += packet.data.len();
        if let Body::Diffs(batch) = &packet.message.body {
            for (_, item) in batch.items() {
                self.summary.updates += usize::from(matches!(item, DiffMessage::Update { .. }));
                self.summary.replays += usize::from(matches!(item, DiffMessage::Replay { .. }));
            }
            self.aim_failure([from, to]);
        }
        let broken = self.broken.get(&(from, to)).is_some_and(|until| packet.message.epoch < *until);
        if broken || self.nodes.get(to.0 as usize).is_none_or(|n| n.host.is_none()) {
            return;
        }
        let delay = if self.random.percent(5) { 400_000 } else { 60_000 };
        let link = self.links.entry((from, to)).or_default();
        link.acks.retain(|(_, arrives)| *arrives > self.now);
        let before = link.acks.iter().filter(|(ack, _)| !packet.message.may_overtake(*ack));
        let earliest = before.map(|(_, arrives)| *arrives).fold(link.last, u64::max);
        let arrives = (self.now + self.random.between(2_000, delay)).max(earliest + 1);
        if packet.message.is_deferrable_ack() {
            link.acks.push(((packet.message.page, packet.message.run), arrives));
        } else {
            link.last = arrives;
        }
        self.packets.push(Some(packet));
        self.patches_before.push(self.nodes[from.0 as usize].patches.len());
        let action = Action::Deliver { from: (from, incarnation), packet: self.packets.len() - 1 };
        let to = to.0 as usize;
        self.schedule(arrives - self.now, to, self.nodes[to].incarnation, action);
    }
}
