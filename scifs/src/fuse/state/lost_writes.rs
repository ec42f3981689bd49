//! Keeps the workers of a server from building on a file that has lost the writes of one of them.
//!
//! A fenced descriptor tells only its own process of a rollback. PostgreSQL, however, has one buffer cache for
//! many forked processes, takes no file locks, and may call fsync(2) only minutes later. Meanwhile a new
//! worker would read an old page, change it and put it into the log, from which recovery then overwrites
//! committed rows.
//!
//! So if a program loses writes to a file that it has opened with O_RDWR, its forked processes get fenced
//! descriptors when they open it in that way again. That ends when one that was started after the loss has got
//! the error from fsync(2), as crash recovery does. Other access modes are spared, because a shell's
//! redirections are opened by forked processes too.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::Handle;
use crate::fuse::processes::{ProcessId, ProcessOrigin, Uptime};
use crate::namespace::Inode;

/// The losses by file and program.
#[derive(Default)]
pub(crate) struct LostWrites(Mutex<BTreeMap<(Inode, ProcessId), Loss>>);

struct Loss {
    /// The writes are gone once the file has had more rollbacks than this.
    rollbacks: u32,
    at: Uptime,
}

/// A process that has opened a replicated file with O_RDWR.
#[derive(Clone, Copy)]
pub(crate) struct Updater {
    pub(crate) origin: ProcessOrigin,
    /// The file's number of rollbacks at that time.
    pub(crate) rollbacks: u32,
}

impl LostWrites {
    /// Records that the writes through a handle could not be flushed.
    pub(crate) fn insert(&self, handle: &Handle) {
        let Some(Updater { origin, rollbacks }) = handle.updater else { return };
        let mut losses = self.0.lock();
        losses.entry((handle.inode, origin.program)).or_insert(Loss { rollbacks, at: Uptime::now() });
    }

    /// Forgets the programs that have exited.
    pub(crate) fn prune(&self) {
        self.0.lock().retain(|(_, program), _| program.may_exist());
    }

    /// Returns whether a new handle must be fenced.
    pub(crate) fn affects(&self, handle: &Handle) -> bool {
        let Some(Updater { origin, rollbacks }) = handle.updater else { return false };
        let losses = self.0.lock();
        origin.process != origin.program
            && losses.get(&(handle.inode, origin.program)).is_some_and(|loss| loss.rollbacks != rollbacks)
    }

    /// Records that an fsync(2) on a fenced handle fails. Returns whether that ends a loss.
    pub(crate) fn on_reported(&self, handle: &Handle) -> bool {
        let Some(Updater { origin, .. }) = handle.updater else { return false };
        let key = (handle.inode, origin.program);
        let mut losses = self.0.lock();
        let is_recovering = losses.get(&key).is_some_and(|loss| loss.at < origin.process.started);
        if is_recovering {
            losses.remove(&key);
        }
        is_recovering
    }
}
