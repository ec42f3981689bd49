//! The state shared by all requests. Like the mount, it outlives the node's incarnations.

mod arrivals;
mod closed_writes;
mod control_files;
mod deferred_attrs;
mod delegations;
mod fencing;
mod growths;
mod handles;
mod kernel_inodes;
mod local_model;
mod lost_locks;
mod lost_writes;
mod mtimes;
mod open_files;
mod page_cache;
mod pending;
mod pools;
mod promises;
mod publisher;
mod truncations;
mod vm_host;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use rustix::io::Errno;
use thiserror::Error;

use self::arrivals::Arrivals;
use self::control_files::ControlFiles;
use self::delegations::Delegations;
pub(super) use self::growths::Growth;
use self::growths::{ShortMappings, UnconfirmedGrowths};
pub(super) use self::handles::Handle;
use self::handles::Handles;
use self::kernel_inodes::KernelInodes;
pub(super) use self::kernel_inodes::{Stuck, report_timeout};
use self::lost_locks::LostLocks;
use self::lost_writes::LostWrites;
pub(super) use self::lost_writes::Updater;
use self::mtimes::Mtimes;
use self::open_files::OpenFiles;
pub(super) use self::page_cache::{PageCache, mark_fuse_worker};
use self::pending::PendingRequests;
pub(super) use self::pools::Pool;
use self::pools::Pools;
use self::promises::Promises;
use self::publisher::Publisher;
pub(super) use self::truncations::Completion;
use self::truncations::Truncations;
use self::vm_host::VmHost;
use super::cache::{MetadataCache, PurgeList};
use super::inodes::InodeTable;
use super::limits::THREADS_PER_POOL;
use super::reply::{Reply, SendError, SendValue};
use super::watch::Watches;
use crate::gateway::Gateway;
use crate::namespace::{Consistency, Inode, NewInode, Rollback};
use crate::pager::FileTable;
use crate::services::{Incarnations, NodeState, Services};
use crate::vm::{Vm, VmError};

#[derive(Clone, Copy, Debug)]
pub struct FuseConfig {
    /// The consistency model of new files in directories that set none.
    pub consistency: Consistency,
    /// The number of replicas of new files in directories that set none.
    pub replicas: u8,
    /// The kind of rollback of new files in directories that set none.
    pub rollback: Rollback,
    /// Whether the node may cache names and attributes.
    pub is_caching: bool,
    /// The number of FUSE workers.
    pub workers: usize,
    /// The number of fast-path faults that are served at once.
    pub fault_threads: usize,
    /// The memory with which the node has started, unless `memory=` was given.
    pub default_memory_bytes: Option<u64>,
}

#[derive(Debug, Error)]
pub enum FuseError {
    #[error("cannot start a thread or create a memfd: {0}")]
    Resource(#[from] std::io::Error),
    #[error(transparent)]
    FastPath(#[from] VmError),
}

pub(super) struct MountState {
    pub(super) config: FuseConfig,
    /// The `st_dev` of the mount, once it exists.
    pub(super) device: OnceLock<u64>,
    pub(super) files: Arc<FileTable>,
    pub(super) incarnations: Arc<Incarnations>,
    pub(super) gateway: Arc<Gateway>,
    pub(super) pools: Arc<Pools>,
    pub(super) arrivals: Arrivals,

    // What local processes have open.
    pub(super) handles: Handles,
    pub(super) open_files: OpenFiles,
    pub(super) control_files: ControlFiles,
    pub(super) promises: Promises,
    pub(super) watches: Arc<Watches>,

    // What they have lost in failures.
    pub(super) lost_locks: LostLocks,
    pub(super) lost_writes: LostWrites,

    // What the kernel caches for them.
    pub(super) cache: Arc<MetadataCache>,
    pub(super) inodes: Arc<KernelInodes>,
    pub(super) purge_list: Arc<PurgeList>,

    // How they map pages.
    pub(super) page_cache: Arc<PageCache>,
    pub(super) fast_path: Arc<Vm>,
    pub(super) truncations: Truncations,
    pub(super) short_mappings: ShortMappings,
    pub(super) unconfirmed_growths: UnconfirmedGrowths,

    // What the namespace has yet to learn about their writes.
    pub(super) mtimes: Arc<Mtimes>,
    pub(super) delegations: Arc<Delegations>,
    pub(super) publisher: Publisher,

    /// Requests that wait for a release or the lease. A signal ends them only while this node is isolated.
    pub(super) uninterruptible: PendingRequests,
    pub(super) prefetches: PendingRequests,
    /// A release has lost stores, and no request has reported that yet.
    pub(super) has_lost_stores: AtomicBool,
}

impl MountState {
    /// Creates the state and starts the fast path.
    pub(super) fn start(
        config: FuseConfig,
        node: &NodeState,
        gateway: &Arc<Gateway>,
    ) -> Result<Self, FuseError> {
        let pools = Arc::new(Pools::new(THREADS_PER_POOL));
        let mtimes = Arc::default();
        let delegations = Arc::default();
        let host = VmHost {
            incarnations: Arc::downgrade(&node.incarnations),
            pools: Arc::clone(&pools),
            mtimes: Arc::clone(&mtimes),
        };
        let fast_path = Vm::start(Box::new(host), config.fault_threads)?;
        let purge_list = PurgeList::new()?;
        let inodes = Arc::new(InodeTable::new(&node.files));
        let page_cache = Arc::new(PageCache::new(config.workers, &node.files, &inodes));
        Ok(Self {
            config,
            device: OnceLock::new(),
            files: Arc::clone(&node.files),
            incarnations: Arc::clone(&node.incarnations),
            gateway: Arc::clone(gateway),
            pools,
            arrivals: Arrivals::default(),
            handles: Handles::default(),
            open_files: OpenFiles::new(&node.orphans),
            control_files: ControlFiles::default(),
            promises: Promises::default(),
            watches: Arc::default(),
            lost_locks: LostLocks::default(),
            lost_writes: LostWrites::default(),
            cache: MetadataCache::start(&node.incarnations, &purge_list)?,
            inodes: KernelInodes::start(inodes, &page_cache, node)?,
            purge_list,
            page_cache,
            fast_path,
            truncations: Truncations::default(),
            short_mappings: ShortMappings::default(),
            unconfirmed_growths: UnconfirmedGrowths::default(),
            publisher: Publisher::new(&node.files, &mtimes, &delegations),
            mtimes,
            delegations,
            uninterruptible: PendingRequests::default(),
            prefetches: PendingRequests::default(),
            has_lost_stores: AtomicBool::new(false),
        })
    }

    /// Describes an empty file with the defaults of this mount.
    pub(super) fn new_file(&self, delegate: Option<u32>) -> NewInode {
        NewInode::File {
            consistency: self.config.consistency,
            address: None,
            size: 0,
            delegate,
            replicas: self.config.replicas,
            rollback: self.config.rollback,
        }
    }

    /// Continues on a thread pool. If the pool is full, `job` is dropped and any reply it owns sends EIO.
    pub(super) fn defer(self: &Arc<Self>, pool: Pool, job: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let state = Arc::clone(self);
        self.pools.execute(pool, move || job(&state));
    }

    /// Runs a blocking operation on a thread pool and replies with its result.
    pub(super) fn reply_from<R: SendValue>(
        self: &Arc<Self>,
        pool: Pool,
        reply: Reply<R>,
        operation: impl FnOnce(&Self, &Services) -> Result<R::Value, Errno> + Send + 'static,
    ) {
        // A request must not wait in the queue for the next incarnation, in which its caller has no locks.
        let services = self.incarnations.current();
        self.defer(pool, |state| reply.send(services.and_then(|services| operation(state, &services))));
    }

    /// Passes the current services and the open file `fh` to `operation`, or fails the request. The reply
    /// fails too if the file is fenced in the meantime.
    pub(super) fn with_handle<R: SendError>(
        &self,
        fh: u64,
        reply: Reply<R>,
        operation: impl FnOnce(Arc<Services>, Arc<Handle>, Reply<R>),
    ) {
        match (self.incarnations.current(), self.handles.get_live(fh)) {
            (Ok(services), Ok(handle)) => {
                let reply = reply.guard(handle.token.clone()).counted(&handle.requests);
                if handle.is_fenced() {
                    return reply.error(Errno::IO);
                }
                operation(services, handle, reply);
            }
            (Err(errno), _) | (_, Err(errno)) => reply.error(errno),
        }
    }

    /// Reports writes that no close(2) has reported, such as stores to a mapping, once a writable open file
    /// or mapping is gone. Does not block.
    pub(super) fn on_writer_gone(self: &Arc<Self>, inode: Inode) {
        if self.mtimes.closes.close_if_written(inode) {
            self.defer(Pool::Publish, move |state| {
                if let Ok(services) = state.incarnations.current()
                    && state.publisher.is_dirty(inode)
                {
                    state.publisher.flush(&services, &[inode]);
                }
            });
        }
    }
}
