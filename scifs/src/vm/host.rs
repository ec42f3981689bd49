//! The interface between the fast path and the file system layer that hosts it.

use std::fmt::{self, Debug};
use std::sync::Arc;

use rustix::io::Errno;
use scifs_abi as abi;

use crate::pager::{FencingToken, File, Pager};

pub type SizeCallback = Box<dyn FnOnce(Result<u64, Errno>) + Send>;

/// Counts as an open of the file until it is dropped, so an unlinked file survives while it is mapped.
pub type OpenGuard = Arc<dyn Debug + Send + Sync>;

/// Calls from the fast path into the file system layer.
pub trait Host: Send + Sync + 'static {
    /// Returns the pager of the current incarnation, or `None` while the node is rejoining the cluster.
    fn pager(&self) -> Option<Arc<Pager>>;

    /// Queries the cluster for the current file size and calls `done` on another thread. Returns false,
    /// without calling `done`, if the query could not be started.
    fn query_size(&self, file: &Arc<File>, done: SizeCallback) -> bool;

    /// Records that a process was granted write access to a page of the file.
    fn mark_written(&self, inode: u64);
}

/// An ATTACH ioctl on an open file.
#[derive(Debug)]
pub struct AttachRequest {
    pub token: FencingToken,
    /// The FUSE file handle. Releasing it revokes the ticket.
    pub handle: u64,
    /// The virtual address reserved for the file, which is the same on every node.
    pub address: u64,
    pub size: u64,
    /// The kernel opened the file with O_RDWR. Nothing less suffices, since a memfd permits both accesses.
    pub writable: bool,
    /// The caller is one of the [`FastPathUsers`].
    pub is_trusted: bool,
    pub uid: u32,
    pub open: OpenGuard,
}

/// A CONNECT ioctl. The caller stays blocked until `done` is called, so its TID cannot be reused.
pub struct ConnectRequest {
    pub socket: abi::Connect,
    pub uid: u32,
    pub thread: u32,
    pub done: Box<dyn FnOnce(Result<(), Errno>) + Send>,
}

impl Debug for ConnectRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectRequest").field("thread", &self.thread).finish_non_exhaustive()
    }
}
