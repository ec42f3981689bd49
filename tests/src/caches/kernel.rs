//! A model of Linux's `fs/namei.c` and `fs/fuse/dir.c`, and the programs that call it.
//!
//! Names have no timeout, so each use of one is a LOOKUP. Linux also forgets timestamps after local changes.
//! The protocol must not depend on that, so the model keeps them.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use scifs::fuse::cache::limits::TIMEOUT_MAX;
use scifs::namespace::{Attr, AttrChanges, Command, Namespace, NewInode, RenameMode, Special, Time};
use scifs_control::files::Inode;
use scios::Nanos;

use super::daemon::{Node, Reply};
use super::{DIRECTORIES, Failed, Name, Question, World, create, subdirectory};

#[derive(Clone, Copy)]
struct Attributes {
    attr: Attr,
    version: u64,
    until: Nanos,
}

#[derive(Default)]
pub(super) struct Kernel {
    inodes: BTreeMap<Inode, Attributes>,
    attr_version: u64,
    /// The inodes that are locked exclusively.
    locked: BTreeSet<Inode>,
    /// The names in `lookup_slow`, each of which holds a shared lock on its directory.
    in_lookup: BTreeSet<Name>,
}

impl Kernel {
    /// Creates a kernel that knows both directories, as if they were working directories.
    pub(super) fn new(namespace: &Namespace) -> Self {
        let mut kernel = Self::default();
        for directory in DIRECTORIES {
            let attr = Question::GetAttr(directory).answer(namespace).ok().flatten();
            kernel.set_attributes(attr.expect("the directory exists"), Nanos::ZERO, 0);
        }
        kernel
    }

    pub(super) fn drop_attributes(&mut self, inode: Inode) {
        if let Some(cached) = self.inodes.get_mut(&inode) {
            self.attr_version += 1;
            cached.version = self.attr_version;
            cached.until = Nanos::ZERO;
        }
    }

    fn is_unlocked(&self, inode: Inode) -> bool {
        !self.locked.contains(&inode) && self.in_lookup.iter().all(|name| name.parent != inode)
    }

    fn set_attributes(&mut self, attr: Attr, until: Nanos, version_at_request: u64) {
        if self.inodes.get(&attr.inode).is_none_or(|cached| cached.version <= version_at_request) {
            self.attr_version += 1;
            self.inodes.insert(attr.inode, Attributes { attr, version: self.attr_version, until });
        }
    }
}

/// A thread that makes random calls.
pub(super) struct Program {
    pub(super) calls: usize,
    pub(super) pause_max: Duration,
    pub(super) is_changing: bool,
}

impl Program {
    pub(super) fn start(self, node: &Rc<Node>) {
        node.world.start_activity(self.run(Rc::clone(node)));
    }

    async fn run(self, node: Rc<Node>) {
        let world = &*node.world;
        let thread = world.next_id();
        for _ in 0..self.calls {
            world.sleep(world.up_to(self.pause_max)).await;
            let started = world.now();
            let call = Call { world, node: &node, thread, first_index: world.last_index() };
            let _ = if self.is_changing { call.change().await } else { call.stat().await };
            let time = world.now().since(started);
            if !world.has_faults && time > TIMEOUT_MAX / 4 {
                world.fail(format!("a call of thread {thread} took {time:?} without any fault"));
            }
        }
    }
}

/// One system call.
struct Call<'a> {
    world: &'a World,
    node: &'a Rc<Node>,
    thread: u32,
    /// The end of the log when the call began.
    first_index: usize,
}

impl Call<'_> {
    async fn stat(&self) -> Result<(), Failed> {
        if self.world.percent(20) {
            // The reply to this LOOKUP may have outdated attributes, which no later call may see.
            self.look_up(&subdirectory()).await?;
        }
        let inode = self.walk(&self.random_name()).await?.ok_or(Failed)?;
        self.get_attributes(inode).await
    }

    async fn change(&self) -> Result<(), Failed> {
        let from = self.random_name();
        let to = self.random_name();
        let parent = from.parent;
        let name = from.text.clone();
        // Distinct timestamps make every outdated attribute recognizable.
        let now = Time { seconds: self.world.next_id().into(), nanos: 0 };
        let choice = self.world.random.borrow_mut().below(7);
        let (command, names) = match choice {
            0..2 => (create(&from, NewInode::Special { kind: Special::Fifo, device: 0 }, now), vec![from]),
            2 => (Command::Unlink { parent, name, now }, vec![from]),
            3..6 if from != to => {
                let new_name = to.text.clone();
                let mode = RenameMode::Replace;
                (Command::Rename { parent, name, new_parent: to.parent, new_name, mode, now }, vec![from, to])
            }
            _ => return self.chmod(self.walk(&from).await?.unwrap_or(parent), now).await,
        };
        let directories = BTreeSet::from_iter(names.iter().map(|name| name.parent));
        for &directory in &directories {
            self.get_attributes(directory).await?;
        }
        self.with_locks(directories, self.change_names(&names, &command)).await
    }

    async fn chmod(&self, inode: Inode, now: Time) -> Result<(), Failed> {
        let changes = AttrChanges { mode: Some(self.world.pick(&[0o700, 0o755])), ..AttrChanges::default() };
        self.with_locks([inode].into(), self.send(&Command::SetAttr { inode, changes, now })).await?;
        // The attributes in the reply have no timeout.
        self.node.kernel.borrow_mut().drop_attributes(inode);
        Ok(())
    }

    async fn change_names(&self, names: &[Name], command: &Command) -> Result<(), Failed> {
        let is_create = matches!(command, Command::Create { .. });
        let mut occupants = BTreeSet::new();
        for (position, name) in names.iter().enumerate() {
            let occupant = self.look_up(name).await?;
            if position == 0 && occupant.is_some() == is_create {
                return Err(Failed);
            }
            occupants.extend(occupant);
        }
        // `may_create` and `may_delete` check the permissions again, now under the lock.
        for name in names {
            self.get_attributes(name.parent).await?;
        }
        self.with_locks(occupants, self.send(command)).await?;
        if matches!(command, Command::Rename { .. }) {
            self.world.count("renames");
        }
        Ok(())
    }

    async fn with_locks<T>(&self, inodes: BTreeSet<Inode>, action: impl Future<Output = T>) -> T {
        self.world.delay().await;
        for &inode in &inodes {
            self.world.until(|| self.node.kernel.borrow().is_unlocked(inode)).await;
            self.node.kernel.borrow_mut().locked.insert(inode);
        }
        let result = action.await;
        self.node.kernel.borrow_mut().locked.retain(|inode| !inodes.contains(inode));
        result
    }

    async fn walk(&self, name: &Name) -> Result<Option<Inode>, Failed> {
        let kernel = &self.node.kernel;
        self.get_attributes(name.parent).await?;
        self.world.delay().await;
        // The kernel revalidates a dentry that it has without any lock.
        if self.world.percent(50) {
            return self.look_up(name).await;
        }
        let is_blocked =
            |kernel: &Kernel| kernel.locked.contains(&name.parent) || kernel.in_lookup.contains(name);
        self.world.until(|| !is_blocked(&kernel.borrow())).await;
        kernel.borrow_mut().in_lookup.insert(name.clone());
        let result = self.look_up(name).await;
        kernel.borrow_mut().in_lookup.remove(name);
        result
    }

    async fn look_up(&self, name: &Name) -> Result<Option<Inode>, Failed> {
        let occupant = self.ask(Question::Lookup(name)).await?.found.map(|attr| attr.inode);
        if !self.was_true(|namespace| namespace.paths().inode_at(name.parent, &name.text) == occupant) {
            self.world.fail(format!("thread {} wrongly saw {occupant:?} at {name:?}", self.thread));
        }
        Ok(occupant)
    }

    async fn get_attributes(&self, inode: Inode) -> Result<(), Failed> {
        let question = Question::GetAttr(inode);
        let cached = self.node.kernel.borrow().inodes.get(&inode).copied();
        let found = match cached {
            Some(cached) if self.world.now() < cached.until => {
                self.world.count("cached attributes");
                Some(cached.attr)
            }
            _ => self.ask(question).await?.found,
        };
        if !self.was_true(|namespace| question.answer(namespace) == Ok(found)) {
            self.world.fail(format!("thread {} saw outdated attributes of inode {inode}", self.thread));
        }
        Ok(())
    }

    async fn ask(&self, question: Question<'_>) -> Result<Reply, Failed> {
        let version = self.node.kernel.borrow().attr_version;
        let reply = self.request(self.node.query(question)).await?;
        let summary = (reply.found.map(|attr| attr.inode), reply.attributes_timeout);
        self.node.trace(format_args!("thread {} applies {question:?}: {summary:?}", self.thread));
        if let Some(attr) = reply.found {
            let until = self.world.now() + reply.attributes_timeout;
            self.node.kernel.borrow_mut().set_attributes(attr, until, version);
        }
        Ok(reply)
    }

    async fn send(&self, command: &Command) -> Result<(), Failed> {
        let outcome = self.request(self.node.change(command)).await;
        self.node.trace(format_args!("thread {} applies {command:?}: {outcome:?}", self.thread));
        outcome.and_then(Result::ok).map(drop).ok_or(Failed)
    }

    /// Returns the daemon's reply once this thread runs again. The caller applies it without suspending.
    async fn request<T>(&self, serve: impl Future<Output = T>) -> T {
        let reply = serve.await;
        self.world.delay().await;
        let rarity = if self.node.is_connected() { 300 } else { 10 };
        if self.world.has_faults && self.world.random.borrow_mut().below(rarity) == 0 {
            // A starved thread outlasts every timeout of the protocol, and even an expulsion.
            self.world.count("starved threads");
            self.world.sleep(self.world.up_to(2 * self.world.failure_timeout)).await;
        }
        reply
    }

    fn was_true(&self, statement: impl Fn(&Namespace) -> bool) -> bool {
        self.world.log.borrow()[self.first_index..].iter().any(statement)
    }

    fn random_name(&self) -> Name {
        Name { parent: self.world.pick(&DIRECTORIES), text: [self.world.pick(b"ab")].into() }
    }
}
