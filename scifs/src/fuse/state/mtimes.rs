//! Buffers modification times, because publishing each one would cost a Raft commit per write.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use super::closed_writes::ClosedWrites;
use crate::namespace::{Inode, Time};

/// How long a published time is kept, to correct query results that were already in flight.
const RETENTION: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
struct LastWrite {
    mtime: Time,
    published: Option<Instant>,
}

#[derive(Debug, Default)]
pub(crate) struct Mtimes {
    by_inode: Mutex<FxHashMap<Inode, LastWrite>>,
    pub(crate) closes: ClosedWrites,
}

impl Mtimes {
    pub(crate) fn touch(&self, inode: Inode) {
        self.by_inode.lock().insert(inode, LastWrite { mtime: Time::now(), published: None });
        self.closes.on_write(inode);
    }

    pub(crate) fn is_dirty(&self, inode: Inode) -> bool {
        self.by_inode.lock().get(&inode).is_some_and(|write| write.published.is_none())
    }

    pub(crate) fn get(&self, inode: Inode) -> Option<Time> {
        self.by_inode.lock().get(&inode).map(|write| write.mtime)
    }

    /// Returns the inodes with an unpublished time, and prunes expired entries.
    pub(crate) fn dirty(&self) -> Vec<Inode> {
        let mut by_inode = self.by_inode.lock();
        by_inode.retain(|_, write| write.published.is_none_or(|published| published.elapsed() < RETENTION));
        by_inode.iter().filter(|(_, write)| write.published.is_none()).map(|(inode, _)| *inode).collect()
    }

    /// Marks `mtime` as published, unless a later write has replaced it.
    pub(crate) fn mark_published(&self, inode: Inode, mtime: Time) {
        if let Some(write) = self.by_inode.lock().get_mut(&inode).filter(|write| write.mtime == mtime) {
            write.published = Some(Instant::now());
        }
    }

    pub(crate) fn forget(&self, inode: Inode) {
        self.by_inode.lock().remove(&inode);
    }
}
