//! The files that read(2) takes from the page cache.
//!
//! Their pages are coherent in the same way as those of a mapping. However, the kernel ends such a read at its
//! own `i_size`, so that must be right too:
//!
//! - If it is too large, programs read zeros beyond EOF. It is lowered before a truncation returns, and before a
//!   reader gets the last page of a truncated file.
//! - If a reply raises it, the kernel zeroes the rest of the last page, which may already have the data of the next
//!   append. It is therefore raised by a notification first.

use std::collections::hash_map::Entry;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, bounded};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use rustix::io::Errno;
use scios::WorkerPool;

use super::{Handle, MountState, Pool};
use crate::fuse::cache::{CacheStatus, Listed};
use crate::fuse::limits::{
    CACHED_FILE_BYTES_MAX, CACHED_FILE_IDLE_MAX, CACHED_FILES_MAX, SHRINK_THREADS_MAX,
};
use crate::fuse::workarounds::SizeProbe;
use crate::namespace::{Attr, Inode};
use crate::pager::{File, KernelCache};

/// Inodes are hashed onto this many flags. A collision costs an open one more check.
const TRUNCATION_SLOTS: usize = 1 << 16;

const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// The kernel keeps its size during a local truncation, which may have to wait for the expulsion of a member.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct CachedReads {
    table: Mutex<Table>,
    pub(crate) probe: SizeProbe,
    pool: WorkerPool,
}

struct Table {
    files: FxHashMap<Inode, CachedFile>,
    /// Whether a file may have been truncated since the kernel first saw it.
    ever_truncated: Box<[bool]>,
}

struct CachedFile {
    readers: u32,
    closed_at: Instant,
    /// The size that the kernel is known to have.
    size: Option<u64>,
    /// The file was truncated while it was cached. Late replies to appends can then make `i_size` too large.
    is_truncated: bool,
}

/// Makes a handle read through the page cache.
pub(crate) struct CachedReader {
    reads: Arc<CachedReads>,
    inode: Inode,
    _listed: Listed,
}

impl Drop for CachedReader {
    fn drop(&mut self) {
        self.reads.update(self.inode, |file| {
            file.readers -= 1;
            file.closed_at = Instant::now();
        });
    }
}

impl CachedReads {
    pub(super) fn new() -> Arc<Self> {
        let table =
            Table { files: FxHashMap::default(), ever_truncated: vec![false; TRUNCATION_SLOTS].into() };
        let pool = WorkerPool::new("fuse-shrink", SHRINK_THREADS_MAX, SHRINK_THREADS_MAX);
        Arc::new(Self { table: Mutex::new(table), probe: SizeProbe::default(), pool })
    }

    /// Records that a file may shrink. Returns whether it has cached readers.
    pub(crate) fn on_truncation(&self, inode: Inode) -> bool {
        let mut table = self.table.lock();
        table.ever_truncated[inode as usize % TRUNCATION_SLOTS] = true;
        let Some(file) = table.files.get_mut(&inode) else { return false };
        file.is_truncated = true;
        file.readers > 0
    }

    /// Records that any file may have shrunk.
    pub(crate) fn on_missed_changes(&self) {
        let mut table = self.table.lock();
        table.ever_truncated.fill(true);
        for file in table.files.values_mut() {
            file.is_truncated = true;
        }
    }

    /// Returns whether a file has cached readers for which `i_size` may be too large.
    pub(crate) fn may_be_oversized(&self, inode: Inode) -> bool {
        self.table.lock().files.get(&inode).is_some_and(|file| file.is_truncated && file.readers > 0)
    }

    /// Returns whether [`MountState::raise_cached_size`] must precede a reply with these attributes.
    pub(crate) fn may_be_undersized(&self, attr: &Attr) -> bool {
        self.table
            .lock()
            .files
            .get(&attr.inode)
            .is_some_and(|file| file.is_truncated || file.size != Some(attr.size))
    }

    fn update(&self, inode: Inode, update: impl FnOnce(&mut CachedFile)) {
        if let Some(file) = self.table.lock().files.get_mut(&inode) {
            update(file);
        }
    }
}

impl MountState {
    /// Lets a new handle read through the page cache, unless direct I/O serves it better. Blocks.
    pub(crate) fn begin_cached_reads(&self, handle: &Handle) -> Option<CachedReader> {
        let Handle { inode, ref file, .. } = *handle;
        let is_suitable = self.cache.status() == CacheStatus::On
            && handle.token.fences == 0
            && !handle.is_fenced()
            && file.size() <= CACHED_FILE_BYTES_MAX
            // While a writable mapping is possible, the cache takes each page away from all other nodes.
            && !file.has_writers()
            // The fast path cannot tell such a read from a plain mapping, which slows it down.
            && !self.fast_path.is_used_by(handle.opener.process)
            && !self.fast_path.is_used_for(inode);
        if !is_suitable {
            return None;
        }
        let listed = self.purge_list.insert(inode)?;
        let mut table = self.cached_reads.table.lock();
        let has_room = table.files.len() < CACHED_FILES_MAX;
        let was_truncated = table.ever_truncated[inode as usize % TRUNCATION_SLOTS];
        let cached = match table.files.entry(inode) {
            Entry::Occupied(cached) => cached.into_mut(),
            Entry::Vacant(_) if !has_room => return None,
            Entry::Vacant(vacant) => vacant.insert(CachedFile {
                readers: 0,
                closed_at: Instant::now(),
                size: None,
                is_truncated: false,
            }),
        };
        // A file that is rewritten again and again would cost more with the cache than without.
        if cached.is_truncated {
            return None;
        }
        cached.readers += 1;
        let is_new = cached.size.is_none();
        drop(table);

        let reader = CachedReader { reads: Arc::clone(&self.cached_reads), inode, _listed: listed };
        if is_new {
            // The truncation may have come between the kernel's lookup and this open.
            if was_truncated
                && !self
                    .cached_reads
                    .probe
                    .open(inode)
                    .and_then(|kernel| kernel.size())
                    .is_ok_and(|size| size <= file.size())
            {
                self.cached_reads.on_truncation(inode);
                return None;
            }
            self.raise_cached_size(file);
        }
        Some(reader)
    }

    /// Raises `i_size` to the size of a cached file. Blocks briefly.
    pub(crate) fn raise_cached_size(&self, file: &File) {
        let size = file.size();
        self.extend_mappings(file);
        self.cached_reads.update(file.inode(), |cached| cached.size = Some(size));
    }

    /// Calls `done` on another thread once `i_size` does not exceed the size of a file. The caller may owe the
    /// kernel the reply to a READ.
    pub(crate) fn lower_cached_size_then(
        self: &Arc<Self>,
        file: Arc<File>,
        done: impl FnOnce(Result<(), Errno>) + Send + 'static,
    ) {
        // No receive thread may wait for that READ, because the lock of the root directory may depend on it.
        file.kernel().prepare_resize();
        let state = Arc::clone(self);
        // Dropping a reply fails its request with EIO.
        let _ = self.cached_reads.pool.execute(move || done(state.begin_lowering(&file).map(drop)));
    }

    /// Blocks until cached readers get nothing beyond the end of a file that may have shrunk.
    pub(crate) fn lower_cached_size(self: &Arc<Self>, file: &Arc<File>) {
        if self.cached_reads.may_be_oversized(file.inode()) {
            match self.begin_lowering(file) {
                Ok(finished) => _ = finished.recv(),
                // Readers must then ask for the last page again, and get an error.
                Err(_) => self.page_cache.invalidate_file(file.inode()),
            }
        }
    }

    /// Blocks until `i_size` is small enough. The result disconnects when the kernel has dropped the pages beyond.
    fn begin_lowering(self: &Arc<Self>, file: &Arc<File>) -> Result<Receiver<()>, Errno> {
        self.try_lowering(file).map_err(|error| {
            tracing::error!(
                %error,
                inode = file.inode(),
                "cannot tell the kernel that a file has shrunk, so its readers must open it again; keep the mount \
                 point accessible to the daemon, or mount with cache=off"
            );
            Errno::IO
        })
    }

    fn try_lowering(self: &Arc<Self>, file: &Arc<File>) -> io::Result<Receiver<()>> {
        let started = Instant::now();
        let kernel = Arc::new(self.cached_reads.probe.open(file.inode())?);
        let (_, mut finished) = bounded(0);
        while kernel.size()? > file.size() {
            if started.elapsed() > SHRINK_TIMEOUT {
                return Err(io::ErrorKind::TimedOut.into());
            }
            // An attempt that the kernel has ignored is repeated.
            if finished.try_recv().is_err_and(|error| error.is_disconnected()) {
                let (state, file, kernel) = (Arc::clone(self), Arc::clone(file), Arc::clone(&kernel));
                let running;
                (running, finished) = bounded(0);
                let attempt = move || {
                    if let Ok(size) = state.cached_reads.probe.refresh(&kernel)
                        && kernel.size().is_ok_and(|now| now <= file.size().max(size))
                    {
                        // The file may be growing again, so the kernel may have zeroed or cut off new data.
                        state.extend_mappings(&file);
                        state.page_cache.invalidate(file.inode(), size, 1);
                    }
                    drop(running);
                };
                self.cached_reads.pool.execute(attempt).map_err(io::Error::other)?;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(finished)
    }

    /// Frees the cached pages of the files that nobody has read lately. Call this periodically.
    pub(crate) fn trim_cached_reads(self: &Arc<Self>) {
        let is_idle = |_: &Inode, file: &mut CachedFile| {
            file.readers == 0 && file.closed_at.elapsed() >= CACHED_FILE_IDLE_MAX
        };
        let idle: Vec<_> =
            self.cached_reads.table.lock().files.extract_if(is_idle).map(|(inode, _)| inode).collect();
        if !idle.is_empty() {
            self.drop_cached_reads(idle);
        }
    }

    /// Takes the read-only pages of some files out of the page cache, in the background.
    pub(crate) fn drop_cached_reads(self: &Arc<Self>, inodes: Vec<Inode>) {
        self.defer(Pool::Invalidate, move |state| {
            let Ok(services) = state.incarnations.latest() else { return };
            for file in inodes.into_iter().filter_map(|inode| state.files.get(inode)) {
                services.pager.io().revoke_read_only_cache(&file);
            }
        });
    }
}
