//! Runs the engine against the kernel and the namespace.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use std::{fmt, io, thread};

use fuser::{INodeNo, InitFlags, Notifier};
use parking_lot::Mutex;
use rustix::io::Errno;
use scios::Nanos;
use scios::timer::{Task, poll_until};
use serde::{Deserialize, Serialize};

use super::engine::{Effect, Engine, Entry, Name, Request};
use super::limits::{POLL_INTERVAL, RETRY_DELAY, UPDATE_PAUSE};
use super::progress::Progress;
use super::purge::{Listed, PurgeList};
use crate::fuse::inode_pool::InodePool;
use crate::fuse::limits::DENTRY_INVALIDATIONS;
use crate::namespace::{
    Attr, Change, Command, Fact, FsError, Inode, Kind, LeaseHolder, Namespace, Query, QueryResult,
};
use crate::services::{Done, Incarnations, Services};

/// Whether the kernel may cache. The names appear in `scifs status --json`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CacheStatus {
    On,
    #[default]
    Off,
    Unsupported,
}

impl fmt::Display for CacheStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::On => "on",
            Self::Off => "off",
            Self::Unsupported => "off (needs Linux 6.6)",
        })
    }
}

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
    /// Watches threads and timeouts for as long as something waits for them.
    poller: Task,
    expiries: InodePool,
}

#[derive(Default)]
struct State {
    engine: Engine,
    /// The GETATTR requests that wait at the gate of a directory. Each belongs to a blocked thread.
    gated: Vec<(Inode, Done)>,
}

impl State {
    fn needs_polling(&self) -> bool {
        self.engine.is_recalling() || !self.gated.is_empty()
    }
}

/// Tells the engine that a reply has been sent, when it is dropped.
pub(crate) struct Unsent {
    cache: Arc<MetadataCache>,
    request: Request,
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.cache.drive(|engine, now| engine.on_sent(now, self.request));
    }
}

/// How long the kernel may cache the parts of a reply. It must be kept until the reply has been sent.
#[derive(Default)]
pub(crate) struct Timeouts {
    pub(crate) name: Duration,
    pub(crate) attributes: Duration,
    _guards: Option<(Listed, Unsent)>,
}

impl MetadataCache {
    pub(crate) fn start(
        incarnations: &Arc<Incarnations>,
        purge_list: &Arc<PurgeList>,
    ) -> io::Result<Arc<Self>> {
        let cache = Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            incarnations: Arc::clone(incarnations),
            status: OnceLock::new(),
            notifier: OnceLock::new(),
            purge_list: Arc::clone(purge_list),
            state: Mutex::default(),
            committer: Task::default(),
            poller: Task::default(),
            expiries: InodePool::new("fuse-expire", DENTRY_INVALIDATIONS),
        });
        let job = |run: fn(&Self)| {
            let cache = Arc::downgrade(&cache);
            move || {
                if let Some(cache) = cache.upgrade() {
                    run(&cache);
                }
            }
        };
        cache.committer.start("fuse-leases", None, job(Self::commit_updates))?;
        cache.poller.start("fuse-recalls", None, job(Self::poll_while_needed))?;
        Ok(cache)
    }

    /// Turns caching on if the kernel can expire a name without detaching the mounts below it, and can mix
    /// cached and direct descriptors of a file.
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
        self.drive(|engine, now| engine.on_request(now, request));
    }

    /// Runs `getattr` as soon as no outdated entry can be found in the directory `inode`. It must not block.
    pub(crate) fn pass_gate(&self, inode: Inode, getattr: impl FnOnce() + Send + 'static) {
        let mut state = self.state.lock();
        if state.engine.is_gated(inode) {
            state.gated.push((inode, Box::new(getattr)));
            return self.poller.request();
        }
        drop(state);
        getattr();
    }

    /// Answers a `Lookup` or a `GetAttr` from the local replica if leases cover it. Otherwise it asks for
    /// them, in the background.
    pub(crate) fn find(&self, services: &Services, query: &Query) -> Option<Result<Attr, Errno>> {
        if self.status() != CacheStatus::On || !services.cluster.has_lease() {
            return None;
        }
        let (index, found) = services.namespace.read(|namespace| {
            let found = look_up(namespace, query).ok()?;
            let occupant = found.map(|attr| attr.inode);
            let (name, directory) = match *query {
                Query::Lookup { parent, ref name } => {
                    (Some(Fact::of_name(parent, name, occupant)), Some(parent))
                }
                _ => (None, namespace.paths().first_entry(occupant?).map(|(parent, _)| parent)),
            };
            let is_directory = found.is_some_and(|attr| attr.kind == Kind::Directory);
            let directory = directory.filter(|_| !is_directory);
            // A client may go to sleep at any time. That must not keep other nodes from creating files in the
            // directories that it has merely passed through.
            let may_lease_attributes = !(is_directory && services.pager.files().is_client());
            let attributes = occupant.filter(|_| may_lease_attributes).map(Fact::Attributes);
            let mut is_leased = may_lease_attributes;
            for fact in name.into_iter().chain(attributes) {
                is_leased &= namespace.is_leasable(fact)
                    && self.drive(|engine, now| engine.access(now, fact, directory));
            }
            is_leased.then_some((namespace.applied(), found))
        })?;
        Some(found.map(|attr| services.namespace.with_local_changes(index, attr)).ok_or(Errno::NOENT))
    }

    /// Returns the timeouts for replying to a `Lookup` or a `GetAttr` with `found`.
    pub(crate) fn timeouts(
        self: &Arc<Self>,
        request: Request,
        query: &Query,
        found: Option<&Attr>,
    ) -> Timeouts {
        let occupant = found.map(|attr| attr.inode);
        // The guard must know of the reply before the clock is read, because the daemon can stall right after
        // that.
        let (Ok(services), Some(listed)) =
            (self.incarnations.current(), self.purge_list.insert(occupant.unwrap_or(0)))
        else {
            return Timeouts::default();
        };
        let (timeout, has_name, has_attributes) = services.namespace.read(|namespace| {
            // A lease vouches for the replica as it is now. The reply may be older, or have unpublished
            // changes.
            let current = look_up(namespace, query);
            let is_name_current = current.as_ref().is_ok_and(|now| now.map(|attr| attr.inode) == occupant);
            let unchanged = occupant.filter(|inode| {
                current == Ok(found.copied()) && namespace.is_leasable(Fact::Attributes(*inode))
            });
            self.drive(|engine, now| {
                let timeout = engine.timeout(now, services.cluster.lease_until());
                let Query::Lookup { parent, ref name } = *query else {
                    return (
                        timeout,
                        false,
                        unchanged.is_some_and(|inode| engine.permit_attributes(request, inode, timeout)),
                    );
                };
                let entry = Entry { name: Name { parent, text: name[..].into() }, occupant };
                (
                    timeout,
                    is_name_current && engine.permit_entry(now, request, &entry, timeout),
                    unchanged.is_some_and(|inode| engine.permit_entry_attributes(request, inode, timeout)),
                )
            })
        });
        Timeouts {
            name: if has_name { timeout } else { Duration::ZERO },
            attributes: if has_attributes { timeout } else { Duration::ZERO },
            _guards: (has_name || has_attributes)
                .then(|| (listed, Unsent { cache: Arc::clone(self), request })),
        }
    }

    /// Records a request that changes one name, or moves each to the next.
    pub(crate) fn begin_change(self: &Arc<Self>, request: Request, names: &[(INodeNo, &OsStr)]) -> Unsent {
        if let Ok(services) = self.incarnations.latest() {
            services.namespace.read(|namespace| {
                let entries = names.iter().map(|&(INodeNo(parent), text)| Entry {
                    name: Name { parent, text: text.as_bytes().into() },
                    occupant: namespace.paths().inode_at(parent, text.as_bytes()),
                });
                self.drive(|engine, now| engine.begin_change(now, request, entries.collect()));
            });
        }
        Unsent { cache: Arc::clone(self), request }
    }

    /// Blocks until the kernel can be told that a rename has `moved` an inode. Timeouts bound the wait.
    pub(crate) fn finish_rename(&self, source: &Name, moved: Inode) {
        while self.state.lock().engine.would_misplace(source, moved) {
            thread::sleep(RETRY_DELAY);
            self.drive(Engine::poll);
        }
    }

    pub(crate) fn on_remote_change(&self, change: &Change) {
        self.drive(|engine, now| {
            for path in change.paths() {
                engine.on_remote_change(now, Fact::Attributes(path.last.inode));
                if let Some(parent) = path.parent().filter(|_| change.affects_directory()) {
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

    /// Blocks until the kernel serves nothing that was recalled. Timeouts bound the wait.
    pub(crate) fn wait_for_recalls(&self) {
        poll_until(POLL_INTERVAL, Duration::MAX, || !self.state.lock().engine.is_recalling());
    }

    /// Gives the engine an input, and performs its effects. Does not block.
    fn drive<T>(&self, input: impl FnOnce(&mut Engine, Nanos) -> T) -> T {
        let mut state = self.state.lock();
        let result = input(&mut state.engine, Nanos::monotonic());
        for effect in state.engine.take_effects() {
            self.perform(effect);
        }
        if state.engine.has_update() {
            self.committer.request();
        }
        if state.needs_polling() {
            self.poller.request();
        }
        result
    }

    fn perform(&self, effect: Effect) {
        let Some(notifier) = self.notifier.get() else { return };
        match effect {
            // A negative offset leaves the pages alone. This allocates nothing, and fails only without a
            // mount.
            Effect::DropAttributes(inode) => _ = notifier.inval_inode(INodeNo(inode), -1, 0),
            Effect::Expire { id, name } => {
                let (cache, notifier) = (Weak::clone(&self.this), notifier.clone());
                // After either failure, the engine waits until the entry has timed out.
                let _ = self.expiries.execute(name.parent, move || {
                    let result = notifier.expire_entry(INodeNo(name.parent), OsStr::from_bytes(&name.text));
                    let is_expired =
                        result.err().is_none_or(|error| error.kind() != io::ErrorKind::OutOfMemory);
                    if let Some(cache) = cache.upgrade().filter(|_| is_expired) {
                        cache.drive(|engine, _| engine.on_expired(id));
                    }
                });
            }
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

    fn poll_while_needed(&self) {
        let mut progress = Progress::default();
        poll_until(POLL_INTERVAL, Duration::MAX, || {
            self.poll(&mut progress);
            let mut state = self.state.lock();
            let State { engine, gated } = &mut *state;
            let released: Vec<_> =
                gated.extract_if(.., |(directory, _)| !engine.is_gated(*directory)).collect();
            let is_done = !state.needs_polling();
            drop(state);
            for (_, getattr) in released {
                getattr();
            }
            is_done
        });
    }

    fn poll(&self, progress: &mut Progress) {
        let mut requests = self.state.lock().engine.awaited_requests();
        requests.retain(|request| progress.is_applied(*request));
        self.drive(|engine, now| {
            for request in requests {
                engine.on_applied(now, request);
            }
            engine.poll(now);
        });
    }
}

impl LeaseHolder for MetadataCache {
    fn recall(&self, facts: &[Fact]) {
        self.drive(|engine, now| engine.recall(now, facts));
    }

    fn suspend(&self, facts: &[Fact]) {
        self.drive(|engine, now| engine.suspend(now, facts));
        let hide = || self.drive(|engine, now| engine.hide(now, facts));
        if !hide() {
            let mut progress = Progress::default();
            poll_until(POLL_INTERVAL, Duration::MAX, || {
                self.poll(&mut progress);
                hide()
            });
        }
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
