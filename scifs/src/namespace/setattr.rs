//! `setattr`: chmod, chown, truncate and utimes. The kernel has already checked permissions.

use super::attr::{Inode, Time};
use super::command::{AttrChanges, CommandResult};
use super::error::FsError;
use super::inode::MODE_BITS;
use super::state::Namespace;

impl Namespace {
    pub(super) fn set_attr(
        &mut self,
        inode: Inode,
        changes: &AttrChanges,
        now: Time,
    ) -> Result<CommandResult, FsError> {
        self.node(inode)?;
        if let Some(size) = changes.size {
            self.set_size(inode, size)?;
            self.invalidate_size_reports(inode);
        }
        let node = self.node_mut(inode)?;
        let owner = changes.uid.is_some() || changes.gid.is_some();
        if changes.drop_privileges || (owner && changes.mode.is_none()) {
            node.drop_privileges();
        }
        node.mode = changes.mode.map_or(node.mode, |mode| mode & MODE_BITS);
        node.uid = changes.uid.unwrap_or(node.uid);
        node.gid = changes.gid.unwrap_or(node.gid);
        node.ctime = now;
        if changes.size.is_some() {
            node.mtime = now;
        }
        if changes.size.is_some() || changes.mtime.is_some() {
            node.mtime_set_at = now;
        }
        node.atime = changes.atime.unwrap_or(node.atime);
        node.mtime = changes.mtime.unwrap_or(node.mtime);
        self.attr(inode)
    }
}
