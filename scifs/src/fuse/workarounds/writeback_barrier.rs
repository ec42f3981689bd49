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
//! On later kernels, the same descriptors let a release have the dirty pages of a lazy file written back.
//!
//! Both need a descriptor for each file that is mapped writable, and no page of such a file enters the cache
//! before it is open. In this file, an inode number means the FUSE node ID.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::bounded;
use fuser::{FileHandle, FopenFlags, INodeNo, Version};
use parking_lot::RwLock;
use rustc_hash::FxHashMap;
use rustix::io::Errno;
use scios::WorkerPool;
use scios::limits::PAGE_BYTES;

use super::own_mount::OwnMount;
use super::sys;
use crate::failpoint::{self, Step};

/// The protocol version of Linux 6.16, which no longer writes back temporary copies.
const FIXED_IN: Version = Version(7, 44);

const QUEUED_OPENS_MAX: usize = 1 << 16;

/// Faults that wait for a descriptor concurrently. Further ones are queued.
const WAITERS_MAX: usize = 16;

/// An open can block on an inode lock whose holder waits for the faulting page. Failing the READ after this
/// long unlocks the page, and the kernel then repeats the READ once.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct WritebackBarrier {
    /// The kernel writes back temporary copies.
    is_needed: bool,
    mount: Arc<OwnMount>,
    /// Descriptors by inode.
    files: RwLock<FxHashMap<u64, Arc<File>>>,
    pool: WorkerPool,
    waiters: WorkerPool,
}

impl WritebackBarrier {
    /// The FUSE handle of every file that the barrier opens. READ and GETATTR on it must fail immediately.
    pub(crate) const HANDLE: FileHandle = FileHandle(u64::MAX);

    /// Reads must go through the page cache, so there is no DIRECT_IO. NOFLUSH lets a killed daemon close the
    /// descriptors without waiting for its own reply.
    pub(crate) const OPEN_FLAGS: FopenFlags = FopenFlags::FOPEN_KEEP_CACHE.union(FopenFlags::FOPEN_NOFLUSH);

    pub(crate) fn new(kernel: Version, mount: &Arc<OwnMount>) -> Self {
        // Lets tests exercise the barrier on newer kernels.
        let is_forced = cfg!(debug_assertions) && std::env::var_os("SCIFS_FORCE_WRITEBACK_BARRIER").is_some();
        Self {
            is_needed: kernel < FIXED_IN || is_forced,
            mount: Arc::clone(mount),
            files: RwLock::default(),
            pool: WorkerPool::new("fuse-barrier", 1, QUEUED_OPENS_MAX),
            waiters: WorkerPool::new("fuse-first-fill", WAITERS_MAX, QUEUED_OPENS_MAX),
        }
    }

    pub(crate) fn is_needed(&self) -> bool {
        self.is_needed
    }

    /// Blocks until the daemon has received the dirty pages of a file. Returns false if it cannot tell.
    pub(crate) fn write_back(&self, inode: u64) -> bool {
        if self.is_needed {
            // sync_file_range(2) does not wait for the WRITE of a temporary copy.
            return false;
        }
        let file = self.files.read().get(&inode).cloned();
        file.is_some_and(|file| sys::sync_file_range(&*file).is_ok())
    }

    /// Opens a descriptor for `inode` unless there is one, and calls `done` with the result. Does not block.
    /// The caller must call [`Self::unregister`] after `has_writers` becomes false.
    pub(crate) fn register(
        self: &Arc<Self>,
        inode: u64,
        has_writers: impl Fn() -> bool + Send + 'static,
        done: impl FnOnce(io::Result<()>) + Send + 'static,
    ) {
        if self.is_open(inode) {
            return done(Ok(()));
        }
        let barrier = Arc::clone(self);
        if let Err(error) = self.waiters.execute(move || done(barrier.open_with_timeout(inode, has_writers)))
        {
            tracing::error!(%error, inode, "failed to queue an open for the writeback barrier");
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
    pub(crate) fn wait(&self, inode: u64, offset: u64, bytes: u64) -> io::Result<()> {
        if !self.is_needed {
            return Ok(());
        }
        // Without a descriptor, the kernel has no writable pages of the file.
        let Some(file) = self.files.read().get(&inode).cloned() else {
            return Ok(());
        };
        for page in (offset..offset.saturating_add(bytes)).step_by(PAGE_BYTES) {
            // This succeeds only if a process has faulted the page back in, which also waits for the WRITE.
            if let Err(error) = file.read_at(&mut [0], page)
                && Errno::from_io_error(&error) != Some(Errno::IO)
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Returns whether stores to cached pages of a file are safe.
    pub(crate) fn protects(&self, inode: u64) -> bool {
        !self.is_needed || self.is_open(inode)
    }

    fn is_open(&self, inode: u64) -> bool {
        self.files.read().contains_key(&inode)
    }

    fn open_with_timeout(
        self: &Arc<Self>,
        inode: u64,
        has_writers: impl Fn() -> bool + Send + 'static,
    ) -> io::Result<()> {
        let barrier = Arc::clone(self);
        let (sender, result) = bounded(1);
        self.pool
            .execute(move || drop(sender.send(barrier.open(inode, has_writers))))
            .map_err(io::Error::other)?;
        result.recv_timeout(OPEN_TIMEOUT).map_err(|_| Errno::TIMEDOUT)?
    }

    fn open(&self, inode: u64, has_writers: impl Fn() -> bool) -> io::Result<()> {
        if failpoint::fails(Step::Barrier) {
            return Err(Errno::MFILE.into());
        }
        if self.is_open(inode) {
            return Ok(());
        }
        let file = File::from(self.mount.open_for_reading(INodeNo(inode))?);
        // Declared after `file`, so an unneeded descriptor is closed outside the lock.
        let mut files = self.files.write();
        // Checking under the lock ensures that `unregister` sees the new entry.
        if has_writers() {
            files.insert(inode, Arc::new(file));
        }
        Ok(())
    }
}
