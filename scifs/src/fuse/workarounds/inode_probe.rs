//! Reads and refreshes the attributes in the kernel's inode of a file.
//!
//! No notification shrinks a file or sets its permissions. The kernel takes both from replies, but ignores
//! one if the file was written or invalidated since the request. The daemon therefore calls stat(2) on its
//! own mount until that has had an effect, through a name that exists only for the calling thread.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crossbeam_channel::bounded;
use parking_lot::RwLock;
use rustix::fs::{AtFlags, Mode, OFlags, Statx, StatxFlags, open, statx};
use rustix::io::Errno;
use rustix::thread::gettid;
use scios::WorkerPool;

use super::writeback_barrier::{NAME_PREFIX, device_of};
use crate::fuse::limits::PROBE_THREADS_MAX;

pub(crate) struct InodeProbe {
    /// The mountpoint and its `st_dev`.
    mount: OnceLock<(PathBuf, u64)>,
    /// The TIDs of the threads that are in a call on the mount.
    threads: RwLock<Vec<u32>>,
    pool: WorkerPool,
}

/// The kernel's inode of a file.
pub(crate) struct KernelInode(OwnedFd);

impl InodeProbe {
    pub(crate) fn new() -> Arc<Self> {
        let pool = WorkerPool::new("fuse-probe", PROBE_THREADS_MAX, PROBE_THREADS_MAX);
        Arc::new(Self { mount: OnceLock::new(), threads: RwLock::default(), pool })
    }

    pub(crate) fn on_mounted(&self, mountpoint: &Path, device: u64) {
        self.mount.get_or_init(|| (mountpoint.into(), device));
    }

    /// Returns whether a request is the probe's. It must be answered without waiting for anything.
    pub(crate) fn is_caller(&self, thread: u32) -> bool {
        self.threads.read().contains(&thread)
    }

    /// Runs a job that must not queue behind a blocked one. If it is dropped, any reply it owns sends EIO.
    pub(crate) fn spawn(&self, job: impl FnOnce() + Send + 'static) {
        if let Err(error) = self.pool.execute(job) {
            tracing::warn!(%error, "failed to start a thread for a request");
        }
    }

    /// Opens an inode. The first time, that takes the lock of the root directory, whose holder may be waiting
    /// for the caller.
    pub(crate) fn open(self: &Arc<Self>, node: u64, timeout: Duration) -> io::Result<KernelInode> {
        let (mountpoint, device) = self.mount.get().ok_or(io::ErrorKind::NotConnected)?;
        let path = mountpoint.join(format!("{NAME_PREFIX}{node}"));
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let (sender, opened) = bounded(1);
        let this = Arc::clone(self);
        self.spawn(move || drop(sender.send(this.call(|| open(path, flags, Mode::empty())))));
        let file = opened.recv_timeout(timeout).map_err(|_| Errno::TIMEDOUT)??;
        if device_of(&file, Path::new(""))? != *device {
            return Err(io::Error::other("a different file system is at the mount point"));
        }
        Ok(KernelInode(file))
    }

    /// Makes the kernel ask for the attributes, and returns the answer. If that changes the size, this blocks
    /// afterwards on the locks of the pages beyond it.
    pub(crate) fn refresh(&self, inode: &KernelInode) -> io::Result<Statx> {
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
    /// Returns what the kernel has, without causing a request.
    pub(crate) fn attributes(&self) -> io::Result<Statx> {
        self.stat(AtFlags::STATX_DONT_SYNC)
    }

    fn stat(&self, flags: AtFlags) -> io::Result<Statx> {
        Ok(statx(&self.0, "", AtFlags::EMPTY_PATH | flags, StatxFlags::BASIC_STATS)?)
    }
}
