//! Admits write requests, and tracks the pages of replicated files that they have dirtied.
//!
//! A request holds a [`WritePermit`] until it completes. None is issued while the gate is frozen, or for a
//! replicated file on which the cluster has not recorded this node's write intent, or whose cut has frozen
//! this node.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::{Condvar, Mutex};
use roaring::RoaringBitmap;
use rustc_hash::FxHashMap;
use scios::limits::PAGE_BYTES;
use scios::timer::Task;

use crate::pager::error::PagerError;
use crate::pager::file::File;

/// Continues a request that had to wait. Runs with no lock held.
type Resume = Box<dyn FnOnce(Result<WritePermit, PagerError>) + Send>;

pub struct WriteGate {
    frozen: AtomicBool,
    permits: AtomicUsize,
    state: Mutex<State>,
    intent_wanted: Condvar,
    flush_ended: Condvar,
    flush_task: Task,
}

#[derive(Default)]
struct State {
    /// The files that have or need a write intent.
    files: FxHashMap<u64, FileWrites>,
    /// Each request belongs to a blocked thread, which bounds the list.
    parked: Vec<ParkedWrite>,
    /// The files whose intent has not been requested from the cluster yet.
    wanted: Vec<u64>,
    /// The pages that are dirty or being flushed. A page that is both counts twice.
    unflushed_pages: u64,
    has_ended: bool,
}

/// A file with a write intent. It may have no dirty pages, in which case a flush ends the intent.
#[derive(Clone, Copy, Debug)]
pub struct DirtyFile {
    pub inode: u64,
    pub pages: u64,
}

struct ParkedWrite {
    file: Arc<File>,
    resume: Resume,
}

#[derive(Default)]
struct FileWrites {
    intent: Intent,
    permits: usize,
    /// The pages that got write access since the last flush began.
    dirty: RoaringBitmap,
    flushing: Option<RoaringBitmap>,
    /// The pages that were flushed without ending the intent. No cut of the file has listed them yet.
    uncut: RoaringBitmap,
    cut: Option<JoinedCut>,
}

/// This node's part in a cut of one file.
struct JoinedCut {
    /// The log index of the coordinator's claim.
    since: u64,
    is_frozen: bool,
    /// The pages that the coordinator has been told about.
    taken: RoaringBitmap,
}

/// The result of [`WriteGate::take_for_cut`].
#[derive(Debug, PartialEq, Eq)]
pub struct CutPages {
    pub pages: Vec<u32>,
    /// The first page that did not fit.
    pub next: Option<u32>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Intent {
    #[default]
    None,
    Requested,
    /// Committed at this log index.
    Held(u64),
}

pub(crate) struct WritePermit {
    gate: Arc<WriteGate>,
    /// The file, if it is replicated.
    inode: Option<u64>,
}

impl Default for WriteGate {
    fn default() -> Self {
        Self {
            frozen: AtomicBool::new(false),
            permits: AtomicUsize::new(0),
            state: Mutex::default(),
            intent_wanted: Condvar::new(),
            flush_ended: Condvar::new(),
            flush_task: Task::default(),
        }
    }
}

/// Admission.
impl WriteGate {
    /// Issues a permit if the request need not wait. May be called under a shard lock.
    pub(crate) fn try_admit(self: &Arc<Self>, file: &File) -> Option<WritePermit> {
        let mut permit = self.try_admit_unreplicated()?;
        if file.is_replicated() {
            if !self.state.lock().try_count_permit(file.inode()) {
                return None;
            }
            permit.inode = Some(file.inode());
        }
        Some(permit)
    }

    fn try_admit_unreplicated(self: &Arc<Self>) -> Option<WritePermit> {
        // Count first, so that either this thread sees the freeze or the freezing thread sees the permit.
        self.permits.fetch_add(1, Ordering::SeqCst);
        let permit = WritePermit { gate: Arc::clone(self), inode: None };
        if self.frozen.load(Ordering::SeqCst) { None } else { Some(permit) }
    }

    /// Calls `resume` once the request may proceed, or never will. The caller must hold no lock.
    pub(crate) fn admit(
        self: &Arc<Self>,
        file: &Arc<File>,
        resume: impl FnOnce(Result<WritePermit, PagerError>) + Send + 'static,
    ) {
        match self.try_admit(file) {
            Some(permit) => resume(Ok(permit)),
            None => self.park(ParkedWrite { file: Arc::clone(file), resume: Box::new(resume) }),
        }
    }

    /// Tries a request again under the lock, so that no wakeup is missed, and parks it if it must wait.
    fn park(self: &Arc<Self>, request: ParkedWrite) {
        let inode = request.file.inode();
        let mut state = self.state.lock();
        let result = match self.try_admit_unreplicated() {
            _ if state.has_ended => Err(PagerError::MembershipEnded),
            Some(permit) if !request.file.is_replicated() => Ok(permit),
            Some(mut permit) if state.try_count_permit(inode) => {
                permit.inode = Some(inode);
                Ok(permit)
            }
            _ => {
                // The commit of the cut would end an intent that began now, without this node noticing.
                let is_frozen = state.files.get(&inode).is_some_and(FileWrites::is_frozen);
                if request.file.is_replicated() && !is_frozen {
                    self.request_intent(&mut state, inode);
                }
                state.parked.push(request);
                return;
            }
        };
        drop(state);
        (request.resume)(result);
    }

    /// Resumes the held requests that can proceed on this thread, which must hold no lock.
    pub fn retry_parked(self: &Arc<Self>) {
        let parked = std::mem::take(&mut self.state.lock().parked);
        for request in parked {
            self.park(request);
        }
    }

    /// Holds back new write requests until [`Self::thaw`].
    pub fn freeze(&self) {
        self.frozen.store(true, Ordering::SeqCst);
    }

    /// Returns whether all admitted requests have completed.
    pub fn is_drained(&self) -> bool {
        self.permits.load(Ordering::SeqCst) == 0
    }

    /// Resumes the held requests on this thread, which must hold no lock.
    pub fn thaw(self: &Arc<Self>) {
        self.frozen.store(false, Ordering::SeqCst);
        self.retry_parked();
    }

    /// Fails the held requests and wakes all waiting threads. The caller must hold no lock.
    pub(crate) fn end(self: &Arc<Self>) {
        self.state.lock().has_ended = true;
        self.intent_wanted.notify_all();
        self.flush_task.stop();
        self.retry_parked();
    }
}

/// Write intents.
impl WriteGate {
    fn request_intent(&self, state: &mut State, inode: u64) {
        let intent = &mut state.files.entry(inode).or_default().intent;
        if *intent == Intent::None {
            *intent = Intent::Requested;
            state.wanted.push(inode);
            self.intent_wanted.notify_one();
        }
    }

    /// Blocks until some files need an intent, and returns up to `max`. Returns `None` after the membership.
    pub fn wait_for_intent_requests(&self, max: usize) -> Option<Vec<u64>> {
        let mut state = self.state.lock();
        self.intent_wanted.wait_while(&mut state, |state| state.wanted.is_empty() && !state.has_ended);
        if state.has_ended {
            return None;
        }
        let count = state.wanted.len().min(max);
        Some(state.wanted.drain(..count).collect())
    }

    /// Records the log index at which intents were committed, or that this failed, and resumes the requests.
    pub fn on_intents(self: &Arc<Self>, inodes: &[u64], index: Option<u64>) {
        let mut state = self.state.lock();
        for inode in inodes {
            state.files.entry(*inode).or_default().intent = index.map_or(Intent::None, Intent::Held);
        }
        let mut failed = Vec::new();
        if index.is_none() {
            failed.extend(state.parked.extract_if(.., |request| inodes.contains(&request.file.inode())));
        }
        drop(state);
        for request in failed {
            (request.resume)(Err(PagerError::MembershipEnded));
        }
        self.retry_parked();
    }
}

/// Dirty pages.
impl WriteGate {
    /// Records write access to a page of a replicated file, under the page's shard lock.
    pub(crate) fn mark_dirty(&self, inode: u64, page: u32, available_bytes: u64) {
        let mut state = self.state.lock();
        // The request may have been admitted before the file became replicated.
        self.request_intent(&mut state, inode);
        if state.files.entry(inode).or_default().dirty.insert(page) {
            state.unflushed_pages += 1;
        }
        // Dirty pages cannot be evicted.
        if state.unflushed_pages * PAGE_BYTES as u64 > available_bytes {
            self.request_flush();
        }
    }

    /// Returns whether a page is dirty or being flushed.
    pub(crate) fn is_unflushed(&self, inode: u64, page: u32) -> bool {
        self.state.lock().files.get(&inode).is_some_and(|file| {
            file.dirty.contains(page) || file.flushing.as_ref().is_some_and(|pages| pages.contains(page))
        })
    }

    /// Starts the next background flush early.
    pub(crate) fn request_flush(&self) {
        self.flush_task.request();
    }

    /// Returns the task of the background flush, which the replication service starts.
    pub fn flush_task(&self) -> &Task {
        &self.flush_task
    }

    /// Returns whether a file has writes that a failure of this node would roll back.
    pub fn needs_flush(&self, inode: u64) -> bool {
        self.state.lock().files.get(&inode).is_some_and(|file| {
            let is_flushing = file.flushing.as_ref().is_some_and(|pages| !pages.is_empty());
            let is_in_cut = file.cut.as_ref().is_some_and(|cut| !cut.taken.is_empty());
            !file.dirty.is_empty() || is_flushing || !file.uncut.is_empty() || is_in_cut
        })
    }

    /// Returns the files that need a flush.
    pub fn dirty_files(&self) -> Vec<DirtyFile> {
        let state = self.state.lock();
        state.files.iter().map(|(&inode, file)| DirtyFile { inode, pages: file.dirty.len() }).collect()
    }

    /// Takes a file's dirty pages for a flush. If another flush is running, waits for it or returns `None`.
    pub fn begin_flush(&self, inode: u64, wait: bool) -> Option<RoaringBitmap> {
        let mut state = self.state.lock();
        let is_flushing =
            |state: &mut State| state.files.get(&inode).is_some_and(|file| file.flushing.is_some());
        if !wait && is_flushing(&mut state) {
            return None;
        }
        self.flush_ended.wait_while(&mut state, is_flushing);
        let file = state.files.entry(inode).or_default();
        Some(file.flushing.insert(std::mem::take(&mut file.dirty)).clone())
    }

    /// Ends a flush. After a failure, its pages are dirty again.
    ///
    /// If the file is now clean, this gives up its intent, and returns the log index of the intent that the
    /// caller must remove from the namespace. An earlier flush may have failed to remove one, so the caller
    /// passes what the namespace had before this call as `recorded`.
    pub fn end_flush(&self, inode: u64, succeeded: bool, recorded: Option<u64>) -> Option<u64> {
        let mut state = self.state.lock();
        self.flush_ended.notify_all();
        let file = state.end_flush(inode, succeeded)?;
        file.uncut.clear();
        if !file.is_clean() {
            return None;
        }
        match state.files.remove(&inode)?.intent {
            Intent::Held(since) => Some(since),
            _ => recorded,
        }
    }

    /// Works like `end_flush`, but leaves the intent to a later flush or cut. `flushed` has the pages that a
    /// cut must list, or is `None` after a failure.
    pub fn end_flush_keeping_intent(&self, inode: u64, flushed: Option<&RoaringBitmap>) {
        let mut state = self.state.lock();
        self.flush_ended.notify_all();
        if let Some(file) = state.end_flush(inode, flushed.is_some())
            && let Some(flushed) = flushed
        {
            file.uncut |= flushed;
        }
        state.remove_if_unused(inode);
    }
}

/// Cuts of single files. `replication/CUTS.md` describes the protocol.
impl WriteGate {
    /// Takes part in the cut that began at log index `since`, after leaving any earlier one. With `freeze`,
    /// holds back the file's write requests until the cut is left.
    pub fn join_cut(&self, inode: u64, since: u64, freeze: bool) {
        let mut state = self.state.lock();
        let joined = &mut state.files.entry(inode).or_default().cut;
        let cut = joined.get_or_insert(JoinedCut { since, is_frozen: false, taken: RoaringBitmap::new() });
        cut.is_frozen |= freeze;
    }

    /// Returns the log index at which the joined cut of a file began.
    pub fn joined_cut(&self, inode: u64) -> Option<u64> {
        Some(self.state.lock().files.get(&inode)?.cut.as_ref()?.since)
    }

    /// Returns whether a write to a file, or the commit of its intent, is in progress.
    pub fn is_writing(&self, inode: u64) -> bool {
        self.state
            .lock()
            .files
            .get(&inode)
            .is_some_and(|file| file.permits > 0 || file.intent == Intent::Requested)
    }

    /// Hands up to `pages_max` flushed pages, from page `from` on, to a cut. Returns `None` if it has been
    /// left.
    pub fn take_for_cut(&self, inode: u64, since: u64, from: u32, pages_max: usize) -> Option<CutPages> {
        let mut state = self.state.lock();
        let file = state.files.get_mut(&inode)?;
        let cut = file.cut.as_mut().filter(|cut| cut.since == since)?;
        let mut uncut = file.uncut.range(from..);
        let pages: RoaringBitmap = uncut.by_ref().take(pages_max).collect();
        let next = uncut.next();
        file.uncut -= &pages;
        cut.taken |= &pages;
        Some(CutPages { pages: pages.iter().collect(), next })
    }

    /// Leaves a cut that has ended. The caller must then retry the parked requests.
    ///
    /// `has_intent` tells whether the namespace still has this node's intent. The commit of a cut ends it.
    pub fn leave_cut(&self, inode: u64, has_intent: bool) {
        let mut state = self.state.lock();
        let Some(file) = state.files.get_mut(&inode) else { return };
        let Some(cut) = file.cut.take() else { return };
        if has_intent || !cut.is_frozen {
            file.uncut |= cut.taken;
        } else if file.intent != Intent::Requested {
            file.intent = Intent::None;
        }
        if !file.dirty.is_empty() || !file.uncut.is_empty() {
            self.request_intent(&mut state, inode);
        }
        state.remove_if_unused(inode);
    }
}

impl State {
    /// Counts a permit for a replicated file. Returns false if this node holds no intent for it or is frozen.
    fn try_count_permit(&mut self, inode: u64) -> bool {
        let Some(file) = self.files.get_mut(&inode) else { return false };
        let may_write = matches!(file.intent, Intent::Held(_)) && !file.is_frozen();
        if may_write {
            file.permits += 1;
        }
        may_write
    }

    /// Ends a flush, and returns the file's state.
    fn end_flush(&mut self, inode: u64, succeeded: bool) -> Option<&mut FileWrites> {
        let file = self.files.get_mut(&inode)?;
        let flushed = file.flushing.take().unwrap_or_default();
        self.unflushed_pages -= flushed.len() + file.dirty.len();
        if !succeeded {
            file.dirty |= flushed;
        }
        self.unflushed_pages += file.dirty.len();
        Some(file)
    }

    fn remove_if_unused(&mut self, inode: u64) {
        if self.files.get(&inode).is_some_and(|file| file.is_clean() && file.intent == Intent::None) {
            self.files.remove(&inode);
        }
    }
}

impl FileWrites {
    fn is_frozen(&self) -> bool {
        self.cut.as_ref().is_some_and(|cut| cut.is_frozen)
    }

    /// Returns whether nothing needs the file's intent.
    fn is_clean(&self) -> bool {
        self.dirty.is_empty()
            && self.uncut.is_empty()
            && self.permits == 0
            && self.intent != Intent::Requested
            && self.flushing.is_none()
            && self.cut.is_none()
    }
}

impl WritePermit {
    /// Lets the file's intent end. The permit still keeps the gate from draining.
    pub(crate) fn without_file(mut self) -> Self {
        self.release_file();
        self
    }

    fn release_file(&mut self) {
        if let Some(inode) = self.inode.take()
            && let Some(file) = self.gate.state.lock().files.get_mut(&inode)
        {
            file.permits -= 1;
        }
    }
}

impl Drop for WritePermit {
    fn drop(&mut self) {
        self.release_file();
        self.gate.permits.fetch_sub(1, Ordering::SeqCst);
    }
}

impl fmt::Debug for WriteGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriteGate").field("permits", &self.permits).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::{Receiver, unbounded};

    use super::*;
    use crate::pager::file::FileTable;

    const ROOM: u64 = u64::MAX;

    fn replicated_file() -> Arc<File> {
        let file = FileTable::new(&scios::memory::Memory::new(1 << 20).unwrap()).get_or_create(7).unwrap();
        file.consistency().set_replicated(1, true);
        file
    }

    fn request(gate: &Arc<WriteGate>, file: &Arc<File>) -> Receiver<Result<WritePermit, PagerError>> {
        let (sender, receiver) = unbounded();
        gate.admit(file, move |permit| drop(sender.send(permit)));
        receiver
    }

    #[test]
    fn intent_covers_every_admitted_request_and_dirty_page() {
        let gate = Arc::<WriteGate>::default();
        let file = replicated_file();
        let admitted = request(&gate, &file);
        assert!(admitted.is_empty());
        assert_eq!(gate.wait_for_intent_requests(8), Some(vec![7]));
        gate.on_intents(&[7], Some(5));
        let flush =
            |succeeded| (gate.begin_flush(7, true).unwrap().len(), gate.end_flush(7, succeeded, None));
        assert_eq!(flush(true), (0, None), "the request has not completed");
        gate.mark_dirty(7, 3, ROOM);
        drop(admitted.recv());
        assert_eq!([flush(false), flush(true)], [(1, None), (1, Some(5))]);
        assert!(gate.try_admit(&file).is_none() && gate.dirty_files().is_empty());
    }

    #[test]
    fn cut_holds_back_writes_and_lists_its_pages_again_unless_it_ends_the_intent() {
        let gate = Arc::<WriteGate>::default();
        let file = replicated_file();
        gate.on_intents(&[7], Some(5));
        let taken = |pages: &[u32], next| Some(CutPages { pages: pages.to_vec(), next });
        let earlier = request(&gate, &file);
        gate.join_cut(7, 10, true);
        assert!(gate.is_writing(7) && gate.try_admit(&file).is_none());
        for page in [3, 4] {
            gate.mark_dirty(7, page, ROOM);
        }
        drop(earlier.recv());
        gate.end_flush_keeping_intent(7, gate.begin_flush(7, true).as_ref());
        assert!(!gate.is_writing(7) && !gate.is_unflushed(7, 3), "the pages can be evicted");
        assert_eq!(gate.take_for_cut(7, 10, 0, 1), taken(&[3], Some(4)));
        gate.leave_cut(7, true);
        assert_eq!(gate.take_for_cut(7, 10, 0, 8), None);

        gate.join_cut(7, 20, true);
        let later = request(&gate, &file);
        assert_eq!(gate.take_for_cut(7, 20, 0, 8), taken(&[3, 4], None));
        gate.leave_cut(7, false);
        assert!(gate.dirty_files().is_empty());
        gate.retry_parked();
        assert!(later.is_empty(), "the request needs a new intent");
        assert_eq!(gate.wait_for_intent_requests(8), Some(vec![7]));
    }

    #[test]
    fn frozen_gate_holds_requests_until_it_thaws_or_ends() {
        let gate = Arc::<WriteGate>::default();
        let file = replicated_file();
        file.consistency().set_replicated(2, false);
        let earlier = request(&gate, &file);
        gate.freeze();
        let later = request(&gate, &file);
        assert!(!gate.is_drained() && later.is_empty());
        drop(earlier.recv());
        assert!(gate.is_drained());
        gate.thaw();
        assert!(later.try_recv().unwrap().is_ok());
        gate.freeze();
        let last = request(&gate, &file);
        gate.end();
        assert_eq!(last.try_recv().unwrap().err(), Some(PagerError::MembershipEnded));
    }
}
