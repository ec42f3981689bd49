//! The file system as the front end of a node: startup, mounting, and the events of the node's services.

use std::collections::BTreeSet;
use std::fmt;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::{Arc, Weak};

use fuser::INodeNo;
use scifs_control::options::FastPathUsers;
use scifs_control::reports::status::FuseStatus;
use scios::metrics::Registry;
use scios::node::IncarnationContext;

use super::filesystem::SciFs;
use super::kernel_updates::KernelUpdates;
use super::mount::{KernelMountOptions, MountError};
use super::ops::control;
use super::reply::RequestMetrics;
use super::revocation;
use super::session::Session;
use super::state::{FuseConfig, FuseError, MountState, Pool};
use super::transfers::Transfers;
use crate::gateway::Gateway;
use crate::namespace::{Attr, Change, Inode, LeaseHolder, Resizer};
use crate::pager::{File, KernelCache, Pager};
use crate::peers::View;
use crate::services::{ChangeOrigin, Done, Flush, Frontend, Mappers, NodeState, Services};
use crate::sync::locks::{LocalLock, Locks};
use crate::vm::Vm;

/// The file system layer of a node that has a mount. It starts with the node's first incarnation, whose pager
/// needs the page cache and the fast path, and is mounted once the node has joined.
pub struct FuseService {
    state: Arc<MountState>,
    kernel: KernelUpdates,
}

impl FuseService {
    pub fn start(config: FuseConfig, node: &NodeState, gateway: &Arc<Gateway>) -> Result<Self, FuseError> {
        let state = Arc::new(MountState::start(config, node, gateway)?);
        state.pools.prestart()?;
        let kernel = KernelUpdates::new(&state);
        Ok(Self { state, kernel })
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
        self.state.watches.register_metrics(registry);
        self.state.cache.register_metrics(registry);
        let filesystem = SciFs {
            transfers,
            state: Arc::clone(&self.state),
            metrics: RequestMetrics::new(registry),
            mountpoint: mountpoint.into(),
            fast_path_users,
        };
        let cache = &self.state.page_cache;
        let session = Session::mount(mountpoint, kernel_options, cache.workers(), filesystem, |session| {
            self.state.cache.connect(session.notifier());
            self.state.inodes.mount.connect(mountpoint, session.notifier())?;
            cache.connect(session.notifier(), session)
        })?;
        if let Err(error) = self.state.inodes.mount.prepare() {
            tracing::warn!(%error, "the daemon cannot enter its mount point; make it accessible to its user");
        }
        Ok(session)
    }

    /// Returns what the mount guard needs for a [`Purger`](super::cache::Purger), once there is a mount.
    pub fn guard_descriptors(&self) -> Option<[BorrowedFd<'_>; 2]> {
        Some([self.state.page_cache.device()?, self.state.purge_list.as_fd()])
    }

    pub fn status(&self) -> FuseStatus {
        let waiting =
            self.state.incarnations.current().and_then(|services| Ok(services.futexes()?.waiting()));
        FuseStatus {
            open_handles: self.state.handles.count() as u64,
            open_files: self.state.open_files.inodes().len() as u64,
            known_files: self.state.files.all().len() as u64,
            waiting: waiting.unwrap_or_default(),
            cache: self.state.cache.status(),
            cache_leases: self.state.cache.lease_count() as u64,
        }
    }
}

impl Frontend for FuseService {
    fn is_open(&self, inode: Inode) -> bool {
        self.state.open_files.is_open(inode)
    }

    fn has_short_mappings(&self, inode: Inode) -> bool {
        self.state.short_mappings.contains(inode)
    }

    fn merge_local_changes(&self, attr: &mut Attr) {
        self.state.publisher.attrs.merge(attr);
        if let Some(written) = self.state.mtimes.get(attr.inode) {
            attr.touch(written);
        }
    }

    fn on_rollback(&self, inode: Inode, rollbacks: u32) {
        self.state.on_rollbacks(inode, rollbacks);
    }

    fn on_changes(&self, revision: u64, changes: Vec<Change>, origin: ChangeOrigin) {
        let changes: Vec<_> = changes.into_iter().map(Arc::new).collect();
        self.state.watches.append(revision, &changes);
        if origin == ChangeOrigin::Remote {
            for change in &changes {
                self.state.cache.on_remote_change(change);
            }
        }
    }

    fn lease_holder(&self) -> Option<Arc<dyn LeaseHolder>> {
        Some(Arc::clone(&self.state.cache) as _)
    }

    fn recall_size(&self, services: Arc<Services>, inode: Inode, done: Done) {
        // If the pool is full, the requester repeats the recall.
        self.state.defer(Pool::Publish, move |state| {
            state.publisher.return_delegations(&services, &[inode]);
            done();
        });
    }

    fn on_resize(&self, file: Arc<File>, stale: Vec<(u32, u32)>, resizer: Resizer, done: Done) {
        self.kernel.resize(file, stale, resizer, done);
    }

    fn on_directory_moved(&self, parent: Inode, name: Vec<u8>) {
        self.kernel.invalidate_dentry(parent, name);
    }

    fn on_deleted(&self, services: &Services, inode: Inode) {
        // The kernel may keep the inode for long, but gets no further attributes for it.
        self.state.inodes.table.update(INodeNo(inode), |record| record.forget(u64::MAX));
        self.state.mtimes.forget(inode);
        self.state.mtimes.closes.forget(inode);
        self.state.unconfirmed_growths.forget_file(inode);
        if let Ok(locks) = services.locks() {
            control::forget_claims(&self.state, locks, inode);
        }
    }

    fn on_snapshot(&self, services: &Arc<Services>) {
        // A refresh recalls a size delegation that was granted without knowing that the file is open here.
        let open = self.state.open_files.inodes();
        let services = Arc::clone(services);
        self.state.pools.execute(Pool::Namespace, move || {
            for inode in open {
                if let Err(errno) = services.metadata.refresh(inode) {
                    tracing::debug!(inode, %errno, "failed to refresh an open file after a snapshot");
                }
            }
        });
    }

    fn has_fenced_users(&self, inode: Inode) -> bool {
        self.state.has_fenced_users(inode)
    }

    fn on_start(&self, context: &IncarnationContext<'_>) -> Mappers {
        let fast_path = &self.state.fast_path;
        fast_path.register_metrics(context.registry);
        let poll_hook: Weak<Vm> = Arc::downgrade(fast_path);
        context.rpc.fabric().set_poll_hook(poll_hook);
        Mappers { page_cache: Arc::clone(&self.state.page_cache) as _, processes: Arc::clone(fast_path) as _ }
    }

    fn on_activate(&self) {
        // A request of the previous incarnation may have accepted a delegation after it ended.
        self.state.delegations.clear();
        // The same goes for a cache lease.
        self.state.cache.recall_all();
    }

    fn apply_lock_view(&self, services: &Arc<Services>, locks: &Arc<Locks>, view: View) {
        revocation::apply_view(&self.state, services, locks, view);
    }

    fn on_ended(&self, services: &Services) {
        self.state.cache.recall_all();
        if let Ok(futexes) = services.futexes() {
            for (fh, name) in futexes.shutdown() {
                self.state.control_files.add_lost_barrier(fh, name);
            }
        }
        self.state.delegations.clear();
    }

    fn on_locks_lost(&self, locks: &[LocalLock]) {
        revocation::on_locks_lost(&self.state, locks);
    }

    fn on_stores_lost(&self, pager: &Pager, files: &BTreeSet<Inode>, locks: &[LocalLock]) {
        revocation::on_stores_lost(&self.state, pager, files, locks);
    }

    fn flush(&self, services: &Services, flush: Flush) {
        self.state.lost_writes.prune();
        self.state.cache.sweep();
        let mut unused = self.state.delegations.inodes();
        if flush == Flush::Periodic {
            unused.retain(|inode| !self.state.open_files.is_open(*inode));
        }
        let publisher = &self.state.publisher;
        publisher.return_delegations(services, &unused);
        publisher.flush(services, &publisher.dirty_files());
    }

    fn publish_writes(&self) -> bool {
        let publisher = &self.state.publisher;
        let dirty = publisher.dirty_files();
        if let Ok(services) = self.state.incarnations.current() {
            publisher.flush(&services, &dirty);
        }
        !dirty.iter().any(|inode| publisher.has_delegated_changes(*inode))
    }

    fn shutdown(&self) {
        self.state.pools.shutdown();
        self.state.watches.shutdown();
    }
}

impl fmt::Debug for FuseService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FuseService").field("status", &self.status()).finish_non_exhaustive()
    }
}
