//! Admits write requests, and makes threads wait for changes of the [`WriteLedger`].
//!
//! A request holds a [`WritePermit`] until it completes. None is issued while the gate is frozen, or for a
//! replicated file on which the cluster has not recorded this node's write intent, or whose cut has frozen
//! this node.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use roaring::RoaringBitmap;
use scios::limits::PAGE_BYTES;
use scios::sync::{Condvar, Mutex};
use scios::timer::Task;

use super::write_ledger::{DirtyFile, WriteLedger};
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
    ledger: WriteLedger,
    /// Each request belongs to a blocked thread, which bounds the list.
    parked: Vec<ParkedWrite>,
    has_ended: bool,
}

struct ParkedWrite {
    file: Arc<File>,
    resume: Resume,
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
            if !self.state.lock().ledger.try_count_permit(file.inode()) {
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
            Some(mut permit) if state.ledger.try_count_permit(inode) => {
                permit.inode = Some(inode);
                Ok(permit)
            }
            _ => {
                if request.file.is_replicated() {
                    state.ledger.on_write_held(inode);
                    self.notify_intent_requests(&state);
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
    /// Accesses the ledger, and passes on the requests for intents that result.
    pub fn with_ledger<T>(&self, access: impl FnOnce(&mut WriteLedger) -> T) -> T {
        let mut state = self.state.lock();
        let result = access(&mut state.ledger);
        self.notify_intent_requests(&state);
        result
    }

    fn notify_intent_requests(&self, state: &State) {
        if state.ledger.has_intent_requests() {
            self.intent_wanted.notify_one();
        }
    }

    /// Blocks until some files need an intent, and returns up to `max`. Returns `None` after the membership.
    pub fn wait_for_intent_requests(&self, max: usize) -> Option<Vec<u64>> {
        let mut state = self.state.lock();
        self.intent_wanted
            .wait_while(&mut state, |state| !state.ledger.has_intent_requests() && !state.has_ended);
        if state.has_ended {
            return None;
        }
        Some(state.ledger.take_intent_requests(max))
    }

    /// Records the log index at which intents were committed, or that this failed, and resumes the requests.
    pub fn on_intents(self: &Arc<Self>, inodes: &[u64], index: Option<u64>) {
        let mut state = self.state.lock();
        state.ledger.on_intents(inodes, index);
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
        let unflushed_pages = self.with_ledger(|ledger| {
            ledger.mark_dirty(inode, page);
            ledger.unflushed_pages()
        });
        // Dirty pages cannot be evicted.
        if unflushed_pages * PAGE_BYTES as u64 > available_bytes {
            self.request_flush();
        }
    }

    /// Returns whether a page is dirty or being flushed.
    pub(crate) fn is_unflushed(&self, inode: u64, page: u32) -> bool {
        self.state.lock().ledger.is_unflushed(inode, page)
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
        self.state.lock().ledger.needs_flush(inode)
    }

    /// Returns the files that need a flush.
    pub fn dirty_files(&self) -> Vec<DirtyFile> {
        self.state.lock().ledger.dirty_files()
    }

    /// Takes a file's dirty pages for a flush. If another flush is running, waits for it or returns `None`.
    pub fn begin_flush(&self, inode: u64, wait: bool) -> Option<RoaringBitmap> {
        let mut state = self.state.lock();
        if wait {
            self.flush_ended.wait_while(&mut state, |state| state.ledger.is_flushing(inode));
        }
        state.ledger.begin_flush(inode)
    }

    /// See [`WriteLedger::end_flush`].
    pub fn end_flush(&self, inode: u64, succeeded: bool, recorded: Option<u64>) -> Option<u64> {
        let ended_intent = self.state.lock().ledger.end_flush(inode, succeeded, recorded);
        self.flush_ended.notify_all();
        ended_intent
    }

    /// See [`WriteLedger::end_flush_keeping_intent`].
    pub fn end_flush_keeping_intent(&self, inode: u64, flushed: Option<&RoaringBitmap>) {
        self.state.lock().ledger.end_flush_keeping_intent(inode, flushed);
        self.flush_ended.notify_all();
    }
}

impl WritePermit {
    /// Lets the file's intent end. The permit still keeps the gate from draining.
    pub(crate) fn without_file(mut self) -> Self {
        self.release_file();
        self
    }

    fn release_file(&mut self) {
        if let Some(inode) = self.inode.take() {
            self.gate.state.lock().ledger.release_permit(inode);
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
    use crate::pager::CutPages;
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
        gate.with_ledger(|ledger| ledger.join_cut(7, 10, true));
        assert!(gate.with_ledger(|ledger| ledger.is_writing(7)) && gate.try_admit(&file).is_none());
        for page in [3, 4] {
            gate.mark_dirty(7, page, ROOM);
        }
        drop(earlier.recv());
        gate.end_flush_keeping_intent(7, gate.begin_flush(7, true).as_ref());
        assert!(
            !gate.with_ledger(|ledger| ledger.is_writing(7)) && !gate.is_unflushed(7, 3),
            "the pages can be evicted"
        );
        assert_eq!(gate.with_ledger(|ledger| ledger.take_for_cut(7, 10, 0, 1)), taken(&[3], Some(4)));
        gate.with_ledger(|ledger| ledger.leave_cut(7, true));
        assert_eq!(gate.with_ledger(|ledger| ledger.take_for_cut(7, 10, 0, 8)), None);

        gate.with_ledger(|ledger| ledger.join_cut(7, 20, true));
        let later = request(&gate, &file);
        assert_eq!(gate.with_ledger(|ledger| ledger.take_for_cut(7, 20, 0, 8)), taken(&[3, 4], None));
        gate.with_ledger(|ledger| ledger.leave_cut(7, false));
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
