//! The state shared by all requests. Like the mount, it outlives the node's incarnations.

mod control_files;
mod delegations;
mod fencing;
mod local_model;
mod mtimes;
mod open_files;
mod page_cache;
mod pending;
mod pools;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use rustix::io::Errno;

use self::control_files::ControlFiles;
pub(super) use self::delegations::{DelegationPause, Delegations};
use self::mtimes::Mtimes;
use self::open_files::OpenFiles;
pub(super) use self::open_files::{Completion, Handle, RELEASE_DELAY_MAX};
pub(super) use self::page_cache::{PageCache, mark_fuse_worker};
use self::pending::PendingRequests;
pub(super) use self::pools::Pool;
use self::pools::Pools;
use super::reply::{Reply, SendError, SendValue};
use crate::namespace::{Consistency, NewInode};
use crate::pager::{File, FileTable};
use crate::services::{Incarnations, Services};
use crate::vm::FastPath;

pub(super) struct MountState {
    /// The consistency model of new files in directories that set none.
    pub(super) consistency: Consistency,
    /// Their number of replicas.
    replicas: u8,
    pub(super) files: Arc<FileTable>,
    pub(super) incarnations: Incarnations,
    pub(super) open_files: OpenFiles,
    pub(super) control_files: ControlFiles,
    pub(super) page_cache: Arc<PageCache>,
    pub(super) pools: Pools,
    pub(super) mtimes: Mtimes,
    pub(super) delegations: Arc<Delegations>,
    /// Requests that wait for a release or the lease. A signal ends them only while this node is isolated.
    pub(super) uninterruptible: PendingRequests,
    /// A release has lost stores, and no request has reported that yet.
    pub(super) has_lost_stores: AtomicBool,
    pub(super) prefetches: PendingRequests,
    pub(super) fast_path: OnceLock<Arc<dyn FastPath>>,
}

impl MountState {
    pub(super) fn new(
        consistency: Consistency,
        replicas: u8,
        files: Arc<FileTable>,
        fuse_workers: usize,
        threads_per_pool: usize,
    ) -> Self {
        Self {
            consistency,
            replicas,
            incarnations: Incarnations::default(),
            open_files: OpenFiles::default(),
            control_files: ControlFiles::default(),
            page_cache: Arc::new(PageCache::new(fuse_workers, &files)),
            files,
            pools: Pools::new(threads_per_pool),
            mtimes: Mtimes::default(),
            delegations: Arc::default(),
            uninterruptible: PendingRequests::default(),
            has_lost_stores: false.into(),
            prefetches: PendingRequests::default(),
            fast_path: OnceLock::new(),
        }
    }

    /// Describes an empty file with the defaults of this mount.
    pub(super) fn new_file(&self, delegate: Option<u32>) -> NewInode {
        NewInode::File {
            consistency: self.consistency,
            address: None,
            size: 0,
            delegate,
            replicas: self.replicas,
        }
    }

    /// Routes new requests to the given incarnation.
    pub(super) fn activate(&self, incarnation: u64) {
        // A request of the previous incarnation may have accepted a delegation after it ended.
        self.delegations.clear();
        self.incarnations.activate(incarnation);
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
        self.defer(pool, |state| {
            reply.send(state.incarnations.current().and_then(|services| operation(state, &services)));
        });
    }

    /// Passes the current services and the open file `fh` to `operation`, or fails the request. The reply
    /// fails too if the file is fenced in the meantime.
    pub(super) fn with_handle<R: SendError>(
        &self,
        fh: u64,
        reply: Reply<R>,
        operation: impl FnOnce(Arc<Services>, Arc<Handle>, Reply<R>),
    ) {
        match (self.incarnations.current(), self.live_handle(fh)) {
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

    /// Looks up an open file. Fails with ESTALE if the cluster has deleted it.
    pub(super) fn live_handle(&self, fh: u64) -> Result<Arc<Handle>, Errno> {
        let handle = self.open_files.get(fh)?;
        if handle.file.is_deleted() { Err(Errno::STALE) } else { Ok(handle) }
    }

    /// Lets fast-path and FUSE-path mappings reach the current end of the file.
    pub(super) fn extend_mappings(&self, file: &File) {
        if let Some(fast_path) = self.fast_path.get() {
            fast_path.on_resize(file.inode(), file.size());
        }
        let _guard = self.page_cache.lock_size(file.inode());
        self.page_cache.extend(file.inode(), file.size());
    }
}
