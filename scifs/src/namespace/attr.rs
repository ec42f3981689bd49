//! Inode attributes.

pub use scifs_control::files::{Consistency, Inode, ROOT, Rollback, pages};
use serde::{Deserialize, Serialize};

use super::fields;
use super::layout::Layout;
use super::limits::FILE_BYTES_MAX;

/// A timestamp relative to the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Time {
    pub seconds: i64,
    /// Below 1,000,000,000.
    #[serde(deserialize_with = "fields::nanos")]
    pub nanos: u32,
}

impl Time {
    /// Reads the system clock. The state machine must not call this.
    pub fn now() -> Self {
        let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        Self { seconds: i64::try_from(since.as_secs()).unwrap_or(i64::MAX), nanos: since.subsec_nanos() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Kind {
    File,
    Directory,
    SymLink,
    Fifo,
    Socket,
    CharDevice,
    BlockDevice,
}

/// The attributes reported by `stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attr {
    #[serde(deserialize_with = "fields::inode")]
    pub inode: Inode,
    pub kind: Kind,
    /// Permission, setuid, setgid and sticky bits (0o7777).
    pub mode: u32,
    /// The link count (`st_nlink`). Zero for an orphan.
    pub links: u32,
    pub uid: u32,
    pub gid: u32,
    pub size: u64,
    /// The device number of a device node (`st_rdev`).
    pub device: u32,
    pub atime: Time,
    pub mtime: Time,
    pub ctime: Time,
    /// When `mtime` was last set. Writes are reported lazily, and one older than this must not change
    /// `mtime`.
    pub mtime_set_at: Time,
    pub birth: Time,
}

/// The attributes that decide who may access an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permissions {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
}

impl Attr {
    pub fn permissions(&self) -> Permissions {
        Permissions { mode: self.mode, uid: self.uid, gid: self.gid }
    }

    /// Updates `mtime` and `ctime` for a write, unless `mtime` was set after it.
    pub fn touch(&mut self, written: Time) {
        if written > self.mtime_set_at {
            self.mtime = written;
            self.mtime_set_at = written;
            self.ctime = self.ctime.max(written);
        }
    }
}

/// The metadata that a node needs to serve a regular file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileInfo {
    pub attr: Attr,
    pub layout: Layout,
    pub consistency: Consistency,
    /// The file's cluster-wide virtual address, assigned on first use.
    pub address: Option<u64>,
    /// An expelled member may have appended to the file. Discard the pages past EOF before extending it.
    pub has_suspended_delegation: bool,
    /// The number of nodes that have the file's data once it is synced.
    #[serde(deserialize_with = "fields::replicas")]
    pub replicas: u8,
    /// Counts the failures after which the file's pages may have reverted.
    pub rollbacks: u32,
}

const _: () = assert!(pages(FILE_BYTES_MAX) <= 1 << 32, "page numbers must fit in 32 bits");
