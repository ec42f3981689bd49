//! Reads and lowers the kernel's `i_size`, which bounds what read(2) takes from the page cache.
//!
//! No notification shrinks a file, and the kernel ignores a short READ if any page was invalidated meanwhile. The
//! daemon therefore calls stat(2) on its own mount, through a name that exists only for the calling thread.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use parking_lot::RwLock;
use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags, open, statx};
use rustix::thread::gettid;

use super::writeback_barrier::{NAME_PREFIX, device_of};

#[derive(Default)]
pub(crate) struct SizeProbe {
    /// The mountpoint and its `st_dev`.
    mount: OnceLock<(PathBuf, u64)>,
    /// The TIDs of the threads that are in a call on the mount.
    threads: RwLock<Vec<u32>>,
}

/// The kernel's inode of a file.
pub(crate) struct KernelInode(OwnedFd);

impl SizeProbe {
    pub(crate) fn on_mounted(&self, mountpoint: &Path, device: u64) {
        self.mount.get_or_init(|| (mountpoint.into(), device));
    }

    /// Returns whether a request is the probe's. It must be answered without waiting for anything.
    pub(crate) fn is_caller(&self, thread: u32) -> bool {
        self.threads.read().contains(&thread)
    }

    /// May block on the lock of the root directory.
    pub(crate) fn open(&self, node: u64) -> io::Result<KernelInode> {
        let (mountpoint, device) = self.mount.get().ok_or(io::ErrorKind::NotConnected)?;
        let path = mountpoint.join(format!("{NAME_PREFIX}{node}"));
        let file =
            self.call(|| open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()))?;
        if device_of(&file, Path::new(""))? != *device {
            return Err(io::Error::other("a different file system is at the mount point"));
        }
        Ok(KernelInode(file))
    }

    /// Makes the kernel ask for the size. It may ignore the answer. If it does not, this blocks on the locks of
    /// the pages beyond the new size, after `i_size` has changed.
    pub(crate) fn refresh(&self, inode: &KernelInode) -> io::Result<u64> {
        self.call(|| inode.stat(AtFlags::STATX_FORCE_SYNC))
    }

    fn call<T>(&self, call: impl FnOnce() -> T) -> T {
        let thread = gettid().as_raw_pid().cast_unsigned();
        self.threads.write().push(thread);
        let result = call();
        self.threads.write().retain(|other| *other != thread);
        result
    }
}

impl KernelInode {
    /// Returns `i_size` without causing a request.
    pub(crate) fn size(&self) -> io::Result<u64> {
        self.stat(AtFlags::STATX_DONT_SYNC)
    }

    fn stat(&self, flags: AtFlags) -> io::Result<u64> {
        Ok(statx(&self.0, "", AtFlags::EMPTY_PATH | flags, StatxFlags::SIZE)?.stx_size)
    }
}
