//! An attached process: its userfaultfd and the daemon's view of its mappings.
//!
//! One lock covers both reading and applying events, and every change to the process's page tables. The
//! kernel rejects such changes with EAGAIN while an event is unread. Together these ensure that the daemon
//! never acts on a stale mapping.

mod fault_around;
mod peer;
mod pidfd;
mod presence;
mod ranges;
mod table;

use std::collections::BTreeMap;
use std::fmt;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use rustix::io::Errno;
use scifs_abi as abi;
use scios::limits::PAGE_BYTES;

use super::limits::{POISONED_MAX, RANGES_MAX, STALL_RESET_TIME};
use super::uffd::proc_maps::{self, Mapping};
use super::uffd::{Event, PageFault, Span, Userfault, sigbus};
use crate::failpoint::{self, Step};
use crate::pager::{FencingToken, File, ReceivedPage};
use crate::vm::host::OpenGuard;
use fault_around::FaultAround;
pub(super) use peer::Peer;
pub(super) use pidfd::Pidfd;
pub(crate) use pidfd::{Ancestry, process_of};
use presence::Presence;
pub(super) use ranges::FilePage;
use ranges::Ranges;
pub(super) use table::ProcessTable;

const PAGE: u64 = PAGE_BYTES as u64;

const _: () = assert!(abi::MEMFD_START == scios::limits::MEMFD_START);

/// A file that a process may map. Holding this keeps an unlinked file alive.
#[derive(Clone, Debug)]
pub(crate) struct SharedFile {
    pub(super) file: Arc<File>,
    pub(super) _open: OpenGuard,
    /// That of the descriptor through which the file was mapped.
    pub(super) token: FencingToken,
}

#[derive(Clone, Debug)]
struct FileEntry {
    shared: SharedFile,
    /// SEGMENT requests not yet followed by a MAP request.
    pending_maps: u32,
    has_stored: bool,
}

impl FileEntry {
    fn backs(&self, mapping: &Mapping) -> bool {
        self.shared.file.memory().file().is_some_and(|file| proc_maps::is_backed_by(mapping, file))
    }
}

#[derive(Default)]
struct State {
    ranges: Ranges,
    presence: Presence,
    files: FxHashMap<u64, FileEntry>,
    fault_around: FaultAround,
    /// Poisoned pages by address. The value is true if the page was beyond the end of the file.
    poisoned: BTreeMap<u64, bool>,
}

pub(crate) struct Process {
    /// Assigned by the process table; not a PID.
    pub(super) id: u64,
    /// A forked child has the user of the ancestor that attached.
    pub(super) peer: Peer,
    /// Set if the process prepares its forks with FORK requests.
    pub(super) fork_key: OnceLock<abi::ForkKey>,
    uffd: Userfault,
    pidfd: OnceLock<Pidfd>,
    state: Mutex<State>,
    gone: AtomicBool,
    /// A thread is checking whether the process has exited, or is about to.
    pub(super) is_probed: AtomicBool,
    /// The process has a page that cannot be revoked, and is being killed.
    pub(super) is_condemned: AtomicBool,
    /// When its faults began to fail, in milliseconds since `created`; 0 if the last one succeeded.
    stalled_since_ms: AtomicU64,
    /// When a fault last failed.
    last_stall_ms: AtomicU64,
    created: Instant,
}

/// The result of an attempt to map or poison a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MapOutcome {
    Done,
    /// The memfd has a hole at this page, or its contents could not be stored.
    NoFrame,
    /// A pending event must be read first.
    Again,
    /// The page is write-protected, and removing the protection could block.
    WriteProtected,
    /// The address was unmapped or now maps a different page.
    Moved,
    Exited,
}

/// What a process maps at an address.
pub(crate) struct MappedPage {
    pub(super) location: FilePage,
    pub(super) shared: SharedFile,
    /// How many pages to map, starting with this one.
    pub(super) pages_max: u32,
    /// The process has had a write fault on this file.
    pub(super) has_stored: bool,
}

/// How to map a page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MapOptions {
    pub(super) writable: bool,
    /// Avoids UFFDIO_WRITEPROTECT, which waits for the process's mmap lock.
    pub(super) nonblocking: bool,
}

/// A file that has become longer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Growth {
    pub(super) inode: u64,
    /// The new length.
    pub(super) pages: u32,
}

/// The events from one call to [`Process::read`] that the caller must act on.
#[derive(Default)]
pub(crate) struct EventBatch {
    pub(super) faults: Vec<PageFault>,
    pub(super) children: Vec<Arc<Process>>,
    /// Inodes that the process no longer maps.
    pub(super) unmapped: Vec<u64>,
}

impl Process {
    pub(super) fn new(id: u64, uffd: Userfault, peer: Peer) -> Arc<Self> {
        let process = Self::with_state(id, uffd, peer, State::default());
        // If the process is still alive, its PID cannot have been reused before the lookup.
        if let Some(pidfd) = Pidfd::for_thread(process.peer.pid)
            && process.is_alive()
        {
            process.pidfd.get_or_init(|| pidfd);
        }
        process
    }

    fn with_state(id: u64, uffd: Userfault, peer: Peer, state: State) -> Arc<Self> {
        Arc::new(Self {
            id,
            peer,
            fork_key: OnceLock::new(),
            uffd,
            pidfd: OnceLock::new(),
            state: Mutex::new(state),
            gone: AtomicBool::new(false),
            is_condemned: AtomicBool::new(false),
            is_probed: AtomicBool::new(false),
            stalled_since_ms: AtomicU64::new(0),
            last_stall_ms: AtomicU64::new(0),
            created: Instant::now(),
        })
    }

    /// Serves [`abi::CountArrivals`].
    pub(super) fn count_arrivals(&self) -> Result<OwnedFd, Errno> {
        self.uffd.count_arrivals()
    }

    /// Returns whether its address space still exists. Waits for its mmap lock.
    pub(super) fn is_alive(&self) -> bool {
        self.uffd.is_alive()
    }

    /// Marks the process as exited and clears its state. Returns the inodes it had attached.
    pub(super) fn detach(&self) -> Vec<u64> {
        self.gone.store(true, Ordering::Release);
        let state = std::mem::take(&mut *self.state.lock());
        state.files.keys().copied().collect()
    }

    /// Reads and applies pending events. `next_id` allocates IDs for forked children. `on_batch` runs under
    /// the process lock, so children are registered before the parent's page tables can change again.
    pub(super) fn read(
        &self,
        next_id: impl Fn() -> u64,
        on_batch: impl FnOnce(EventBatch),
    ) -> Result<(), Errno> {
        let mut state = self.state.lock();
        let mut batch = EventBatch::default();
        let mut events = Vec::new();
        let mut result = Ok(true);
        while result == Ok(true) {
            result = self.uffd.read(&mut events);
            for event in events.drain(..) {
                self.apply(&mut state, event, &next_id, &mut batch);
            }
        }
        on_batch(batch);
        result.map(drop)
    }

    fn apply(&self, state: &mut State, event: Event, next_id: &impl Fn() -> u64, batch: &mut EventBatch) {
        match event {
            Event::Fault(fault) => {
                let fault = PageFault { thread: self.peer.translate(fault.thread), ..fault };
                if self.pidfd.get().is_none() && fault.thread > 0 {
                    self.identify(state, &fault);
                }
                batch.faults.push(fault);
            }
            Event::Fork(uffd) => {
                let child = State {
                    ranges: state.ranges.clone(),
                    presence: state.presence.clone(),
                    files: state.mapped_files(),
                    fault_around: FaultAround::default(),
                    poisoned: state.poisoned.clone(),
                };
                batch.children.push(Self::with_state(next_id(), uffd, self.peer.child(), child));
            }
            Event::Remap { from, to, bytes } => {
                state.check_placement(from, to);
                let gone = state.ranges.relocate(from, to, bytes);
                let moved = state.take_poisoned(from, from.saturating_add(bytes));
                state.poisoned.extend(moved.into_iter().map(|(at, beyond_eof)| (at - from + to, beyond_eof)));
                state.release_files(&gone, batch);
            }
            Event::Unmap { start, end } => {
                let gone = state.ranges.remove(start, end);
                state.take_poisoned(start, end);
                state.release_files(&gone, batch);
            }
        }
    }

    /// Opens a child's pidfd using the TID of a fault, whose thread is blocked meanwhile. The TID may belong
    /// to another PID namespace, so it is trusted only if that process maps the file at the fault address.
    fn identify(&self, state: &State, fault: &PageFault) {
        let Some(location) = state.ranges.find(fault.address) else { return };
        let Some(entry) = state.files.get(&location.inode) else { return };
        let Some(pidfd) = Pidfd::for_thread(fault.thread) else { return };
        let mapping = proc_maps::find(fault.thread, fault.address);
        if mapping.is_some_and(|found| entry.backs(&found)) {
            self.pidfd.get_or_init(|| pidfd);
        }
    }

    /// Sends SIGKILL. Returns false if the PID is unknown or the signal failed.
    pub(super) fn kill(&self) -> bool {
        !failpoint::fails(Step::Kill) && self.pidfd.get().is_some_and(|pidfd| pidfd.kill().is_ok())
    }

    /// Permits one more mapping of a file. Pending mappings are counted because the process may unmap the
    /// last existing one first. `link` runs under the process lock, so it cannot race with the unlinking that
    /// follows an unmap event.
    ///
    /// All mappings of a file share one fencing token. A process that still has a fenced one gets ESTALE, and
    /// falls back to the FUSE path.
    pub(super) fn expect_mapping(
        &self,
        shared: SharedFile,
        link: impl FnOnce(&File) -> Result<(), Errno>,
    ) -> Result<(), Errno> {
        let mut state = self.state.lock();
        // Files added after `detach` would never be released.
        if self.gone.load(Ordering::Acquire) {
            return Err(Errno::SRCH);
        }
        let existing = state.files.get(&shared.file.inode());
        if existing.is_some_and(|entry| entry.shared.token.fences != shared.token.fences) {
            return Err(Errno::STALE);
        }
        link(&shared.file)?;
        let entry = state.files.entry(shared.file.inode()).or_insert(FileEntry {
            shared,
            pending_maps: 0,
            has_stored: false,
        });
        entry.pending_maps = entry.pending_maps.saturating_add(1);
        Ok(())
    }

    /// Registers a range that the process has mapped but not touched. Fails with EAGAIN if an event is
    /// pending.
    pub(super) fn map(&self, span: Span, inode: u64, first_page: u32) -> Result<(), Errno> {
        self.uffd.register(span)?;
        let mut state = self.state.lock();
        if state.ranges.count() >= RANGES_MAX {
            return Err(Errno::NOMEM);
        }
        let entry = state.files.get_mut(&inode).ok_or(Errno::BADF)?;
        // An unread unmap event for an earlier mapping at this address would remove the new range.
        if self.uffd.has_pending_events() {
            return Err(Errno::AGAIN);
        }
        entry.pending_maps = entry.pending_maps.saturating_sub(1);
        state.ranges.insert(span.start, span.bytes, inode, first_page);
        state.check_placement(span.start, span.start);
        Ok(())
    }

    pub(super) fn find(&self, address: u64) -> Option<MappedPage> {
        let state = self.state.lock();
        let location = state.ranges.find(address)?;
        let entry = state.files.get(&location.inode)?;
        Some(MappedPage { location, shared: entry.shared.clone(), pages_max: 1, has_stored: false })
    }

    /// Resolves a fault address like `find`, and asks for more pages if the access is sequential.
    pub(super) fn record_fault(&self, fault: &PageFault) -> Option<MappedPage> {
        let mut state = self.state.lock();
        let location = state.ranges.find(fault.address)?;
        let pages_max = state.fault_around.touch(location.inode, location.page).min(location.pages);
        let entry = state.files.get_mut(&location.inode)?;
        entry.has_stored |= fault.write;
        Some(MappedPage { location, shared: entry.shared.clone(), pages_max, has_stored: entry.has_stored })
    }

    /// Looks up an unreported mapping, which mremap creates by growing or duplicating a range. Fails with
    /// EAGAIN if an event is pending.
    pub(super) fn discover_mapping(&self, fault: &PageFault) -> Result<bool, Errno> {
        let mut state = self.state.lock();
        // The first thread may have exited, and either TID may belong to another PID namespace.
        let threads = [self.peer.pid, fault.thread];
        let found = threads.into_iter().filter(|thread| *thread > 0);
        let found = found.filter_map(|thread| proc_maps::find(thread, fault.address)).next();
        if self.uffd.has_pending_events() {
            return Err(Errno::AGAIN);
        }
        let Some(found) = found else { return Ok(state.ranges.extend(fault.address)) };
        let Some(inode) =
            state.files.values().find(|entry| entry.backs(&found)).map(|entry| entry.shared.file.inode())
        else {
            return Ok(false);
        };
        // Fill only the gap: the known ranges around it are already correct.
        let Ok(first) = u32::try_from(found.offset / PAGE) else { return Ok(false) };
        let unknown = state.ranges.gap(fault.address);
        let start = found.start.max(unknown.start);
        let end = found.end.min(unknown.end);
        let skipped = ((start - found.start) / PAGE) as u32;
        state.ranges.insert(start, end.saturating_sub(start), inode, first.saturating_add(skipped));
        state.check_placement(start, start);
        Ok(state.ranges.find(fault.address).is_some())
    }

    /// Maps the neighbours of a faulting page, given as the number of pages before it and from it on. A page
    /// that this misses only costs another fault, so errors are ignored.
    pub(super) fn install_around(
        &self,
        location: FilePage,
        fault: &PageFault,
        before: u32,
        pages: u32,
        MapOptions { writable, nonblocking }: MapOptions,
    ) {
        let mut state = self.state.lock();
        let FilePage { inode, page, .. } = location;
        let Some(at) = state.ranges.find(fault.address).filter(|at| at.inode == inode && at.page == page)
        else {
            return;
        };
        // The range may have shrunk since the fault.
        let before = before.min(at.pages_before);
        let pages = pages.min(at.pages);
        let neighbours = (page - before..page).chain((1..pages).map(|n| page + n));
        struct Neighbour {
            page: u32,
            is_present: bool,
        }
        let neighbours: Vec<_> =
            neighbours.map(|page| Neighbour { page, is_present: state.presence.has(inode, page) }).collect();
        // One ioctl maps each run of adjacent pages that are in the same state.
        for run in neighbours.chunk_by(|a, b| a.page + 1 == b.page && a.is_present == b.is_present) {
            let Neighbour { page: first, is_present } = run[0];
            let start = fault.address - u64::from(before) * PAGE + u64::from(first - (page - before)) * PAGE;
            let span = Span { start, bytes: run.len() as u64 * PAGE };
            for neighbour in run {
                state.presence.add(inode, neighbour.page);
            }
            // The kernel may have unmapped pages that count as present.
            if self.uffd.map(span, writable) == Err(Errno::EXIST) && is_present && writable && !nonblocking {
                let _ = self.uffd.protect(span, true);
            }
        }
        state.fault_around.mapped(inode, page, pages);
    }

    /// Maps the frame at the fault address and wakes the thread.
    pub(super) fn install(
        &self,
        location: FilePage,
        fault: &PageFault,
        MapOptions { writable, nonblocking }: MapOptions,
        arrived: Option<ReceivedPage<'_>>,
    ) -> MapOutcome {
        let mut state = self.state.lock();
        let current = state.ranges.find(fault.address);
        if current.is_none_or(|at| at.inode != location.inode || at.page != location.page) {
            return if self.gone.load(Ordering::Acquire) { MapOutcome::Exited } else { MapOutcome::Moved };
        }
        let span = Span { start: fault.address, bytes: PAGE };
        state.presence.add(location.inode, location.page);
        // UFFDIO_COPY allocates, fills and maps the frame in one call.
        let mut copied = false;
        if let Some(arrived) = arrived {
            copied = self.uffd.copy(fault.address, arrived.bytes(), writable).is_ok();
            if copied {
                arrived.mark_stored();
            } else if !arrived.store() {
                return MapOutcome::NoFrame;
            }
        }
        let unprotect = || if nonblocking { Err(Errno::BUSY) } else { self.uffd.protect(span, true) };
        let outcome = if copied {
            Ok(())
        } else if fault.protected && writable {
            unprotect()
        } else {
            match self.uffd.map(span, writable) {
                Err(Errno::EXIST) if writable => unprotect(),
                Err(Errno::EXIST) => self.uffd.wake(span),
                result => result,
            }
        };
        match outcome {
            Ok(()) => {
                self.stalled_since_ms.store(0, Ordering::Relaxed);
                state.poisoned.remove(&fault.address);
                MapOutcome::Done
            }
            Err(Errno::FAULT) => MapOutcome::NoFrame,
            Err(Errno::AGAIN) => MapOutcome::Again,
            Err(Errno::BUSY) => MapOutcome::WriteProtected,
            Err(Errno::SRCH) => MapOutcome::Exited,
            Err(_) => MapOutcome::Moved,
        }
    }

    /// Makes accesses to the page fail with SIGBUS, or with EFAULT in system calls.
    pub(super) fn poison(&self, fault: &PageFault, beyond_eof: bool) -> MapOutcome {
        let mut state = self.state.lock();
        match sigbus::fail_fault(&self.uffd, fault) {
            Ok(()) => {
                if state.poisoned.len() < POISONED_MAX {
                    state.poisoned.insert(fault.address, beyond_eof);
                }
                MapOutcome::Done
            }
            Err(Errno::AGAIN) => MapOutcome::Again,
            Err(Errno::SRCH) => MapOutcome::Exited,
            Err(_) => MapOutcome::Moved,
        }
    }

    /// Returns up to `max` poisoned pages as synthetic read faults. With `growth`, returns only pages that
    /// were beyond the end of that file and no longer are.
    pub(super) fn poisoned(&self, growth: Option<Growth>, max: usize) -> Vec<PageFault> {
        let state = self.state.lock();
        let mut faults = Vec::new();
        for (&address, &beyond_eof) in &state.poisoned {
            if faults.len() == max {
                break;
            }
            let Some(location) = state.ranges.find(address) else { continue };
            let is_wanted = match growth {
                Some(file) => beyond_eof && location.inode == file.inode && location.page < file.pages,
                None => true,
            };
            if is_wanted {
                faults.push(PageFault { address, write: false, protected: false, thread: 0 });
            }
        }
        faults
    }

    pub(super) fn wake(&self, address: u64) {
        // An exited process needs no wakeup.
        let _ = self.uffd.wake(Span { start: address, bytes: PAGE });
    }

    pub(super) fn has(&self, inode: u64, page: u32) -> bool {
        self.state.lock().presence.has(inode, page)
    }

    pub(super) fn forget(&self, inode: u64, page: u32) {
        self.state.lock().presence.remove(inode, page);
    }

    /// Write-protects the pages. After any error they may still be writable; EAGAIN means an event is
    /// pending.
    pub(super) fn protect(&self, inode: u64, first: u32, pages: u32) -> Result<(), Errno> {
        let state = self.state.lock();
        let present: Vec<u32> =
            (first..first.saturating_add(pages)).filter(|page| state.presence.has(inode, *page)).collect();
        if !present.is_empty() && failpoint::fails(Step::Protect) {
            return if self.is_alive() { Err(Errno::AGAIN) } else { Ok(()) };
        }
        for run in present.chunk_by(|a, b| a + 1 == *b) {
            let Some(first) = run.first().copied() else { continue };
            for span in state.ranges.addresses(inode, first, run.len() as u32) {
                self.protect_span(span)?;
            }
        }
        Ok(())
    }

    fn protect_span(&self, span: Span) -> Result<(), Errno> {
        match self.uffd.protect(span, false) {
            // Older kernels also return ENOENT for a range that spans several VMAs.
            Err(Errno::NOENT) if span.bytes > PAGE => {
                for index in 0..span.bytes / PAGE {
                    self.protect_span(Span { start: span.start + index * PAGE, bytes: PAGE })?;
                }
                Ok(())
            }
            // The process or mapping is gone, so no stores are possible.
            Err(Errno::SRCH | Errno::NOENT) => Ok(()),
            result => result,
        }
    }

    /// Records a failed fault and returns how long faults have been failing.
    pub(super) fn record_stall(&self) -> Duration {
        let now = (self.created.elapsed().as_millis() as u64).max(1);
        let last = self.last_stall_ms.swap(now, Ordering::Relaxed);
        // The earlier fault did not recur, so its page was mapped some other way.
        if now.saturating_sub(last) > STALL_RESET_TIME.as_millis() as u64 {
            self.stalled_since_ms.store(0, Ordering::Relaxed);
        }
        let since = match self.stalled_since_ms.compare_exchange(0, now, Ordering::Relaxed, Ordering::Relaxed)
        {
            Ok(_) => now,
            Err(since) => since,
        };
        Duration::from_millis(now.saturating_sub(since))
    }

    /// Returns the files that the process may map.
    pub(super) fn files(&self) -> Vec<Arc<File>> {
        self.state.lock().files.values().map(|entry| Arc::clone(&entry.shared.file)).collect()
    }

    /// Returns the files that a forked child inherits.
    pub(super) fn mapped_files(&self) -> Vec<SharedFile> {
        self.state.lock().mapped_files().into_values().map(|entry| entry.shared).collect()
    }

    pub(super) fn inodes(&self) -> Vec<u64> {
        let state = self.state.lock();
        let mut inodes: Vec<u64> = state.ranges.inodes().collect();
        inodes.sort_unstable();
        inodes.dedup();
        inodes
    }
}

impl State {
    /// Warns the file that is mapped at `known` if mapping the same page at `address` permits huge pages. The
    /// length does not matter, because no event reports that mremap has grown a range in place.
    fn check_placement(&self, known: u64, address: u64) {
        let Some(FilePage { inode, page, .. }) = self.ranges.find(known) else { return };
        let Some(entry) = self.files.get(&inode) else { return };
        let memory = entry.shared.file.memory();
        if abi::permits_huge_pages(address, u64::from(page) * PAGE) && !memory.may_have_huge_pages() {
            tracing::warn!(
                inode,
                "a process maps a file at an address that permits huge pages, which slows down revocation; \
                 map it at another address"
            );
            memory.expect_huge_pages();
        }
    }

    fn take_poisoned(&mut self, start: u64, end: u64) -> Vec<(u64, bool)> {
        let taken: Vec<_> =
            self.poisoned.range(start..end).map(|(at, beyond_eof)| (*at, *beyond_eof)).collect();
        for (at, _) in &taken {
            self.poisoned.remove(at);
        }
        taken
    }

    /// Returns the files that a forked child inherits.
    fn mapped_files(&self) -> FxHashMap<u64, FileEntry> {
        let mapped = self.files.iter().filter(|(inode, _)| self.ranges.has(**inode));
        let keep = |(inode, entry): (&u64, &FileEntry)| {
            (*inode, FileEntry { pending_maps: 0, has_stored: false, ..entry.clone() })
        };
        mapped.map(keep).collect()
    }

    /// Releases files that are no longer mapped, unless a new mapping is pending.
    fn release_files(&mut self, inodes: &[u64], batch: &mut EventBatch) {
        for inode in inodes {
            self.presence.forget(*inode);
            if self.files.get(inode).is_some_and(|entry| entry.pending_maps == 0) {
                self.files.remove(inode);
                batch.unmapped.push(*inode);
            }
        }
    }
}

impl AsFd for Process {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.uffd.as_fd()
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Process").field("id", &self.id).finish_non_exhaustive()
    }
}
