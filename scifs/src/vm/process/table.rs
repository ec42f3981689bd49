//! The attached processes, indexed by ID and by the files they may map.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use rustc_hash::FxHashMap;
use rustix::io::Errno;

use super::Process;

/// The processes that may map a file.
pub(crate) type ProcessList = Arc<[Arc<Process>]>;

#[derive(Debug, Default)]
struct Entries {
    all: FxHashMap<u64, Arc<Process>>,
    /// Copy-on-write, because every revocation reads it.
    by_inode: FxHashMap<u64, ProcessList>,
}

impl Entries {
    fn link(&mut self, process: &Arc<Process>, inode: u64) {
        let linked = self.by_inode.entry(inode).or_default();
        if !linked.iter().any(|known| known.id == process.id) {
            *linked = linked.iter().chain([process]).cloned().collect();
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct ProcessTable {
    entries: RwLock<Entries>,
    /// Incremented whenever a process gains access to a file.
    version: AtomicU64,
    last_id: AtomicU64,
}

impl ProcessTable {
    pub(crate) fn next_id(&self) -> u64 {
        // 0 is a reserved epoll token.
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Adds a process with the files it inherited. Its parent is still linked, so it is never a file's first
    /// user.
    pub(crate) fn add(&self, process: &Arc<Process>, inodes: &[u64]) {
        let mut entries = self.entries.write();
        for inode in inodes {
            entries.link(process, *inode);
        }
        entries.all.insert(process.id, Arc::clone(process));
        self.version.fetch_add(inodes.len() as u64, Ordering::Release);
    }

    /// Links a process to a file. For the file's first user, `on_first` is called and must succeed.
    pub(crate) fn link(
        &self,
        process: &Arc<Process>,
        inode: u64,
        on_first: impl FnOnce() -> Result<(), Errno>,
    ) -> Result<(), Errno> {
        let mut entries = self.entries.write();
        if !entries.by_inode.contains_key(&inode) {
            on_first()?;
        }
        entries.link(process, inode);
        self.version.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Unlinks a process from a file, and calls `on_last` if it was the last user.
    pub(crate) fn unlink(&self, id: u64, inode: u64, on_last: impl FnOnce()) {
        let mut entries = self.entries.write();
        let Some(linked) = entries.by_inode.get_mut(&inode) else { return };
        *linked = linked.iter().filter(|known| known.id != id).cloned().collect();
        if linked.is_empty() {
            entries.by_inode.remove(&inode);
            on_last();
        }
    }

    pub(crate) fn remove(&self, id: u64) -> Option<Arc<Process>> {
        self.entries.write().all.remove(&id)
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<Process>> {
        self.entries.read().all.get(&id).cloned()
    }

    /// Returns whether more than one process may map the file.
    pub(crate) fn is_shared(&self, inode: u64) -> bool {
        self.entries.read().by_inode.get(&inode).is_some_and(|linked| linked.len() > 1)
    }

    pub(crate) fn all(&self) -> Vec<Arc<Process>> {
        self.entries.read().all.values().cloned().collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.entries.read().all.len()
    }

    /// Returns the processes that may map the file.
    pub(crate) fn by_inode(&self, inode: u64) -> ProcessList {
        self.entries.read().by_inode.get(&inode).cloned().unwrap_or_default()
    }

    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub(crate) fn any(&self, inode: u64, predicate: impl Fn(&Process) -> bool) -> bool {
        // Release the table lock first: the predicate takes a process lock, which comes earlier in the lock
        // order.
        self.by_inode(inode).iter().any(|process| predicate(process))
    }
}
