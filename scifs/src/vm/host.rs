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

/// The users that may attach processes.
///
/// An attached process can hold its mmap lock or a memfd's inode lock indefinitely. The daemon needs both and
/// cannot wait for them with a timeout, so these users are trusted not to stall the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FastPathUsers {
    /// These users and the members of these groups, root and the daemon's own user.
    Listed {
        users: Vec<u32>,
        groups: Vec<u32>,
    },
    All,
}

/// The group that the package creates.
const DEFAULT_GROUP: &str = "scifs";

impl FastPathUsers {
    /// Returns the default of `fast_path_users=`. The administrator's group says nothing about whom another
    /// user trusts.
    pub fn by_default() -> Self {
        let mut groups = Vec::new();
        if rustix::process::getuid().is_root()
            && let Ok(Some(group)) = nix::unistd::Group::from_name(DEFAULT_GROUP)
        {
            groups.push(group.gid.as_raw());
        }
        Self::Listed { users: Vec::new(), groups }
    }

    /// Returns whether a user may attach. Calls `groups_of_user` only if the answer depends on it.
    pub fn admits(&self, uid: u32, groups_of_user: impl FnOnce() -> Vec<u32>) -> bool {
        let Self::Listed { users, groups } = self else { return true };
        if uid == 0 || users.contains(&uid) || uid == rustix::process::getuid().as_raw() {
            return true;
        }
        !groups.is_empty() && groups_of_user().iter().any(|group| groups.contains(group))
    }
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
