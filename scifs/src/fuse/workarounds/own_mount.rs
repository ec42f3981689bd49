//! Lets the daemon make system calls on its own mount, for what no notification can do.
//!
//! A file may have been renamed or unlinked, so it is opened by its node ID, in a private directory. That has
//! a secret name and exists only for the threads of this module. No user can therefore shadow an entry in it,
//! or hold its lock.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use fuser::{INodeNo, Notifier};
use parking_lot::RwLock;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, Statx, StatxFlags, chownat, makedev, openat, statx};
use rustix::mount::{OpenTreeFlags, open_tree};
use rustix::rand::{GetRandomFlags, getrandom};
use rustix::thread::gettid;
use scifs_abi::INODE_BITS;

use crate::namespace::limits::INODE_MAX;

/// Why a thread of the daemon makes a request. It must be answered without waiting for anything.
#[derive(Clone, Debug)]
pub(crate) enum Purpose {
    Refresh(Arc<OwnedFd>),
    Other,
}

#[derive(Default)]
pub(crate) struct OwnMount {
    mount: OnceLock<Mount>,
    /// The threads that are in a call on the mount, by TID.
    threads: RwLock<Vec<(u32, Purpose)>>,
}

struct Mount {
    path: PathBuf,
    /// Its `st_dev`.
    device: u64,
    private_name: String,
    notifier: Notifier,
}

impl OwnMount {
    /// The node ID of the private directory. No file of the namespace has it.
    pub(crate) const DIRECTORY: INodeNo = INodeNo(INODE_MAX | 1 << INODE_BITS);

    pub(crate) fn connect(&self, path: &Path, notifier: Notifier) -> io::Result<()> {
        let mut secret = [0; 16];
        getrandom(&mut secret, GetRandomFlags::empty())?;
        let private_name = format!(".scifs-private-{:032x}", u128::from_ne_bytes(secret));
        let mount = Mount { path: path.into(), device: device_of(CWD, path)?, private_name, notifier };
        self.mount.get_or_init(|| mount);
        Ok(())
    }

    /// Returns `None` unless the daemon itself has made a request.
    pub(crate) fn purpose_of(&self, thread: u32) -> Option<Purpose> {
        self.threads.read().iter().find(|(own, _)| *own == thread).map(|(_, purpose)| purpose.clone())
    }

    pub(crate) fn is_private_name(&self, name: &OsStr) -> bool {
        self.mount.get().is_some_and(|mount| name == mount.private_name.as_str())
    }

    /// Makes the kernel cache the private directory. Its first lookup needs the lock of the root directory,
    /// whose holder may later be waiting for the daemon.
    pub(crate) fn prepare(&self) -> io::Result<()> {
        self.open_private(self.open_root()?).map(drop)
    }

    /// Returns an O_PATH descriptor of anything but a directory.
    pub(crate) fn open_node(&self, node: INodeNo) -> io::Result<OwnedFd> {
        self.open_node_in(self.open_root()?, node, OFlags::PATH)
    }

    /// Opens a file for reading. A privileged daemon uses a detached clone of the mount, which does not make
    /// the mount point busy, but keeps the connection alive until the descriptor is closed.
    pub(super) fn open_for_reading(&self, node: INodeNo) -> io::Result<OwnedFd> {
        let root = self.open_root()?;
        let flags =
            OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_EMPTY_PATH;
        self.open_node_in(open_tree(&root, "", flags).unwrap_or(root), node, OFlags::RDONLY)
    }

    /// Returns an O_PATH descriptor of a directory. The kernel would move it if it found it under a second
    /// name, so this takes the names that lead to it from the root.
    pub(crate) fn open_directory(&self, node: INodeNo, path: &[Arc<[u8]>]) -> io::Result<OwnedFd> {
        let mut directory = self.open_root()?;
        for name in path {
            directory = self.open(&directory, &name[..], OFlags::PATH | OFlags::NOFOLLOW)?;
        }
        if observe(&directory)?.stx_ino != node.0 {
            return Err(io::Error::other("the directory has been moved"));
        }
        Ok(directory)
    }

    /// Causes a GETATTR, and returns the reply. If that changes the size, this returns only after the kernel
    /// has discarded the pages beyond it.
    pub(crate) fn refresh(&self, inode: &Arc<OwnedFd>) -> io::Result<Statx> {
        self.call(Purpose::Refresh(Arc::clone(inode)), || stat(inode, AtFlags::STATX_FORCE_SYNC))
    }

    /// Causes a SETATTR that needs no permission and that inotify does not report. Blocks on the inode's
    /// lock.
    pub(crate) fn set_nothing(&self, inode: &OwnedFd) -> io::Result<()> {
        Ok(self.call(Purpose::Other, || chownat(inode, "", None, None, AtFlags::EMPTY_PATH))?)
    }

    fn open_root(&self) -> io::Result<OwnedFd> {
        self.open(CWD, &self.mount()?.path, OFlags::PATH)
    }

    fn open_private(&self, root: impl AsFd) -> io::Result<OwnedFd> {
        self.open(root, &self.mount()?.private_name, OFlags::PATH)
    }

    fn open_node_in(&self, root: OwnedFd, node: INodeNo, flags: OFlags) -> io::Result<OwnedFd> {
        let name = node.0.to_string();
        let file = self.open(self.open_private(&root)?, &name, flags | OFlags::NOFOLLOW)?;
        // The dentry would keep the inode and its pages in memory after the file has been deleted.
        self.mount()?.notifier.inval_entry(Self::DIRECTORY, name.as_ref())?;
        Ok(file)
    }

    fn open(&self, directory: impl AsFd, path: impl rustix::path::Arg, flags: OFlags) -> io::Result<OwnedFd> {
        let file =
            self.call(Purpose::Other, || openat(directory, path, flags | OFlags::CLOEXEC, Mode::empty()))?;
        if device_of(&file, Path::new(""))? != self.mount()?.device {
            return Err(io::Error::other("a different file system is at the mount point"));
        }
        Ok(file)
    }

    fn mount(&self) -> io::Result<&Mount> {
        Ok(self.mount.get().ok_or(io::ErrorKind::NotConnected)?)
    }

    fn call<T>(&self, purpose: Purpose, call: impl FnOnce() -> T) -> T {
        let thread = gettid().as_raw_pid().cast_unsigned();
        self.threads.write().push((thread, purpose));
        let result = call();
        self.threads.write().retain(|(other, _)| *other != thread);
        result
    }
}

/// Returns what the kernel has in an inode, without causing a request.
pub(crate) fn observe(inode: &OwnedFd) -> io::Result<Statx> {
    stat(inode, AtFlags::STATX_DONT_SYNC)
}

fn stat(inode: &OwnedFd, flags: AtFlags) -> io::Result<Statx> {
    Ok(statx(inode, "", AtFlags::EMPTY_PATH | flags, StatxFlags::BASIC_STATS)?)
}

/// Returns `st_dev` without causing a FUSE request.
pub(crate) fn device_of(directory: impl AsFd, path: &Path) -> io::Result<u64> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let stat = statx(directory, path, flags, StatxFlags::empty())?;
    Ok(makedev(stat.stx_dev_major, stat.stx_dev_minor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_outside_the_pid_namespace_is_not_mistaken_for_the_daemon() {
        let own = OwnMount::default();
        let thread = gettid().as_raw_pid().cast_unsigned();
        let are_own = || [thread, 0].map(|caller| own.purpose_of(caller).is_some());
        assert_eq!(own.call(Purpose::Other, are_own), [true, false]);
        assert_eq!(are_own(), [false, false]);
    }
}
