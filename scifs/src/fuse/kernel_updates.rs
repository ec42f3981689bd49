//! Brings the kernel's caches up to date with changes of the namespace.
//!
//! A notification can block for as long as a local process holds a lock of the inode, and the event thread
//! must not. Each notification therefore runs on a thread of this module.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

use scios::WorkerPool;

use super::convert::PAGE;
use super::inode_pool::InodePool;
use super::limits::{DENTRY_INVALIDATIONS, PAGE_INVALIDATIONS};
use super::state::{Completion, MountState};
use crate::namespace::Inode;
use crate::pager::{File, KernelCache};
use crate::services::Done;

pub(super) struct KernelUpdates {
    state: Arc<MountState>,
    /// One thread, which takes the page-cache updates in order.
    updates: WorkerPool,
    page_invalidations: Arc<InodePool>,
    dentry_invalidations: InodePool,
}

impl KernelUpdates {
    pub(super) fn start(state: &Arc<MountState>) -> io::Result<Self> {
        // Other nodes wait for each update, so none may be rejected.
        let updates = WorkerPool::new("fuse-cache", 1, usize::MAX);
        updates.prestart()?;
        Ok(Self {
            state: Arc::clone(state),
            updates,
            page_invalidations: Arc::new(InodePool::new("fuse-truncate", PAGE_INVALIDATIONS)),
            dentry_invalidations: InodePool::new("fuse-dentry", DENTRY_INVALIDATIONS),
        })
    }

    /// Drops the `stale` pages of a file and extends its mappings, in the background.
    pub(super) fn resize(&self, file: Arc<File>, stale: Vec<(u32, u32)>, done: Done) {
        let done = Completion::new(done);
        if !self.state.truncations.begin_cache_update(file.inode(), &done) {
            return;
        }
        let update = CacheUpdate { state: Arc::clone(&self.state), file, stale, done };
        let invalidations = Arc::clone(&self.page_invalidations);
        // Cannot fail: see `start`.
        let _ = self.updates.execute(move || update.dispatch(&invalidations));
    }

    /// Drops the old dentry of a moved directory in the background. The kernel needs the lock of the parent,
    /// which a local process may hold while it waits for another node or for a page fault.
    pub(super) fn invalidate_dentry(&self, parent: Inode, name: Vec<u8>) {
        let cache = Arc::clone(&self.state.page_cache);
        let invalidate = move || cache.invalidate_entry(parent, OsStr::from_bytes(&name));
        if let Err(error) = self.dentry_invalidations.execute(parent, invalidate) {
            // The rename has recalled the dentry, so the old name does not resolve either way.
            tracing::warn!(
                %error,
                parent,
                "skipped invalidating the dentry of a moved directory; renaming it on this node may fail with \
                 ESTALE until its new path has been looked up"
            );
        }
    }
}

/// A change of size or layout that the page cache does not reflect yet.
#[derive(Clone)]
struct CacheUpdate {
    state: Arc<MountState>,
    file: Arc<File>,
    /// Inclusive page ranges to invalidate.
    stale: Vec<(u32, u32)>,
    done: Completion,
}

impl CacheUpdate {
    /// Applies the update, on another thread if it invalidates pages.
    ///
    /// An invalidation may block on a later local truncation, which in turn may wait for updates of other
    /// files. The invalidations of each file therefore get their own thread. They may be overtaken: an update
    /// always sends the latest size, and a redundant invalidation only causes another fault.
    fn dispatch(self, invalidations: &InodePool) {
        if self.stale.is_empty() {
            return self.apply();
        }
        let queued = self.clone();
        if let Err(error) = invalidations.execute(self.file.inode(), move || queued.apply()) {
            tracing::warn!(%error, "failed to queue an invalidation; invalidating inline");
            self.apply();
        }
    }

    fn apply(&self) {
        let inode = self.file.inode();
        for &(first, last) in &self.stale {
            let pages = u64::from(last - first) + 1;
            self.state.page_cache.invalidate(inode, u64::from(first) * PAGE, pages * PAGE);
        }
        // This is needed after a truncation too, since an earlier one may have left a smaller `i_size`.
        self.state.extend_mappings(&self.file);
        self.state.truncations.end_cache_update(inode, &self.done);
    }
}
