//! A node's daemon. It follows `fuse/cache/driver.rs`, and `run` in `namespace/client.rs`.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeSet;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use scifs::fuse::cache::{Engine, Mutation};
use scifs::namespace::{Attr, Command, Fact, FsError, Namespace, OwnLeases};
use scios::Nanos;

use super::kernel::Kernel;
use super::{Failed, Question, World, millis};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Health {
    Connected,
    Partitioned,
    Paused,
    Rejoining,
}

#[derive(Debug)]
pub(super) struct Reply {
    pub(super) found: Option<Attr>,
    pub(super) attributes_timeout: Duration,
}

/// The log index or the error of a command, or `None` if the proposer does not know it.
type Outcome = Option<Result<usize, FsError>>;

pub(super) struct Node {
    pub(super) world: Rc<World>,
    pub(super) kernel: RefCell<Kernel>,
    engine: RefCell<Engine>,
    member: Cell<u32>,
    health: Cell<Health>,
    outage_began_at: Cell<Nanos>,
    /// The last log index in the local replica.
    applied: Cell<usize>,
    /// A command that its proposer has given up on, and that may still be committed.
    abandoned: Cell<Option<Command>>,
    /// Every fact that the node has asked for.
    requested: RefCell<BTreeSet<Fact>>,
    is_committing: Cell<bool>,
}

/// The requests of the kernel.
impl Node {
    pub(super) async fn query(self: &Rc<Self>, question: Question<'_>) -> Result<Reply, Failed> {
        self.step().await;
        let found = match self.find(question) {
            Ok(found) => found,
            Err(Failed) => {
                self.step().await;
                if !self.is_connected() {
                    return Err(Failed);
                }
                question.answer(&self.world.namespace_at(self.world.last_index()))?
            }
        };
        self.step().await;
        let attributes_timeout = self.choose_timeout(question, found);
        self.step().await;
        Ok(Reply { found, attributes_timeout })
    }

    /// Answers from the local replica if leases cover the question.
    fn find(self: &Rc<Self>, question: Question<'_>) -> Result<Option<Attr>, Failed> {
        if self.member_until() <= self.world.now() {
            return Err(Failed);
        }
        let replica = &*self.replica();
        match question {
            Question::Lookup(name) => {
                let found = self.drive(|engine, now| engine.look_up(now, replica, name.parent, &name.text));
                let found = found.ok_or(Failed)?.ok();
                self.world.count(if found.is_some() { "cached names" } else { "cached absences" });
                Ok(found)
            }
            Question::GetAttr(inode) => {
                self.drive(|engine, now| engine.get_attributes(now, replica, inode)).map(Some).ok_or(Failed)
            }
        }
    }

    fn choose_timeout(self: &Rc<Self>, question: Question<'_>, found: Option<Attr>) -> Duration {
        if let Question::GetAttr(inode) = question
            && question.answer(&self.replica()) == Ok(found)
            && self.drive(|engine, _| engine.permit_attributes(inode))
        {
            return self.engine.borrow().timeout(self.world.now(), self.member_until());
        }
        Duration::ZERO
    }

    pub(super) async fn change(self: &Rc<Self>, command: &Command) -> Outcome {
        self.step().await;
        let member = self.member.get();
        let mut outcome = Some(Err(FsError::Leased));
        while outcome == Some(Err(FsError::Leased)) {
            outcome = self.run_past_leases(member, command).await;
            self.step().await;
        }
        outcome
    }

    async fn run_past_leases(self: &Rc<Self>, member: u32, command: &Command) -> Outcome {
        let facts = self.replica().leases_against(command, &OwnLeases::default()).remove(&member);
        let own = OwnLeases { member, facts: facts.unwrap_or_default() };
        let remaining = || self.replica().leases_against(command, &own);
        let started = self.world.now();
        // Production gives up after a timeout, which would hide a deadlock here.
        while !remaining().is_empty() {
            for node in self.world.nodes.borrow().iter().filter(|_| self.is_connected()) {
                if let Some(facts) = remaining().remove(&node.member.get()) {
                    self.world.spawn(Rc::clone(node).receive_recall(facts));
                }
            }
            let repeat_at = self.world.now() + self.world.now().since(started).clamp(millis(30), millis(300));
            self.world.until(|| remaining().is_empty() || self.world.now() >= repeat_at).await;
        }
        self.step().await;
        self.trace(format_args!("suspends {:?}", own.facts));
        self.drive(|engine, _| engine.suspend(&own.facts));
        let outcome = self.run_once(member, command.despite(&own).unwrap_or_else(|| command.clone())).await;
        self.drive(|engine, now| engine.resume(now, &own.facts, outcome.is_some()));
        outcome
    }

    async fn run_once(self: &Rc<Self>, member: u32, command: Command) -> Outcome {
        self.step().await;
        if !self.is_connected() || member != self.member.get() {
            return None;
        }
        // The protocol relies on this: an abandoned command never takes effect after a later one of its node.
        self.settle_abandoned();
        if self.world.has_faults && self.world.percent(5) {
            self.world.count("undecided commands");
            self.abandoned.set(Some(command));
            return None;
        }
        let result = self.commit(&command);
        let index = self.world.last_index();
        self.world.until(|| self.applied.get() >= index || !self.is_connected()).await;
        self.step().await;
        (self.applied.get() >= index).then_some(result)
    }

    fn settle_abandoned(&self) {
        if let Some(command) = self.abandoned.take()
            && self.world.percent(70)
        {
            let _ = self.commit(&command);
        }
    }

    fn commit(&self, command: &Command) -> Result<usize, FsError> {
        let result = self.world.append(|namespace, index| namespace.apply(index, command)).result;
        let result = result.map(|_| self.world.last_index());
        self.trace(format_args!("commits {command:?}: {result:?}"));
        result
    }
}

/// The work in the background.
impl Node {
    pub(super) fn start(world: &Rc<World>, mutation: Option<Mutation>) -> Rc<Self> {
        let node = Rc::new(Self {
            world: Rc::clone(world),
            kernel: Kernel::new(&world.namespace_at(world.last_index())).into(),
            engine: RefCell::default(),
            member: Cell::default(),
            health: Health::Rejoining.into(),
            outage_began_at: Cell::default(),
            applied: Cell::default(),
            abandoned: Cell::default(),
            requested: RefCell::default(),
            is_committing: Cell::default(),
        });
        node.engine.borrow_mut().mutation = mutation;
        node.join();
        world.spawn(Rc::clone(&node).keep_sweeping());
        node
    }

    /// Gives the engine an input, and performs its effects.
    fn drive<T>(self: &Rc<Self>, input: impl FnOnce(&mut Engine, Nanos) -> T) -> T {
        let mut engine = self.engine.borrow_mut();
        let result = input(&mut engine, self.world.now());
        for inode in engine.take_invalidations() {
            self.trace(format_args!("invalidates inode {inode}"));
            self.world.count("invalidations");
            self.kernel.borrow_mut().drop_attributes(inode);
        }
        if engine.has_update() && !self.is_committing.replace(true) {
            self.world.spawn(Rc::clone(self).commit_updates());
        }
        result
    }

    async fn commit_updates(self: Rc<Self>) {
        while self.engine.borrow().has_update() {
            self.step().await;
            let (member, update) = (self.member.get(), self.drive(Engine::begin_update));
            self.requested.borrow_mut().extend(&update.taken);
            if self.run_once(member, Command::UpdateLeases { member, update: update.clone() }).await.is_some()
            {
                let is_leased = |fact| self.replica().is_leased_to(fact, member);
                self.drive(|engine, now| engine.on_committed(now, &update, is_leased));
            } else {
                self.drive(|engine, now| engine.on_update_failed(now, &update));
                self.world.sleep(millis(100)).await;
            }
        }
        self.is_committing.set(false);
    }

    async fn receive_recall(self: Rc<Self>, facts: Vec<Fact>) {
        self.step().await;
        let is_lost = self.world.has_faults && self.world.percent(10);
        if self.is_connected() && !is_lost {
            self.trace(format_args!("is asked to return {facts:?}"));
            self.world.count("recalls");
            self.drive(|engine, now| engine.recall(now, &facts));
        }
    }

    pub(super) async fn replicate(self: Rc<Self>, index: usize) {
        self.world.delay().await;
        if self.is_connected() {
            self.applied.update(|applied| applied.max(index));
        }
    }

    async fn keep_sweeping(self: Rc<Self>) {
        loop {
            self.world.sleep(millis(500)).await;
            self.settle_abandoned();
            self.step().await;
            self.drive(Engine::sweep);
        }
    }

    /// Pauses the daemon or cuts it off, either briefly or until after its expulsion.
    pub(super) async fn suffer_outage(self: Rc<Self>) {
        let world = &self.world;
        world.sleep(world.up_to(millis(20))).await;
        self.outage_began_at.set(world.now());
        self.health.set(world.pick(&[Health::Paused, Health::Partitioned]));
        self.trace(format_args!("is {:?}", self.health.get()));
        let lease_time = self.member_until().since(world.now());
        if world.percent(50) {
            world.sleep(world.up_to(lease_time)).await;
            self.health.set(Health::Connected);
            return Rc::clone(&self).replicate(world.last_index()).await;
        }
        world.sleep(lease_time).await;
        // The mount guard does the same for a daemon that is paused.
        self.drive(|engine, _| engine.on_lease_expired());
        world.sleep(world.failure_timeout - lease_time).await;
        world.count("expulsions");
        self.settle_abandoned();
        world.change_members(|members| members.remove(&self.member.get()));
        world.sleep(world.up_to(millis(1000))).await;
        self.health.set(Health::Rejoining);
        self.step().await;
        self.drive(Engine::recall_all);
        self.join();
    }

    fn join(&self) {
        self.member.set(self.world.next_id());
        self.world.change_members(|members| members.insert(self.member.get()));
        self.applied.set(self.world.last_index());
        self.health.set(Health::Connected);
    }

    /// Lets other procedures run. A paused daemon stays here.
    async fn step(&self) {
        self.world.delay().await;
        self.world.until(|| self.health.get() != Health::Paused).await;
    }

    pub(super) fn is_connected(&self) -> bool {
        self.health.get() == Health::Connected
    }

    fn member_until(&self) -> Nanos {
        let renewed_at = if self.is_connected() { self.world.now() } else { self.outage_began_at.get() };
        renewed_at + self.world.failure_timeout * 4 / 5
    }

    fn replica(&self) -> Ref<'_, Namespace> {
        self.world.namespace_at(self.applied.get())
    }

    pub(super) fn has_leases(&self) -> bool {
        let is_leased = |fact: &Fact| self.replica().is_leased_to(*fact, self.member.get());
        self.engine.borrow().lease_count() > 0 || self.requested.borrow().iter().any(is_leased)
    }

    pub(super) fn trace(&self, text: fmt::Arguments<'_>) {
        self.world.trace(format_args!("member {} {text}", self.member.get()));
    }
}
