//! Fences the descriptors and mappings of a file that has rolled back, or whose locks this node has lost.
//!
//! A page is restored only in the view that removes the failed member. The namespace reports the rollback
//! before the pager learns of that view, and the fence is raised during that report. Checking a request's
//! token when its data is at hand therefore keeps restored data from every earlier open.
//!
//! All opens of a kernel inode share its page cache, so each fence gives the file a new FUSE node ID
//! (`convert::node_id`). The old kernel inode is emptied, and later opens get a new one.

use std::sync::Arc;

use super::{Handle, MountState, Pool};
use crate::namespace::Inode;
use crate::pager::File;
use crate::services::Services;

impl MountState {
    /// Fences a file if it was opened before its `rollbacks` reached this count. Does not block.
    pub(crate) fn on_rollbacks(self: &Arc<Self>, inode: Inode, rollbacks: u32) {
        self.open_files.update_rollbacks(inode, rollbacks, || {
            tracing::error!(inode, "a failed node had changes that were not replicated; reopen the file");
            self.fence(inode);
        });
    }

    /// Returns whether a file has local writes that no other node has secured. During a rejoin, those are
    /// the writes that the previous incarnation has lost.
    pub(crate) fn needs_flush(&self, inode: Inode) -> bool {
        self.incarnations.latest().is_ok_and(|services| services.pager.writes().needs_flush(inode))
    }

    /// Fails all further accesses through the existing descriptors and mappings of a file. Does not block.
    pub(crate) fn fence(self: &Arc<Self>, inode: Inode) {
        let Some(file) = self.files.get(inode) else { return };
        file.fences().raise();
        self.defer(Pool::Invalidate, move |state| {
            if let Ok(services) = state.incarnations.latest() {
                state.enforce_fences(&services, &file);
            }
        });
    }

    /// Returns whether fenced mappings of a file may have pages, or fenced descriptors have requests in
    /// progress.
    pub(crate) fn has_fenced_users(&self, inode: Inode) -> bool {
        let is_busy = |handle: &Arc<Handle>| {
            handle.inode == inode && handle.token.is_fenced() && !handle.requests.is_zero()
        };
        self.files.get(inode).is_some_and(|file| file.fences().is_pending())
            || self.handles.all().iter().any(is_busy)
    }

    /// Blocks until the fenced mappings of a file have no pages, and no fenced process sleeps on a futex.
    pub(crate) fn enforce_fences(&self, services: &Services, file: &File) {
        file.fences().enforce(|| {
            services.pager.io().revoke_file(file);
            self.page_cache.retire_node(file);
            if let Some(futexes) = services.futexes.get() {
                futexes.interrupt_file(file.inode());
            }
            if let Some(messages) = services.messages.get() {
                messages.on_fenced(file.inode());
            }
        });
    }
}
