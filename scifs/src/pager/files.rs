//! The files that this node has to do with, by inode. The table outlives memberships, since open files do.

use std::collections::VecDeque;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;
use rustc_hash::{FxHashMap, FxHashSet};
use rustix::process::{Resource, getrlimit};
use scios::memory::Memory;

use super::fault::PageFault;
use super::file::File;
use super::limits::{DESCRIPTORS_KEPT, GONE_FILES_MAX, RESTED_AT_ONCE};

/// More than a machine has threads that look files up at once.
const SHELVES: usize = 16;

#[derive(Debug)]
pub struct Files {
    memory: Arc<Memory>,
    shelves: [RwLock<FxHashMap<u64, Arc<File>>>; SHELVES],
    /// Where descriptors are taken next when too few are left.
    next: AtomicUsize,
    gone: RwLock<Gone>,
}

/// Files that were deleted a short while ago.
#[derive(Debug, Default)]
struct Gone {
    inodes: FxHashSet<u64>,
    in_order: VecDeque<u64>,
}

/// Whether no more than this part of those that are kept for connections, and for programs that come, is left after this descriptor.
fn leaves_few(newest: BorrowedFd<'_>, part: u64) -> bool {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    // The kernel gives the lowest number that is free.
    newest.as_raw_fd() as u64 >= limit - limit.min(DESCRIPTORS_KEPT) / part
}

/// Takes the descriptors of files that nobody uses. What nothing is here of is forgotten: all there is to know of it can be asked for again.
/// False if there were none.
fn take_descriptors(shelf: &mut FxHashMap<u64, Arc<File>>) -> bool {
    let mut taken = 0;
    shelf.retain(|_, file| {
        let Some(file) = Arc::get_mut(file).filter(|_| taken < RESTED_AT_ONCE) else { return true };
        let is_empty = file.memory().resident_pages() == 0 && file.untold_size().is_none();
        taken += usize::from(file.rest());
        !is_empty
    });
    taken > 0
}

impl Files {
    pub fn new(memory: &Arc<Memory>) -> Arc<Self> {
        let shelves = std::array::from_fn(|_| RwLock::default());
        let memory = Arc::clone(memory);
        Arc::new(Self { memory, shelves, next: AtomicUsize::default(), gone: RwLock::default() })
    }

    pub fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }

    pub fn get(&self, inode: u64) -> Option<Arc<File>> {
        self.shelf(inode).read().get(&inode).cloned()
    }

    /// The file, from now on known to this node, with its frames at hand.
    pub fn get_or_make(&self, inode: u64) -> Result<Arc<File>, PageFault> {
        let none = |error| {
            tracing::error!(%error, inode, "no memory file for a file");
            PageFault::Memory
        };
        if let Some(file) = self.get(inode) {
            if file.memory().file().is_none() {
                self.make_descriptors(file.memory().wake().map_err(none)?);
            }
            return Ok(file);
        }
        if self.is_gone(inode) {
            return Err(PageFault::Gone);
        }
        let memory = self.memory.segment(&format!("scifs-{inode}")).map_err(none)?;
        let newest = memory.wake().map_err(none)?;
        if !self.make_descriptors(newest) && leaves_few(newest, 4) {
            tracing::error!(
                inode,
                "no memory file for a file: the limit of open files (ulimit -n) is reached"
            );
            return Err(PageFault::Memory);
        }
        let mut shelf = self.shelf(inode).write();
        // It may have been deleted since.
        if self.is_gone(inode) {
            return Err(PageFault::Gone);
        }
        Ok(Arc::clone(shelf.entry(inode).or_insert_with(|| Arc::new(File::new(inode, memory)))))
    }

    /// Has files rest if few descriptors are left. False if that was in vain.
    fn make_descriptors(&self, newest: BorrowedFd<'_>) -> bool {
        if !leaves_few(newest, 2) {
            return true;
        }
        let first = self.next.fetch_add(1, Ordering::Relaxed) % SHELVES;
        let (before, after) = self.shelves.split_at(first);
        after.iter().chain(before).any(|shelf| take_descriptors(&mut shelf.write()))
    }

    pub fn all(&self) -> Vec<Arc<File>> {
        self.shelves.iter().flat_map(|shelf| shelf.read().values().cloned().collect::<Vec<_>>()).collect()
    }

    /// A deleted file.
    pub(super) fn remove(&self, inode: u64) -> Option<Arc<File>> {
        let mut gone = self.gone.write();
        if gone.inodes.insert(inode) {
            gone.in_order.push_back(inode);
        }
        if gone.in_order.len() > GONE_FILES_MAX
            && let Some(oldest) = gone.in_order.pop_front()
        {
            gone.inodes.remove(&oldest);
        }
        drop(gone);
        self.shelf(inode).write().remove(&inode)
    }

    /// Whether the file was deleted a short while ago.
    pub(super) fn is_gone(&self, inode: u64) -> bool {
        self.gone.read().inodes.contains(&inode)
    }

    fn shelf(&self, inode: u64) -> &RwLock<FxHashMap<u64, Arc<File>>> {
        let [first, ..] = &self.shelves;
        self.shelves.get(inode as usize % SHELVES).unwrap_or(first)
    }
}
