//! The futex workload: threads that wait, notify, meet at barriers, time out and get interrupted at random,
//! checked by the oracle.

use std::collections::{BTreeMap, BTreeSet};

use scifs::peers::{Epoch, MemberNo};
use scifs::sync::common::{Effect, Event};
use scifs::sync::futex::{
    Body, CheckResult, FutexProtocol, FutexWord, Input, Key, Message, Mutation, Party, QueueOp, Round, Token,
    TreeStatus, WaitError, WaitResult, WaiterId,
};

use super::calls::{Call, CallMix};
use super::oracle::Oracle;
use super::violation::Violation;
use crate::model::random::Random;
use crate::sync_sim::{self, Faults, Sim, SimError, SimResult, Stats, Workload};

type Cluster = sync_sim::Cluster<FutexProtocol, Action>;

/// A released barrier round and its parties.
type Release = (Key, Round, Vec<WaiterId>);

enum Action {
    /// A thread with `remaining` calls left chooses the next one, and loads or stores the futex word for it.
    Prepare {
        remaining: u32,
    },
    /// The thread makes the call.
    Start(Thread),
    /// The driver reads the futex word for a value check.
    Read {
        token: Token,
        check: u64,
    },
    Input(Input),
}

#[derive(Clone, Copy)]
struct Thread {
    call: Call,
    /// The number of calls after this one.
    remaining: u32,
}

struct Config {
    calls_per_thread: u32,
    threads_per_node: u64,
    think_ns: u64,
    cancel_percent: u64,
}

struct FutexWorkload {
    config: Config,
    mix: CallMix,
    mutation: Option<Mutation>,
    /// The threads that are inside a call.
    pending: BTreeMap<WaiterId, Thread>,
    /// The coherent shared memory.
    values: BTreeMap<FutexWord, u64>,
    /// The releases that each node has received, by the message's epoch. The engine acts on a message from a
    /// future epoch in a later step.
    received: BTreeMap<(MemberNo, Epoch), Vec<Release>>,
    /// The arrivals that any node has held for each round of a tree.
    tree_rounds: BTreeMap<(Key, Round), BTreeSet<WaiterId>>,
    /// The nodes that are currently inside a tree.
    inner_nodes: BTreeSet<MemberNo>,
    inner_node_crashes: u64,
    oracle: Oracle,
}

/// How the threads choose their calls.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Calls {
    Random,
    /// All threads, or all but one, meet at one barrier, which therefore gets a tree.
    Lockstep,
}

/// Runs one seed to completion and checks all invariants.
pub fn run(seed: u64, mutation: Option<Mutation>) -> SimResult<Stats> {
    simulate(seed, mutation, Calls::Random)
}

/// Works like [`run`], with threads that keep meeting at one barrier.
pub fn run_lockstep(seed: u64, mutation: Option<Mutation>) -> SimResult<Stats> {
    simulate(seed, mutation, Calls::Lockstep)
}

fn simulate(seed: u64, mutation: Option<Mutation>, calls: Calls) -> SimResult<Stats> {
    let mut random = Random::new(seed);
    let config = Config {
        calls_per_thread: random.between(4, 16) as u32,
        threads_per_node: random.between(1, 5),
        think_ns: *random.pick(&[1_000, 20_000, 100_000]),
        cancel_percent: *random.pick(&[0, 20]),
    };
    let count = if seed.is_multiple_of(3) { 0 } else { random.between(1, 5) };
    let faults = Faults { count, crash_weight: 3, loss_percent: 60, partial_loss: true };
    let mut workload = FutexWorkload {
        config,
        mix: CallMix::generate(&mut random),
        mutation,
        pending: BTreeMap::new(),
        values: BTreeMap::new(),
        received: BTreeMap::new(),
        tree_rounds: BTreeMap::new(),
        inner_nodes: BTreeSet::new(),
        inner_node_crashes: 0,
        oracle: Oracle::default(),
    };
    let mut cluster = Cluster::new(random, faults);
    if calls == Calls::Lockstep {
        workload.use_one_barrier(&mut cluster);
    }
    let mut sim = Sim::start(cluster, workload)?;
    sim.run()?;
    while !sim.workload.pending.is_empty() {
        unblock_all(&mut sim)?;
    }
    sim.check_idle(FutexProtocol::requests, |node| node.is_quiescent() && node.queues().next().is_none())?;
    let Sim { mut cluster, workload } = sim;
    cluster.stats.add("inner_node_crashes", workload.inner_node_crashes);
    workload.oracle.check_rounds(|id| cluster.survived(id), |key| workload.parties_of(key))?;
    if faults.count == 0 {
        workload.oracle.check_counts()?;
    }
    Ok(cluster.stats)
}

/// Checks that no thread blocked in the quiescent cluster has missed a wake-up. Then notifies or interrupts
/// each of them and checks that its call completes.
fn unblock_all(sim: &mut Sim<FutexProtocol, FutexWorkload>) -> SimResult {
    let blocked: BTreeMap<_, _> =
        sim.workload.pending.iter().map(|(id, thread)| (*id, thread.call)).collect();
    sim.workload.oracle.check_waiting(&blocked, |word| sim.workload.value(word))?;
    Oracle::check_arrivals(&blocked, |key| sim.workload.parties_of(key))?;
    for (&WaiterId { node, token }, call) in &blocked {
        match *call {
            Call::Wait { word, .. } => {
                let value = sim.workload.value(word) + 1;
                let count = u32::MAX;
                let notifier = WaiterId { node, token: sim.cluster.next_token(node) };
                let call = Call::Notify { word, count, written: Some(value) };
                sim.workload.values.insert(word, value);
                sim.workload.pending.insert(notifier, Thread { call, remaining: 0 });
                sim.workload.oracle.on_notify(notifier, word, count, Vec::new());
                sim.handle(node, Event::Local(Input::Notify { word, count, token: notifier.token }))?;
            }
            Call::Arrive { .. } => {
                let interrupt = Input::Cancel { token, reason: WaitError::Interrupted };
                sim.cluster.schedule(1, node, Action::Input(interrupt));
            }
            Call::Notify { .. } => return Err(SimError::Stuck(node, 1).into()),
        }
    }
    sim.run()?;
    let stuck = || blocked.keys().filter(|id| sim.workload.pending.contains_key(id));
    match stuck().next() {
        Some(&WaiterId { node, .. }) => {
            Err(SimError::Stuck(node, stuck().filter(|id| id.node == node).count()).into())
        }
        None => Ok(()),
    }
}

fn releases_in(message: &Message) -> Vec<Release> {
    let waiters = |parties: &[Party]| parties.iter().map(|party| party.waiter).collect();
    match &message.body {
        Body::Release { key, round, parties, .. } => vec![(*key, *round, waiters(parties))],
        Body::Report { released, .. } => {
            released.iter().map(|r| (r.key, r.round, waiters(&r.parties))).collect()
        }
        _ => Vec::new(),
    }
}

/// Names the round of a tree that follows `passed` others, distinctly from all rounds of the queue.
fn tree_round(tree: &TreeStatus, passed: u64) -> Round {
    Round { epoch: tree.planted.epoch, number: tree.planted.number + ((passed + 1) << 32) }
}

/// Returns the futex word that `event` notifies, unless it is a retry.
fn notified_word(event: &Event<FutexProtocol>) -> Option<FutexWord> {
    match event {
        Event::Local(Input::Notify { word, .. }) => Some(*word),
        Event::Message { message, .. } => match message.body {
            Body::Request { key: Key::Word(word), op: QueueOp::Notify { retry: false, .. } } => Some(word),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the waiters on all nodes that are asleep on `word`.
fn sleepers(cluster: &Cluster, word: FutexWord) -> Vec<WaiterId> {
    let mut sleepers = Vec::new();
    for (node, engine) in cluster.engines() {
        let on_word = engine.protocol.asleep().filter(|(key, _)| *key == Key::Word(word));
        sleepers.extend(on_word.map(|(_, token)| WaiterId { node, token }));
    }
    sleepers
}

impl FutexWorkload {
    fn use_one_barrier(&mut self, cluster: &mut Cluster) {
        self.config.threads_per_node = cluster.random.between(1, 3);
        self.config.calls_per_thread += 8;
        self.config.cancel_percent /= 5;
        let threads = cluster.latest_view().members.len() as u32 * self.config.threads_per_node as u32;
        let spare_threads = u32::from(cluster.random.percent(20));
        self.mix.barriers = vec![(self.mix.barriers[0].0, threads - spare_threads)];
        self.mix.barrier_percent = 100;
        // The first tree is planted after two rounds.
        cluster.fault_period_ns *= 3;
    }

    /// Records the arrivals that a node's trees hold, and returns the rounds that they have just released.
    /// `arrival` is the one that the node has just handled, which the root may have released at once.
    fn record_trees(
        &mut self,
        cluster: &mut Cluster,
        node: MemberNo,
        before: &[TreeStatus],
        arrival: Option<Token>,
    ) -> Vec<Release> {
        let id = |token: &Token| WaiterId { node, token: *token };
        let mut releases = Vec::new();
        self.inner_nodes.remove(&node);
        for tree in cluster.engine(node).protocol.trees().collect::<Vec<_>>() {
            if tree.is_inner {
                self.inner_nodes.insert(node);
            }
            let next = self.tree_rounds.entry((tree.key, tree_round(&tree, tree.passed))).or_default();
            next.extend(tree.held.iter().map(id));
            let old = before.iter().find(|old| old.key == tree.key && old.planted == tree.planted);
            if let Some(old) = old
                && old.passed < tree.passed
            {
                let round = tree_round(&tree, old.passed);
                let parties = self.tree_rounds.entry((tree.key, round)).or_default();
                parties.extend(arrival.as_ref().map(id));
                releases.push((tree.key, round, parties.iter().copied().collect()));
                cluster.stats.add("tree_releases", 1);
            }
        }
        releases
    }

    fn value(&self, word: FutexWord) -> u64 {
        self.values.get(&word).copied().unwrap_or_default()
    }

    /// Returns a barrier's party count, or `None` if the threads may disagree on it.
    fn parties_of(&self, key: &Key) -> Option<u32> {
        let (_, parties) = self.mix.barriers.iter().find(|(name, _)| Key::Barrier(*name) == *key)?;
        (!self.mix.mismatched_parties).then_some(*parties)
    }

    fn schedule_call(&self, cluster: &mut Cluster, node: MemberNo, remaining: u32) {
        let delay = cluster.random.between(100, self.config.think_ns);
        cluster.schedule(delay, node, Action::Prepare { remaining });
    }

    fn start_call(&mut self, cluster: &mut Cluster, node: MemberNo, thread: Thread) -> Input {
        let token = cluster.next_token(node);
        let id = WaiterId { node, token };
        self.pending.insert(id, thread);
        let input = match thread.call {
            Call::Wait { word, .. } => Input::Wait { word, token },
            Call::Arrive { name, parties } => Input::Arrive { name, parties, process: None, token },
            Call::Notify { word, count, .. } => {
                self.oracle.on_notify(id, word, count, sleepers(cluster, word));
                return Input::Notify { word, count, token };
            }
        };
        if cluster.random.percent(self.config.cancel_percent) {
            let delay = cluster.random.between(100, 300_000);
            let reason = *cluster.random.pick(&[WaitError::Interrupted, WaitError::TimedOut]);
            cluster.schedule(delay, node, Action::Input(Input::Cancel { token, reason }));
        }
        input
    }

    /// Reports to the oracle which parties pass a barrier in `effects`, and which rounds can explain that.
    fn record_barriers(
        &mut self,
        node: MemberNo,
        epoch: Epoch,
        mut releases: Vec<Release>,
        effects: &[Effect<FutexProtocol>],
    ) -> SimResult {
        releases.extend(self.received.get(&(node, epoch)).into_iter().flatten().cloned());
        let mut passed: BTreeMap<Key, BTreeMap<WaiterId, u32>> = BTreeMap::new();
        for effect in effects {
            match effect {
                Effect::Send { message, .. } => releases.extend(releases_in(message)),
                Effect::Complete { token, result: Ok(value) } => {
                    let id = WaiterId { node, token: *token };
                    if let Some(Thread { call: Call::Arrive { name, .. }, .. }) = self.pending.get(&id) {
                        passed.entry(Key::Barrier(*name)).or_default().insert(id, *value);
                    }
                }
                _ => {}
            }
        }
        for (key, parties) in passed {
            self.oracle.on_barrier_passed(key, &parties, &releases, self.parties_of(&key))?;
        }
        Ok(())
    }
}

impl Workload<FutexProtocol> for FutexWorkload {
    type Action = Action;

    fn on_start(&mut self, cluster: &mut Cluster, node: MemberNo) {
        cluster.engine(node).set_mutation(self.mutation);
        for _ in 0..self.config.threads_per_node {
            self.schedule_call(cluster, node, self.config.calls_per_thread);
        }
    }

    fn on_crash(&mut self, node: MemberNo) {
        self.pending.retain(|id, _| id.node != node);
        self.received.retain(|(receiver, _), _| *receiver != node);
        self.inner_node_crashes += u64::from(self.inner_nodes.remove(&node));
    }

    fn on_action(&mut self, cluster: &mut Cluster, node: MemberNo, action: Action) -> Option<Input> {
        match action {
            Action::Prepare { remaining } => {
                let remaining = remaining.checked_sub(1)?;
                let call = self.mix.next(&mut cluster.random, |word| self.value(word));
                if let Call::Notify { word, written: Some(value), .. } = call {
                    self.values.insert(word, value);
                }
                // Let other threads run between the memory access and the call.
                let delay = cluster.random.between(1, 5_000);
                cluster.schedule(delay, node, Action::Start(Thread { call, remaining }));
                None
            }
            Action::Start(thread) => Some(self.start_call(cluster, node, thread)),
            Action::Read { token, check } => {
                if let Call::Wait { word, expected } = self.pending.get(&WaiterId { node, token })?.call {
                    let result =
                        if self.value(word) == expected { CheckResult::Match } else { CheckResult::Mismatch };
                    let delay = cluster.random.between(100, 50_000);
                    cluster.schedule(delay, node, Action::Input(Input::Checked { token, check, result }));
                }
                None
            }
            Action::Input(input) => Some(input),
        }
    }

    fn handle(
        &mut self,
        cluster: &mut Cluster,
        node: MemberNo,
        event: Event<FutexProtocol>,
    ) -> SimResult<Vec<Effect<FutexProtocol>>> {
        if let Event::Message { message, .. } = &event {
            self.received.entry((node, message.epoch)).or_default().extend(releases_in(message));
        }
        let queue = |cluster: &mut Cluster, word| {
            let mut queues = cluster.engine(node).protocol.queues();
            queues.find(|(key, _)| **key == Key::Word(word)).map(|(_, queue)| queue.clone())
        };
        let before = notified_word(&event).and_then(|word| Some((word, queue(cluster, word)?)));
        let trees: Vec<_> = cluster.engine(node).protocol.trees().collect();
        let arrival = match &event {
            Event::Local(Input::Arrive { token, .. }) => Some(*token),
            _ => None,
        };
        let effects = cluster.handle(node, event);
        if let Some((word, before)) = before {
            Oracle::check_wake_order(word, &before, queue(cluster, word).as_ref())?;
        }
        let tree_releases = self.record_trees(cluster, node, &trees, arrival);
        self.record_barriers(node, cluster.engine(node).epoch(), tree_releases, &effects)?;
        Ok(effects)
    }

    fn on_complete(&mut self, cluster: &mut Cluster, id: WaiterId, result: WaitResult) -> SimResult {
        let Thread { call, remaining } = self.pending.remove(&id).ok_or(SimError::UnknownRequest(id))?;
        let outcome = match result {
            Ok(value) => {
                self.oracle.on_success(id, call, value)?;
                match call {
                    Call::Wait { .. } => "woken",
                    Call::Notify { .. } => "notified",
                    Call::Arrive { .. } => "passed_barrier",
                }
            }
            Err(WaitError::ValueChanged) => "value_changed",
            Err(WaitError::TimedOut) => "timed_out",
            Err(WaitError::Interrupted) => "interrupted",
            Err(WaitError::InvalidParties) if self.mix.mismatched_parties => "invalid_parties",
            Err(error) => return Err(Violation::UnexpectedError(id, error).into()),
        };
        cluster.stats.add(outcome, 1);
        self.schedule_call(cluster, id.node, remaining);
        Ok(())
    }

    fn on_upcall(&mut self, cluster: &mut Cluster, id: WaiterId, check: u64) {
        let delay = cluster.random.between(0, 50_000);
        cluster.schedule(delay, id.node, Action::Read { token: id.token, check });
    }
}
