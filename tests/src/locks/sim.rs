//! The lock workload: threads that lock, unlock and get interrupted at random, checked by the oracle.

use std::collections::{BTreeMap, BTreeSet};

use scifs::peers::{Epoch, MemberNo};
use scifs::sync::common::{Effect, Envelope, Event};
use scifs::sync::locks::{
    Acquire, AwaitLease, Body, Conflict, Input, Kind, LocalOwner, LockError, LockProtocol, LockSpace,
    Mutation, Owner, Table, Token, Waiter, WaiterId,
};

use super::oracle::{Oracle, Tables};
use super::thread::{Call, Thread};
use super::violation::Violation;
use crate::model::random::Random;
use crate::sync_sim::{self, Faults, Sim, SimError, SimResult, Stats, Workload};

type Cluster = sync_sim::Cluster<LockProtocol, Action>;

enum Action {
    NextCall { thread: usize },
    Interrupt(Token),
    Lease { is_valid: bool },
    Resume { inode: u64 },
}

struct Config {
    files: u64,
    calls_per_thread: u32,
    threads_per_node: u64,
    think_ns: u64,
    /// Whether pairs of threads share a POSIX lock owner.
    multithreaded: bool,
    interrupt_percent: u64,
    faults: u64,
    /// Whether leases lapse, and epoch changes revoke locks.
    loses_locks: bool,
}

struct LockWorkload {
    config: Config,
    mutation: Option<Mutation>,
    threads: BTreeMap<MemberNo, Vec<Thread>>,
    oracle: Oracle,
    without_lease: BTreeSet<MemberNo>,
}

/// Runs one seed to completion and checks all invariants.
pub fn run(seed: u64, mutation: Option<Mutation>) -> SimResult<Stats> {
    let mut random = Random::new(seed);
    let undisturbed = seed.is_multiple_of(3);
    let config = Config {
        files: random.between(1, 4),
        calls_per_thread: random.between(4, 16) as u32,
        threads_per_node: random.between(1, 4),
        think_ns: *random.pick(&[1_000, 20_000, 100_000]),
        multithreaded: !undisturbed && random.percent(40),
        interrupt_percent: if undisturbed { 0 } else { *random.pick(&[0, 20]) },
        faults: if undisturbed { 0 } else { random.between(0, 4) },
        loses_locks: !undisturbed && seed % 5 == 4,
    };
    let faults = Faults { count: config.faults, crash_weight: 1, loss_percent: 50, partial_loss: false };
    let workload = LockWorkload {
        config,
        mutation,
        threads: BTreeMap::new(),
        oracle: Oracle::default(),
        without_lease: BTreeSet::new(),
    };
    let mut sim = Sim::start(Cluster::new(random, faults), workload)?;
    sim.run()?;
    sim.check_idle(LockProtocol::requests, |node| {
        node.is_quiescent() && node.tables().all(|(_, table)| table.is_empty())
    })?;
    Ok(sim.cluster.stats)
}

/// Calls `f` with all lock tables of the cluster, including those being transferred.
fn with_tables<R>(cluster: &Cluster, f: impl FnOnce(&Tables<'_>) -> R) -> R {
    let transfers = cluster.in_flight().filter_map(|message| match &message.body {
        Body::Transfer { inode, snapshot, .. } => {
            Some((message.epoch, *inode, Table::from_snapshot(snapshot)))
        }
        _ => None,
    });
    let transfers: Vec<_> = transfers.collect();
    let mut tables = Tables::new();
    for (_, engine) in cluster.engines() {
        tables.entry(engine.epoch()).or_default().extend(engine.protocol.tables());
    }
    for (epoch, inode, table) in &transfers {
        tables.entry(*epoch).or_default().push((*inode, table));
    }
    f(&tables)
}

impl LockWorkload {
    fn new_thread(&self, random: &mut Random, index: u64) -> Thread {
        let all_files: Vec<u64> = (1..=self.config.files).collect();
        // A `flock` owner is an open file description, so it can lock only one file.
        let (space, files) = match random.percent(40) {
            true => (LockSpace::Flock, vec![*random.pick(&all_files)]),
            false => (LockSpace::Posix, all_files),
        };
        let id = if self.config.multithreaded && space == LockSpace::Posix { index / 2 } else { index };
        Thread::new(LocalOwner { space, id }, files, self.config.calls_per_thread)
    }

    fn schedule_call(&self, cluster: &mut Cluster, node: MemberNo, thread: usize) {
        let delay = cluster.random.between(100, self.config.think_ns);
        cluster.schedule(delay, node, Action::NextCall { thread });
    }

    fn start_call(&mut self, cluster: &mut Cluster, node: MemberNo, thread: usize) -> Option<Input> {
        let token = cluster.next_token(node);
        let thread = &mut self.threads.get_mut(&node)?[thread];
        let (input, call) = thread.next(&mut cluster.random, token)?;
        thread.current = Some((token, call));
        let owner = Owner { node, local: thread.owner };
        self.oracle.on_request(call.inode, owner, call.wait);
        if !call.test && (call.kind != Some(Kind::Write) || owner.local.space == LockSpace::Flock) {
            // Upgrading a `flock` releases the old lock first, whereas a downgrade is atomic.
            let to = call.kind.filter(|kind| *kind == Kind::Read);
            self.oracle.on_downgrade(WaiterId { node, token }, call.inode, owner, call.range, to);
        }
        if call.wait && cluster.random.percent(self.config.interrupt_percent) {
            let delay = cluster.random.between(100, 300_000);
            cluster.schedule(delay, node, Action::Interrupt(token));
        }
        Some(input)
    }

    fn check_deadlock(
        &self,
        cluster: &Cluster,
        id: WaiterId,
        owner: LocalOwner,
        call: Call,
    ) -> Result<(), Violation> {
        let Config { faults, multithreaded, interrupt_percent, .. } = self.config;
        let strict = faults == 0 && !multithreaded && interrupt_percent == 0;
        let Call { inode, range, kind: Some(kind), wait, .. } = call else {
            return Err(Violation::FalseDeadlock(id));
        };
        let WaiterId { node, token } = id;
        let acquire =
            Acquire { owner, pid: 1, range, kind, wait, deadlock_check: true, since: Epoch(0), token };
        let waiter = Waiter { node, acquire, bypass_queue: false };
        with_tables(cluster, |tables| self.oracle.check_deadlock(inode, waiter, strict, tables))
    }
}

impl Workload<LockProtocol> for LockWorkload {
    type Action = Action;

    fn on_start(&mut self, cluster: &mut Cluster, node: MemberNo) {
        cluster.engine(node).set_mutation(self.mutation);
        let count = self.config.threads_per_node;
        let threads = (0..count).map(|index| self.new_thread(&mut cluster.random, index)).collect();
        self.threads.insert(node, threads);
        for thread in 0..count as usize {
            self.schedule_call(cluster, node, thread);
        }
        if self.config.loses_locks {
            let lapse = cluster.random.between(0, 1_000_000);
            let renewal = lapse + cluster.random.between(1, 500_000);
            cluster.schedule(lapse, node, Action::Lease { is_valid: false });
            cluster.schedule(renewal, node, Action::Lease { is_valid: true });
        }
    }

    fn on_crash(&mut self, node: MemberNo) {
        self.threads.remove(&node);
        self.without_lease.remove(&node);
        self.oracle.on_crash(node);
    }

    fn on_action(&mut self, cluster: &mut Cluster, node: MemberNo, action: Action) -> Option<Input> {
        match action {
            Action::NextCall { thread } => self.start_call(cluster, node, thread),
            Action::Interrupt(token) => Some(Input::Interrupt { token }),
            Action::Lease { is_valid } => {
                if is_valid {
                    self.without_lease.remove(&node);
                } else {
                    self.without_lease.insert(node);
                }
                Some(Input::Lease { is_valid })
            }
            Action::Resume { inode } => {
                self.oracle.on_resume(node, inode);
                Some(Input::Resume { inode })
            }
        }
    }

    fn handle(
        &mut self,
        cluster: &mut Cluster,
        node: MemberNo,
        event: Event<LockProtocol>,
    ) -> SimResult<Vec<Effect<LockProtocol>>> {
        if let Event::Message { message: Envelope { body: Body::Transfer { .. }, .. }, .. } = event {
            cluster.stats.add("transfers", 1);
        }
        let mut effects = Vec::new();
        if let Event::View(view) = &event
            && self.config.loses_locks
            && view.epoch != cluster.engine(node).epoch()
            && cluster.random.percent(50)
        {
            let inode = cluster.random.between(1, self.config.files + 1);
            cluster.stats.add("revocations", 1);
            self.oracle.on_revoke(node, inode);
            effects = cluster.handle(node, Event::Local(Input::Revoke { inode }));
            let delay = cluster.random.between(100, 1_000_000);
            cluster.schedule(delay, node, Action::Resume { inode });
        }
        effects.extend(cluster.handle(node, event));
        Ok(effects)
    }

    fn on_complete(
        &mut self,
        cluster: &mut Cluster,
        id: WaiterId,
        result: Result<Option<Conflict>, LockError>,
    ) -> SimResult {
        let mut threads = self.threads.entry(id.node).or_default().iter_mut().enumerate();
        let caller = threads.find_map(|(index, thread)| {
            let (_, call) = thread.current.take_if(|(token, _)| *token == id.token)?;
            Some((index, thread.owner, call))
        });
        let (thread, local, call) = caller.ok_or(SimError::UnknownRequest(id))?;
        if result.is_ok() && call.kind.is_some() && self.without_lease.contains(&id.node) {
            return Err(Violation::NoLease(id).into());
        }
        let new_kind = (result.is_ok() && !call.test).then_some(call.kind);
        self.oracle.on_complete(id, call.inode, Owner { node: id.node, local }, call.range, new_kind);
        let outcome = match result {
            Ok(_) => "granted",
            Err(LockError::Deadlock) => {
                self.check_deadlock(cluster, id, local, call)?;
                "deadlocks"
            }
            Err(LockError::Interrupted) => "interrupted",
            Err(_) => "would_block",
        };
        cluster.stats.add(outcome, 1);
        self.schedule_call(cluster, id.node, thread);
        Ok(())
    }

    fn on_upcall(&mut self, cluster: &mut Cluster, _: WaiterId, _: AwaitLease) {
        cluster.stats.add("withheld", 1);
    }

    fn after_step(&mut self, cluster: &Cluster) -> SimResult {
        self.oracle.check_exclusion()?;
        let step = cluster.stats.get("steps") as usize;
        Ok(with_tables(cluster, |tables| self.oracle.observe(step, tables))?)
    }
}
