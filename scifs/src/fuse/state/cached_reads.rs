//! The files that read(2) takes from the page cache.
//!
//! Their pages are coherent in the same way as those of a mapping. The kernel ends such a read at its own
//! `i_size`, which `kernel_attrs.rs` keeps right.

use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use super::kernel_attrs::PATIENCE;
use super::size_gate::SizeGate;
use super::{Handle, MountState, Pool};
use crate::fuse::cache::{CacheStatus, Listed};
use crate::fuse::limits::{CACHED_FILE_BYTES_MAX, CACHED_FILE_IDLE_MAX, CACHED_FILES_MAX};
use crate::namespace::{Attr, Inode};

/// Inodes are hashed onto this many flags. A collision costs an open one more check.
const TRUNCATION_SLOTS: usize = 1 << 16;

pub(crate) struct CachedReads {
    table: Mutex<Table>,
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
    gate: Arc<SizeGate>,
    has_revoked_reader: bool,
}

impl CachedFile {
    fn may_be_oversized(&self) -> bool {
        self.is_truncated && self.readers > 0
    }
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
        Arc::new(Self { table: Mutex::new(table) })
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

    pub(super) fn contains(&self, inode: Inode) -> bool {
        self.test(inode, |_| true)
    }

    pub(super) fn has_readers(&self, inode: Inode) -> bool {
        self.test(inode, |file| file.readers > 0)
    }

    /// Returns whether a file has cached readers for which `i_size` may be too large.
    pub(crate) fn may_be_oversized(&self, inode: Inode) -> bool {
        self.test(inode, CachedFile::may_be_oversized)
    }

    /// Returns whether a reply with these attributes could raise the `i_size` of a cached file.
    pub(super) fn may_be_undersized(&self, attr: &Attr) -> bool {
        self.test(attr.inode, |file| file.is_truncated || file.size != Some(attr.size))
    }

    pub(super) fn on_raised(&self, inode: Inode, size: u64) {
        self.update(inode, |file| file.size = Some(size));
    }

    /// Returns the gate of a file that [may be oversized](Self::may_be_oversized).
    pub(super) fn gate(&self, inode: Inode) -> Option<Arc<SizeGate>> {
        let table = self.table.lock();
        let file = table.files.get(&inode).filter(|file| file.may_be_oversized())?;
        Some(Arc::clone(&file.gate))
    }

    /// Keeps new handles from filling the cache for one that must fail from now on.
    pub(crate) fn on_revoked(&self, inode: Inode) {
        self.update(inode, |file| file.has_revoked_reader = true);
    }

    fn test(&self, inode: Inode, test: impl FnOnce(&CachedFile) -> bool) -> bool {
        self.table.lock().files.get(&inode).is_some_and(test)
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
                gate: Arc::default(),
                has_revoked_reader: false,
            }),
        };
        // A file that is rewritten again and again would cost more with the cache than without.
        if cached.is_truncated || cached.has_revoked_reader {
            return None;
        }
        cached.readers += 1;
        let is_new = cached.size.is_none();
        drop(table);

        let reader = CachedReader { reads: Arc::clone(&self.cached_reads), inode, _listed: listed };
        if is_new {
            // The truncation may have come between the kernel's lookup and this open.
            let in_kernel = || self.kernel_inode(file, PATIENCE)?.attributes();
            if was_truncated && !in_kernel().is_ok_and(|found| found.stx_size <= file.size()) {
                self.cached_reads.on_truncation(inode);
                return None;
            }
            self.raise_cached_size(file);
        }
        Some(reader)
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
                services.pager.io().trim_page_cache(&file);
            }
        });
    }
}
