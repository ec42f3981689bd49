//! Keeps a process that has lost a lock from changing anything.
//!
//! Fencing its descriptors is not enough, because it could write a new file and rename it over the work of the
//! next holder. So its changes fail for as long as it may believe that it holds the lock: until it unlocks or
//! closes the file. `revocation` describes who counts as working under a lock.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use rustix::io::Errno;

use super::{Handle, MountState, Pool};
use crate::fuse::limits::UNAFFECTED_THREADS_MAX;
use crate::fuse::processes::{self, ProcessId, Thread, Uptime};
use crate::fuse::reply::{Reply, RequestCount, SendError};
use crate::namespace::Inode;
use crate::services::lock_id::claimed_inode;
use crate::sync::locks::{Kind, LocalLock, LockRequest, LockSpace, Range};
use crate::vm::{Ancestry, process_of};

#[derive(Default)]
pub(crate) struct LostLocks(Mutex<Table>);

#[derive(Default)]
struct Table {
    locks: Vec<Arc<LostLock>>,
    /// Counts the losses, each of which invalidates the lookups that are in progress.
    losses: u64,
    /// The threads that are known not to work under any of the locks, by TID.
    unaffected: FxHashMap<u32, Thread>,
    /// The unanswered requests to change something that were admitted since the last loss.
    changes: RequestCount,
}

struct LostLock {
    lock: LocalLock,
    at: Uptime,
    /// The lock would have ended with the last of these file handles.
    handles: Vec<u64>,
    /// The processes that took the lock or opened those handles.
    holders: BTreeSet<u32>,
}

impl LostLocks {
    /// Forgets the record locks that a process gives up by closing any descriptor of their file.
    pub(crate) fn on_close(&self, inode: Inode, owner: u64) {
        self.0.lock().locks.retain(|lost| !lost.belongs_to(inode, LockSpace::Posix, owner));
    }

    /// Forgets the locks that a request would have released.
    pub(crate) fn on_unlock(&self, inode: Inode, request: &LockRequest) {
        self.0.lock().locks.retain(|lost| {
            let Range { start, end } = lost.lock.range;
            let is_covered =
                request.space == LockSpace::Flock || request.start <= start && end <= request.end;
            !(is_covered && lost.belongs_to(inode, request.space, request.owner))
        });
    }
}

impl Table {
    fn is_unaffected(&self, thread: u32) -> bool {
        self.locks.is_empty() || self.unaffected.get(&thread).is_some_and(Thread::exists)
    }

    /// Remembers the verdict on a thread that is waiting for its request, and so still has its TID.
    fn add_unaffected(&mut self, tid: u32) {
        if self.unaffected.len() >= UNAFFECTED_THREADS_MAX {
            self.unaffected.clear();
        }
        if let Some(thread) = Thread::open(tid) {
            self.unaffected.insert(tid, thread);
        }
    }

    /// Forgets the locks whose files have been closed.
    fn prune(&mut self, state: &MountState) {
        self.locks.retain(|lost| lost.is_open(state));
        if self.locks.is_empty() {
            self.unaffected.clear();
        }
    }
}

impl LostLock {
    fn new(state: &MountState, lock: LocalLock) -> Self {
        let mut lost =
            Self { lock, at: Uptime::now(), handles: vec![lock.owner], holders: [lock.pid].into() };
        // The owner of a claim or of a flock(2) lock is the handle itself.
        if lost.is_claim() {
            // A process that unmaps a file while it holds a mutex keeps its claim, but not its own handles.
            let opened = state.handles.opened_by(claimed_inode(lock.inode), lock.pid);
            if !opened.is_empty() {
                lost.handles = opened;
            }
        } else if lock.space == LockSpace::Posix {
            lost.handles = state.handles.with_record_locks(lock.inode, lock.owner);
        }
        for handle in lost.handles.iter().filter_map(|fh| state.handles.get(*fh).ok()) {
            lost.holders.insert(handle.opener.process);
        }
        lost
    }

    fn belongs_to(&self, inode: Inode, space: LockSpace, owner: u64) -> bool {
        self.lock.inode == inode && self.lock.space == space && self.lock.owner == owner
    }

    fn is_claim(&self) -> bool {
        claimed_inode(self.lock.inode) != self.lock.inode
    }

    fn is_open(&self, state: &MountState) -> bool {
        self.handles.iter().any(|fh| state.handles.get(*fh).is_ok() || state.control_files.is_open(*fh))
    }

    /// Works like `is_open`, but first waits for any RELEASE that the FUSE request `id` has overtaken.
    fn stays_open(&self, state: &MountState, id: u64) -> bool {
        state.arrivals.wait_for_all_before(id);
        self.is_open(state)
    }

    fn is_held_by(&self, state: &MountState, process: &Suspect<'_>) -> bool {
        let is_old = process.started.is_none_or(|started| started <= self.at);
        if self.holders.contains(&process.pid) {
            return is_old;
        }
        // A process that has started since may have inherited a descriptor with a valid lock instead, from
        // an ancestor or from a process that has exited.
        let may_be_source = |handle: &Arc<Handle>| {
            let opener = handle.opener.process;
            handle.inode == self.lock.inode
                && !handle.is_fenced()
                && (process.lineage.contains(&opener) || process_of(opener).is_none())
        };
        process.inherited.contains(&self.lock.inode)
            && (is_old || !state.handles.all().iter().any(may_be_source))
    }
}

/// The caller of a request, or one of its ancestors.
struct Suspect<'a> {
    /// The caller and all its ancestors.
    lineage: &'a BTreeSet<u32>,
    pid: u32,
    started: Option<Uptime>,
    inherited: BTreeSet<Inode>,
}

impl MountState {
    /// Records the loss of some locks. Returns the changes in progress, which were admitted without regard
    /// to it. Does not block.
    pub(crate) fn record_lost_locks(&self, locks: impl Iterator<Item = LocalLock>) -> RequestCount {
        let mut lost: Vec<_> = locks.map(|lock| Arc::new(LostLock::new(self, lock))).collect();
        // Only an exclusive claim names its process.
        lost.retain(|lost| !lost.is_claim() || lost.lock.kind == Kind::Write);
        let mut table = self.lost_locks.0.lock();
        table.locks.extend(lost);
        table.losses += 1;
        table.unaffected.clear();
        std::mem::take(&mut table.changes)
    }

    /// Continues a request that changes something, or fails it with EIO if its thread works under a lost
    /// lock. `change` must not block.
    pub(crate) fn admit_change<R: SendError>(
        self: &Arc<Self>,
        thread: u32,
        reply: Reply<R>,
        change: impl FnOnce(&Arc<Self>, Reply<R>) + Send + 'static,
    ) {
        let mut table = self.lost_locks.0.lock();
        table.prune(self);
        if table.is_unaffected(thread) {
            let reply = reply.counted(&table.changes);
            drop(table);
            return change(self, reply);
        }
        let losses = table.losses;
        drop(table);
        self.defer(Pool::Admit, move |state| {
            if state.works_under_lost_lock(thread, reply.id()) {
                return reply.error(Errno::IO);
            }
            let mut table = state.lost_locks.0.lock();
            if table.losses != losses {
                drop(table);
                return state.admit_change(thread, reply, change);
            }
            table.add_unaffected(thread);
            let reply = reply.counted(&table.changes);
            drop(table);
            change(state, reply);
        });
    }

    fn works_under_lost_lock(&self, thread: u32, id: u64) -> bool {
        let locks = self.lost_locks.0.lock().locks.clone();
        let lineage = &processes::lineage(Ancestry::of_thread(thread).unwrap_or_default());
        lineage.iter().any(|&pid| {
            let started = ProcessId::of(pid).map(|process| process.started);
            let process = Suspect { lineage, pid, started, inherited: self.inherited_files(pid) };
            locks.iter().any(|lost| lost.is_held_by(self, &process) && lost.stays_open(self, id))
        })
    }

    /// Returns the files of which a process has more descriptors than it has opened. An heir may also open
    /// the file itself, for example to write its PID. A duplicated descriptor looks the same as an inherited
    /// one, which errs on the safe side.
    pub(crate) fn inherited_files(&self, process: u32) -> BTreeSet<Inode> {
        let Some(&device) = self.device.get() else { return BTreeSet::new() };
        let mut descriptors = processes::open_files(process, device);
        for handle in self.handles.all().iter().filter(|handle| handle.opener.process == process) {
            descriptors.entry(handle.inode).and_modify(|count| *count = count.saturating_sub(1));
        }
        descriptors.into_iter().filter(|(_, count)| *count > 0).map(|(inode, _)| inode).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn verdict_ends_with_its_thread() {
        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let pid = child.id();
        let range = Range { start: 0, end: 0 };
        let lock = LocalLock {
            inode: 2,
            space: LockSpace::Flock,
            owner: 1,
            pid: 1,
            kind: Kind::Write,
            waiting: false,
            range,
        };
        let lost = LostLock { lock, at: Uptime::now(), handles: Vec::new(), holders: BTreeSet::new() };
        let mut table = Table { locks: vec![Arc::new(lost)], ..Table::default() };
        table.add_unaffected(pid);
        let while_alive = table.is_unaffected(pid);
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!([while_alive, table.is_unaffected(pid)], [true, false]);
    }
}
