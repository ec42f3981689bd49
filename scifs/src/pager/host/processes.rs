//! The pager's interface to processes on the fast path, which map a file's memfd directly.

/// The page tables of all processes attached to this node.
pub trait ProcessMappings: Send + Sync + 'static {
    /// Write-protects a range in all processes. Returns false if that could block for long, in which case the
    /// caller must unmap the pages instead.
    fn write_protect(&self, inode: u64, first: u32, pages: u32) -> bool;

    /// Kills every process that may map a page that could not be revoked. Blocks briefly, and is called with
    /// no lock held. Returns whether all of them are gone.
    fn kill_mappers(&self, inode: u64, page: u32) -> bool;

    /// Returns whether any process may have the page mapped.
    fn may_be_mapped(&self, inode: u64, page: u32) -> bool;

    /// Records that the page was unmapped from all processes.
    fn on_unmapped(&self, inode: u64, page: u32);
}

/// The implementation for a node without a fast path.
pub(crate) struct NoProcesses;

impl ProcessMappings for NoProcesses {
    fn write_protect(&self, _: u64, _: u32, _: u32) -> bool {
        true
    }

    fn kill_mappers(&self, _: u64, _: u32) -> bool {
        true
    }

    fn may_be_mapped(&self, _: u64, _: u32) -> bool {
        false
    }

    fn on_unmapped(&self, _: u64, _: u32) {}
}
