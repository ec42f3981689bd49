//! Buffers modification times, because publishing each one would cost a Raft commit per write.

use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use super::closed_writes::ClosedWrites;
use crate::namespace::{Inode, Time};

#[derive(Debug, Default)]
pub(crate) struct Mtimes {
    /// The time of the last write, until it is published.
    by_inode: Mutex<FxHashMap<Inode, Time>>,
    pub(crate) closes: ClosedWrites,
}

impl Mtimes {
    pub(crate) fn touch(&self, inode: Inode) {
        self.by_inode.lock().insert(inode, Time::now());
        self.closes.on_write(inode);
    }

    pub(crate) fn is_dirty(&self, inode: Inode) -> bool {
        self.by_inode.lock().contains_key(&inode)
    }

    pub(crate) fn get(&self, inode: Inode) -> Option<Time> {
        self.by_inode.lock().get(&inode).copied()
    }

    pub(crate) fn dirty(&self) -> Vec<Inode> {
        self.by_inode.lock().keys().copied().collect()
    }

    /// Forgets an `mtime` that the local replica has, unless a later write has replaced it.
    pub(crate) fn mark_published(&self, inode: Inode, mtime: Time) {
        let mut by_inode = self.by_inode.lock();
        if by_inode.get(&inode) == Some(&mtime) {
            by_inode.remove(&inode);
        }
    }

    pub(crate) fn forget(&self, inode: Inode) {
        self.by_inode.lock().remove(&inode);
    }
}
