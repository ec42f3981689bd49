//! Treats a process that loses a file or a lock as if it had been killed.
//!
//! Applications take a held lock to mean that its holder is alive and its files are intact. For example, the
//! first process to open a database recovers it, and locks tell it whether it is the first. So a process with
//! a fenced descriptor must lose all its locks. It must then lose its other files as well, or it could
//! overwrite the data of the next holder. A fence covers all users of a file on this node, so it may spread
//! to further processes. `state/lost_locks.rs` keeps them from using names instead of descriptors.
//!
//! A process holds a lock if it has taken it, or has opened or inherited a descriptor of the locked file on
//! which another took it. All its descendants count as working under the lock, like the commands of a script
//! under flock(1). Other processes are spared, so that one lock does not end every program on the node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::ops::lazy;
use super::processes;
use super::reply::RequestCount;
use super::state::{Handle, MountState, Pool};
use crate::coherence::View;
use crate::namespace::Inode;
use crate::pager::Pager;
use crate::services::Services;
use crate::services::lock_id::{claim_lock_id, claimed_inode, is_internal};
use crate::sync::locks::{Kind, LocalLock, Locks};
use crate::vm::Ancestry;

const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The files that a process with locks depends on.
#[derive(Default)]
struct Holder {
    /// It has these open or locked, and loses its locks if one of them is fenced.
    used: BTreeSet<Inode>,
    /// It has these locked, or it or a descendant has them open for writing. They are fenced if it loses its
    /// locks.
    exposed: BTreeSet<Inode>,
}

/// What the fences of some files spread to.
struct Losses {
    processes: BTreeSet<u32>,
    files: BTreeSet<Inode>,
}

/// For each opener of a handle, the processes under whose locks it may work: itself and its ancestors.
type Lineages = BTreeMap<Ancestry, BTreeSet<u32>>;

/// Finds the processes that hold locks, by PID.
fn holders(
    state: &MountState,
    handles: &[Arc<Handle>],
    lineages: &Lineages,
    locks: &[LocalLock],
) -> BTreeMap<u32, Holder> {
    let mut holders = BTreeMap::<u32, Holder>::new();
    let mut locked = BTreeSet::new();
    for lock in locks.iter().filter(|lock| !is_internal(lock.inode)) {
        let inode = claimed_inode(lock.inode);
        let holder = holders.entry(lock.pid).or_default();
        holder.used.insert(inode);
        holder.exposed.insert(inode);
        locked.insert(inode);
    }
    // A shell has flock(1) take the lock on a descriptor that it has opened itself.
    let mut lock_files = BTreeSet::new();
    for handle in
        handles.iter().filter(|handle| handle.has_requested_lock() && locked.contains(&handle.inode))
    {
        holders.entry(handle.opener.process).or_default().exposed.insert(handle.inode);
        lock_files.insert(handle.inode);
    }
    // A daemon keeps the lock after the process that took it has exited, and is then nobody's descendant.
    for (process, inodes) in heirs(state, lineages, &lock_files) {
        let holder = holders.entry(process).or_default();
        holder.used.extend(&inodes);
        holder.exposed.extend(&inodes);
    }
    for handle in handles {
        if let Some(holder) = holders.get_mut(&handle.opener.process) {
            holder.used.insert(handle.inode);
        }
        for process in &lineages[&handle.opener] {
            if let Some(holder) = holders.get_mut(process)
                && handle.writable
            {
                holder.exposed.insert(handle.inode);
            }
        }
    }
    holders
}

/// Finds the processes that have inherited descriptors of some `files`, by PID.
fn heirs(state: &MountState, lineages: &Lineages, files: &BTreeSet<Inode>) -> BTreeMap<u32, BTreeSet<Inode>> {
    let mut heirs = BTreeMap::<u32, BTreeSet<Inode>>::new();
    if files.is_empty() {
        return heirs;
    }
    for &process in BTreeSet::from_iter(lineages.values().flatten()) {
        for &inode in state.inherited_files(process).intersection(files) {
            heirs.entry(process).or_default().insert(inode);
        }
    }
    heirs
}

/// Follows the fences of some files from process to process.
fn spread(fenced: &BTreeSet<Inode>, holders: &BTreeMap<u32, Holder>) -> Losses {
    let mut users = BTreeMap::<Inode, Vec<u32>>::new();
    for (process, holder) in holders {
        for inode in &holder.used {
            users.entry(*inode).or_default().push(*process);
        }
    }
    let mut losses = Losses { processes: BTreeSet::new(), files: BTreeSet::new() };
    let mut next = Vec::from_iter(fenced.iter().copied());
    while let Some(inode) = next.pop() {
        losses.files.insert(inode);
        for process in users.remove(&inode).unwrap_or_default() {
            if losses.processes.insert(process) {
                next.extend(&holders[&process].exposed);
            }
        }
    }
    losses
}

/// Fences the `lost` files and all that this spreads to, and returns them. Those in `rolled_back` are fenced
/// already. Does not block.
fn fence_all(
    state: &Arc<MountState>,
    lost: &BTreeSet<Inode>,
    rolled_back: &BTreeSet<Inode>,
    locks: &[LocalLock],
) -> BTreeSet<Inode> {
    let mut handles = state.handles.all();
    // A process may keep the descriptors of an earlier failure, and has recovered from that one.
    handles.retain(|handle| !handle.is_fenced() || lost.contains(&handle.inode));
    let mut lineages = Lineages::new();
    for handle in &handles {
        lineages.entry(handle.opener).or_insert_with(|| processes::lineage(handle.opener));
    }
    let Losses { processes, files } = spread(lost, &holders(state, &handles, &lineages, locks));
    if !processes.is_empty() {
        tracing::error!(?processes, inodes = ?files, "processes lost their locks and files; restart them");
    }
    for handle in handles.iter().filter(|handle| !rolled_back.contains(&handle.inode)) {
        // A file that is only read is not fenced as a whole, which spares the other users of a shared
        // library.
        if files.contains(&handle.inode) || !lineages[&handle.opener].is_disjoint(&processes) {
            handle.revoke();
        }
    }
    for inode in files.difference(rolled_back).filter(|inode| state.open_files.is_open(**inode)) {
        state.fence(*inode);
    }
    files
}

/// Fences the files of the processes whose locks have ended with an incarnation.
pub(super) fn on_locks_lost(state: &Arc<MountState>, locks: &[LocalLock]) {
    // Handles that are fenced already count too, because their writes may still be unflushed. The victim of a
    // partial partition, for example, applies the rollback in its own removal before the incarnation ends.
    for handle in state.handles.all() {
        // A program with locks learns from them that it must recover.
        let has_locks = locks.iter().any(|lock| lock.pid == handle.opener.process);
        if state.needs_flush(handle.inode) && !has_locks {
            state.lost_writes.insert(&handle);
        }
    }
    let lost = locks.iter().copied().filter(|lock| !is_internal(lock.inode));
    fence_all(state, &lost.clone().map(|lock| claimed_inode(lock.inode)).collect(), &BTreeSet::new(), locks);
    // The changes in progress fail with their incarnation.
    state.record_lost_locks(lost);
}

/// Poisons the mutexes that may have protected the discarded stores to some lazy files, and fences those
/// files. `locks` were held when the incarnation ended.
pub(super) fn on_stores_lost(
    state: &Arc<MountState>,
    pager: &Pager,
    files: &BTreeSet<Inode>,
    locks: &[LocalLock],
) {
    for inode in files_with_mutexes(state, files, locks) {
        // The replicas restore a mutex as of its last flush, which was a release. On a client, files
        // without replicas count as replicated too.
        if let Some(file) = state.files.get(inode)
            && (!file.is_replicated() || state.files.is_client())
        {
            pager.lifecycle().poison_unreleased(&file);
        }
    }
    // No process has a lock any more.
    fence_all(state, files, &BTreeSet::new(), &[]);
}

/// Returns the files in which a mutex may have protected the discarded stores to some lazy files. `locks`
/// were held when the incarnation ended.
fn files_with_mutexes(state: &MountState, lazy: &BTreeSet<Inode>, locks: &[LocalLock]) -> BTreeSet<Inode> {
    let mut handles = state.handles.all();
    handles.retain(|handle| handle.writable);
    let openers: BTreeSet<_> = handles.iter().map(|handle| handle.opener.process).collect();
    let writers = handles.iter().filter(|handle| lazy.contains(&handle.inode));
    let writers: BTreeSet<_> = writers.map(|handle| handle.opener.process).collect();
    // A process that has opened nothing has inherited its mappings or has exited, so it may be a writer too.
    let may_have_written = |process: u32| writers.contains(&process) || !openers.contains(&process);

    let mut files = lazy.clone();
    // In a lazy file, the pins tell where the synchronization objects are.
    for handle in handles.iter().filter(|handle| handle.file.is_lazy()) {
        if may_have_written(handle.opener.process) {
            files.insert(handle.inode);
        }
    }
    // In a strict file, only the claim of a process tells that it uses a mutex somewhere.
    for lock in locks.iter().filter(|lock| claimed_inode(lock.inode) != lock.inode) {
        if lock.kind == Kind::Write && may_have_written(lock.pid) {
            files.insert(claimed_inode(lock.inode));
        }
    }
    files
}

/// Passes a view to the lock service, and revokes the locks that the rollbacks in it affect.
pub(super) fn apply_view(state: &Arc<MountState>, services: &Arc<Services>, locks: &Arc<Locks>, view: View) {
    let mut files = BTreeSet::new();
    let mut changes = RequestCount::default();
    locks.on_view(view, |held| {
        let rolled_back = state.open_files.take_rolled_back();
        if !rolled_back.is_empty() {
            files = fence_all(state, &rolled_back, &rolled_back, held);
            let lost = held.iter().filter(|lock| files.contains(&claimed_inode(lock.inode)));
            changes = state.record_lost_locks(lost.copied());
        }
        lock_ids(&files).collect()
    });
    if !files.is_empty() {
        let mut handles = state.handles.all();
        handles.retain(|handle| files.contains(&handle.inode) && handle.is_fenced());
        Revocation { services: Arc::clone(services), locks: Arc::clone(locks), files, handles, changes }
            .complete(state);
    }
}

fn lock_ids(files: &BTreeSet<Inode>) -> impl Iterator<Item = u64> {
    files.iter().flat_map(|&inode| [inode, claim_lock_id(inode)])
}

/// Keeps the revoked locks of some files from other processes until it is dropped.
struct Revocation {
    services: Arc<Services>,
    locks: Arc<Locks>,
    files: BTreeSet<Inode>,
    /// The fenced handles that may have requests in progress.
    handles: Vec<Arc<Handle>>,
    /// The changes, such as renames, that the former holders may have begun.
    changes: RequestCount,
}

impl Revocation {
    /// Waits in the background until every write and store that preceded the fences has taken effect.
    fn complete(mut self, state: &Arc<MountState>) {
        state.defer(Pool::Invalidate, move |state| {
            self.handles.retain(|handle| !handle.requests.is_zero());
            if !self.handles.is_empty() || !self.changes.is_zero() {
                // Requeue after each poll, because the requests may need this pool.
                std::thread::sleep(DRAIN_POLL_INTERVAL);
                return self.complete(state);
            }
            for file in self.files.iter().filter_map(|inode| state.files.get(*inode)) {
                state.enforce_fences(&self.services, &file);
            }
            lazy::release_in_background(state, move |_| drop(self));
        });
    }
}

impl Drop for Revocation {
    fn drop(&mut self) {
        for lock_id in lock_ids(&self.files) {
            self.locks.resume(lock_id);
        }
    }
}
