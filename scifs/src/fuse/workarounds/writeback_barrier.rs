//! Waits for in-flight writeback after an invalidation, to prevent lost stores on Linux 6.6 to 6.15.
//!
//! These kernels write back a temporary copy of a dirty page and mark the page clean at once. If periodic
//! writeback or sync(2) has just done so, NOTIFY_INVAL_INODE drops the page without waiting for the WRITE,
//! and the daemon would send stale data to the next owner. On Linux 6.12, 39 of 556 stores were lost this way
//! next to a syncfs loop.
//!
//! The kernel does wait for the WRITE before it reads the same page again. The barrier is therefore a
//! buffered read of each invalidated page, which the daemon issues on its own mount and fails with EIO.
//!
//! This needs a descriptor for each file that is mapped writable. Files are opened by handle through a
//! detached clone of the mount, which requires root. The clone does not make the mount point busy, but it
//! keeps the connection alive until the descriptors are closed.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use fuser::{FileHandle, FopenFlags, Version};
use parking_lot::{Mutex, RwLock};
use rustc_hash::FxHashMap;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxFlags, makedev, openat, statx};
use rustix::io::Errno;
use rustix::mount::{OpenTreeFlags, open_tree};
use rustix::process::geteuid;
use rustix::thread::gettid;
use scios::WorkerPool;
use scios::limits::PAGE_BYTES;

use super::sys;

/// The protocol version of Linux 6.16, which no longer writes back temporary copies.
const FIXED_IN: Version = Version(7, 44);

const QUEUED_OPENS_MAX: usize = 1 << 16;

/// Identifies the thread that is opening a file for the barrier, so that its requests can be recognized.
#[derive(Default)]
struct Opener {
    thread: AtomicU32,
    exclusive: Mutex<()>,
}

impl Opener {
    /// Runs `open` with the calling thread registered as the opener.
    fn run<T>(&self, open: impl FnOnce() -> T) -> T {
        let _guard = self.exclusive.lock();
        self.thread.store(gettid().as_raw_pid().cast_unsigned(), Ordering::Release);
        let result = open();
        self.thread.store(0, Ordering::Release);
        result
    }

    fn matches(&self, pid: u32) -> bool {
        // The kernel reports 0 for processes outside the mount's PID namespace.
        pid != 0 && pid == self.thread.load(Ordering::Acquire)
    }
}

pub(crate) struct WritebackBarrier {
    mountpoint: PathBuf,
    /// The `st_dev` of the mount.
    device: u64,
    /// Descriptors by inode. `None` while the open is in progress, or after it has failed permanently.
    files: RwLock<FxHashMap<u64, Option<Arc<File>>>>,
    opener: Opener,
    pool: WorkerPool,
}

impl WritebackBarrier {
    /// The FUSE handle of every file that the barrier opens. READ and GETATTR on it must fail immediately.
    pub(crate) const HANDLE: FileHandle = FileHandle(u64::MAX);

    /// Reads must go through the page cache, so there is no DIRECT_IO. NOFLUSH lets a killed daemon close the
    /// descriptors without waiting for its own reply.
    pub(crate) const OPEN_FLAGS: FopenFlags = FopenFlags::FOPEN_KEEP_CACHE.union(FopenFlags::FOPEN_NOFLUSH);

    /// Creates the barrier if this kernel needs it. Warns and returns `None` if it is unavailable.
    pub(crate) fn if_needed(kernel: Version, mountpoint: &Path) -> Option<Self> {
        // Lets tests exercise the barrier on newer kernels.
        let is_forced = cfg!(debug_assertions) && std::env::var_os("SCIFS_FORCE_WRITEBACK_BARRIER").is_some();
        if kernel >= FIXED_IN && !is_forced {
            return None;
        }
        let device = if geteuid().is_root() { device_of(CWD, mountpoint) } else { Err(Errno::PERM.into()) };
        Some(Self {
            device: device.inspect_err(warn_unavailable).ok()?,
            mountpoint: mountpoint.into(),
            files: RwLock::default(),
            opener: Opener::default(),
            pool: WorkerPool::new("fuse-barrier", 1, QUEUED_OPENS_MAX),
        })
    }

    /// Returns whether an OPEN request from `pid` was issued by the barrier itself.
    pub(crate) fn is_opener(&self, pid: u32) -> bool {
        self.opener.matches(pid)
    }

    /// Starts opening a descriptor for `inode` unless there is one. The caller must call [`Self::unregister`]
    /// after `has_writers` becomes false.
    pub(crate) fn register(self: &Arc<Self>, inode: u64, has_writers: impl Fn() -> bool + Send + 'static) {
        if self.files.read().contains_key(&inode) {
            return;
        }
        let mut files = self.files.write();
        // Checking under the lock ensures that `unregister` sees the new entry.
        if !has_writers() || files.contains_key(&inode) {
            return;
        }
        files.insert(inode, None);
        drop(files);
        let barrier = Arc::clone(self);
        if let Err(error) = self.pool.execute(move || barrier.open(inode, has_writers)) {
            self.files.write().remove(&inode);
            tracing::debug!(%error, inode, "failed to queue an open for the writeback barrier");
        }
    }

    /// Closes the descriptor, unless the file has been opened for writing again.
    pub(crate) fn unregister(&self, inode: u64, has_writers: impl Fn() -> bool) {
        let mut files = self.files.write();
        let removed = if has_writers() { None } else { files.remove(&inode) };
        drop(files);
        drop(removed);
    }

    /// Blocks until the daemon has received all in-flight writeback for a range that was just invalidated.
    pub(crate) fn wait(&self, inode: u64, offset: u64, bytes: u64) {
        let Some(file) = self.files.read().get(&inode).cloned().flatten() else { return };
        for page in (offset..offset.saturating_add(bytes)).step_by(PAGE_BYTES) {
            // This succeeds only if a process has faulted the page back in, which also waits for the WRITE.
            let _ = file.read_at(&mut [0], page);
        }
    }

    fn open(&self, inode: u64, has_writers: impl Fn() -> bool) {
        let file = match self.open_detached(inode) {
            Ok(file) => Arc::new(file),
            Err(error) => {
                let transient = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::AGAIN];
                if Errno::from_io_error(&error).is_some_and(|errno| transient.contains(&errno)) {
                    // Retry on the next fault.
                    self.files.write().remove(&inode);
                }
                return warn_unavailable(&error);
            }
        };
        // Declared after `file`, so an unneeded descriptor is closed outside the lock.
        let mut files = self.files.write();
        if has_writers() {
            files.insert(inode, Some(Arc::clone(&file)));
        }
    }

    fn open_detached(&self, inode: u64) -> io::Result<File> {
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        let mount = open_tree(CWD, &self.mountpoint, flags)?;
        if device_of(&mount, Path::new(""))? != self.device {
            return Err(io::Error::other("a different file system is at the mount point"));
        }
        self.opener.run(|| {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
            sys::open_inode(openat(&mount, ".", flags, Mode::empty())?, inode)
        })
    }
}

fn warn_unavailable(error: &io::Error) {
    tracing::warn!(
        %error,
        "writeback barrier unavailable: before Linux 6.16, stores to a mapped page can be lost if another \
         node requests it during background writeback; run the node as root with full capabilities"
    );
}

/// Returns `st_dev` without causing a FUSE request.
fn device_of(directory: impl AsFd, path: &Path) -> io::Result<u64> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let stat = statx(directory, path, flags, StatxFlags::empty())?;
    Ok(makedev(stat.stx_dev_major, stat.stx_dev_minor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_outside_the_pid_namespace_is_not_mistaken_for_the_opener() {
        let opener = Opener::default();
        assert!(!opener.matches(0));
        let thread = gettid().as_raw_pid().cast_unsigned();
        assert!(opener.run(|| opener.matches(thread) && !opener.matches(0)));
        assert!(!opener.matches(thread));
    }
}
