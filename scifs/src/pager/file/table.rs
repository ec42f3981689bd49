//! The table of files known to this node, keyed by inode. It outlives a membership because open files do.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustc_hash::FxHashSet;
use rustix::process::{Resource, getrlimit};
use scios::memory::Memory;
use scios::sync::RwLock;

use super::deletions::Deletions;
use super::state::File;
use crate::pager::error::PagerError;
use crate::pager::limits::{DELETED_FILES_MAX, DESCRIPTOR_RESERVE, IDLE_MEMFDS_MAX};

/// The number of lock stripes, chosen to exceed the number of concurrent lookups.
const STRIPES: usize = 16;

/// Unlike a hash table, a B-tree frees memory as files are removed.
type Stripe = RwLock<BTreeMap<u64, Arc<File>>>;

#[derive(Debug)]
pub struct FileTable {
    memory: Arc<Memory>,
    is_client: bool,
    stripes: [Stripe; STRIPES],
    deleted: RwLock<RecentlyDeleted>,
    deletions: Deletions,
    /// The highest inode of a truncated file that was removed as disposable.
    forgotten_layout_max: AtomicU64,
}

#[derive(Debug, Default)]
struct RecentlyDeleted {
    inodes: FxHashSet<u64>,
    in_order: VecDeque<u64>,
}

impl FileTable {
    pub fn new(memory: &Arc<Memory>) -> Arc<Self> {
        Self::for_role(memory, false)
    }

    pub fn for_role(memory: &Arc<Memory>, is_client: bool) -> Arc<Self> {
        let stripes = std::array::from_fn(|_| RwLock::default());
        let memory = Arc::clone(memory);
        Arc::new(Self {
            memory,
            is_client,
            stripes,
            deleted: RwLock::default(),
            deletions: Deletions::default(),
            forgotten_layout_max: AtomicU64::new(0),
        })
    }

    /// Returns whether this node has `role=client`, so that it must write its changes back to other members.
    pub fn is_client(&self) -> bool {
        self.is_client
    }

    pub fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }

    pub fn deletions(&self) -> &Deletions {
        &self.deletions
    }

    pub fn get(&self, inode: u64) -> Option<Arc<File>> {
        self.stripe(inode).read().get(&inode).cloned()
    }

    pub fn get_or_create(&self, inode: u64) -> Result<Arc<File>, PagerError> {
        if let Some(file) = self.get(inode) {
            return Ok(file);
        }
        let mut stripe = self.stripe(inode).write();
        // Check under the lock, in case of a concurrent deletion.
        if self.was_recently_deleted(inode) {
            return Err(PagerError::Deleted);
        }
        Ok(Arc::clone(stripe.entry(inode).or_insert_with(|| Arc::new(File::new(inode, &self.memory)))))
    }

    /// Opens a file's memfd for the fast path. It stays open for as long as the file is referenced.
    pub fn open_memfd(&self, file: &File) -> Result<(), PagerError> {
        let inode = file.inode();
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let memfds_max = limit - DESCRIPTOR_RESERVE.min(limit / 2);
        if file.memory().file().is_none() && self.memory.open_memfd_count() as u64 >= memfds_max {
            tracing::error!(inode, "failed to create memfd: the open file limit (ulimit -n) is reached");
            return Err(PagerError::NoMemfd);
        }
        file.memory().open_memfd().map(drop).map_err(|error| {
            tracing::error!(%error, inode, "failed to create memfd");
            PagerError::NoMemfd
        })
    }

    pub(in crate::pager) fn has_excess_memfds(&self) -> bool {
        self.memory.open_memfd_count() > IDLE_MEMFDS_MAX
    }

    /// Closes the memfds of idle files while too many are open. This copies their pages, so the smallest
    /// files go first.
    pub(in crate::pager) fn close_excess_memfds(&self) {
        if !self.has_excess_memfds() {
            return;
        }
        let mut by_size = Vec::new();
        for inode in self.memory.open_memfds() {
            if let Some(pages) = self.with_idle(inode, |file| file.memory().resident_pages()) {
                by_size.push((pages, inode));
            }
        }
        by_size.sort_unstable();
        for (_, inode) in by_size {
            if !self.has_excess_memfds() {
                return;
            }
            // Each step copies a few pages, so that a lookup of the file never waits for long.
            let mut from = 0;
            while let Some(ControlFlow::Continue(next)) =
                self.with_idle(inode, |file| file.frames.close_memfd(from))
            {
                from = next;
            }
        }
    }

    /// Calls `f` if only the table refers to the file. Lookups in its stripe wait meanwhile.
    fn with_idle<T>(&self, inode: u64, f: impl FnOnce(&mut File) -> T) -> Option<T> {
        self.stripe(inode).write().get_mut(&inode).and_then(Arc::get_mut).map(f)
    }

    /// Removes the idle files that have no local data.
    pub(in crate::pager) fn remove_disposable(&self) {
        for stripe in &self.stripes {
            stripe.write().retain(|inode, file| {
                let is_disposable = Arc::get_mut(file).is_some_and(|idle| idle.is_disposable());
                if is_disposable && file.generations().was_truncated() {
                    self.forgotten_layout_max.fetch_max(*inode, Ordering::Relaxed);
                }
                !is_disposable
            });
        }
    }

    /// Returns whether a file may have been recreated without its layout, so that stale pages seem current.
    pub(in crate::pager) fn may_have_forgotten_layout(&self, inode: u64) -> bool {
        inode <= self.forgotten_layout_max.load(Ordering::Relaxed)
    }

    pub fn all(&self) -> Vec<Arc<File>> {
        let mut files = Vec::new();
        for stripe in &self.stripes {
            files.extend(stripe.read().values().cloned());
        }
        files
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

    fn stripe(&self, inode: u64) -> &Stripe {
        &self.stripes[inode as usize % STRIPES]
    }
}
