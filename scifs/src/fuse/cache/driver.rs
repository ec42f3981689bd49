//! Runs the engine against the kernel and the namespace.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use std::{io, thread};

use fuser::{INodeNo, InitFlags, Notifier};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use rustix::io::Errno;
use scifs_control::reports::status::CacheStatus;
use scios::Nanos;
use scios::metrics::{Counter, Registry};
use scios::timer::{Task, Timers, poll_until};

use super::engine::Engine;
use super::limits::{RETRY_DELAY, UPDATE_PAUSE};
use super::purge::{Listed, PurgeList};
use crate::namespace::{Attr, Change, Command, Fact, Inode, Kind, LeaseHolder, Query};
use crate::services::{Incarnations, Services};

pub(crate) struct MetadataCache {
    incarnations: Arc<Incarnations>,
    status: OnceLock<CacheStatus>,
    notifier: OnceLock<Notifier>,
    purge_list: Arc<PurgeList>,
    /// Locked after the namespace.
    state: Mutex<State>,
    /// Commits the updates of leases.
    committer: Task,
    /// Fires when the membership lease may have run out.
    lease_timer: Timers<()>,
    misses: Counter,
}

#[derive(Default)]
struct State {
    engine: Engine,
    /// The inodes whose attributes the kernel may cache.
    listed: FxHashMap<Inode, Listed>,
    is_timer_set: bool,
}

impl MetadataCache {
    pub(crate) fn start(
        incarnations: &Arc<Incarnations>,
        purge_list: &Arc<PurgeList>,
    ) -> io::Result<Arc<Self>> {
        let cache = Arc::new_cyclic(|this: &Weak<Self>| Self {
            incarnations: Arc::clone(incarnations),
            status: OnceLock::new(),
            notifier: OnceLock::new(),
            purge_list: Arc::clone(purge_list),
            state: Mutex::default(),
            committer: Task::default(),
            lease_timer: Timers::start("fuse-purge", {
                let this = Weak::clone(this);
                move |()| {
                    if let Some(cache) = this.upgrade() {
                        cache.check_membership_lease();
                    }
                }
            }),
            misses: Counter::default(),
        });
        let this = Arc::downgrade(&cache);
        cache.committer.start("fuse-leases", None, move || {
            if let Some(cache) = this.upgrade() {
                cache.commit_updates();
            }
        })?;
        Ok(cache)
    }

    pub(crate) fn register_metrics(&self, registry: &Registry) {
        let help = "Requests for names, attributes or listings that no cache lease covered.";
        registry.register_counter("scifs_cache_misses_total", help, &[], &self.misses);
    }

    /// Turns caching on from Linux 6.6. The kernel must ignore a reply that an invalidation has overtaken. No
    /// capability announces that, so one of that version stands in for it.
    pub(crate) fn enable(&self, capabilities: InitFlags) {
        let needed = InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP;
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

    /// Answers a `Lookup` or a `GetAttr` from the local replica if leases cover it. Otherwise it asks for
    /// them, in the background.
    pub(crate) fn find(&self, services: &Services, query: &Query) -> Option<Result<Attr, Errno>> {
        let found = self.find_leased(services, query);
        if found.is_none() {
            self.misses.increment();
        }
        found
    }

    fn find_leased(&self, services: &Services, query: &Query) -> Option<Result<Attr, Errno>> {
        if self.status() != CacheStatus::On || !services.cluster.has_lease() {
            return None;
        }
        query.check().ok()?;
        services.namespace.read(|replica| {
            let found = match *query {
                Query::Lookup { parent, ref name } => {
                    self.drive(|engine, now| engine.look_up(now, replica, parent, name))?
                }
                Query::GetAttr { inode } => {
                    // A client may go to sleep at any time. That must not keep other nodes from creating
                    // files in the directories that it has merely passed through.
                    if services.pager.files().is_client() && replica.attr(inode)?.kind == Kind::Directory {
                        return None;
                    }
                    Ok(self.drive(|engine, now| engine.get_attributes(now, replica, inode))?)
                }
                _ => return None,
            };
            Some(
                found
                    .map(|attr| services.namespace.with_local_changes(replica, attr))
                    .map_err(|_| Errno::NOENT),
            )
        })
    }

    /// Returns the timeout for replying to a GETATTR with `attr`.
    pub(crate) fn attribute_timeout(&self, attr: &Attr) -> Duration {
        let Ok(services) = self.incarnations.current() else { return Duration::ZERO };
        let inode = attr.inode;
        services.namespace.read(|replica| {
            // A lease vouches for the replica as it is now. The reply may be older, or have unpublished
            // changes.
            let is_current =
                replica.attr(inode) == Some(*attr) && replica.is_leasable(Fact::Attributes(inode));
            let state = &mut *self.state.lock();
            if !is_current || !self.drive_locked(state, |engine, _| engine.permit_attributes(inode)) {
                return Duration::ZERO;
            }
            // The guard must know of the reply before the clock is read, because the daemon can stall right
            // after that.
            let Some(listed) = state.listed.remove(&inode).or_else(|| self.purge_list.insert(inode)) else {
                return Duration::ZERO;
            };
            state.listed.insert(inode, listed);
            let member_until = services.cluster.lease_until();
            if !std::mem::replace(&mut state.is_timer_set, true) {
                self.lease_timer.set(member_until, ());
            }
            state.engine.timeout(Nanos::monotonic(), member_until)
        })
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
        self.drive(Engine::sweep);
    }

    pub(crate) fn recall_all(&self) {
        self.drive(Engine::recall_all);
    }

    /// Gives the engine an input, and performs its effects. Does not block.
    fn drive<T>(&self, input: impl FnOnce(&mut Engine, Nanos) -> T) -> T {
        self.drive_locked(&mut self.state.lock(), input)
    }

    fn drive_locked<T>(&self, state: &mut State, input: impl FnOnce(&mut Engine, Nanos) -> T) -> T {
        let result = input(&mut state.engine, Nanos::monotonic());
        for inode in state.engine.take_invalidations() {
            let notifier = self.notifier.get().expect("the kernel has cached something");
            // A negative offset leaves the pages alone. This allocates nothing, and fails only without a
            // mount.
            let _ = notifier.inval_inode(INodeNo(inode), -1, 0);
            state.listed.remove(&inode);
        }
        if state.engine.has_update() {
            self.committer.request();
        }
        result
    }

    fn check_membership_lease(&self) {
        let member_until =
            self.incarnations.current().map_or(Nanos::ZERO, |services| services.cluster.lease_until());
        let state = &mut *self.state.lock();
        state.is_timer_set = Nanos::monotonic() < member_until;
        if state.is_timer_set {
            self.lease_timer.set(member_until, ());
        } else {
            self.drive_locked(state, |engine, _| engine.on_lease_expired());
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
        self.drive(|engine, _| engine.suspend(facts));
    }

    fn resume(&self, facts: &[Fact], is_decided: bool) {
        self.drive(|engine, now| engine.resume(now, facts, is_decided));
    }
}
