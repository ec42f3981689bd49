//! When files were written to, gathered here until the cluster is told: each write telling at once would cost a decision
//! of the whole cluster a write.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use super::convert;
use crate::namespace::{Inode, Time};

/// Longer than an answer is under way that doesn't take into account what the cluster was told.
const REMEMBERED: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
struct Write {
    at: Time,
    told: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct Written {
    last: Mutex<FxHashMap<Inode, Write>>,
}

impl Written {
    pub(super) fn mark(&self, inode: Inode) {
        self.last.lock().insert(inode, Write { at: convert::now(), told: None });
    }

    pub(super) fn is_untold(&self, inode: Inode) -> bool {
        self.last.lock().get(&inode).is_some_and(|write| write.told.is_none())
    }

    pub(super) fn get(&self, inode: Inode) -> Option<Time> {
        self.last.lock().get(&inode).map(|write| write.at)
    }

    /// Those that the cluster is to be told of.
    pub(super) fn untold(&self) -> Vec<Inode> {
        let mut last = self.last.lock();
        last.retain(|_, write| write.told.is_none_or(|told| told.elapsed() < REMEMBERED));
        last.iter().filter(|(_, write)| write.told.is_none()).map(|(inode, _)| *inode).collect()
    }

    /// The cluster knows of this write; maybe not of a later one.
    pub(super) fn told(&self, inode: Inode, written: Time) {
        if let Some(write) = self.last.lock().get_mut(&inode).filter(|write| write.at == written) {
            write.told = Some(Instant::now());
        }
    }

    pub(super) fn forget(&self, inode: Inode) {
        self.last.lock().remove(&inode);
    }
}
