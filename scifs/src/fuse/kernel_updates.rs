//! Brings the kernel's caches up to date with changes of the namespace.
//!
//! A notification can block for as long as a local process holds a lock of the inode, and the event thread
//! must not. Each notification therefore runs on a thread of this module.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::Duration;

use super::convert::{PAGE, current_node_id};
use super::inode_pool::InodePool;
use super::inodes::Goal;
use super::limits::{DENTRY_INVALIDATIONS, PAGE_INVALIDATIONS};
use super::state::{Completion, MountState};
use crate::expiry;
use crate::namespace::{Inode, Resizer};
use crate::pager::{File, KernelCache};
use crate::services::Done;

/// A page that a truncation has awaited for this long is assumed to be waiting for that truncation.
const TRUNCATION_PATIENCE: Duration = Duration::from_millis(250);

pub(super) struct KernelUpdates {
    state: Arc<MountState>,
    page_invalidations: InodePool,
    dentry_invalidations: InodePool,
}

impl KernelUpdates {
    pub(super) fn new(state: &Arc<MountState>) -> Self {
        Self {
            state: Arc::clone(state),
            page_invalidations: InodePool::new("fuse-truncate", PAGE_INVALIDATIONS),
            dentry_invalidations: InodePool::new("fuse-dentry", DENTRY_INVALIDATIONS),
        }
    }

    /// Drops the `stale` pages of a file and then extends its mappings, in the background.
    pub(super) fn resize(&self, file: Arc<File>, stale: Vec<(u32, u32)>, resizer: Resizer, done: Done) {
        let inode = file.inode();
        let state = Arc::clone(&self.state);
        let extend = move || extend_mappings(state, file, resizer, done);
        if stale.is_empty() {
            return extend();
        }
        let extend = Completion::new(Box::new(extend));
        if !self.state.truncations.begin_cache_update(inode, &extend) {
            return;
        }
        let state = Arc::clone(&self.state);
        let invalidate = move || {
            for (first, last) in stale {
                state.page_cache.invalidate(
                    inode,
                    u64::from(first) * PAGE,
                    (u64::from(last - first) + 1) * PAGE,
                );
            }
            state.truncations.end_cache_update(inode, &extend);
        };
        if self.page_invalidations.execute(inode, invalidate.clone()).is_err() {
            // Other nodes wait for each update, so none may be rejected.
            self.state.inodes.spawn(|_| invalidate());
        }
    }

    /// Drops the old dentry of a moved directory in the background. The kernel needs the lock of the parent,
    /// which a local process may hold while it waits for another node or for a page fault.
    pub(super) fn invalidate_dentry(&self, parent: Inode, name: Vec<u8>) {
        let cache = Arc::clone(&self.state.page_cache);
        let invalidate = move || cache.invalidate_entry(parent, OsStr::from_bytes(&name));
        if let Err(error) = self.dentry_invalidations.execute(parent, invalidate) {
            // The dentry has no timeout, so the old name does not resolve either way.
            tracing::warn!(
                %error,
                parent,
                "skipped invalidating the dentry of a moved directory; renaming it on this node may fail with \
                 ESTALE until its new path has been looked up"
            );
        }
    }
}

/// Calls `done` once the mappings of a file reach its present end. Does not block.
///
/// If that may be waiting for the truncation itself, `done` runs earlier. The file then counts as having short
/// mappings, so that the truncation fails. The timeout therefore never decides whether a store is kept.
fn extend_mappings(state: Arc<MountState>, file: Arc<File>, resizer: Resizer, done: Done) {
    let inode = file.inode();
    if !state.open_files.is_open(inode) {
        return done();
    }
    let goal = Goal::Mappable(file.size());
    Arc::clone(&state.inodes).spawn(move |inodes| {
        state.fast_path.on_resize(inode, file.size());
        let node = current_node_id(inode, &state.files);
        let done = Completion::new(done);
        let mut has_given_up = false;
        // The node that has resized the file reports an error if this takes too long.
        while inodes.reach_within(node, goal, TRUNCATION_PATIENCE).is_err() && state.open_files.is_open(inode)
        {
            // No dirty page can leave a node during its truncation, and the local kernel may be waiting for
            // one.
            let is_mapped = inodes.table.with(node, |record| record.belief.is_mapped()) == Some(true);
            let awaits_page = is_mapped && state.truncations.is_running(inode)
                || state.page_cache.prefills.has_read_older_than(inode, TRUNCATION_PATIENCE);
            if resizer == Resizer::Truncation && awaits_page && !has_given_up {
                has_given_up = true;
                expiry::TRUNCATION.count();
                state.short_mappings.insert(inode);
                done.run();
            }
        }
        if has_given_up {
            state.short_mappings.remove(inode);
        }
        done.run();
    });
}
