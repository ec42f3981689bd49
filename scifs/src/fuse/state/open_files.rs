//! The state of each inode that is open on this node.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use rustix::io::Errno;

use super::local_model::LocalModel;
use crate::namespace::Inode;
use crate::services::Orphans;

pub(crate) struct OpenFiles {
    table: Mutex<Table>,
    /// Holds exactly the inodes in the table. Its lock is taken second.
    orphans: Arc<Orphans>,
}

#[derive(Default)]
struct Table {
    by_inode: FxHashMap<Inode, OpenFile>,
    /// The files that a rollback has fenced, and whose locks the next epoch change must revoke.
    rolled_back: BTreeSet<Inode>,
}

#[derive(Default)]
struct OpenFile {
    /// Counts the handles, the opens in progress and the fast-path mappings. Never 0.
    refs: u32,
    /// Handles whose RELEASE has arrived, and that keep their locks until the node's stores are published.
    releasing: u32,
    model: Arc<LocalModel>,
    /// The highest rollback count that has been reported.
    rollbacks: Option<u32>,
}

impl OpenFiles {
    pub(super) fn new(orphans: &Arc<Orphans>) -> Self {
        Self { table: Mutex::default(), orphans: Arc::clone(orphans) }
    }

    /// Takes a reference that keeps the inode from being deleted.
    pub(crate) fn add_ref(&self, inode: Inode) -> Result<(), Errno> {
        let mut table = self.table.lock();
        if !table.by_inode.contains_key(&inode) {
            self.orphans.hold(inode)?;
        }
        table.by_inode.entry(inode).or_default().refs += 1;
        Ok(())
    }

    pub(crate) fn drop_ref(&self, inode: Inode) {
        let mut table = self.table.lock();
        let Some(file) = table.by_inode.get_mut(&inode) else { return };
        file.refs -= 1;
        if file.refs == 0 {
            table.by_inode.remove(&inode);
            self.orphans.let_go(inode);
        }
    }

    pub(crate) fn is_open(&self, inode: Inode) -> bool {
        self.table.lock().by_inode.contains_key(&inode)
    }

    pub(crate) fn is_open_once(&self, inode: Inode) -> bool {
        self.table.lock().by_inode.get(&inode).is_some_and(|file| file.refs == 1)
    }

    pub(crate) fn inodes(&self) -> Vec<Inode> {
        self.table.lock().by_inode.keys().copied().collect()
    }

    /// Returns the model of a file that is open, or fails with ESTALE.
    pub(crate) fn model(&self, inode: Inode) -> Result<Arc<LocalModel>, Errno> {
        let table = self.table.lock();
        let file = table.by_inode.get(&inode).ok_or(Errno::STALE)?;
        Ok(Arc::clone(&file.model))
    }

    /// Records an open file's rollback count, and calls `fence` if it has risen. Every open must report the
    /// count before it takes its fencing token.
    pub(super) fn update_rollbacks(&self, inode: Inode, rollbacks: u32, fence: impl FnOnce()) {
        let mut table = self.table.lock();
        let Some(file) = table.by_inode.get_mut(&inode) else { return };
        // No token exists before the first report, so there is nothing to fence then.
        let known = file.rollbacks.get_or_insert(rollbacks);
        if rollbacks > *known {
            *known = rollbacks;
            table.rolled_back.insert(inode);
            fence();
        }
    }

    /// Returns whether an open file has ever rolled back.
    pub(crate) fn has_rolled_back(&self, inode: Inode) -> bool {
        self.table.lock().by_inode.get(&inode).is_some_and(|file| file.rollbacks > Some(0))
    }

    /// Returns the files that a rollback has fenced since the previous call.
    pub(crate) fn take_rolled_back(&self) -> BTreeSet<Inode> {
        std::mem::take(&mut self.table.lock().rolled_back)
    }

    /// Records the arrival of a RELEASE.
    pub(crate) fn begin_release(&self, inode: Inode) {
        if let Some(file) = self.table.lock().by_inode.get_mut(&inode) {
            file.releasing += 1;
        }
    }

    /// Records that RELEASE has dropped the handle's locks.
    pub(crate) fn end_release(&self, inode: Inode) {
        if let Some(file) = self.table.lock().by_inode.get_mut(&inode) {
            file.releasing = file.releasing.saturating_sub(1);
        }
    }

    /// Returns whether a RELEASE has arrived and has not dropped its handle's locks yet.
    pub(crate) fn is_releasing(&self, inode: Inode) -> bool {
        self.table.lock().by_inode.get(&inode).is_some_and(|file| file.releasing > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_open_until_its_last_reference_is_dropped() {
        let files = OpenFiles::new(&Arc::default());
        assert_eq!(files.add_ref(7), Ok(()));
        assert_eq!(files.add_ref(7), Ok(()));
        files.drop_ref(7);
        assert!(files.is_open_once(7));
        files.drop_ref(7);
        assert!(files.inodes().is_empty());
    }

    #[test]
    fn only_a_rollback_after_the_first_open_fences() {
        let files = OpenFiles::new(&Arc::default());
        let fences = |rollbacks| {
            let mut has_fenced = false;
            files.update_rollbacks(7, rollbacks, || has_fenced = true);
            has_fenced
        };
        assert!(!fences(1));
        files.add_ref(7).unwrap();
        assert_eq!([2, 2, 3, 2, 3].map(fences), [false, false, true, false, false]);
        files.drop_ref(7);
        files.add_ref(7).unwrap();
        assert!(!fences(4));
    }
}
