//! Tracks open file handles, per-inode reference counts, orphans and pending truncations.
//!
//! An orphan is an inode without links. The cluster deletes it once every node has released it. An open takes
//! its reference before it queries the namespace, and an orphan is released only after a grace period without
//! references, so a file is not deleted between its LOOKUP and the end of its OPEN.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use rustc_hash::{FxHashMap, FxHashSet};
use rustix::io::Errno;

use super::local_model::LocalModel;
use crate::fuse::reply::RequestCount;
use crate::namespace::Inode;
use crate::pager::{FencingToken, File};
use crate::vm::Ancestry;

/// An open file description. Open directories have no state.
pub(crate) struct Handle {
    pub(crate) inode: Inode,
    pub(crate) file: Arc<File>,
    pub(crate) token: FencingToken,
    pub(crate) readable: bool,
    pub(crate) writable: bool,
    pub(crate) opener: Ancestry,
    /// A request must be counted before it tests the fence, so that a revocation can wait for all that
    /// passed.
    pub(crate) requests: RequestCount,
    has_requested_lock: AtomicBool,
    has_lost_lock: AtomicBool,
    /// The number of writes through this handle that took the resize lock.
    extensions: AtomicU32,
}

impl Handle {
    pub(crate) fn new(token: FencingToken, opener: Ancestry, readable: bool, writable: bool) -> Self {
        Self {
            inode: token.file.inode(),
            file: Arc::clone(&token.file),
            token,
            readable,
            writable,
            opener,
            requests: RequestCount::default(),
            has_requested_lock: false.into(),
            has_lost_lock: false.into(),
            extensions: 0.into(),
        }
    }

    /// Returns whether mmap(2) permits a shared writable mapping, which requires O_RDWR.
    pub(crate) fn allows_writable_mapping(&self) -> bool {
        self.readable && self.writable
    }

    pub(crate) fn on_lock_request(&self) {
        self.has_requested_lock.store(true, Ordering::Release);
    }

    pub(crate) fn has_requested_lock(&self) -> bool {
        self.has_requested_lock.load(Ordering::Acquire)
    }

    /// Fences this handle, because a lock that may have protected its accesses is gone.
    pub(crate) fn on_lock_lost(&self) {
        self.has_lost_lock.store(true, Ordering::Release);
    }

    pub(crate) fn has_lost_lock(&self) -> bool {
        self.has_lost_lock.load(Ordering::Acquire)
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.token.is_fenced() || self.has_lost_lock()
    }

    /// Counts an extension and decides whether to request the size delegation. The first is skipped because
    /// it may be the only one. Retries are rare because they fail while another node has the file open.
    pub(crate) fn should_request_delegation(&self) -> bool {
        self.extensions.fetch_add(1, Ordering::Relaxed) % 64 == 1
    }
}

#[derive(Default)]
struct InodeState {
    refs: u32,
    orphan: bool,
    /// Pending local truncations. The kernel blocks writeback until their reply, then drops all cached pages.
    truncations: u32,
    /// A page-cache update was skipped because of a pending truncation.
    missed_update: bool,
    /// Handles with a recent FLUSH, for which a RELEASE may follow.
    closing: Vec<(u64, Instant)>,
    /// Handles whose RELEASE has arrived, and that keep their locks until the node's stores are published.
    releasing: u32,
    /// Present only while `refs` is positive.
    model: Option<Arc<LocalModel>>,
    /// The highest rollback count seen while `refs` was positive.
    rollbacks: Option<u32>,
}

/// Exceeds the delay between the last close(2) and its RELEASE, even under CPU contention.
pub(crate) const RELEASE_DELAY_MAX: Duration = Duration::from_millis(100);

type Callback = Box<dyn FnOnce() + Send>;

/// A shared callback that runs at most once.
#[derive(Clone)]
pub(crate) struct Completion(Arc<Mutex<Option<Callback>>>);

impl Completion {
    pub(crate) fn new(run: impl FnOnce() + Send + 'static) -> Self {
        Self(Arc::new(Mutex::new(Some(Box::new(run)))))
    }

    pub(crate) fn run(&self) {
        let run = self.0.lock().take();
        if let Some(run) = run {
            run();
        }
    }

    fn ptr_eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

#[derive(Default)]
struct InodeTable {
    by_inode: FxHashMap<Inode, InodeState>,
    /// Unreferenced orphans that await release, with the start of their grace period.
    unused_orphans: Vec<(Instant, Inode)>,
    /// Orphans that this node has released and the cluster has not yet deleted. They cannot be opened.
    released: FxHashSet<Inode>,
    /// The completions of page-cache updates in progress.
    cache_updates: FxHashMap<Inode, Vec<Completion>>,
    /// The files that a rollback has fenced, and whose locks the next epoch change must revoke.
    rolled_back: BTreeSet<Inode>,
}

impl InodeTable {
    /// Marks an open inode as an orphan. Returns true if the inode is not open.
    fn mark_orphan(&mut self, inode: Inode) -> bool {
        let open = self.by_inode.get_mut(&inode).filter(|entry| entry.refs > 0);
        open.map(|entry| entry.orphan = true).is_none()
    }

    fn forget_if_idle(&mut self, inode: Inode) {
        if self.by_inode.get(&inode).is_some_and(|entry| entry.refs == 0 && entry.truncations == 0) {
            self.by_inode.remove(&inode);
        }
    }
}

#[derive(Default)]
struct HandleTable {
    last_fh: u64,
    handles: FxHashMap<u64, Arc<Handle>>,
}

#[derive(Default)]
pub(crate) struct OpenFiles {
    inodes: Mutex<InodeTable>,
    table: RwLock<HandleTable>,
}

impl OpenFiles {
    /// Takes a reference that keeps the inode from being deleted.
    pub(crate) fn add_ref(&self, inode: Inode) -> Result<(), Errno> {
        let mut inodes = self.inodes.lock();
        if inodes.released.contains(&inode) {
            return Err(Errno::STALE);
        }
        inodes.by_inode.entry(inode).or_default().refs += 1;
        Ok(())
    }

    /// Drops a reference. The last one queues an orphan for release.
    pub(crate) fn drop_ref(&self, inode: Inode) {
        let mut inodes = self.inodes.lock();
        let Some(entry) = inodes.by_inode.get_mut(&inode) else { return };
        entry.refs = entry.refs.saturating_sub(1);
        entry.model.take_if(|_| entry.refs == 0);
        entry.rollbacks.take_if(|_| entry.refs == 0);
        if entry.refs == 0 && entry.orphan {
            inodes.unused_orphans.push((Instant::now(), inode));
        }
        inodes.forget_if_idle(inode);
    }

    /// Records an open file's rollback count, and calls `fence` if it has risen. Every open must report the
    /// count before it takes its fencing token.
    pub(super) fn update_rollbacks(&self, inode: Inode, rollbacks: u32, fence: impl FnOnce()) {
        let mut inodes = self.inodes.lock();
        let Some(entry) = inodes.by_inode.get_mut(&inode).filter(|entry| entry.refs > 0) else { return };
        if entry.rollbacks < Some(rollbacks) && entry.rollbacks.replace(rollbacks).is_some() {
            inodes.rolled_back.insert(inode);
            fence();
        }
    }

    /// Records a FLUSH. If it closed the last descriptor, RELEASE follows after close(2) has returned.
    pub(crate) fn begin_close(&self, inode: Inode, fh: u64) {
        if let Some(entry) = self.inodes.lock().by_inode.get_mut(&inode) {
            entry.closing.retain(|(other, since)| *other != fh && since.elapsed() < RELEASE_DELAY_MAX);
            entry.closing.push((fh, Instant::now()));
        }
    }

    /// Records the arrival of a RELEASE.
    pub(crate) fn begin_release(&self, inode: Inode) {
        if let Some(entry) = self.inodes.lock().by_inode.get_mut(&inode) {
            entry.releasing += 1;
        }
    }

    /// Returns whether a RELEASE has arrived and has not dropped its handle's locks yet.
    pub(crate) fn is_releasing(&self, inode: Inode) -> bool {
        self.inodes.lock().by_inode.get(&inode).is_some_and(|entry| entry.releasing > 0)
    }

    /// Records that RELEASE has dropped the handle's locks.
    pub(crate) fn end_close(&self, inode: Inode, fh: u64) {
        if let Some(entry) = self.inodes.lock().by_inode.get_mut(&inode) {
            entry.closing.retain(|(other, _)| *other != fh);
            entry.releasing = entry.releasing.saturating_sub(1);
        }
    }

    /// Returns whether a RELEASE may be in flight.
    pub(crate) fn is_closing(&self, inode: Inode) -> bool {
        let inodes = self.inodes.lock();
        let entry = inodes.by_inode.get(&inode);
        entry.is_some_and(|entry| entry.closing.iter().any(|(_, since)| since.elapsed() < RELEASE_DELAY_MAX))
    }

    /// Records that the last link is gone, and queues the inode for release unless it is open.
    pub(crate) fn on_orphaned(&self, inode: Inode) {
        let mut inodes = self.inodes.lock();
        if inodes.mark_orphan(inode) {
            inodes.unused_orphans.push((Instant::now(), inode));
        }
    }

    /// Marks the orphans whose grace period has expired as released, and returns them for the caller to
    /// report. An orphan that was reopened is queued again by its last close.
    pub(crate) fn release_orphans(&self, grace_period: Duration) -> Vec<Inode> {
        let mut inodes = self.inodes.lock();
        let expired = inodes.unused_orphans.extract_if(.., |(since, _)| since.elapsed() >= grace_period);
        let mut orphans: Vec<_> = expired.map(|(_, inode)| inode).collect();
        orphans.retain(|&inode| inodes.mark_orphan(inode) && inodes.released.insert(inode));
        orphans
    }

    /// Forgets a released orphan that was deleted, or whose release could not be committed.
    pub(crate) fn forget_released(&self, inode: Inode) {
        self.inodes.lock().released.remove(&inode);
    }

    /// Forgets all released orphans after a snapshot, which may have skipped their deletion events.
    pub(crate) fn forget_all_released(&self) {
        self.inodes.lock().released.clear();
    }

    pub(crate) fn is_open(&self, inode: Inode) -> bool {
        self.inodes.lock().by_inode.get(&inode).is_some_and(|entry| entry.refs > 0)
    }

    /// Returns the model of a file that is open, or fails with ESTALE.
    pub(crate) fn model(&self, inode: Inode) -> Result<Arc<LocalModel>, Errno> {
        let mut inodes = self.inodes.lock();
        let entry = inodes.by_inode.get_mut(&inode).filter(|entry| entry.refs > 0).ok_or(Errno::STALE)?;
        Ok(Arc::clone(entry.model.get_or_insert_default()))
    }

    pub(crate) fn is_open_once(&self, inode: Inode) -> bool {
        self.inodes.lock().by_inode.get(&inode).is_some_and(|entry| entry.refs == 1)
    }

    /// Records a local truncation and completes the pending page-cache updates early. They may block until
    /// the truncation's reply, and the cache is resynchronized after it anyway.
    pub(crate) fn begin_truncation(&self, inode: Inode) {
        let cache_updates = {
            let mut inodes = self.inodes.lock();
            let cache_updates = inodes.cache_updates.remove(&inode).unwrap_or_default();
            let entry = inodes.by_inode.entry(inode).or_default();
            entry.truncations += 1;
            entry.missed_update |= !cache_updates.is_empty();
            cache_updates
        };
        cache_updates.iter().for_each(Completion::run);
    }

    /// Ends a truncation. Returns true if it was the last one and a page-cache update was skipped.
    pub(crate) fn end_truncation(&self, inode: Inode) -> bool {
        let mut inodes = self.inodes.lock();
        let Some(entry) = inodes.by_inode.get_mut(&inode) else { return false };
        entry.truncations = entry.truncations.saturating_sub(1);
        let missed_update = entry.truncations == 0 && std::mem::take(&mut entry.missed_update);
        inodes.forget_if_idle(inode);
        missed_update
    }

    /// Registers a page-cache update. During a local truncation the update could deadlock, so this runs
    /// `done` at once and returns false to skip it.
    pub(crate) fn begin_cache_update(&self, inode: Inode, done: &Completion) -> bool {
        let mut inodes = self.inodes.lock();
        if let Some(entry) = inodes.by_inode.get_mut(&inode).filter(|entry| entry.truncations > 0) {
            entry.missed_update = true;
            drop(inodes);
            done.run();
            return false;
        }
        inodes.cache_updates.entry(inode).or_default().push(done.clone());
        true
    }

    /// Unregisters a page-cache update and runs its completion.
    pub(crate) fn end_cache_update(&self, inode: Inode, done: &Completion) {
        {
            let mut inodes = self.inodes.lock();
            if let Some(cache_updates) = inodes.cache_updates.get_mut(&inode) {
                cache_updates.retain(|other| !other.ptr_eq(done));
                if cache_updates.is_empty() {
                    inodes.cache_updates.remove(&inode);
                }
            }
        }
        done.run();
    }

    pub(crate) fn insert(&self, handle: Handle) -> u64 {
        let mut table = self.table.write();
        table.last_fh += 1;
        let fh = table.last_fh;
        table.handles.insert(fh, Arc::new(handle));
        fh
    }

    pub(crate) fn get(&self, fh: u64) -> Result<Arc<Handle>, Errno> {
        self.table.read().handles.get(&fh).map(Arc::clone).ok_or(Errno::BADF)
    }

    pub(crate) fn all(&self) -> Vec<Arc<Handle>> {
        self.table.read().handles.values().cloned().collect()
    }

    /// Returns whether an open file has ever rolled back.
    pub(crate) fn has_rolled_back(&self, inode: Inode) -> bool {
        self.inodes.lock().by_inode.get(&inode).is_some_and(|entry| entry.rollbacks > Some(0))
    }

    /// Returns the files that a rollback has fenced since the previous call.
    pub(crate) fn take_rolled_back(&self) -> BTreeSet<Inode> {
        std::mem::take(&mut self.inodes.lock().rolled_back)
    }

    pub(crate) fn remove(&self, fh: u64) -> Option<Arc<Handle>> {
        self.table.write().handles.remove(&fh)
    }

    /// Returns the inodes that are open or being truncated.
    pub(crate) fn inodes(&self) -> Vec<Inode> {
        self.inodes.lock().by_inode.keys().copied().collect()
    }

    /// Returns each open handle with its inode.
    pub(crate) fn handles(&self) -> Vec<(u64, Inode)> {
        self.table.read().handles.iter().map(|(fh, handle)| (*fh, handle.inode)).collect()
    }

    pub(crate) fn handle_count(&self) -> usize {
        self.table.read().handles.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orphan_is_released_after_the_last_close_and_cannot_be_reopened() {
        let files = OpenFiles::default();
        let is_queued = || !files.inodes.lock().unused_orphans.is_empty();
        assert_eq!(files.add_ref(7), Ok(()));
        assert_eq!(files.add_ref(7), Ok(()));
        files.on_orphaned(7);
        files.drop_ref(7);
        assert!(!is_queued());
        files.drop_ref(7);
        assert!(is_queued());
        assert_eq!(files.add_ref(7), Ok(()), "an open may follow a recent lookup");
        assert!(files.release_orphans(Duration::ZERO).is_empty());
        files.drop_ref(7);
        assert_eq!(files.release_orphans(Duration::ZERO), [7]);
        assert_eq!(files.add_ref(7), Err(Errno::STALE));
        files.forget_released(7);
        assert!(files.inodes().is_empty());
    }

    #[test]
    fn unused_orphan_is_released_once_after_the_grace_period() {
        let files = OpenFiles::default();
        files.on_orphaned(7);
        assert!(files.release_orphans(Duration::MAX).is_empty());
        assert_eq!(files.release_orphans(Duration::ZERO), [7]);
        files.on_orphaned(7);
        assert!(files.release_orphans(Duration::ZERO).is_empty());
    }

    #[test]
    fn only_a_rollback_after_the_first_open_fences() {
        let files = OpenFiles::default();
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

    #[test]
    fn file_is_closing_until_every_flushed_handle_is_released() {
        let files = OpenFiles::default();
        files.add_ref(7).unwrap();
        assert!(!files.is_closing(7));
        for fh in [1, 2, 2] {
            files.begin_close(7, fh);
        }
        files.end_close(7, 2);
        assert!(files.is_closing(7));
        files.end_close(7, 1);
        assert!(!files.is_closing(7));
    }

    #[test]
    fn cache_updates_complete_early_during_a_truncation() {
        let files = OpenFiles::default();
        let (sender, receiver) = crossbeam_channel::unbounded();
        let done = |id: u32| {
            let sender = sender.clone();
            Completion::new(move || sender.send(id).unwrap())
        };
        let (before, during, after) = (done(1), done(2), done(3));
        assert!(files.begin_cache_update(7, &before));
        assert!(receiver.try_recv().is_err());
        files.begin_truncation(7);
        assert!(!files.begin_cache_update(7, &during));
        assert_eq!([receiver.try_recv(), receiver.try_recv()], [Ok(1), Ok(2)]);
        assert!(files.end_truncation(7), "the skipped update must be reported");
        assert!(files.begin_cache_update(7, &after));
        files.end_cache_update(7, &before);
        assert!(receiver.try_recv().is_err(), "a completion runs only once");
        files.end_cache_update(7, &after);
        assert_eq!(receiver.try_recv(), Ok(3));
        assert!(files.inodes().is_empty());
    }
}
