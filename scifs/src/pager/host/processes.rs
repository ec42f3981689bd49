//! The pager's interface to processes on the fast path, which map a file's memfd directly.

/// The page tables of all processes attached to this node.
// RENAME: ProcessMappings
pub trait Programs: Send + Sync + 'static {
    /// Write-protects a range in all processes. Returns false if that could block for long, in which case the
    /// caller must unmap the pages instead.
    // RENAME: write_protect
    fn protect(&self, inode: u64, first: u32, pages: u32) -> bool;

    /// Kills every process that may map a page that could not be revoked. Blocks briefly, and is called with
    /// no lock held.
    // RENAME: kill_mappers
    fn end(&self, inode: u64, page: u32);

    /// Returns whether any process may have the page mapped.
    // RENAME: may_be_mapped
    fn have(&self, inode: u64, page: u32) -> bool;

    /// Records that the page was unmapped from all processes.
    // RENAME: on_unmapped
    fn forget(&self, inode: u64, page: u32);
}

/// The implementation for a node without a fast path.
pub(crate) struct NoProcesses;

impl Programs for NoProcesses {
    fn protect(&self, _: u64, _: u32, _: u32) -> bool {
        true
    }

    fn end(&self, _: u64, _: u32) {}

    fn have(&self, _: u64, _: u32) -> bool {
        false
    }

    fn forget(&self, _: u64, _: u32) {}
}
