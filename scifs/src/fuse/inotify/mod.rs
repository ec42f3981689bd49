//! Makes inotify report the changes of other nodes.
//!
//! The kernel reports only its own system calls. The daemon therefore *replays* a remote change to a watched
//! inode: it makes the same call on its own mount, and answers it without doing anything (`ops/replay.rs`).
//!
//! A replay changes no file, for three reasons. Its calls stay on this mount (`caller.rs`). Each is made
//! only after the file system has recognized the calling thread. And the kernel gets the real attributes of
//! every inode that can still be used (`script.rs`).
//!
//! Nothing in the daemon or the cluster waits for a replay, which itself waits like any process. Only an open
//! may be held back, during which its process has no lock that the replay needs.

mod caller;
mod marks;
mod plan;
mod script;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use fuser::Request;
use libc::{IN_ALL_EVENTS, IN_ATTRIB, IN_CLOSE_WRITE, IN_MODIFY};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use scios::metrics::{Counter, Registry};
use scios::{Nanos, WorkerPool};

use self::caller::{Call, Caller};
use self::marks::{HiddenUsers, Marks};
use self::plan::Plan;
pub(super) use self::script::{STAND_IN, Script};
use super::limits::{REPLAYS_QUEUED_BYTES_MAX, REPLAYS_QUEUED_MAX};
use crate::namespace::{Change, ChangeKind, Inode, Kind};
use crate::services::Incarnations;

/// The value of `inotify=`, which selects the changes to replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InotifyMode {
    /// Those for which the daemon finds a watch in /proc.
    Auto,
    /// Those in all directories that a process has used, because the daemon cannot see the watchers.
    All,
    Off,
}

pub(super) struct Inotify {
    mode: InotifyMode,
    incarnations: Arc<Incarnations>,
    mount: OnceLock<MountPlace>,
    marks: Marks,
    hidden_users: HiddenUsers,
    pub(super) script: Script,
    /// One thread, which takes the changes in order.
    queue: WorkerPool,
    queued_bytes: AtomicUsize,
    /// The files and their directories for which a modification is queued, and when the last one arrived.
    modified: Mutex<FxHashMap<(Inode, Inode), Nanos>>,
    /// Starts with the first replay.
    caller: Mutex<Option<Caller>>,
    replayed: Counter,
    failed: Counter,
    has_warned: AtomicBool,
}

struct MountPlace {
    mountpoint: PathBuf,
    device: u64,
}

impl Inotify {
    pub(super) fn new(mode: InotifyMode, incarnations: &Arc<Incarnations>) -> Self {
        Self {
            mode,
            incarnations: Arc::clone(incarnations),
            mount: OnceLock::new(),
            marks: Marks::new(),
            hidden_users: HiddenUsers::new(),
            script: Script::default(),
            queue: WorkerPool::new("fuse-inotify", 1, REPLAYS_QUEUED_MAX),
            queued_bytes: AtomicUsize::new(0),
            modified: Mutex::default(),
            caller: Mutex::default(),
            replayed: Counter::default(),
            failed: Counter::default(),
            has_warned: AtomicBool::new(false),
        }
    }

    pub(super) fn register_metrics(&self, registry: &Registry) {
        let help = "Changes of other nodes that were reported to inotify.";
        registry.register_counter("scifs_inotify_replays_total", help, &[], &self.replayed);
        let help = "Changes of other nodes that could not be reported to inotify.";
        registry.register_counter("scifs_inotify_failures_total", help, &[], &self.failed);
    }

    pub(super) fn on_mounted(&self, mountpoint: &Path, device: u64) {
        self.mount.get_or_init(|| MountPlace { mountpoint: mountpoint.into(), device });
    }

    pub(super) fn on_getattr(&self, inode: Inode, request: &Request) {
        self.marks.on_getattr(inode);
        self.hidden_users.on_request(request);
    }

    /// Queues a change of another node if it may be watched. Does not block.
    pub(super) fn on_remote_change(self: &Arc<Self>, change: Arc<Change>) {
        let is_candidate = match self.mode {
            InotifyMode::Auto => self.is_watched(&change) || self.may_have_missed(&change),
            InotifyMode::All => observed_inodes(&change).any(|inode| self.marks.was_accessed(inode)),
            InotifyMode::Off => false,
        };
        let modified = modified_file(&change);
        let arrived = Nanos::monotonic();
        if !is_candidate || modified.is_some_and(|file| self.modified.lock().insert(file, arrived).is_some())
        {
            return;
        }
        let this = Arc::clone(self);
        let bytes = change.heap_bytes();
        let process = move || {
            this.process(&change, arrived);
            this.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        };
        let queued = if self.queued_bytes.fetch_add(bytes, Ordering::Relaxed) < REPLAYS_QUEUED_BYTES_MAX {
            self.queue.execute(process).map_err(io::Error::other)
        } else {
            Err(io::Error::other("too many changes are waiting"))
        };
        if let Err(error) = queued {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            if let Some(file) = modified {
                self.modified.lock().remove(&file);
            }
            if self.mode == InotifyMode::All || self.marks.has_any() {
                self.on_failure(&error);
            }
        }
    }

    fn is_watched(&self, change: &Change) -> bool {
        let events = match change.kind {
            ChangeKind::Modified | ChangeKind::Truncated => IN_MODIFY,
            ChangeKind::AttributesSet => IN_ATTRIB,
            ChangeKind::Closed => IN_CLOSE_WRITE,
            _ => IN_ALL_EVENTS,
        };
        observed_inodes(change).any(|inode| self.marks.is_watched(inode, events))
    }

    fn may_have_missed(&self, change: &Change) -> bool {
        observed_inodes(change).any(|inode| self.marks.may_have_missed(inode))
    }

    fn process(&self, change: &Change, arrived: Nanos) {
        // A modification also stands for those that have followed it while it was queued.
        let arrived =
            modified_file(change).and_then(|file| self.modified.lock().remove(&file)).unwrap_or(arrived);
        let Some(mount) = self.mount.get() else { return };
        if self.mode == InotifyMode::Auto {
            let is_uncertain =
                if self.is_watched(change) { self.marks.is_outdated() } else { self.may_have_missed(change) };
            if is_uncertain {
                self.marks.update(arrived, mount.device);
            }
            if !self.is_watched(change) {
                self.hidden_users.warn_once();
                return;
            }
        }
        match self.replay(mount, change) {
            Ok(()) => self.replayed.increment(),
            Err(error) => self.on_failure(&error),
        }
    }

    fn replay(&self, mount: &MountPlace, change: &Change) -> io::Result<()> {
        let services = self.incarnations.current()?;
        let mut caller = self.caller.lock();
        let caller = match &mut *caller {
            Some(caller) => caller,
            absent => {
                absent.insert(Caller::start(&mount.mountpoint, mount.device, self.script.recognition_flag())?)
            }
        };
        let run = |Plan { call, lines }| self.script.play(caller.thread, lines, || caller.call(call));
        let plan = services.namespace.read(|namespace| plan::replay(namespace.paths(), change));
        let mut plan = plan.ok_or(rustix::io::Errno::NAMETOOLONG)?;
        if let Call::Modify(path) | Call::Close(path) = &plan.call
            && !self.script.begin_writing(change.path.last.inode)
        {
            // A running program cannot be opened for writing, so this is the closest event.
            plan.call = Call::SetAttributes(path.clone());
        }
        let result = run(plan);
        for directory in change.paths().map(|path| &path.last).filter(|file| file.kind == Kind::Directory) {
            if let Some(plan) =
                services.namespace.read(|namespace| plan::restore_name(namespace.paths(), directory))
                && let Err(error) = run(plan)
            {
                tracing::debug!(%error, inode = directory.inode, "failed to restore a name");
            }
        }
        result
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

/// Iterates over the inodes whose watches can see a change.
fn observed_inodes(change: &Change) -> impl Iterator<Item = Inode> {
    let named = change.paths().flat_map(|path| path.parent().into_iter().chain([&path.last]));
    named.chain(change.replaced()).map(|component| component.inode)
}

fn modified_file(change: &Change) -> Option<(Inode, Inode)> {
    if change.kind != ChangeKind::Modified {
        return None;
    }
    Some((change.path.last.inode, change.path.parent()?.inode))
}
