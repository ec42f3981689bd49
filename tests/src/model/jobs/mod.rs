//! Drives the production replication engine, with the production namespace and ledger, on simulated hosts.
//!
//! This module takes the place of the daemon's threads: it decides when jobs start and continue. All nodes
//! read the same copy of the namespace, and a request is delayed by a step instead of by the network.

mod effects;
mod table;
mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use scifs::coherence::{Epoch, Fault, Input, MapperId, MemberNo, Mode, PageId, Protection, Token, View};
use scifs::namespace::replicas::{ReplicaChange, ReplicaOp, ReplicaState};
use scifs::namespace::{Command, Event, Namespace};
use scifs::pager::WriteLedger;
use scifs::replication::{MemberRole, Mutation, Outcome, ReplicationError, Stage};
use scios::Nanos;

pub(super) use self::table::FromTable;
use self::table::{EXTENT, Table, index_of};
pub(crate) use self::table::{FILE, NOW, namespace_with_file};
use self::task::{Replay, Task, Wait};
pub use self::task::{TaskId, Work};
use super::host::{Context, Host};
use super::membership::Removal;
use super::oracle::Oracle;
use super::violation::Violation;

/// The token of a replica's faults. Those of threads are their indices.
pub(super) const FETCH: Token = Token(u64::MAX);

/// How the pages are replicated. By default, the engine does not run.
#[derive(Clone, Debug, Default, Hash)]
pub struct ReplicaSetup {
    /// The file's number of replicas. With one, only clients flush.
    pub wanted: u8,
    /// The initial replicas. Without any, the first flush places them.
    pub placed: Vec<usize>,
    /// The node with the most free memory, which placement prefers.
    pub roomiest: Option<usize>,
    pub budget: Budget,
    /// A job takes a step of its own after each wait. Otherwise the model checker continues it at once.
    pub has_slow_jobs: bool,
    pub mutation: Option<Mutation>,
}

/// How many more steps of each kind may happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Budget {
    pub flushes: u32,
    pub repairs: u32,
    pub retirements: u32,
    pub shortages: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaStep {
    /// A round of the background flush starts.
    Flush,
    /// A round of the background repair starts.
    Repair,
    /// A request arrives, or a job continues.
    Resume(TaskId),
    /// A node lets go of the pages that a job or the removal of its replica has freed.
    Unkeep,
    /// A replica is to be replaced.
    Retire,
    /// A replica will have no memory for its next fetch.
    RunOutOfMemory,
}

/// The replication state of all nodes.
#[derive(Clone, Debug, Hash)]
pub struct Replication {
    pub budget: Budget,
    /// Without a clock, a job's pause may end at any step.
    pub(crate) clock: Option<Nanos>,
    /// Set once all anchors have failed together, to the epoch of the first failure that was not recovered.
    pub(super) unwitnessed_since: Option<Epoch>,
    setup: Arc<ReplicaSetup>,
    /// The pages that may hold data.
    pages: Arc<Vec<PageId>>,
    table: Table,
    nodes: BTreeMap<MemberNo, Arc<Node>>,
    tasks: BTreeMap<TaskId, Task>,
    /// The results that their callers have not taken yet. A task that ended with its node has `None`.
    replies: BTreeMap<TaskId, Option<Vec<Outcome>>>,
}

#[derive(Clone, Debug)]
struct Node {
    role: MemberRole,
    stage: Stage,
    ledger: WriteLedger,
    /// The pages of a flush that are still writable.
    protecting: BTreeSet<PageId>,
    /// The result of a flush's release, until the job has taken it.
    released: Option<Outcome>,
    to_unkeep: BTreeSet<PageId>,
    /// The node has not handled the removal of its replica yet.
    was_removed: bool,
    is_full: bool,
}

impl Hash for Node {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self { role, stage, ledger, protecting, released, to_unkeep, was_removed, is_full } = self;
        // The rest of the ledger follows from the table and the running flush.
        Vec::from_iter(ledger.dirty_pages(FILE)).hash(hasher);
        (role, stage, protecting, released, to_unkeep, was_removed, is_full).hash(hasher);
    }
}

impl ReplicaSetup {
    pub fn placed_on(replicas: &[usize], budget: Budget) -> Self {
        // A file that wants one replica has none, so a single node stands for the survivor of two.
        Self { wanted: replicas.len().max(2) as u8, placed: replicas.to_vec(), budget, ..Self::default() }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.wanted > 0
    }
}

/// Members and the namespace.
impl Replication {
    pub(super) fn new(setup: &ReplicaSetup, pages: impl IntoIterator<Item = PageId>, view: &View) -> Self {
        let mut this = Self {
            budget: setup.budget,
            clock: None,
            unwitnessed_since: None,
            setup: Arc::new(setup.clone()),
            pages: Arc::new(pages.into_iter().collect()),
            table: Table::new(setup.wanted.max(1)),
            nodes: BTreeMap::new(),
            tasks: BTreeMap::new(),
            replies: BTreeMap::new(),
        };
        for member in &view.members {
            this.join(member.no, member.is_client);
        }
        let members = setup.placed.iter().map(|node| *node as u32).collect();
        this.change(&mut Oracle::default(), ReplicaOp::Place { extent: EXTENT.index, members });
        this
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.setup.is_enabled()
    }

    fn node(&mut self, node: MemberNo) -> &mut Node {
        Arc::make_mut(self.nodes.get_mut(&node).expect("the node is a member"))
    }

    pub(crate) fn namespace(&self) -> &Namespace {
        self.table.namespace()
    }

    /// Iterates over the replicas that have all flushed writes.
    pub(crate) fn copies(&self) -> impl Iterator<Item = MemberNo> {
        let copies = self.table.replicas().iter().filter(|replica| replica.state != ReplicaState::Joining);
        copies.map(|replica| MemberNo(replica.member))
    }

    fn must_keep(&self, node: MemberNo) -> bool {
        self.nodes[&node].stage.must_keep(self.namespace(), EXTENT, node.0)
    }

    pub(super) fn publish(&self) {
        self.table.publish(self.unwitnessed_since);
    }

    /// Applies a command, and returns its log index.
    pub(crate) fn commit(&mut self, oracle: &mut Oracle, command: &Command) -> u64 {
        let applied = self.table.append(|namespace, index| namespace.apply(index, command));
        applied.result.expect("the command is valid");
        for event in applied.events {
            if let Event::ReplicaRemoved { member, .. } = event {
                self.node(MemberNo(member)).was_removed = true;
            }
        }
        self.decide_rollbacks(oracle);
        self.namespace().applied()
    }

    fn change(&mut self, oracle: &mut Oracle, op: ReplicaOp) -> u64 {
        self.commit(oracle, &Command::ChangeReplicas(vec![ReplicaChange { inode: FILE, op }]))
    }

    fn decide_rollbacks(&self, oracle: &mut Oracle) {
        // While all replicas are joining, nothing may roll back yet.
        if self.table.is_recoverable() || self.table.replicas().is_empty() {
            oracle.decide_rollbacks(self.table.is_recoverable());
        }
    }

    pub(super) fn join(&mut self, no: MemberNo, is_client: bool) {
        if !self.is_enabled() {
            return;
        }
        let node = Node {
            role: MemberRole { number: no.0, is_client, is_leaving: false },
            stage: Stage::Serving,
            ledger: WriteLedger::default(),
            protecting: BTreeSet::new(),
            released: None,
            to_unkeep: BTreeSet::new(),
            was_removed: false,
            is_full: false,
        };
        self.nodes.insert(no, Arc::new(node));
        self.update_members(None);
    }

    fn update_members(&mut self, handed_over: Option<MemberNo>) {
        self.table.append(|namespace, index| {
            namespace.skip(index);
            if let Some(member) = handed_over {
                namespace.on_handed_over(member.0);
            }
            namespace.set_members(self.nodes.keys().map(|no| no.0).collect());
        });
    }

    pub(super) fn advance(&mut self, node: MemberNo, stage: Stage) {
        if self.nodes.get(&node).is_some_and(|node| node.stage < stage) {
            self.node(node).stage = stage;
        }
    }

    pub(crate) fn on_removal_requested(&mut self, node: MemberNo) {
        self.node(node).role.is_leaving = true;
    }

    /// Records the removal of a node, which starts `epoch`.
    pub(super) fn remove(&mut self, oracle: &mut Oracle, node: MemberNo, removal: Removal, epoch: Epoch) {
        let Some(removed) = self.nodes.remove(&node) else { return };
        if self.namespace().replicas().intent(FILE, node.0).is_none() {
            // The cluster does not report a rollback, so all writes of the node must survive.
            oracle.begin_flush(node);
            oracle.end_flush(node, true);
        }
        self.end_tasks_of(node);
        self.update_members((removal == Removal::Graceful).then_some(node));

        let is_unreplicated = self.setup.wanted == 1;
        let falls_back = is_unreplicated && removed.role.is_client;
        let keeps_fallbacks = falls_back || (is_unreplicated && removal == Removal::Graceful);
        if !self.table.is_recoverable() && !keeps_fallbacks {
            oracle.lose_replicas();
        }
        // A joining replica counts once it is complete. It may have fetched a page before the node's last
        // write, and complete before the home decides.
        let may_roll_back = self.table.is_recoverable() || !self.table.replicas().is_empty() || falls_back;
        oracle.lose_unflushed(node, epoch, may_roll_back);
        if falls_back {
            oracle.decide_rollbacks(true);
        }
        self.decide_rollbacks(oracle);
    }
}

/// Tasks.
impl Replication {
    /// Creates a task that starts in a later step. Returns `None` if the node is not a member.
    pub(crate) fn spawn(&mut self, node: MemberNo, caller: Option<MemberNo>, work: Work) -> Option<TaskId> {
        self.nodes.get(&node)?;
        let mut id = TaskId { node, caller, serial: 0 };
        while self.tasks.contains_key(&id) || self.replies.contains_key(&id) {
            id.serial += 1;
        }
        self.tasks.insert(id, Task::new(work, caller.is_some()));
        Some(id)
    }

    /// Returns the result of a task that has a caller, once it has ended.
    pub(crate) fn take_outcome(&mut self, id: TaskId) -> Option<Outcome> {
        self.replies.remove(&id)??.pop()
    }

    fn end_task(&mut self, id: TaskId, result: Option<Vec<Outcome>>) {
        if self.tasks.remove(&id).is_some_and(|task| task.is_awaited) {
            self.replies.insert(id, result);
        }
    }

    fn end_tasks_of(&mut self, node: MemberNo) {
        let mut ended = Vec::new();
        for (id, task) in &mut self.tasks {
            let has_lost_caller = id.caller == Some(node);
            task.is_awaited &= !has_lost_caller;
            if id.node == node || (has_lost_caller && task.wait == Wait::Delivery) {
                ended.push(*id);
            }
        }
        for id in ended {
            self.end_task(id, None);
        }
        self.replies.retain(|id, _| id.caller != Some(node));
    }

    fn tasks_on(&self, node: MemberNo) -> impl Iterator<Item = (&TaskId, &Task)> {
        self.tasks.iter().filter(move |(id, _)| id.node == node)
    }

    fn is_ready(&self, id: TaskId, task: &Task) -> bool {
        let node = &self.nodes[&id.node];
        match task.wait {
            Wait::Delivery | Wait::Turn => true,
            Wait::Time(end) => self.clock.is_none_or(|now| now >= end),
            Wait::EndOfFlush => !node.ledger.is_flushing(FILE),
            Wait::Protection => node.protecting.is_empty(),
            Wait::Release => node.released.is_some(),
            Wait::Pages => task.awaited_pages.is_empty(),
            Wait::Reply(callee) => self.replies.contains_key(&callee),
        }
    }

    /// Returns a node and a job that continues there without a step of its own.
    pub(super) fn next_prompt_step(&self) -> Option<(usize, ReplicaStep)> {
        if self.setup.has_slow_jobs {
            return None;
        }
        let (id, _) =
            self.tasks.iter().find(|(id, task)| task.wait != Wait::Delivery && self.is_ready(**id, task))?;
        Some((id.node.0 as usize, ReplicaStep::Resume(*id)))
    }

    /// Lists the steps that a host may take. Background rounds that would do nothing are left out.
    pub(super) fn steps(&self, host: &Host) -> Vec<ReplicaStep> {
        let me = host.engine.me();
        let Some(node) = self.nodes.get(&me) else { return Vec::new() };
        let budget = self.budget;
        let is_idle = |work| self.tasks_on(me).all(|(_, task)| task.work != work);
        let is_dirty = node.ledger.dirty_pages(FILE).next().is_some() && !node.ledger.is_flushing(FILE);
        let state =
            self.table.replicas().iter().find(|replica| replica.member == me.0).map(|replica| replica.state);
        let optional = [
            (ReplicaStep::Flush, budget.flushes > 0 && is_dirty && is_idle(Work::FlushAll)),
            (ReplicaStep::Repair, budget.repairs > 0 && self.may_repair(me) && is_idle(Work::RepairAll)),
            (ReplicaStep::Unkeep, node.was_removed || !node.to_unkeep.is_empty()),
            (ReplicaStep::Retire, budget.retirements > 0 && state == Some(ReplicaState::Complete)),
            (ReplicaStep::RunOutOfMemory, budget.shortages > 0 && state.is_some() && !node.is_full),
        ];
        let ready = self.tasks_on(me).filter(|(id, task)| self.is_ready(**id, task));
        let optional = optional.into_iter().filter_map(|(step, is_enabled)| is_enabled.then_some(step));
        optional.chain(ready.map(|(id, _)| ReplicaStep::Resume(*id))).collect()
    }

    fn may_repair(&self, node: MemberNo) -> bool {
        let contributors = || self.nodes.values().filter(|node| !node.role.is_client);
        if contributors().next().is_none_or(|oldest| oldest.role.number != node.0) {
            return false;
        }
        let table = self.namespace().replicas();
        let complete = self.table.replicas().iter().filter(|replica| replica.state == ReplicaState::Complete);
        let is_lacking = table.is_recorded(EXTENT) && complete.count() < self.setup.wanted.into();
        table.resync(FILE).is_some() || (is_lacking && self.copies().count() < contributors().count())
    }

    /// Returns whether a host can leave gracefully without an evacuation.
    pub(super) fn may_leave(&self, host: &Host) -> bool {
        !self.is_enabled()
            || !self.must_keep(host.engine.me())
                && host.threads.iter().all(|thread| thread.current_op.is_none())
                && host.engine.pages().all(|held| !held.is_kept && !held.busy)
    }

    /// Returns a page for which a job on a node is waiting for the coherence engine.
    pub(super) fn awaited_page(&self, node: MemberNo) -> Option<PageId> {
        let mut waiting = self.tasks_on(node).filter(|(id, task)| !self.is_ready(**id, task));
        let page = waiting.find_map(|(_, task)| match task.wait {
            Wait::Protection => self.nodes[&node].protecting.first(),
            Wait::Release => self.pages.first(),
            _ => task.awaited_pages.first(),
        });
        page.copied()
    }

    /// Returns a node whose job cannot continue, if that is true of all jobs.
    pub(super) fn stuck_node(&self) -> Option<MemberNo> {
        let may_continue =
            |(id, task): (&TaskId, &Task)| matches!(task.wait, Wait::Time(_)) || self.is_ready(*id, task);
        if self.tasks.iter().any(may_continue) {
            return None;
        }
        self.tasks.keys().next().map(|id| id.node)
    }

    pub(super) fn on_released(&mut self, oracle: &mut Oracle, writer: MemberNo, succeeded: bool) {
        if succeeded {
            oracle.complete_flush_release(writer);
        }
        self.node(writer).released = Some(if succeeded { Ok(()) } else { Err(ReplicationError::Lost) });
    }

    pub(super) fn on_fetched(&mut self, replica: MemberNo, page: PageId, succeeded: bool) {
        for (id, task) in &mut self.tasks {
            if id.node == replica && task.awaited_pages.remove(&page) && !succeeded {
                task.lost_pages.insert(page);
            }
        }
    }
}

/// The pager's part.
impl Host {
    /// Keeps a page and marks it dirty, before the first store under a new permission.
    pub(super) fn on_write(&mut self, cx: &mut Context<'_>, page: PageId) {
        let me = self.engine.me();
        let replication = &mut *cx.replication;
        if !replication.nodes.get(&me).is_some_and(|node| replication.setup.wanted > 1 || node.role.is_client)
        {
            return;
        }
        self.engine.keep(page);
        let ledger = &mut replication.node(me).ledger;
        ledger.mark_dirty(FILE, index_of(page));
        // The write gate would have held the request until this commit.
        for inode in ledger.take_intent_requests(1) {
            let index = replication.change(cx.oracle, ReplicaOp::BeginWrites { member: me.0 });
            replication.node(me).ledger.on_intents(&[inode], Some(index));
        }
    }

    pub(super) fn replicate(&mut self, cx: &mut Context<'_>, step: ReplicaStep) -> Result<(), Violation> {
        let me = self.engine.me();
        let replication = &mut *cx.replication;
        match step {
            ReplicaStep::Flush => {
                replication.budget.flushes -= 1;
                self.start_job(cx, Work::FlushAll)?;
            }
            ReplicaStep::Repair => {
                replication.budget.repairs -= 1;
                self.start_job(cx, Work::RepairAll)?;
            }
            ReplicaStep::Resume(task) => Replay::resume(self, cx, task)?,
            ReplicaStep::Unkeep => {
                let was_removed = std::mem::take(&mut replication.node(me).was_removed);
                let pages = std::mem::take(&mut replication.node(me).to_unkeep);
                self.unkeep(cx, |page| was_removed || pages.contains(page))?;
            }
            ReplicaStep::Retire => {
                replication.budget.retirements -= 1;
                replication.change(cx.oracle, ReplicaOp::Retire { extent: EXTENT.index, member: me.0 });
            }
            ReplicaStep::RunOutOfMemory => {
                replication.budget.shortages -= 1;
                replication.node(me).is_full = true;
            }
        }
        self.settle(cx)
    }

    fn start_job(&mut self, cx: &mut Context<'_>, work: Work) -> Result<(), Violation> {
        let task = cx.replication.spawn(self.engine.me(), None, work).expect("the host is a member");
        Replay::resume(self, cx, task)
    }

    fn kept_pages(&self) -> impl Iterator<Item = PageId> {
        self.engine.pages().filter(|held| held.is_kept).map(|held| held.page)
    }

    fn unkeep(&mut self, cx: &mut Context<'_>, selects: impl Fn(&PageId) -> bool) -> Result<(), Violation> {
        let me = self.engine.me();
        for page in Vec::from_iter(self.kept_pages().filter(selects)) {
            let is_unflushed = cx.replication.nodes[&me].ledger.is_unflushed(FILE, index_of(page));
            if !is_unflushed && !cx.replication.must_keep(me) {
                self.handle(cx, Input::Unkeep { page }, &[])?;
            }
        }
        Ok(())
    }

    fn fetch(&mut self, cx: &mut Context<'_>, page: PageId) -> Result<(), Violation> {
        let mapper = MapperId::PREFETCH;
        let mode = Mode::Read;
        let consistency = self.lazy.consistency(page, mode);
        let fault =
            Fault { page, mapper, mode, overwrite: false, run: 1, token: FETCH, consistency, keep: true };
        self.handle(cx, Input::Fault(fault), &[])
    }

    /// Write-protects the pages of a flush.
    pub(super) fn advance_protection(&mut self, cx: &mut Context<'_>) -> Result<(), Violation> {
        let me = self.engine.me();
        if cx.replication.nodes.get(&me).is_none_or(|node| node.protecting.is_empty()) {
            return Ok(());
        }
        for page in cx.replication.node(me).protecting.clone() {
            self.handle(cx, Input::Protect { page, scope: Protection::All }, &[])?;
        }
        cx.replication.node(me).protecting.retain(|page| {
            self.maps.iter().any(|((mapped, _), mode)| mapped == page && *mode == Mode::Write)
        });
        Ok(())
    }
}
