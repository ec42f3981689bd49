//! The workload for broken barriers: successive groups of processes share one barrier name, while processes
//! are killed and nodes crash.
//!
//! Survivors of a break regroup at once. A group that completes its rounds is followed by new processes, with
//! or without a coordinator that stays.

use std::collections::BTreeMap;

use scifs::peers::MemberNo;
use scifs::sync::common::{Effect, Event};
use scifs::sync::futex::{
    BarrierName, FutexProtocol, Input, Mutation, Token, WaitError, WaitResult, WaiterId,
};

use super::violation::Violation;
use crate::model::random::Random;
use crate::sync_sim::{self, Faults, Sim, SimError, SimResult, Stats, Workload};

type Cluster = sync_sim::Cluster<FutexProtocol, Action>;

/// An index into `GroupWorkload::processes`.
type Pid = usize;

/// No group follows a completed one once there are this many.
const GROUPS_MAX: usize = 5;

enum Action {
    Arrive(Pid),
    Leave(Pid),
    Kill(Pid),
    Input(Input),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Status {
    Running,
    Leaving,
    Left,
    Dead,
}

struct Process {
    node: MemberNo,
    status: Status,
    group: usize,
    call: Option<Token>,
    gathering: Gathering,
}

/// Whether a process has gathered for its next arrival.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Gathering {
    NotYet,
    Waiting,
    Done,
}

#[derive(Clone, Copy, Default)]
struct Progress {
    /// The latest round that the process has arrived for, and the latest that it has passed.
    arrived: u64,
    passed: u64,
}

struct Group {
    members: BTreeMap<Pid, Progress>,
    /// Exceeds the number of members in a group that can never pass its first round.
    parties: usize,
    rounds: u64,
    /// The member that stays for the next group.
    coordinator: Option<Pid>,
    /// The processes whose death may break the barrier: the members and the coordinator's earlier peers.
    dependencies: Vec<Pid>,
    /// Set by the first error, to the group in which the survivors continue, if any.
    after_break: Option<Option<usize>>,
}

struct GroupWorkload {
    name: BarrierName,
    think_ns: u64,
    kill_percent: u64,
    cancel_percent: u64,
    /// Whether most arrivals gather first.
    gathers: bool,
    mutation: Option<Mutation>,
    processes: Vec<Process>,
    groups: Vec<Group>,
}

/// Runs one seed to completion and checks all invariants.
pub fn run(seed: u64, mutation: Option<Mutation>) -> SimResult<Stats> {
    let mut random = Random::new(seed);
    let count = if seed.is_multiple_of(4) { 0 } else { random.between(1, 7) };
    let faults = Faults { count, crash_weight: random.between(1, 4), loss_percent: 60, partial_loss: true };
    let workload = GroupWorkload {
        name: BarrierName::new(1000, &format!("b{seed}")).ok_or("invalid barrier name")?,
        think_ns: *random.pick(&[1_000, 20_000, 200_000]),
        kill_percent: *random.pick(&[0, 15, 30]),
        cancel_percent: *random.pick(&[0, 20]),
        gathers: seed % 3 == 2,
        mutation,
        processes: Vec::new(),
        groups: Vec::new(),
    };
    let mut sim = Sim::start(Cluster::new(random, faults), workload)?;
    sim.workload.start_group(&mut sim.cluster, Vec::new(), Vec::new());
    sim.run()?;
    break_first_round(&mut sim)?;
    sim.workload.kill_percent = 0;
    while let Some(pid) = sim.workload.processes.iter().position(Process::is_alive) {
        sim.cluster.schedule(1, sim.workload.processes[pid].node, Action::Kill(pid));
        sim.run()?;
    }
    sim.check_idle(FutexProtocol::requests, |node| {
        node.is_quiescent() && node.queues().next().is_none() && node.trees().next().is_none()
    })?;
    Ok(sim.cluster.stats)
}

/// Checks that processes in the quiescent cluster wait only for a party that they have never met. Then kills
/// one of them, or its node, and checks that the others fail.
fn break_first_round(sim: &mut Sim<FutexProtocol, GroupWorkload>) -> SimResult {
    let bystander = random_node(&mut sim.cluster);
    if sim.cluster.random.percent(30) && sim.crash(bystander) {
        sim.run()?;
    }
    let blocked = sim.workload.blocked();
    for &pid in &blocked {
        let group = &sim.workload.groups[sim.workload.processes[pid].group];
        let lacks_a_party = group.parties > group.members.len() || sim.workload.has_death(group);
        if group.members[&pid].passed > 0 || !lacks_a_party {
            return Err(Violation::MissedBreak(pid).into());
        }
    }
    if blocked.len() < 2 {
        return Ok(());
    }
    sim.cluster.stats.add("first_round_deaths", 1);
    let victim = *sim.cluster.random.pick(&blocked);
    let node = sim.workload.processes[victim].node;
    if !(sim.cluster.random.percent(50) && sim.crash(node)) {
        sim.cluster.schedule(1, node, Action::Kill(victim));
    }
    sim.run()?;
    sim.workload.blocked().first().map_or(Ok(()), |pid| Err(Violation::MissedBreak(*pid).into()))
}

fn random_node(cluster: &mut Cluster) -> MemberNo {
    let nodes: Vec<_> = cluster.engines().map(|(node, _)| node).collect();
    *cluster.random.pick(&nodes)
}

impl Process {
    fn is_alive(&self) -> bool {
        matches!(self.status, Status::Running | Status::Leaving)
    }
}

impl GroupWorkload {
    fn blocked(&self) -> Vec<Pid> {
        (0..self.processes.len()).filter(|pid| self.processes[*pid].call.is_some()).collect()
    }

    fn has_death(&self, group: &Group) -> bool {
        group.dependencies.iter().any(|pid| self.processes[*pid].status == Status::Dead)
    }

    fn after_thinking(&self, cluster: &mut Cluster, pid: Pid, action: Action) {
        let delay = cluster.random.between(100, self.think_ns);
        cluster.schedule(delay, self.processes[pid].node, action);
    }

    fn maybe_time_out(&self, cluster: &mut Cluster, node: MemberNo, token: Token) {
        if cluster.random.percent(self.cancel_percent) {
            let delay = cluster.random.between(100, 300_000);
            let cancel = Input::Cancel { token, reason: WaitError::TimedOut };
            cluster.schedule(delay, node, Action::Input(cancel));
        }
    }

    /// Creates a group of existing `members` and some new processes, which start at once.
    fn start_group(&mut self, cluster: &mut Cluster, mut members: Vec<Pid>, earlier: Vec<Pid>) -> usize {
        let group = self.groups.len();
        for _ in members.len() as u64..cluster.random.between(2, 6) {
            let pid = self.processes.len();
            let node = random_node(cluster);
            self.processes.push(Process {
                node,
                status: Status::Running,
                group,
                call: None,
                gathering: Gathering::NotYet,
            });
            members.push(pid);
            self.after_thinking(cluster, pid, Action::Arrive(pid));
            if group < GROUPS_MAX && cluster.random.percent(self.kill_percent) {
                let delay = cluster.random.between(0, 1_000_000);
                cluster.schedule(delay, node, Action::Kill(pid));
            }
        }
        self.groups.push(Group {
            members: members.iter().map(|pid| (*pid, Progress::default())).collect(),
            parties: members.len() + usize::from(cluster.random.percent(10)),
            rounds: cluster.random.between(1, 9),
            coordinator: cluster.random.percent(50).then(|| members[0]),
            dependencies: [members, earlier].concat(),
            after_break: None,
        });
        group
    }

    fn enter(&mut self, cluster: &mut Cluster, pid: Pid, group: usize) {
        self.processes[pid].group = group;
        self.after_thinking(cluster, pid, Action::Arrive(pid));
    }

    /// Lets a process leave, or die without leaving, possibly much later.
    fn exit(&self, cluster: &mut Cluster, pid: Pid) {
        let action = if cluster.random.percent(50) { Action::Leave(pid) } else { Action::Kill(pid) };
        let delay_max = *cluster.random.pick(&[1_000, 500_000]);
        let delay = cluster.random.between(1, delay_max);
        cluster.schedule(delay, self.processes[pid].node, action);
    }

    fn progress(&mut self, pid: Pid) -> &mut Progress {
        self.groups[self.processes[pid].group].members.entry(pid).or_default()
    }

    fn on_passed(&mut self, cluster: &mut Cluster, pid: Pid) -> SimResult {
        self.progress(pid).passed += 1;
        let round = self.progress(pid).passed;
        let group = &self.groups[self.processes[pid].group];
        if group.members.values().filter(|member| member.arrived >= round).count() < group.parties {
            return Err(Violation::PassedEarly(pid).into());
        }
        if round < group.rounds {
            self.after_thinking(cluster, pid, Action::Arrive(pid));
            return Ok(());
        }
        match group.coordinator {
            None => self.exit(cluster, pid),
            Some(coordinator) if coordinator != pid => self.after_thinking(cluster, pid, Action::Leave(pid)),
            Some(_) => {}
        }
        if group.members.values().all(|member| member.passed == round) && self.groups.len() < GROUPS_MAX {
            let coordinator = group.coordinator.filter(|pid| self.processes[*pid].is_alive());
            let earlier = coordinator.map(|_| group.dependencies.clone()).unwrap_or_default();
            let next = self.start_group(cluster, Vec::from_iter(coordinator), earlier);
            if let Some(pid) = coordinator {
                self.enter(cluster, pid, next);
            }
        }
        Ok(())
    }

    fn on_broken(&mut self, cluster: &mut Cluster, pid: Pid) -> SimResult {
        let index = self.processes[pid].group;
        let group = &self.groups[index];
        if !self.has_death(group) {
            return Err(Violation::FalseBreak(pid).into());
        }
        if group.after_break.is_none() {
            let survivors = group.members.iter().filter(|(pid, _)| self.processes[**pid].is_alive());
            // A member that has not passed a round may never be told, so its group cannot continue.
            let survivors: Option<Vec<_>> =
                survivors.map(|(pid, progress)| (progress.passed > 0).then_some(*pid)).collect();
            let next = survivors.map(|survivors| self.start_group(cluster, survivors, Vec::new()));
            cluster.stats.add("regroupings", next.is_some().into());
            self.groups[index].after_break = Some(next);
        }
        match self.groups[index].after_break.flatten() {
            Some(next) => self.enter(cluster, pid, next),
            None => self.exit(cluster, pid),
        }
        Ok(())
    }
}

impl Workload<FutexProtocol> for GroupWorkload {
    type Action = Action;

    fn on_start(&mut self, cluster: &mut Cluster, node: MemberNo) {
        cluster.engine(node).set_mutation(self.mutation);
    }

    fn on_crash(&mut self, node: MemberNo) {
        let on_node = self.processes.iter_mut().filter(|process| process.node == node);
        for process in on_node.filter(|process| process.status != Status::Left) {
            process.status = Status::Dead;
            process.call = None;
        }
    }

    fn on_action(&mut self, cluster: &mut Cluster, node: MemberNo, action: Action) -> Option<Input> {
        match action {
            Action::Input(input) => Some(input),
            Action::Arrive(pid) | Action::Leave(pid) | Action::Kill(pid)
                if !self.processes[pid].is_alive() =>
            {
                None
            }
            Action::Arrive(pid)
                if self.gathers
                    && self.processes[pid].gathering == Gathering::NotYet
                    && cluster.random.percent(70) =>
            {
                self.processes[pid].gathering = Gathering::Waiting;
                let token = *self.processes[pid].call.insert(cluster.next_token(node));
                // Without a timeout it must end too, even after deaths and crashes.
                self.maybe_time_out(cluster, node, token);
                Some(Input::Gather { name: self.name, token })
            }
            Action::Arrive(pid) => {
                self.processes[pid].gathering = Gathering::NotYet;
                let token = *self.processes[pid].call.insert(cluster.next_token(node));
                self.progress(pid).arrived = self.progress(pid).passed + 1;
                self.maybe_time_out(cluster, node, token);
                let parties = self.groups[self.processes[pid].group].parties as u32;
                Some(Input::Arrive { name: self.name, parties, process: Some(pid as u64), token })
            }
            Action::Leave(pid) => {
                let process = &mut self.processes[pid];
                process.status = Status::Leaving;
                Some(Input::Leave {
                    process: pid as u64,
                    token: *process.call.insert(cluster.next_token(node)),
                })
            }
            // The kernel interrupts a pending call, and releases the file after the reply.
            Action::Kill(pid) => {
                self.processes[pid].status = Status::Dead;
                Some(match self.processes[pid].call {
                    Some(token) => Input::Cancel { token, reason: WaitError::Interrupted },
                    None => Input::Died { process: pid as u64 },
                })
            }
        }
    }

    fn handle(
        &mut self,
        cluster: &mut Cluster,
        node: MemberNo,
        event: Event<FutexProtocol>,
    ) -> SimResult<Vec<Effect<FutexProtocol>>> {
        if matches!(event, Event::Local(Input::Died { .. })) {
            let trees = cluster.engine(node).protocol.trees().count();
            cluster.stats.add("deaths_in_trees", trees as u64);
        }
        Ok(cluster.handle(node, event))
    }

    fn on_complete(&mut self, cluster: &mut Cluster, id: WaiterId, result: WaitResult) -> SimResult {
        let is_caller = |process: &Process| process.node == id.node && process.call == Some(id.token);
        let pid = self.processes.iter().position(is_caller).ok_or(SimError::UnknownRequest(id))?;
        let process = &mut self.processes[pid];
        process.call = None;
        if process.status == Status::Leaving {
            process.status = Status::Left;
            cluster.stats.add("leaves", 1);
        }
        match result {
            _ if !process.is_alive() => {
                self.after_thinking(cluster, pid, Action::Input(Input::Died { process: pid as u64 }));
            }
            Ok(_) if process.gathering == Gathering::Waiting => {
                process.gathering = Gathering::Done;
                self.after_thinking(cluster, pid, Action::Arrive(pid));
            }
            Ok(_) => self.on_passed(cluster, pid)?,
            Err(WaitError::PartyDied) => self.on_broken(cluster, pid)?,
            Err(WaitError::TimedOut) => self.after_thinking(cluster, pid, Action::Arrive(pid)),
            Err(error) => return Err(Violation::UnexpectedError(id, error).into()),
        }
        Ok(())
    }
}
