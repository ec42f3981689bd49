//! The model checker's global state and transition relation.
//!
//! Hosts are shared copy-on-write between states and their hashes are cached, so a step copies and rehashes
//! only the host that it changes.

use std::collections::BTreeSet;
use std::hash::Hash;
use std::sync::Arc;

use scifs::coherence::{
    Body, Config, Effects, Epoch, Input, MapperId, MemberNo, Message, PageId, PageState, View,
};
use scios::Nanos;

use super::fingerprint::fingerprint;
use super::host::{Context, Expelled, Host, Op, Packet};
use super::invariants::ClusterState;
use super::jobs::{Budget, ReplicaSetup, ReplicaStep, Replication};
use super::membership::{Membership, Removal};
use super::oracle::Oracle;
use super::twins::{Background, LazyPages};
use super::violation::Violation;

/// The bounds of an exploration: cluster size, operations and failures.
#[derive(Clone, Debug)]
pub struct Scope {
    pub config: Arc<Config>,
    /// The mappers of each node's threads.
    pub threads: Vec<Vec<MapperId>>,
    /// The operations that a thread chooses from.
    pub ops: Vec<Op>,
    pub ops_per_thread: u32,
    /// Fixed operations for the threads, in the order of `threads`. They follow the chosen ones.
    pub programs: Vec<Vec<Op>>,
    /// Operations that the first thread of a node completes before exploration starts.
    pub setup: Vec<(usize, Op)>,
    /// The number of pages that a fault fetches, except during the setup.
    pub run: u16,
    pub lazy: LazyPages,
    pub replication: ReplicaSetup,
    /// A store may start before another node's store to the same byte is released.
    pub races: bool,
    /// The number of `Background` actions.
    pub background: u8,
    pub ops_after_rejoin: u32,
    /// Revocations complete, and releases proceed, in the step that enables them.
    pub sync_revoke: bool,
    pub evictions: u8,
    pub crashes: u8,
    pub restarts: u8,
    /// The number of expulsions, after each of which the node rejoins with its memory.
    pub expulsions: u8,
    /// The number of epoch changes without a departure.
    pub epoch_bumps: u8,
    /// The number of graceful leaves.
    pub leaves: u8,
    /// The nodes that may crash, leave or be expelled.
    pub may_fail: Vec<usize>,
    /// If set, only these nodes leave, and they need not be among those that may fail.
    pub may_leave: Option<Vec<usize>>,
    /// The nodes with `role=client`.
    pub clients: Vec<usize>,
    /// The nodes that only read, and whose crash must lose no page.
    pub readers: Vec<usize>,
    /// All homes are looked up before exploration starts.
    pub warm: bool,
    /// Delivers messages regardless of their epoch. Otherwise the network drops stale messages and holds back
    /// future ones, which is equivalent to the engine's epoch check and yields far fewer states.
    pub mixed_epochs: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Node {
    host: Option<Arc<Host>>,
    expelled: Option<Arc<Expelled>>,
    /// The node has rejoined, but still counts as absent.
    is_returning: bool,
    hash: u64,
    /// The number of views delivered to this node.
    views: u8,
}

/// A packet and its hash.
type Sent = Arc<(u64, Packet)>;

#[derive(Clone, Debug)]
pub struct World {
    pub nodes: Vec<Node>,
    /// In-flight packets, in send order.
    net: Vec<(MemberNo, MemberNo, Sent)>,
    oracle: Oracle,
    replication: Replication,
    membership: Arc<Membership>,
    expulsions: u8,
    evictions: u8,
    background: u8,
    crashes: u8,
    restarts: u8,
    epoch_bumps: u8,
    leaves: u8,
    /// The node that has announced a complete handover, and the epoch in which it did.
    handover_announced: Option<(usize, Epoch)>,
    crash_free: bool,
    /// Pages that must not be lost: they were idle and held only by survivors, or were handed over.
    must_survive: BTreeSet<PageId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Begin {
        node: usize,
        thread: usize,
        op: Op,
    },
    Deliver {
        from: MemberNo,
        to: MemberNo,
        /// The number of earlier deferrable acks that this message overtakes.
        overtaken: usize,
    },
    Release {
        node: usize,
        page: PageId,
        mapper: MapperId,
    },
    ContinueRelease {
        node: usize,
    },
    Background {
        node: usize,
        action: Background,
    },
    Replicate {
        node: usize,
        step: ReplicaStep,
    },
    Timer {
        node: usize,
        page: PageId,
    },
    View {
        node: usize,
    },
    Evict {
        node: usize,
        page: PageId,
    },
    Crash {
        node: usize,
    },
    Restart {
        node: usize,
    },
    /// A node is removed, but keeps its memory.
    Expel {
        node: usize,
    },
    Rejoin {
        node: usize,
    },
    /// A node that has rejoined stops counting as absent.
    Return {
        node: usize,
    },
    /// A node starts a graceful leave.
    Leave {
        node: usize,
    },
    /// The leaving node announces that its handover is complete.
    AnnounceHandover {
        node: usize,
    },
    /// The leaving node is removed. Enabled only in the epoch of its announcement.
    Depart {
        node: usize,
    },
    /// The epoch changes without a departure, as after a broken connection.
    BumpEpoch,
}

impl Scope {
    /// Returns the pages that any operation accesses.
    pub fn pages(&self) -> BTreeSet<PageId> {
        self.ops.iter().chain(self.programs.iter().flatten()).filter_map(|op| op.page()).collect()
    }

    /// Returns the operations that may follow the first `done` of a thread.
    fn next_ops(&self, node: usize, thread: usize, done: u32) -> &[Op] {
        let Some(next) = done.checked_sub(self.ops_per_thread) else { return &self.ops };
        let program = self.programs.get(self.threads[..node].iter().map(Vec::len).sum::<usize>() + thread);
        program.and_then(|program| program.get(next as usize)).map_or(&[], std::slice::from_ref)
    }

    fn new_host(&self, node: usize, view: View) -> (Host, Effects) {
        let me = MemberNo(node as u32);
        let lazy = self.lazy.clone();
        Host::new(me, &self.config, view, &self.threads[node], lazy, self.sync_revoke)
    }
}

impl World {
    pub fn new(scope: &Scope) -> Result<Self, Violation> {
        let membership = Arc::new(Membership::new(scope.threads.len(), &scope.clients));
        let view = membership.newest().clone();
        let mut world = Self {
            nodes: Vec::new(),
            net: Vec::new(),
            oracle: Oracle::new(scope.replication.is_enabled()),
            replication: Replication::new(&scope.replication, scope.pages(), &view),
            membership,
            expulsions: scope.expulsions,
            evictions: scope.evictions,
            background: scope.background,
            crashes: scope.crashes,
            restarts: scope.restarts,
            epoch_bumps: scope.epoch_bumps,
            leaves: scope.leaves,
            handover_announced: None,
            crash_free: true,
            must_survive: BTreeSet::new(),
        };
        for node in 0..scope.threads.len() {
            world.nodes.push(Node::new(scope.new_host(node, view.clone()).0, 1));
        }
        if scope.warm {
            world.warm_up(scope)?;
        }
        world.replication.budget = Budget { flushes: u32::MAX, ..Budget::default() };
        for &(node, op) in &scope.setup {
            world.with(node, |host, cx| host.begin(cx, 0, op, 1))?;
            world.run_until_quiescent(scope)?;
            world.with(node, |host, _| {
                host.threads[0].done = 0;
                Ok(())
            })?;
        }
        world.replication.budget = scope.replication.budget;
        Ok(world)
    }

    fn run_until_quiescent(&mut self, scope: &Scope) -> Result<(), Violation> {
        use Step::{ContinueRelease, Deliver, Release, Replicate, Timer};
        let is_due = |step: &Step| {
            matches!(
                step,
                Deliver { .. } | Release { .. } | ContinueRelease { .. } | Replicate { .. } | Timer { .. }
            )
        };
        while let Some(step) = self.steps(scope).into_iter().find(is_due) {
            self.apply(scope, step)?;
        }
        Ok(())
    }

    /// Makes every node look up the home of every page.
    fn warm_up(&mut self, scope: &Scope) -> Result<(), Violation> {
        for page in scope.pages() {
            for from in (0..self.nodes.len() as u32).map(MemberNo) {
                // A fault would also fetch the page, so the lookup is injected.
                let message = Message { epoch: Epoch(1), page, run: 1, body: Body::HomeLookup };
                let registrar = self.nodes[0].host.as_ref().map_or(from, |host| host.engine.registrar(page));
                self.net.push((from, registrar, Arc::new((0, Packet { message, data: Vec::new() }))));
                self.run_until_quiescent(scope)?;
            }
        }
        Ok(())
    }

    pub fn steps(&self, scope: &Scope) -> Vec<Step> {
        let mut steps = Vec::new();
        for (at, (from, to, packet)) in self.net.iter().enumerate() {
            let message = &packet.1.message;
            let before = || self.net[..at].iter().filter(|(a, b, _)| (a, b) == (from, to));
            let comes_first = before().all(|(_, _, earlier)| {
                let earlier = &earlier.1.message;
                earlier.is_deferrable_ack() && message.may_overtake((earlier.page, earlier.run))
            });
            if comes_first && (scope.mixed_epochs || Some(message.epoch) == self.epoch(*to)) {
                steps.push(Step::Deliver { from: *from, to: *to, overtaken: before().count() });
            }
        }
        for (at, node) in self.nodes.iter().enumerate() {
            let Some(host) = &node.host else {
                if node.expelled.is_some() {
                    steps.push(Step::Rejoin { node: at });
                } else if self.restarts > 0 {
                    steps.push(Step::Restart { node: at });
                }
                continue;
            };
            if usize::from(node.views) < self.membership.views.len() {
                steps.push(Step::View { node: at });
            }
            steps.extend(host.revoking.keys().map(|(page, mapper)| Step::Release {
                node: at,
                page: *page,
                mapper: *mapper,
            }));
            steps.extend(host.timers.iter().map(|page| Step::Timer { node: at, page: *page }));
            for (thread, state) in host.threads.iter().enumerate() {
                if !host.is_leaving() && state.current_op.is_none() {
                    let ops = scope
                        .next_ops(at, thread, state.done)
                        .iter()
                        .filter(|op| self.may_begin(scope, at, **op));
                    steps.extend(ops.map(|op| Step::Begin { node: at, thread, op: *op }));
                }
            }
            if host.ready_release().is_some() {
                steps.push(Step::ContinueRelease { node: at });
            }
            if self.background > 0 {
                steps.extend(
                    host.background_actions().into_iter().map(|action| Step::Background { node: at, action }),
                );
            }
            steps.extend(
                self.replication.steps(host).into_iter().map(|step| Step::Replicate { node: at, step }),
            );
            if self.evictions > 0 {
                steps.extend(host.engine.pages().map(|p| Step::Evict { node: at, page: p.page }));
            }
            if node.is_returning && host.engine.is_ready_to_return() {
                steps.push(Step::Return { node: at });
            }
            if self.leaves > 0
                && !node.is_returning
                && !host.is_leaving()
                && self.replication.may_leave(host)
                && scope.may_leave.as_ref().unwrap_or(&scope.may_fail).contains(&at)
                && self.successor(at).is_some()
            {
                steps.push(Step::Leave { node: at });
            }
            let epoch = self.membership.newest().epoch;
            if self.handover_announced == Some((at, epoch)) {
                steps.push(Step::Depart { node: at });
            } else if host.engine.has_handed_over() && host.engine.epoch() == epoch {
                steps.push(Step::AnnounceHandover { node: at });
            }
            let may_fail = scope.may_fail.contains(&at) && self.keeps_an_anchor_without(at);
            if self.crashes > 0 && may_fail {
                steps.push(Step::Crash { node: at });
            }
            if self.expulsions > 0 && may_fail {
                steps.push(Step::Expel { node: at });
            }
        }
        if self.epoch_bumps > 0 {
            steps.push(Step::BumpEpoch);
        }
        steps
    }

    /// Returns whether a thread would have acquired the lock that precedes an operation.
    fn may_begin(&self, scope: &Scope, node: usize, op: Op) -> bool {
        match op {
            _ if scope.readers.contains(&node) => matches!(op, Op::Read(_)),
            Op::Await(page, value) => {
                self.oracle.last_writes.get(&page).is_some_and(|last| last.value >= value)
            }
            Op::Store(page, at, _) => {
                scope.races || self.cluster().is_race_free(MemberNo(node as u32), page, at)
            }
            _ => true,
        }
    }

    pub fn apply(&mut self, scope: &Scope, step: Step) -> Result<(), Violation> {
        match step {
            Step::Begin { node, thread, op } => {
                self.with(node, |host, cx| host.begin(cx, thread, op, scope.run))?
            }
            Step::Deliver { from, to, overtaken } => self.deliver(from, to, overtaken)?,
            Step::Release { node, page, mapper } => {
                self.with(node, |host, cx| host.release(cx, page, mapper))?
            }
            Step::ContinueRelease { node } => self.with(node, Host::continue_release)?,
            Step::Background { node, action } => {
                self.background -= 1;
                self.with(node, |host, cx| host.background(cx, action))?;
            }
            Step::Replicate { node, step } => self.with(node, |host, cx| host.replicate(cx, step))?,
            Step::Timer { node, page } => self.with(node, |host, cx| {
                cx.now = Nanos::MAX;
                host.feed(cx, Input::Timer { page }, &[])
            })?,
            Step::View { node } => {
                let membership = Arc::clone(&self.membership);
                for view in membership.views.iter().skip(usize::from(self.nodes[node].views)).cloned() {
                    self.nodes[node].views += 1;
                    self.with(node, |host, cx| host.feed(cx, Input::View(view), &[]))?;
                }
            }
            Step::Evict { node, page } => {
                self.evictions -= 1;
                self.with(node, |host, cx| host.evict(cx, page))?;
            }
            Step::Leave { node } => {
                self.leaves -= 1;
                let successor = self.successor(node).unwrap_or(MemberNo(node as u32));
                self.with(node, |host, cx| host.leave(cx, successor))?;
            }
            Step::AnnounceHandover { node } => {
                self.handover_announced = Some((node, self.membership.newest().epoch));
            }
            Step::Depart { node } => {
                let must_survive = if self.crash_free { scope.pages() } else { BTreeSet::new() };
                self.remove(node, must_survive, Removal::Graceful);
            }
            Step::Crash { node } => self.crash(scope, node),
            Step::Restart { node } => {
                self.restarts -= 1;
                self.join(scope, node)?;
            }
            Step::Expel { node } => self.expel(node)?,
            Step::Rejoin { node } => self.join(scope, node)?,
            Step::Return { node } => {
                self.nodes[node].is_returning = false;
                Arc::make_mut(&mut self.membership).set_ready(node);
            }
            Step::BumpEpoch => {
                self.epoch_bumps -= 1;
                Arc::make_mut(&mut self.membership).bump_epoch();
            }
        }
        while let Some((node, step)) = self.replication.next_prompt_step() {
            self.with(node, |host, cx| host.replicate(cx, step))?;
        }
        if self.replication.is_enabled() && !self.crash_free && self.is_quiescent() {
            self.observe_rollbacks()?;
        }
        if !scope.mixed_epochs && self.crashed() {
            let epochs: Vec<_> = (0..self.nodes.len() as u32).map(|no| self.epoch(MemberNo(no))).collect();
            self.net.retain(|(_, to, packet)| {
                epochs[to.0 as usize].is_some_and(|epoch| packet.1.message.epoch >= epoch)
            });
        }
        Ok(())
    }

    /// Records the counters of a quiescent cluster as if they had been read, which ends their rollbacks.
    fn observe_rollbacks(&mut self) -> Result<(), Violation> {
        for page in self.oracle.last_writes.keys().copied().collect::<Vec<_>>() {
            let copy = self.hosts().find_map(|(_, host)| host.contents(page));
            if copy.is_some() || self.oracle.guarantees_availability() {
                self.oracle.read(self.membership.newest().epoch, page, copy.unwrap_or_default().counter())?;
            }
        }
        Ok(())
    }

    fn epoch(&self, no: MemberNo) -> Option<Epoch> {
        self.nodes[no.0 as usize].host.as_ref().map(|s| s.engine.epoch())
    }

    fn deliver(&mut self, from: MemberNo, to: MemberNo, overtaken: usize) -> Result<(), Violation> {
        let all = (0..self.net.len()).filter(|at| (self.net[*at].0, self.net[*at].1) == (from, to));
        let Some(at) = { all }.nth(overtaken) else { return Ok(()) };
        let (_, _, packet) = self.net.remove(at);
        let input = Input::Message { from, message: packet.1.message.clone() };
        self.with(to.0 as usize, |host, cx| host.feed(cx, input, &packet.1.data))
    }

    /// Crashes a node. Messages from it may still arrive; messages to it are dropped.
    fn crash(&mut self, scope: &Scope, node: usize) {
        let is_harmless = self.crash_free && scope.readers.contains(&node);
        let must_survive = if is_harmless { scope.pages() } else { self.pages_surviving(node) };
        self.crashes -= 1;
        self.crash_free = false;
        self.remove(node, must_survive, Removal::Crash);
    }

    fn expel(&mut self, node: usize) -> Result<(), Violation> {
        self.expulsions -= 1;
        self.crash_free = false;
        let Some(host) = self.nodes[node].host.clone() else { return Ok(()) };
        self.remove(node, BTreeSet::new(), Removal::Expulsion);
        let memory = Arc::unwrap_or_clone(host).expel(&mut self.oracle, &mut self.replication)?;
        self.nodes[node].hash = fingerprint(&memory);
        self.nodes[node].expelled = Some(Arc::new(memory));
        Ok(())
    }

    /// Returns whether the failure of a node leaves one of the first anchors, as a quorum would. A leave
    /// moves that role before it completes.
    fn keeps_an_anchor_without(&self, node: usize) -> bool {
        let mut anchors = self.membership.newest().members.iter().filter(|m| m.joined == Epoch(0));
        let has_left = self.membership.views.iter().any(|view| view.handed_over.is_some());
        anchors.any(|m| m.no.0 as usize != node && (has_left || m.no.0 as usize <= self.nodes.len() / 2))
    }

    /// Returns the next live node, which receives the pages that `node` hands over.
    fn successor(&self, node: usize) -> Option<MemberNo> {
        let others = (1..self.nodes.len()).map(|n| (node + n) % self.nodes.len());
        let successor =
            { others }.find(|other| self.nodes[*other].host.is_some() && !self.membership.is_client(*other));
        successor.map(|successor| MemberNo(successor as u32))
    }

    fn remove(&mut self, node: usize, must_survive: BTreeSet<PageId>, removal: Removal) {
        self.must_survive = must_survive;
        self.nodes[node] = Node::default();
        self.net.retain(|(_, to, _)| to.0 as usize != node);
        Arc::make_mut(&mut self.membership).remove(node, removal);
        let no = MemberNo(node as u32);
        let epoch = self.membership.newest().epoch;
        self.replication.remove(&mut self.oracle, no, removal, epoch);
        self.oracle.remove(no, removal, epoch);
    }

    fn join(&mut self, scope: &Scope, node: usize) -> Result<(), Violation> {
        Arc::make_mut(&mut self.membership).join(node);
        self.replication.join(MemberNo(node as u32), self.membership.is_client(node));
        let (mut host, hello) = scope.new_host(node, self.membership.newest().clone());
        let memory = self.nodes[node].expelled.take().map(Arc::unwrap_or_clone);
        let is_returning = memory.is_some();
        if is_returning {
            // A program does not run again.
            let done =
                if scope.ops.is_empty() { u32::MAX } else { scope.ops_per_thread - scope.ops_after_rejoin };
            for thread in &mut host.threads {
                thread.done = done;
            }
        }
        self.nodes[node] = Node { is_returning, ..Node::new(host, self.membership.views.len() as u8) };
        self.with(node, |host, cx| host.start(cx, hello, memory))
    }

    fn pages_surviving(&self, dead: usize) -> BTreeSet<PageId> {
        let dead = MemberNo(dead as u32);
        let held = |s: &Host, page| s.engine.page(page).is_some_and(|p| p.state.has_frame() || p.busy);
        let mut must_survive: BTreeSet<PageId> = (self.hosts().flat_map(|(_, s)| s.engine.pages()))
            .filter(|p| matches!(p.state, PageState::Shared | PageState::Exclusive))
            .map(|p| p.page)
            .collect();
        must_survive.retain(|page| {
            self.hosts().all(|(no, s)| {
                (no != dead || !held(s, *page))
                    && !s.engine.page(*page).is_some_and(|p| p.busy)
                    && !s.engine.homes().any(|h| h.page == *page && h.busy)
            }) && !self.net.iter().any(|(_, _, p)| p.1.message.page == *page)
        });
        must_survive
    }

    /// Runs a step on a host, and sends its messages.
    pub(crate) fn with(
        &mut self,
        node: usize,
        step: impl FnOnce(&mut Host, &mut Context<'_>) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        let from = MemberNo(node as u32);
        let node = &mut self.nodes[node];
        let Some(host) = node.host.as_mut().map(Arc::make_mut) else { return Ok(()) };
        let mut cx = Context::new(Nanos::ZERO, &mut self.oracle, &mut self.replication);
        step(host, &mut cx)?;
        node.hash = fingerprint(host);
        for (to, packet) in cx.out.sent {
            if self.nodes[to.0 as usize].host.is_some() {
                self.net.push((from, to, Arc::new((fingerprint(&packet), packet))));
            }
        }
        Ok(())
    }

    /// Hashes the state. Message order matters only between the same pair of nodes.
    pub fn fingerprint(&self) -> u64 {
        let mut net: Vec<_> = self.net.iter().map(|(from, to, packet)| (*from, *to, packet.0)).collect();
        net.sort_by_key(|(from, to, _)| (*from, *to));
        let nodes: Vec<_> = self.nodes.iter().map(|n| (n.hash, n.views, n.is_returning)).collect();
        let failures = (
            self.evictions,
            self.crashes,
            self.restarts,
            self.epoch_bumps,
            self.leaves,
            self.crash_free,
            self.handover_announced,
        );
        let failures = (failures, self.expulsions, self.background, &self.must_survive, &self.membership);
        fingerprint(&(nodes, net, &self.oracle, &self.replication, failures))
    }

    pub(crate) fn replication(&mut self) -> &mut Replication {
        &mut self.replication
    }

    pub(crate) fn hosts(&self) -> impl Iterator<Item = (MemberNo, &Host)> {
        self.nodes.iter().enumerate().filter_map(|(at, n)| Some((MemberNo(at as u32), n.host.as_deref()?)))
    }

    pub fn cluster(&self) -> ClusterState<'_> {
        ClusterState {
            hosts: self.hosts().collect(),
            oracle: &self.oracle,
            replication: &self.replication,
            quiescent: self.is_quiescent(),
            view_changed: self.crashed(),
            has_failed: !self.crash_free,
            all_returned: self.membership.is_complete(),
            must_survive: &self.must_survive,
        }
    }

    fn is_quiescent(&self) -> bool {
        self.net.is_empty()
            && self
                .nodes
                .iter()
                .all(|n| n.host.is_none() || usize::from(n.views) == self.membership.views.len())
            && self
                .hosts()
                .all(|(_, s)| s.revoking.is_empty() && s.timers.is_empty() && s.ready_release().is_none())
            && !self.hosts().any(|(_, s)| s.engine.has_handed_over())
    }

    fn crashed(&self) -> bool {
        self.membership.views.len() > 1
    }
}

impl Node {
    fn new(host: Host, views: u8) -> Self {
        let hash = fingerprint(&host);
        Self { host: Some(Arc::new(host)), hash, views, ..Self::default() }
    }
}

/// Asserts at compile time that a host can be fingerprinted and compared.
const _: fn() = || {
    fn hashes<T: Hash + Eq>() {}
    hashes::<Host>();
};
