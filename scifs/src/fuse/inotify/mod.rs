//! Makes inotify report the changes of other nodes, in the directories for which a user has asked for that.
//!
//! The kernel reports only its own system calls. The daemon therefore *replays* a remote change: it makes the
//! same call on its own mount, and answers it without doing anything (`ops/replay.rs`). This file selects the
//! changes, `backlog.rs` holds them, and `player.rs` replays them.
//!
//! A replay changes nothing, for four reasons. Its calls stay on this mount (`caller.rs`). Each is made only
//! after the file system has recognized the calling thread. The kernel gets the real attributes of every inode
//! that can still be used (`script.rs`). And it keeps the dentries that processes are using (`plan.rs`).
//!
//! Nothing in the daemon or the cluster waits for a replay, which itself waits like any process. Only an open
//! may be held back, during which its process has no lock that the replay needs.

mod backlog;
mod caller;
mod plan;
mod player;
mod replay;
mod script;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rustix::io::Errno;
use scios::WorkerPool;
use scios::metrics::{Counter, Registry};

use self::backlog::{Backlog, Exposure};
use self::caller::Caller;
use self::player::Player;
use self::replay::{Loss, Name, Replay};
pub(super) use self::script::{REFUSED, STAND_IN, Script};
use crate::namespace::{Attr, Change, ChangeKind, Inode, InodePath, Kind, Namespace};
use crate::services::{ChangeOrigin, Incarnations};

/// Inodes are hashed onto this many flags. A collision causes only needless replays.
const ACCESS_SLOTS: usize = 1 << 16;

/// The value of `inotify=`, which selects the changes to replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InotifyMode {
    /// Those below a directory whose `user.scifs.inotify` is 1.
    Marked,
    /// All except those below a directory for which it is 0.
    All,
    Off,
}

pub(super) struct Inotify {
    mode: InotifyMode,
    incarnations: Arc<Incarnations>,
    mount: OnceLock<MountPlace>,
    /// Whether the kernel has had valid attributes of an inode. inotify_add_watch(2) needs them.
    accessed: Box<[AtomicBool]>,
    /// Set by the first replay. Until then, lookups need not be recorded.
    is_used: AtomicBool,
    /// Locked after the namespace, and before the script.
    backlog: Mutex<Backlog>,
    pub(super) script: Script,
    /// One thread, which runs a [`Player`] until the backlog is empty.
    player: WorkerPool,
    /// Starts with the first replay.
    caller: Mutex<Option<Caller>>,
    replayed: Counter,
    inexact: Counter,
    failed: Counter,
    has_warned: AtomicBool,
}

struct MountPlace {
    mountpoint: PathBuf,
    device: u64,
    is_open: Box<dyn Fn(Inode) -> bool + Send + Sync>,
}

impl Inotify {
    pub(super) fn new(mode: InotifyMode, incarnations: &Arc<Incarnations>) -> Self {
        Self {
            mode,
            incarnations: Arc::clone(incarnations),
            mount: OnceLock::new(),
            accessed: (0..ACCESS_SLOTS).map(|_| AtomicBool::new(false)).collect(),
            is_used: AtomicBool::new(false),
            backlog: Mutex::default(),
            script: Script::default(),
            player: WorkerPool::new("fuse-inotify", 1, 1),
            caller: Mutex::default(),
            replayed: Counter::default(),
            inexact: Counter::default(),
            failed: Counter::default(),
            has_warned: AtomicBool::new(false),
        }
    }

    pub(super) fn register_metrics(&self, registry: &Registry) {
        let help = "Changes of other nodes that were reported to inotify.";
        registry.register_counter("scifs_inotify_replays_total", help, &[], &self.replayed);
        let help =
            "Changes that were reported to inotify under the name of the marker, or without IN_MOVE_SELF.";
        registry.register_counter("scifs_inotify_inexact_total", help, &[], &self.inexact);
        let help = "Changes of other nodes that could not be reported to inotify.";
        registry.register_counter("scifs_inotify_failures_total", help, &[], &self.failed);
    }

    pub(super) fn on_mounted(
        &self,
        mountpoint: &Path,
        device: u64,
        is_open: impl Fn(Inode) -> bool + Send + Sync + 'static,
    ) {
        self.mount.get_or_init(|| MountPlace {
            mountpoint: mountpoint.into(),
            device,
            is_open: Box::new(is_open),
        });
    }

    pub(super) fn on_attributes_sent(&self, inode: Inode) {
        self.accessed[inode as usize % ACCESS_SLOTS].store(true, Ordering::Relaxed);
    }

    fn was_accessed(&self, inode: Inode) -> bool {
        self.accessed[inode as usize % ACCESS_SLOTS].load(Ordering::Relaxed)
    }

    fn is_used(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }

    /// Returns whether the kernel may cache a name. It must look up those of the pending replays every time.
    pub(super) fn allows_caching(&self) -> bool {
        !self.is_used() || self.backlog.lock().is_empty()
    }

    /// Returns whether the local replica must catch up before [`Self::on_lookup`]. The leader can answer a
    /// lookup with the result of a change that is not in the backlog yet.
    pub(super) fn is_early(&self, parent: Inode, name: &[u8], inode: Inode) -> bool {
        let Ok(services) = self.incarnations.current() else { return false };
        services.namespace.read(|namespace| {
            let paths = namespace.paths();
            paths.inode_at(parent, name) != Some(inode)
                && (self.is_used() || paths.of_inode(parent).iter().any(|path| self.covers(path)))
        })
    }

    /// Fails a lookup that the kernel must repeat after the current replay. The process sees no error.
    pub(super) fn admit_lookup(&self, parent: Inode, name: &[u8], thread: u32) -> Result<(), Errno> {
        if self.is_used() && self.script.must_repeat_lookup(parent, name, thread) {
            return Err(Errno::STALE);
        }
        Ok(())
    }

    /// Records the result of a lookup, before the kernel gets it.
    pub(super) fn on_lookup(
        &self,
        parent: Inode,
        name: &[u8],
        found: &Attr,
        thread: u32,
    ) -> Result<(), Errno> {
        // A replay may have begun during the query.
        self.admit_lookup(parent, name, thread)?;
        if self.is_used() {
            let exposure = Exposure { inode: found.inode, is_directory: found.kind == Kind::Directory };
            self.expose(&Name { parent, text: name.into() }, exposure, thread);
        }
        Ok(())
    }

    /// Records that the file which a thread has looked up now counts as open.
    pub(super) fn on_open(&self, thread: u32) {
        if self.is_used() {
            self.backlog.lock().end_lookup(thread);
        }
    }

    fn expose(&self, name: &Name, exposure: Exposure, thread: u32) {
        let mut backlog = self.backlog.lock();
        backlog.expose(name, exposure, thread);
        self.script.on_exposure(name, exposure);
    }

    /// Queues a change of another node if it may be watched. Does not block.
    pub(super) fn on_change(self: &Arc<Self>, change: &Change, origin: ChangeOrigin) {
        match origin {
            ChangeOrigin::Remote if self.is_wanted(change) => {
                self.enqueue(change);
                self.wake();
            }
            // The kernel reports this change itself, and makes its dentries without a lookup.
            ChangeOrigin::Local if self.is_used() => {
                for entry in Replay::of(change).arrivals() {
                    let exposure = Exposure { inode: entry.file.inode, is_directory: entry.is_directory() };
                    self.expose(&entry.name(), exposure, 0);
                }
            }
            _ => {}
        }
        if let Some(directory) = removed_directory(change).filter(|_| self.is_used()) {
            self.backlog.lock().forget_loss(directory);
        }
    }

    /// Queues the changes that this node has missed between two replicas.
    pub(super) fn on_replaced(self: &Arc<Self>, old: &Namespace, new: &Namespace) {
        let is_enabled = match self.mode {
            InotifyMode::Marked => old.has_inotify_attribute() || new.has_inotify_attribute(),
            InotifyMode::All => true,
            InotifyMode::Off => false,
        };
        if is_enabled {
            let report = |change: Change| {
                if self.is_wanted(&change) {
                    self.enqueue(&change);
                    if let Some(parent) = change.path.parent() {
                        self.backlog.lock().add_loss(parent.inode, Loss::RenamesAndCloses);
                    }
                }
            };
            new.changes_since(old, |directory| self.was_accessed(directory), report);
        }
        if !self.backlog.lock().is_empty() {
            self.wake();
        }
    }

    /// Returns whether the changes of a path are replayed. The nearest directory with the attribute decides,
    /// but an entry also concerns the watchers of its parent.
    fn covers(&self, path: &InodePath) -> bool {
        let inherited = path.ancestors.iter().rev().find_map(|ancestor| ancestor.inotify);
        self.mode != InotifyMode::Off
            && (path.last.inotify == Some(true) || inherited.unwrap_or(self.mode == InotifyMode::All))
    }

    fn is_wanted(&self, change: &Change) -> bool {
        let named = change.paths().flat_map(|path| path.parent().into_iter().chain([&path.last]));
        if change.paths().any(|path| self.covers(path))
            && named.chain(change.replaced()).any(|observed| self.was_accessed(observed.inode))
        {
            return true;
        }
        // Only its removal tells the earlier replays in a directory where to find it.
        self.is_used()
            && removed_directory(change).is_some_and(|inode| self.backlog.lock().has_replays_in(inode))
    }

    fn enqueue(&self, change: &Change) {
        self.is_used.store(true, Ordering::SeqCst);
        if !self.backlog.lock().push(Replay::of(change)) {
            self.on_failure(&io::Error::other("too many changes are waiting"));
        }
    }

    fn wake(self: &Arc<Self>) {
        let this = Arc::downgrade(self);
        match self.player.execute(move || Player::run(&this)) {
            // A full pool has a player that has yet to start.
            Ok(()) | Err(scios::PoolError::Full) => {}
            Err(error) => self.on_failure(&io::Error::other(error)),
        }
    }

    fn on_failure(&self, error: &io::Error) {
        self.failed.increment();
        if self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::debug!(%error, "failed to replay a change");
        } else {
            tracing::warn!(
                "inotify has missed a change from another node: {error}; the daemon's user needs write \
                 access, which scifs watch does not; scifs_inotify_failures_total counts further cases"
            );
        }
    }
}

fn removed_directory(change: &Change) -> Option<Inode> {
    let removed = if change.kind == ChangeKind::Removed { &change.path.last } else { change.replaced()? };
    (removed.kind == Kind::Directory).then_some(removed.inode)
}
