//! The daemon's interface to the file system: startup, mounting, changes of incarnation and shutdown.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};
use parking_lot::Mutex;
use scios::metrics::Registry;
use serde::Serialize;

use super::events::{EventLoop, Message, NamespaceObserver, run_cache_updates};
use super::filesystem::SciFs;
use super::mount::{KernelMountOptions, MountError};
use super::reply::RequestMetrics;
use super::revocation;
use super::session::Session;
use super::size::publish;
use super::state::MountState;
use super::transfers::Transfers;
use super::vm_host::VmHost;
use crate::coherence::View;
use crate::namespace::limits::RELEASE_ORPHANS_MAX;
use crate::namespace::{Command, Consistency, Inode, Observer};
use crate::pager::{FileTable, KernelCache, Pager};
use crate::services::Services;
use crate::sync::locks::{LocalLock, Locks};
use crate::vm::{FastPath, FastPathUsers, Host};

const FIRST_INCARNATION: u64 = 0;

/// How often buffered sizes, modification times and orphan releases are published.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

/// How long an unused orphan is kept. Exceeds the time from a LOOKUP to the OPEN that follows it.
const ORPHAN_GRACE_PERIOD: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub struct FuseConfig {
    /// The consistency model of new files in directories that set none.
    pub consistency: Consistency,
    /// The number of replicas of new files in directories that set none.
    pub replicas: u8,
    /// How often changes to replicated files are flushed in the background.
    pub replicate_interval: Duration,
    /// The thread limit of each pool for blocking operations.
    pub threads_per_pool: usize,
    /// The number of FUSE workers; 0 on a node without a mount.
    pub workers: usize,
}

impl Default for FuseConfig {
    /// Returns the configuration of a node without a mount.
    fn default() -> Self {
        Self {
            consistency: Consistency::Strict,
            replicas: 1,
            replicate_interval: Duration::from_secs(1),
            threads_per_pool: 8,
            workers: 0,
        }
    }
}

/// Usage counts of the mount. The field names appear in `scifs status --json`.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct FuseStatus {
    pub open_handles: u64,
    pub open_files: u64,
    pub known_files: u64,
    /// Requests blocked on a futex or a barrier.
    pub waiting: u64,
}

/// The file system layer of a node. It also runs without a mount, to apply namespace events to the pager.
pub struct FuseService {
    state: Arc<MountState>,
    events: Sender<Message>,
    stop_flusher: Sender<()>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl FuseService {
    pub fn start(config: FuseConfig, files: Arc<FileTable>) -> std::io::Result<Self> {
        let FuseConfig { consistency, replicas, workers, threads_per_pool, .. } = config;
        let state = Arc::new(MountState::new(consistency, replicas, files, workers, threads_per_pool));
        state.pools.prestart()?;
        let (events, event_rx) = unbounded();
        let (cache_updates, update_rx) = unbounded();
        let (stop_flusher, stop_rx) = bounded(1);
        let threads = vec![
            spawn("fuse-events", &state, |state| EventLoop::new(state, cache_updates).run(event_rx))?,
            spawn("fuse-cache", &state, |state| run_cache_updates(&state, update_rx))?,
            spawn("fuse-flusher", &state, move |state| run_flusher(&state, &stop_rx))?,
        ];
        Ok(Self { state, events, stop_flusher, threads: Mutex::new(threads) })
    }

    /// Mounts the file system and starts serving requests. May be called only once.
    pub fn mount(
        &self,
        mountpoint: &Path,
        kernel_options: &KernelMountOptions,
        fast_path_users: FastPathUsers,
        registry: &Arc<Registry>,
    ) -> Result<Session, MountError> {
        let transfers = Transfers::start(registry)
            .map_err(|source| MountError::System { operation: "start the transfer threads", source })?;
        let filesystem = SciFs {
            transfers,
            state: Arc::clone(&self.state),
            metrics: RequestMetrics::new(registry),
            mountpoint: mountpoint.into(),
            fast_path_users,
        };
        let cache = &self.state.page_cache;
        Session::mount(mountpoint, kernel_options, cache.workers(), filesystem, |session| {
            cache.connect(session.notifier(), session)
        })
    }

    /// Creates the observer to register with the namespace of an incarnation.
    pub fn namespace_observer(&self, incarnation: u64) -> Arc<dyn Observer> {
        let (files, state) = (Arc::clone(&self.state.files), Arc::downgrade(&self.state));
        let charge = files.memory().charge_metadata(0);
        Arc::new(NamespaceObserver { incarnation, files, state, charge, events: self.events.clone() })
    }

    /// Returns the pager's interface to the page cache. It is valid before mounting too.
    pub fn page_cache(&self) -> Arc<dyn KernelCache> {
        Arc::clone(&self.state.page_cache) as Arc<dyn KernelCache>
    }

    /// Enables the ATTACH ioctl. May be called only once.
    pub fn set_fast_path(&self, fast_path: Arc<dyn FastPath>) {
        if self.state.fast_path.set(fast_path).is_err() {
            tracing::error!("fast path registered twice");
        }
    }

    /// Returns the fast path's interface to the file system.
    pub fn vm_host(&self) -> Box<dyn Host> {
        Box::new(VmHost(Arc::downgrade(&self.state)))
    }

    /// Starts applying the namespace events of a new incarnation.
    pub fn add_incarnation(&self, incarnation: u64, services: Arc<Services>) {
        self.state.incarnations.insert(incarnation, services);
    }

    /// Routes requests to an incarnation that has obtained its lease. After a rejoin, this takes effect only
    /// once the event thread has reconciled the open files with the new replica.
    pub fn activate_incarnation(&self, incarnation: u64) {
        if incarnation == FIRST_INCARNATION {
            return self.state.activate(incarnation);
        }
        // Sending fails only after shutdown.
        let _ = self.events.send(Message::Activate { incarnation });
    }

    /// Removes an incarnation. Requests fail with EIO until the next one is activated.
    pub fn remove_incarnation(&self, incarnation: u64) {
        let services = self.state.incarnations.get(incarnation);
        self.state.incarnations.remove(incarnation);
        let futexes = services.as_ref().and_then(|services| services.futexes.get());
        for (fh, name) in futexes.into_iter().flat_map(|futexes| futexes.shutdown()) {
            self.state.control_files.add_lost_barrier(fh, name);
        }
        self.state.delegations.clear();
    }

    /// Passes a view to the lock service, which revokes the locks of the processes that a rollback has
    /// fenced.
    pub fn apply_lock_view(&self, services: &Arc<Services>, locks: &Arc<Locks>, view: View) {
        revocation::apply_view(&self.state, services, locks, view);
    }

    /// Fences the files of the processes whose locks or claims have ended with an incarnation.
    pub fn on_locks_lost(&self, locks: &[LocalLock]) {
        revocation::on_locks_lost(&self.state, locks);
    }

    /// Discards the unreleased lazy stores of an incarnation that has ended, because they could overwrite
    /// those of a lock's next holder. Fences their files, and poisons the mutexes that would return without
    /// them. Blocks.
    pub fn discard_lazy_stores(&self, pager: &Pager, locks: &[LocalLock]) {
        let files = pager.abandon_lazy_writes();
        if files.is_empty() {
            return;
        }
        tracing::error!(inodes = ?files, "discarded unreleased writes to lazy files; reopen them");
        for inode in revocation::files_with_mutexes(&self.state, &files, locks) {
            // The replicas restore a mutex as of its last flush, which was a release.
            if let Some(file) = self.state.files.get(inode).filter(|file| !file.is_replicated()) {
                pager.poison_unreleased(&file);
            }
        }
        revocation::on_stores_lost(&self.state, &files);
    }

    /// Returns the services of the active incarnation, or `None` while the node is rejoining.
    pub fn current(&self) -> Option<Arc<Services>> {
        self.state.incarnations.current().ok()
    }

    pub fn status(&self) -> FuseStatus {
        let waiting =
            self.state.incarnations.current().and_then(|services| Ok(services.futexes()?.waiting()));
        FuseStatus {
            open_handles: self.state.open_files.handle_count() as u64,
            open_files: self.state.open_files.inodes().len() as u64,
            known_files: self.state.files.all().len() as u64,
            waiting: waiting.unwrap_or_default(),
        }
    }

    /// Publishes all buffered metadata and returns all size delegations. Blocks.
    pub fn flush_all(&self) {
        flush(&self.state, true);
    }

    /// Publishes the buffered sizes and modification times, and returns whether all sizes are committed.
    /// Blocks.
    pub fn publish_writes(&self) -> bool {
        let candidates = self.state.mtimes.dirty().into_iter().chain(self.state.delegations.inodes());
        let dirty: BTreeSet<_> = candidates.filter(|inode| publish::is_dirty(&self.state, *inode)).collect();
        let dirty = Vec::from_iter(dirty);
        self.current().inspect(|services| publish::flush(&self.state, services, &dirty));
        !dirty.iter().any(|inode| publish::is_size_dirty(&self.state, *inode))
    }

    /// Publishes the remaining metadata and joins the threads. Call this after unmounting.
    pub fn shutdown(&self) {
        self.state.pools.shutdown();
        // Sending fails only on a repeated shutdown.
        let _ = self.stop_flusher.try_send(());
        let _ = self.events.send(Message::Shutdown);
        for thread in self.threads.lock().drain(..) {
            if thread.join().is_err() {
                tracing::error!("file system thread panicked");
            }
        }
    }
}

impl Drop for FuseService {
    fn drop(&mut self) {
        self.shutdown();
    }
}

impl fmt::Debug for FuseService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FuseService").field("status", &self.status()).finish_non_exhaustive()
    }
}

fn spawn(
    name: &str,
    state: &Arc<MountState>,
    run: impl FnOnce(Arc<MountState>) + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    let state = Arc::clone(state);
    std::thread::Builder::new().name(name.into()).spawn(|| run(state))
}

fn run_flusher(state: &MountState, stop: &Receiver<()>) {
    while stop.recv_timeout(FLUSH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        flush(state, false);
    }
    flush(state, true);
}

/// Returns unused delegations, publishes dirty metadata and releases unused orphans.
fn flush(state: &MountState, is_shutdown: bool) {
    let Ok(services) = state.incarnations.current() else { return };
    let is_used = |inode: &Inode| !is_shutdown && state.open_files.is_open(*inode);
    let (used, unused): (Vec<_>, Vec<_>) = state.delegations.inodes().into_iter().partition(is_used);
    publish::return_delegations(state, &services, &unused);
    let candidates = state.mtimes.dirty().into_iter().chain(used);
    let dirty: BTreeSet<Inode> = candidates.filter(|inode| publish::is_dirty(state, *inode)).collect();
    publish::flush(state, &services, &Vec::from_iter(dirty));
    release_orphans(state, &services, if is_shutdown { Duration::ZERO } else { ORPHAN_GRACE_PERIOD });
    services.capacity.update_free_memory();
}

fn release_orphans(state: &MountState, services: &Services, grace_period: Duration) {
    let Some(member) = services.namespace.member() else { return };
    for inodes in state.open_files.release_orphans(grace_period).chunks(RELEASE_ORPHANS_MAX) {
        if let Err(error) =
            services.namespace.run(&Command::ReleaseOrphans { member, inodes: inodes.to_vec() })
        {
            tracing::debug!(%error, "failed to release orphans; will retry");
            for &inode in inodes {
                state.open_files.forget_released(inode);
                state.open_files.on_orphaned(inode);
            }
        }
    }
}
