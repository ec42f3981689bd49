//! Tracks which written files have been closed, until the namespace has told the watchers.

use parking_lot::Mutex;
use rustc_hash::FxHashSet;

use crate::namespace::Inode;

#[derive(Debug, Default)]
pub(crate) struct ClosedWrites(Mutex<Files>);

#[derive(Debug, Default)]
struct Files {
    /// The files that were written since they were last closed.
    written: FxHashSet<Inode>,
    /// The files whose close has not been reported yet.
    closed: FxHashSet<Inode>,
}

impl ClosedWrites {
    pub(crate) fn on_write(&self, inode: Inode) {
        self.0.lock().written.insert(inode);
    }

    /// Records that a writer has closed a file.
    pub(crate) fn close(&self, inode: Inode) {
        let mut files = self.0.lock();
        files.written.remove(&inode);
        files.closed.insert(inode);
    }

    /// Works like `close` if the file was written since it was last closed, and returns whether it was.
    pub(super) fn close_if_written(&self, inode: Inode) -> bool {
        let mut files = self.0.lock();
        let was_written = files.written.remove(&inode);
        if was_written {
            files.closed.insert(inode);
        }
        was_written
    }

    pub(super) fn is_unreported(&self, inode: Inode) -> bool {
        self.0.lock().closed.contains(&inode)
    }

    pub(super) fn unreported(&self) -> Vec<Inode> {
        self.0.lock().closed.iter().copied().collect()
    }

    /// Returns whether the caller must report a close. If that fails, it must call [`Self::put_back`].
    pub(super) fn take(&self, inode: Inode) -> bool {
        self.0.lock().closed.remove(&inode)
    }

    pub(super) fn put_back(&self, inode: Inode) {
        self.0.lock().closed.insert(inode);
    }

    pub(crate) fn forget(&self, inode: Inode) {
        self.0.lock().written.remove(&inode);
    }
}
