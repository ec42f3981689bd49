//! Runs the engine against the kernel and the namespace.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};
use std::{io, thread};

use fuser::{INodeNo, InitFlags, Notifier};
use parking_lot::{Condvar, Mutex};
use rustc_hash::FxHashMap;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use scifs_control::reports::status::CacheStatus;
use scios::timer::{Task, Timers, poll_until};
use scios::{Nanos, PoolError};

use super::dentries::{Dentry, Entry, Name, Request};
use super::engine::{Effect, Engine, Notice};
use super::limits::{GATE_WAIT_MAX, POLL_INTERVAL, RETRY_DELAY, UPDATE_PAUSE};
use super::purge::{Listed, PurgeList};
use crate::expiry;
use crate::fuse::inode_pool::InodePool;
use crate::fuse::limits::DENTRY_INVALIDATIONS;
use crate::namespace::{
    Attr, Change, Command, Fact, FsError, Inode, Kind, LeaseHolder, Namespace, Query, QueryResult,
};
use crate::services::{Incarnations, Services};

pub(crate) struct MetadataCache {
    this: Weak<Self>,
    incarnations: Arc<Incarnations>,
    status: OnceLock<CacheStatus>,
    notifier: OnceLock<Notifier>,
    purge_list: Arc<PurgeList>,
    /// Locked after the namespace.
    state: Mutex<State>,
    /// Commits the updates of leases.
    committer: Task,
    timers: Timers<Timer>,
    /// Signalled when `proofs` changes.
    changed: Condvar,
    notifications: InodePool,
}

#[derive(Default)]
struct State {
    engine: Engine,
    /// The inodes whose attributes the kernel may cache.
    listed: FxHashMap<Inode, Listed>,
    armed: Vec<Timer>,
    /// Counts the inputs that may have opened a gate.
    proofs: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Recalls,
    MembershipLease,
}

impl MetadataCache {
    pub(crate) fn start(
        incarnations: &Arc<Incarnations>,
        purge_list: &Arc<PurgeList>,
    ) -> io::Result<Arc<Self>> {
        let cache = Arc::new_cyclic(|this: &Weak<Self>| Self {
            this: Weak::clone(this),
            incarnations: Arc::clone(incarnations),
            status: OnceLock::new(),
            notifier: OnceLock::new(),
            purge_list: Arc::clone(purge_list),
            state: Mutex::default(),
            committer: Task::default(),
            timers: Timers::start("fuse-recalls", {
                let this = Weak::clone(this);
                move |timer| {
                    if let Some(cache) = this.upgrade() {
                        cache.on_timer(timer);
                    }
                }
            }),
            changed: Condvar::new(),
            notifications: InodePool::new("fuse-expire", DENTRY_INVALIDATIONS),
        });
        let this = Arc::downgrade(&cache);
        cache.committer.start("fuse-leases", None, move || {
            if let Some(cache) = this.upgrade() {
                cache.commit_updates();
            }
        })?;
        Ok(cache)
    }

    /// Turns caching on from Linux 6.6, which can expire a name without detaching the mounts below it.
    pub(crate) fn enable(&self, capabilities: InitFlags) {
        let needed = InitFlags::FUSE_HAS_EXPIRE_ONLY | InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP;
        self.status.get_or_init(|| {
            if capabilities.contains(needed) { CacheStatus::On } else { CacheStatus::Unsupported }
        });
    }

    pub(crate) fn connect(&self, notifier: Notifier) {
        self.notifier.get_or_init(|| notifier);
    }

    pub(crate) fn status(&self) -> CacheStatus {
        self.status.get().copied().unwrap_or_default()
    }

    pub(crate) fn lease_count(&self) -> usize {
        self.state.lock().engine.lease_count()
    }

    pub(crate) fn on_request(&self, request: Request) {
        self.prove(|engine, now| engine.on_request(now, request));
    }

    /// Returns whether [`Self::pass_gate`] must precede the reply to a GETATTR.
    pub(crate) fn has_gate(&self, inode: Inode) -> bool {
        self.drive(|engine, now| engine.has_gate(now, inode))
    }

    /// Blocks until no outdated entry can be found in a directory. After ESTALE, the kernel releases its
    /// locks and repeats the path walk. The local replica must have caught up.
    pub(crate) fn pass_gate(&self, services: &Services, directory: Inode) -> Result<(), Errno> {
        let is_open = self.wait_until(|| {
            services
                .namespace
                .read(|replica| self.drive(|engine, now| engine.pass_gate(now, replica, directory)))
        });
        if is_open { Ok(()) } else { Err(Errno::STALE) }
    }

    /// Blocks until some outdated entries are gone. Returns false if that takes too long.
    fn wait_until(&self, are_gone: impl Fn() -> bool) -> bool {
        let deadline = Instant::now() + GATE_WAIT_MAX;
        loop {
            let is_late = Instant::now() >= deadline;
            let proofs = self.state.lock().proofs;
            if are_gone() {
                return true;
            }
            if is_late {
                expiry::GATE.count();
                return false;
            }
            let _aside = scios::WorkerPool::step_aside();
            let is_unchanged = |state: &mut State| state.proofs == proofs;
            if self.changed.wait_while_for(&mut self.state.lock(), is_unchanged, POLL_INTERVAL).timed_out() {
                self.notice_exits();
            }
        }
    }

    fn notice_exits(&self) {
        let requests = self.state.lock().engine.unapplied();
        for request in requests {
            if Pid::from_raw(request.thread.cast_signed()).map(test_kill_process) == Some(Err(Errno::SRCH)) {
                self.prove(|engine, now| engine.on_exit(now, request));
            }
        }
    }

    /// Answers a `Lookup` or a `GetAttr` from the local replica if leases cover it. Otherwise it asks for
    /// them, in the background.
    pub(crate) fn find(&self, services: &Services, query: &Query) -> Option<Result<Attr, Errno>> {
        if self.status() != CacheStatus::On || !services.cluster.has_lease() {
            return None;
        }
        services.namespace.read(|namespace| {
            let found = look_up(namespace, query).ok()?;
            let occupant = found.map(|attr| attr.inode);
            let (name, directory) = match *query {
                Query::Lookup { parent, ref name } => {
                    (Some(Fact::of_name(parent, name, occupant)), Some(parent))
                }
                _ => (None, namespace.paths().first_entry(occupant?).map(|(parent, _)| parent)),
            };
            let is_directory = found.is_some_and(|attr| attr.kind == Kind::Directory);
            let directory = if is_directory { None } else { directory };
            // A client may go to sleep at any time. That must not keep other nodes from creating files in the
            // directories that it has merely passed through.
            let may_lease_attributes = !(is_directory && services.pager.files().is_client());
            let attributes = if may_lease_attributes { occupant.map(Fact::Attributes) } else { None };
            let mut is_leased = may_lease_attributes;
            for fact in name.into_iter().chain(attributes) {
                is_leased &= namespace.is_leasable(fact)
                    && self.drive(|engine, now| engine.access(now, fact, directory));
            }
            let found = found.map(|attr| services.namespace.with_local_changes(namespace, attr));
            is_leased.then_some(found.ok_or(Errno::NOENT))
        })
    }

    /// Records the reply to a LOOKUP, and returns the timeout of its name.
    pub(crate) fn entry_timeout(
        &self,
        request: Request,
        name: Name,
        found: Option<&Attr>,
        may_cache: bool,
    ) -> Duration {
        let Ok(services) = self.incarnations.current() else { return Duration::ZERO };
        services.namespace.read(|replica| {
            self.drive(|engine, now| {
                let timeout =
                    engine.timeout(now, if may_cache { services.cluster.lease_until() } else { now });
                engine.permit_entry(now, replica, request, name, found, timeout)
            })
        })
    }

    /// Returns the timeout for replying to a GETATTR with `attr`.
    pub(crate) fn attribute_timeout(&self, attr: &Attr) -> Duration {
        let Ok(services) = self.incarnations.current() else { return Duration::ZERO };
        let inode = attr.inode;
        services.namespace.read(|replica| {
            // A lease vouches for the replica as it is now. The reply may be older, or have unpublished
            // changes.
            let is_current = look_up(replica, &Query::GetAttr { inode }) == Ok(Some(*attr))
                && replica.is_leasable(Fact::Attributes(inode));
            let state = &mut *self.state.lock();
            if !is_current
                || !self.drive_locked(state, |engine, now| engine.permit_attributes(now, replica, inode))
            {
                return Duration::ZERO;
            }
            // The guard must know of the reply before the clock is read, because the daemon can stall right
            // after that.
            let Some(listed) = state.listed.remove(&inode).or_else(|| self.purge_list.insert(inode)) else {
                return Duration::ZERO;
            };
            state.listed.insert(inode, listed);
            let member_until = services.cluster.lease_until();
            self.arm(state, Timer::MembershipLease, member_until);
            state.engine.timeout(Nanos::monotonic(), member_until)
        })
    }

    /// Records a request that changes one name, or moves each to the next.
    pub(crate) fn begin_change(&self, request: Request, names: &[(INodeNo, &OsStr)]) {
        if let Ok(services) = self.incarnations.latest() {
            services.namespace.read(|namespace| {
                let entries = names.iter().map(|&(INodeNo(parent), text)| Entry {
                    name: Name { parent, text: text.as_bytes().into() },
                    occupant: namespace.paths().inode_at(parent, text.as_bytes()),
                });
                self.drive(|engine, now| engine.begin_change(now, request, entries.collect()));
            });
        }
    }

    pub(crate) fn end_change(&self, request: Request, has_succeeded: bool) {
        self.drive(|engine, now| engine.end_change(now, request, has_succeeded));
    }

    /// Blocks until the kernel can be told that a rename has `moved` an inode.
    pub(crate) fn finish_rename(&self, source: &Name, moved: Inode) -> Result<(), Errno> {
        let is_safe =
            self.wait_until(|| !self.drive(|engine, now| engine.would_misplace(now, source, moved)));
        if is_safe { Ok(()) } else { Err(Errno::IO) }
    }

    pub(crate) fn on_remote_change(&self, change: &Change) {
        self.drive(|engine, now| {
            for path in change.paths() {
                engine.on_remote_change(now, Fact::Attributes(path.last.inode));
                if let Some(parent) = path.parent()
                    && change.affects_directory()
                {
                    engine.on_remote_change(now, Fact::Attributes(parent.inode));
                }
            }
        });
    }

    /// Returns the leases that are no longer used. Call this periodically.
    pub(crate) fn sweep(&self) {
        self.notice_exits();
        self.drive(Engine::sweep);
    }

    pub(crate) fn recall_all(&self) {
        self.drive(Engine::recall_all);
    }

    /// Gives the engine an input, and performs its effects. Does not block.
    fn drive<T>(&self, input: impl FnOnce(&mut Engine, Nanos) -> T) -> T {
        self.drive_locked(&mut self.state.lock(), input)
    }

    /// Works like `drive` for an input that may open a gate.
    fn prove(&self, input: impl FnOnce(&mut Engine, Nanos)) {
        let mut state = self.state.lock();
        self.drive_locked(&mut state, input);
        state.proofs += 1;
        self.changed.notify_all();
    }

    fn drive_locked<T>(&self, state: &mut State, input: impl FnOnce(&mut Engine, Nanos) -> T) -> T {
        let now = Nanos::monotonic();
        let result = input(&mut state.engine, now);
        for effect in state.engine.take_effects() {
            let notifier = self.notifier.get().expect("the kernel has cached something");
            match effect {
                Effect::DropAttributes(inode) => {
                    // A negative offset leaves the pages alone. This allocates nothing, and fails only
                    // without a mount.
                    let _ = notifier.inval_inode(INodeNo(inode), -1, 0);
                    state.listed.remove(&inode);
                }
                Effect::Notify(dentry, notice) => {
                    if self.start_notification(notifier.clone(), dentry.clone(), notice).is_err() {
                        state.engine.on_notified(now, &dentry, None);
                    }
                }
            }
        }
        if state.engine.has_update() {
            self.committer.request();
        }
        if state.engine.is_recalling() {
            self.arm(state, Timer::Recalls, now + POLL_INTERVAL);
        }
        result
    }

    fn start_notification(
        &self,
        notifier: Notifier,
        dentry: Dentry,
        notice: Notice,
    ) -> Result<(), PoolError> {
        let this = Weak::clone(&self.this);
        let parent = dentry.entry.name.parent;
        self.notifications.execute(parent, move || {
            let name = OsStr::from_bytes(&dentry.entry.name.text);
            let result = match notice {
                Notice::Expire | Notice::TryExpire => notifier.expire_entry(INodeNo(parent), name),
                Notice::Invalidate => notifier.inval_entry(INodeNo(parent), name),
            };
            if let Some(cache) = this.upgrade() {
                cache.prove(|engine, now| engine.on_notified(now, &dentry, result.is_ok().then_some(notice)));
            }
        })
    }

    fn arm(&self, state: &mut State, timer: Timer, at: Nanos) {
        if !state.armed.contains(&timer) {
            state.armed.push(timer);
            self.timers.set(at, timer);
        }
    }

    fn on_timer(&self, timer: Timer) {
        let member_until =
            self.incarnations.current().map_or(Nanos::ZERO, |services| services.cluster.lease_until());
        let state = &mut *self.state.lock();
        state.armed.retain(|armed| *armed != timer);
        match timer {
            Timer::Recalls => self.drive_locked(state, Engine::poll),
            Timer::MembershipLease if Nanos::monotonic() < member_until => {
                self.arm(state, timer, member_until)
            }
            Timer::MembershipLease => self.drive_locked(state, |engine, _| engine.on_lease_expired()),
        }
    }

    fn commit_updates(&self) {
        if !self.state.lock().engine.has_update() {
            return;
        }
        let update = self.drive(Engine::begin_update);
        if let Ok(services) = self.incarnations.current()
            && let Some(member) = services.namespace.member()
            && services.namespace.run(&Command::UpdateLeases { member, update: update.clone() }).is_ok()
        {
            services.namespace.read(|namespace| {
                self.drive(|engine, now| {
                    engine.on_committed(now, &update, |fact| namespace.is_leased_to(fact, member))
                });
            });
            if !update.taken.is_empty() {
                // Another node may be waiting for a return.
                poll_until(UPDATE_PAUSE / 4, UPDATE_PAUSE, || self.state.lock().engine.has_returns());
            }
        } else {
            self.drive(|engine, now| engine.on_update_failed(now, &update));
            thread::sleep(RETRY_DELAY);
        }
    }
}

impl LeaseHolder for MetadataCache {
    fn recall(&self, facts: &[Fact]) {
        self.drive(|engine, now| engine.recall(now, facts));
    }

    fn suspend(&self, facts: &[Fact]) {
        self.drive(|engine, now| engine.suspend(now, facts));
    }

    fn resume(&self, facts: &[Fact], is_decided: bool) {
        self.drive(|engine, now| engine.resume(now, facts, is_decided));
    }
}

/// Runs a `Lookup` or a `GetAttr`. An absent name gives `None`.
fn look_up(namespace: &Namespace, query: &Query) -> Result<Option<Attr>, FsError> {
    match namespace.query(query) {
        Ok(QueryResult::Attr(attr)) => Ok(Some(attr)),
        Ok(_) => Err(FsError::WrongKind),
        Err(FsError::NotFound) => Ok(None),
        Err(error) => Err(error),
    }
}
