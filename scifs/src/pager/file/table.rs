//! The table of files known to this node, keyed by inode. It outlives a membership because open files do.

use std::collections::VecDeque;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;
use rustc_hash::{FxHashMap, FxHashSet};
use rustix::process::{Resource, getrlimit};
use scios::memory::Memory;

use super::state::File;
use crate::pager::error::PagerError;
use crate::pager::limits::{DELETED_FILES_MAX, DESCRIPTOR_RESERVE, MEMFD_CLOSE_BATCH};

/// The number of lock stripes, chosen to exceed the number of concurrent lookups.
const STRIPES: usize = 16;

#[derive(Debug)]
pub struct FileTable {
    memory: Arc<Memory>,
    stripes: [RwLock<FxHashMap<u64, Arc<File>>>; STRIPES],
    /// The stripe at which the next search for idle memfds starts.
    next: AtomicUsize,
    deleted: RwLock<RecentlyDeleted>,
}

#[derive(Debug, Default)]
struct RecentlyDeleted {
    inodes: FxHashSet<u64>,
    in_order: VecDeque<u64>,
}

/// Returns whether at most `1 / divisor` of the descriptor reserve is left after opening `newest`.
fn is_near_fd_limit(newest: BorrowedFd<'_>, divisor: u64) -> bool {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    // The kernel allocates the lowest free number.
    newest.as_raw_fd() as u64 >= limit - limit.min(DESCRIPTOR_RESERVE) / divisor
}

/// Closes the memfds of unused files and returns whether there were any. Files without local data are
/// removed, since their metadata can be fetched again.
fn close_idle_memfds(stripe: &mut FxHashMap<u64, Arc<File>>) -> bool {
    let mut closed = 0;
    stripe.retain(|_, file| {
        let Some(file) = Arc::get_mut(file).filter(|_| closed < MEMFD_CLOSE_BATCH) else { return true };
        let is_empty = file.memory().resident_pages() == 0
            && file.uncommitted_size().is_none()
            && !file.has_poisoned_pages();
        closed += usize::from(file.close_idle_memfd());
        !is_empty
    });
    closed > 0
}

impl FileTable {
    pub fn new(memory: &Arc<Memory>) -> Arc<Self> {
        let stripes = std::array::from_fn(|_| RwLock::default());
        let memory = Arc::clone(memory);
        Arc::new(Self { memory, stripes, next: AtomicUsize::default(), deleted: RwLock::default() })
    }

    pub fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }

    pub fn get(&self, inode: u64) -> Option<Arc<File>> {
        self.stripe(inode).read().get(&inode).cloned()
    }

    /// Returns the file with its memfd open, creating the entry if needed.
    pub fn get_or_create(&self, inode: u64) -> Result<Arc<File>, PagerError> {
        let memfd_error = |error| {
            tracing::error!(%error, inode, "failed to create memfd");
            PagerError::NoMemfd
        };
        if let Some(file) = self.get(inode) {
            if file.memory().file().is_none() {
                self.reclaim_descriptors(file.memory().open_memfd().map_err(memfd_error)?);
            }
            return Ok(file);
        }
        if self.was_recently_deleted(inode) {
            return Err(PagerError::Deleted);
        }
        let memory = self.memory.segment(&format!("scifs-{inode}")).map_err(memfd_error)?;
        let newest = memory.open_memfd().map_err(memfd_error)?;
        if !self.reclaim_descriptors(newest) && is_near_fd_limit(newest, 4) {
            tracing::error!(inode, "failed to create memfd: the open file limit (ulimit -n) is reached");
            return Err(PagerError::NoMemfd);
        }
        let mut stripe = self.stripe(inode).write();
        // Recheck under the lock, in case of a concurrent deletion.
        if self.was_recently_deleted(inode) {
            return Err(PagerError::Deleted);
        }
        Ok(Arc::clone(stripe.entry(inode).or_insert_with(|| Arc::new(File::new(inode, memory)))))
    }

    /// Closes idle memfds if descriptors are running low. Returns false if that was needed but none was idle.
    fn reclaim_descriptors(&self, newest: BorrowedFd<'_>) -> bool {
        if !is_near_fd_limit(newest, 2) {
            return true;
        }
        let first = self.next.fetch_add(1, Ordering::Relaxed) % STRIPES;
        let (before, after) = self.stripes.split_at(first);
        after.iter().chain(before).any(|stripe| close_idle_memfds(&mut stripe.write()))
    }

    pub fn all(&self) -> Vec<Arc<File>> {
        self.stripes.iter().flat_map(|stripe| stripe.read().values().cloned().collect::<Vec<_>>()).collect()
    }

    /// Removes a file and records that it was deleted.
    pub(in crate::pager) fn remove(&self, inode: u64) -> Option<Arc<File>> {
        let mut deleted = self.deleted.write();
        if deleted.inodes.insert(inode) {
            deleted.in_order.push_back(inode);
        }
        if deleted.in_order.len() > DELETED_FILES_MAX
            && let Some(oldest) = deleted.in_order.pop_front()
        {
            deleted.inodes.remove(&oldest);
        }
        drop(deleted);
        self.stripe(inode).write().remove(&inode)
    }

    pub(in crate::pager) fn was_recently_deleted(&self, inode: u64) -> bool {
        self.deleted.read().inodes.contains(&inode)
    }

    fn stripe(&self, inode: u64) -> &RwLock<FxHashMap<u64, Arc<File>>> {
        let [first, ..] = &self.stripes;
        self.stripes.get(inode as usize % STRIPES).unwrap_or(first)
    }
}
