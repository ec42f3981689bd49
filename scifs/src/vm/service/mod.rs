//! Resolves fast-path faults, and write-protects pages on behalf of the pager.
//!
//! 1. The event thread reads a fault, translates its address to a file page and requests it from the pager.
//!    If it has read several, idle helper threads serve all but the last.
//! 2. The coherence engine obtains the page, from another node if necessary.
//! 3. The completion runs on any thread, under the shard lock. It maps the page with UFFDIO_COPY,
//!    UFFDIO_CONTINUE or UFFDIO_WRITEPROTECT, which wakes the faulting thread.
//!
//! Lock order: shard, process, process table. No thread may block while holding one of them.

mod direct_poll;
mod events;
mod metrics;

use std::fmt;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustc_hash::FxHashSet;
use rustix::io::Errno;
use scifs_abi as abi;
use scios::limits::PAGE_BYTES;
use scios::metrics::Registry;
use scios::timer::poll_until;
use scios::verbs::PollHook;
use scios::{Nanos, WorkerPool};
use thiserror::Error;

use self::direct_poll::DirectPoll;
use self::events::{Events, Job};
use self::metrics::Metrics;
use super::attach::{self, AttachHandler, Endpoint, Tickets};
use super::crash_guard::{CrashGuard, Update};
use super::host::{AttachRequest, ConnectRequest, Host};
use super::limits::{
    FAULT_TIMEOUT, FUSE_MAPPING_LIFETIME, KILL_TIMEOUT, PROBE_THREADS, PROCESSES_MAX, PROCESSES_PER_USER_MAX,
    PROTECT_TIMEOUT, RESTORE_PAGES_MAX, RESTORE_TIMEOUT, RETRY_DELAY, SHARED_PAGES_MAX,
};
use super::process::{
    EventBatch, FilePage, Growth, MapOptions, MapOutcome, MappedPage, Peer, Process, ProcessTable, SharedFile,
};
use super::uffd::{self, PageFault, Userfault};
use crate::coherence::Mode;
use crate::expiry;
use crate::pager::{self, FaultRange, MapGrant, ProcessMappings};

const HUGE_PAGES: &str = "/sys/kernel/mm/transparent_hugepage";

/// Log target for per-fault timings.
const TRACE: &str = "scifs::fault";

#[derive(Debug, Error)]
pub enum VmError {
    #[error("failed to create the fast path's event loop: {0}; check the open file limit (ulimit -n)")]
    Watch(Errno),
    #[error("failed to create the fast path's attach socket: {0}")]
    Socket(Errno),
    #[error("failed to start a fast-path thread: {0}")]
    Thread(std::io::Error),
}

/// The fast-path service of a node. Its threads exit shortly after it is dropped.
pub struct Vm {
    host: Box<dyn Host>,
    events: Arc<Events>,
    helpers: WorkerPool,
    probes: WorkerPool,
    direct_poll: DirectPoll,
    table: ProcessTable,
    guard: CrashGuard,
    tickets: Tickets<SharedFile>,
    endpoint: Endpoint,
    metrics: Metrics,
    /// Time of the last page-cache fill, accurate to a second; 0 if there was none.
    last_cache_fill: AtomicU64,
    /// The open FUSE handles that have had a page-cache fill. A mapping keeps its handle open.
    filled_handles: Mutex<FxHashSet<u64>>,
    this: Weak<Self>,
}

impl Vm {
    /// Starts the service, which serves up to `threads` faults at once.
    pub fn start(host: Box<dyn Host>, threads: usize) -> Result<Arc<Self>, VmError> {
        let (events, alarm) = Events::new().map_err(VmError::Watch)?;
        let events = Arc::new(events);
        let (listener, endpoint) = attach::listen().map_err(VmError::Socket)?;
        let vm = Arc::new_cyclic(|this| Self {
            host,
            events: Arc::clone(&events),
            helpers: WorkerPool::new("vm-faults", threads.saturating_sub(1), 0),
            // The limit on processes does not count forked ones, but each has at most one probe.
            probes: WorkerPool::new("vm-probe", PROBE_THREADS, usize::MAX),
            direct_poll: DirectPoll::default(),
            table: ProcessTable::default(),
            guard: CrashGuard::default(),
            tickets: Tickets::default(),
            endpoint,
            metrics: Metrics::default(),
            last_cache_fill: AtomicU64::new(0),
            filled_handles: Mutex::default(),
            this: Weak::clone(this),
        });
        let spawn = |name: &str, run: Box<dyn FnOnce() + Send>| {
            std::thread::Builder::new().name(name.into()).spawn(run).map(drop).map_err(VmError::Thread)
        };
        let this = Arc::downgrade(&vm);
        spawn("vm-events", Box::new(move || events::run(&this, &events, alarm)))?;
        let this = Arc::downgrade(&vm);
        spawn("attach", Box::new(move || attach::serve(&this, listener)))?;
        Ok(vm)
    }

    pub fn register_metrics(&self, registry: &Registry) {
        self.metrics.register(registry);
    }

    fn unlink(&self, process: &Process, inode: u64) {
        self.table.unlink(process.id, inode, || {
            if let Err(error) = self.guard.update(Update::RemoveFile, inode, None) {
                tracing::warn!(%error, inode, "failed to remove a file from the crash guard");
            }
        });
    }

    /// Serves the faults of the processes whose userfaultfds are readable.
    fn on_readable(&self, ids: &[u64]) {
        let Some((last, others)) = ids.split_last() else { return };
        for process in others.iter().filter_map(|id| self.table.get(*id)) {
            for fault in self.read(&process) {
                self.share(&process, fault);
            }
        }
        if let Some(process) = self.table.get(*last) {
            self.serve_all(&process, self.read(&process));
        }
    }

    /// Serves the last fault on this thread, so that a single one never waits for a wakeup.
    fn serve_all(&self, process: &Arc<Process>, mut faults: Vec<PageFault>) {
        let Some(last) = faults.pop() else { return };
        for fault in faults {
            self.share(process, fault);
        }
        self.serve(process, last);
    }

    /// Passes a fault to a helper thread, or serves it if none is idle.
    fn share(&self, process: &Arc<Process>, fault: PageFault) {
        let vm = self.this.clone();
        let faulting = Arc::clone(process);
        let job = move || {
            scios::priority::raise();
            if let Some(vm) = vm.upgrade() {
                vm.serve(&faulting, fault);
            }
        };
        if self.helpers.execute(job).is_err() {
            self.serve(process, fault);
        }
    }

    /// Applies a process's pending events and returns its faults.
    fn read(&self, process: &Arc<Process>) -> Vec<PageFault> {
        let mut faults = Vec::new();
        if let Err(error) = self.try_read(process, &mut faults) {
            // Out of descriptors for a fork event. The parent stays blocked until a retry succeeds.
            tracing::warn!(%error, "failed to read userfaultfd events");
            std::thread::sleep(Duration::from_millis(1));
        }
        faults
    }

    /// Applies a process's pending events, and stores its faults in `faults` even if it fails.
    fn try_read(&self, process: &Arc<Process>, faults: &mut Vec<PageFault>) -> Result<(), Errno> {
        process.read(
            || self.table.next_id(),
            |batch: EventBatch| {
                *faults = batch.faults;
                // Add children first: one may hold the last mapping of a file that the parent unmapped.
                for child in &batch.children {
                    self.add_child(child);
                }
                for inode in batch.unmapped {
                    self.unlink(process, inode);
                }
            },
        )
    }

    fn add_child(&self, child: &Arc<Process>) {
        self.table.add(child, &child.inodes());
        if let Err(error) = self.guard.update(Update::AddProcess, child.id, Some(child.as_fd())) {
            tracing::error!(%error, "failed to add a forked process to the crash guard");
        }
        if let Err(error) = self.events.watch(child) {
            tracing::error!(%error, "failed to watch a forked process; its faults will hang");
        }
    }

    fn run_job(&self, job: Job) {
        match job {
            Job::Serve(process, faults) => self.serve_all(&process, faults),
            Job::Retry(process, address) => {
                self.metrics.retries.increment();
                self.serve_all(&process, self.read(&process));
                process.wake(address);
            }
            Job::Sweep => self.sweep(),
            Job::Remove(process) => self.drop_process(&process),
        }
    }

    fn retry(&self, process: &Arc<Process>, address: u64, after: Duration) {
        self.events.push(Job::Retry(Arc::clone(process), address), after);
    }

    /// Expires tickets, restarts a dead crash guard, removes exited processes and retries poisoned pages.
    fn sweep(&self) {
        self.tickets.expire();
        let updated = if self.guard.has_died() { self.restart_guard() } else { self.guard.flush() };
        if let Err(error) = updated {
            tracing::warn!(%error, "failed to update the crash guard");
        }
        for process in self.table.all() {
            self.probe(&process);
            for fault in process.poisoned(None, RESTORE_PAGES_MAX) {
                // Pages beyond the end of the file are retried when it grows.
                if let Some(page) = process.find(fault.address)
                    && is_within_file(page.location.page, page.shared.file.size())
                    && !page.shared.token.is_fenced()
                {
                    self.request_page(&process, fault, page);
                }
            }
        }
    }

    /// Removes a process if it has exited. Another thread finds that out, because it needs the process's mmap
    /// lock, which a fault on any stuck file can hold.
    fn probe(&self, process: &Arc<Process>) {
        if process.is_probed.swap(true, Ordering::AcqRel) {
            return;
        }
        let events = Arc::clone(&self.events);
        let probed = Arc::clone(process);
        let job = move || {
            if probed.is_alive() {
                probed.is_probed.store(false, Ordering::Release);
            } else {
                events.push(Job::Remove(probed), Duration::ZERO);
            }
        };
        if let Err(error) = self.probes.execute(job) {
            tracing::warn!(%error, "failed to check whether a process has exited");
            process.is_probed.store(false, Ordering::Release);
        }
    }

    /// Replaces a crash guard that was killed, and resends all descriptors.
    fn restart_guard(&self) -> Result<(), Errno> {
        self.guard.start()?;
        for process in self.table.all() {
            self.guard.update(Update::AddProcess, process.id, Some(process.as_fd()))?;
            for file in process.files() {
                self.guard.update(Update::AddFile, file.inode(), file.memory().file())?;
                // A concurrent removal may have reached the guard before this addition.
                if self.table.by_inode(file.inode()).is_empty() {
                    self.guard.update(Update::RemoveFile, file.inode(), None)?;
                }
            }
            if self.table.get(process.id).is_none() {
                self.guard.update(Update::RemoveProcess, process.id, None)?;
            }
        }
        Ok(())
    }

    fn drop_process(&self, process: &Process) {
        if let Some(process) = self.table.remove(process.id) {
            self.events.unwatch(&process);
            self.direct_poll.forget(&process);
            for inode in process.detach() {
                self.unlink(&process, inode);
            }
            if let Err(error) = self.guard.update(Update::RemoveProcess, process.id, None) {
                tracing::warn!(%error, "failed to remove a process from the crash guard");
            }
        }
    }

    fn serve(&self, process: &Arc<Process>, fault: PageFault) {
        self.metrics.faults.increment();
        let Some(page) = process.record_fault(&fault) else {
            return self.discover_mapping(process, fault);
        };
        if page.shared.token.is_fenced() {
            if page.shared.file.fences().is_pending() {
                // A page that is still mapped cannot be poisoned.
                self.retry(process, fault.address, RETRY_DELAY);
            } else {
                self.poison(process, &fault, false);
            }
            return;
        }
        if is_within_file(page.location.page, page.shared.file.size()) {
            return self.request_page(process, fault, page);
        }
        // The cached size may be stale, since another node can extend the file.
        let vm = self.this.clone();
        let file = Arc::clone(&page.shared.file);
        let waiting = Arc::clone(process);
        let process = Arc::clone(process);
        let done = move |size: Result<u64, Errno>| {
            let Some(vm) = vm.upgrade() else { return };
            match size {
                Ok(size) if is_within_file(page.location.page, size) => {
                    vm.request_page(&process, fault, MappedPage { pages_max: 1, ..page })
                }
                Ok(_) => vm.poison(&process, &fault, true),
                Err(_) => vm.defer(&process, &fault),
            }
        };
        if !self.host.query_size(&file, Box::new(done)) {
            self.defer(&waiting, &fault);
        }
    }

    fn discover_mapping(&self, process: &Arc<Process>, fault: PageFault) {
        match process.discover_mapping(&fault) {
            Ok(true) => self.serve(process, fault),
            Ok(false) => self.defer(process, &fault),
            Err(Errno::AGAIN) => self.retry(process, fault.address, Duration::ZERO),
            Err(_) => self.defer(process, &fault),
        }
    }

    fn request_page(&self, process: &Arc<Process>, fault: PageFault, page: MappedPage) {
        let MappedPage { location, shared, pages_max, has_stored } = page;
        let Some(pager) = self.host.pager() else { return self.defer(process, &fault) };
        let vm = self.this.clone();
        let process = Arc::clone(process);
        let mode = mode_of(&fault);
        let file = Arc::clone(&shared.file);
        let shared_max =
            if self.table.is_shared(location.inode) { SHARED_PAGES_MAX.min(location.pages) } else { 1 };
        let fault_range = FaultRange { page: location.page, pages_max, shared_max, has_stored };
        let requested = tracing::enabled!(target: TRACE, tracing::Level::TRACE).then(Instant::now);
        pager.io().process_fault(&file, fault_range, mode, move |result| {
            if let Some(vm) = vm.upgrade() {
                let granted = requested.map(|_| Instant::now());
                vm.complete_fault(&process, fault, location, &shared, result);
                if let Some(requested) = requested
                    && let Some(granted) = granted
                {
                    let wait = granted - requested;
                    let map = granted.elapsed();
                    tracing::trace!(target: TRACE, ?location, ?mode, ?wait, ?map, "fast-path fault");
                }
            }
        });
    }

    /// Completes a fault with the pager's result. Runs under the shard lock.
    fn complete_fault(
        &self,
        process: &Arc<Process>,
        fault: PageFault,
        location: FilePage,
        shared: &SharedFile,
        result: Result<MapGrant<'_>, pager::PagerError>,
    ) {
        use pager::PagerError as FaultError;
        match result {
            // The page may have been restored since the fault. The repeated fault fails.
            _ if shared.token.is_fenced() => self.retry(process, fault.address, Duration::ZERO),
            Ok(MapGrant { mode, pages, pages_before, arrived, local }) => {
                let writable = mode == Mode::Write;
                if pages_before + pages > 1 {
                    let options = MapOptions { writable, nonblocking: self.has_fuse_mappings() };
                    process.install_around(location, &fault, pages_before, pages, options);
                }
                let options = MapOptions { writable, nonblocking: self.has_fuse_mappings() };
                let mut outcome = process.install(location, &fault, options, arrived);
                if outcome == MapOutcome::NoFrame && shared.file.frames().allocate_frame(location.page) {
                    outcome = process.install(location, &fault, options, None);
                }
                if outcome == MapOutcome::WriteProtected && shared.file.frames().unmap_frame(location.page) {
                    let fault = PageFault { protected: false, ..fault };
                    let options = MapOptions { writable: true, nonblocking: true };
                    outcome = process.install(location, &fault, options, None);
                }
                if mode == Mode::Write {
                    self.host.mark_written(location.inode);
                }
                if !local && outcome == MapOutcome::Done {
                    self.direct_poll.propose(process);
                }
                self.handle_outcome(process, &fault, outcome);
            }
            Err(FaultError::Busy | FaultError::MembershipEnded) => self.defer(process, &fault),
            Err(reason) => {
                tracing::debug!(%reason, ?location, "fault failed; delivering SIGBUS");
                self.poison(process, &fault, false);
            }
        }
    }

    /// Returns the process that this receive thread polls. Polling stops while FUSE-path mappings may exist,
    /// because the thread could block behind a fault that only it can complete.
    fn polled_process(&self) -> Option<Arc<Process>> {
        let process = self.direct_poll.watch(&self.events)?;
        if self.has_fuse_mappings() {
            self.direct_poll.leave(&self.events);
            return None;
        }
        Some(process)
    }

    fn handle_outcome(&self, process: &Arc<Process>, fault: &PageFault, outcome: MapOutcome) {
        match outcome {
            MapOutcome::Done => {}
            MapOutcome::Again => self.retry(process, fault.address, Duration::ZERO),
            MapOutcome::Moved => process.wake(fault.address),
            MapOutcome::NoFrame | MapOutcome::WriteProtected => self.defer(process, fault),
            MapOutcome::Exited => self.schedule_sweep(),
        }
    }

    /// Retries the fault after a delay, or delivers SIGBUS once it has timed out.
    fn defer(&self, process: &Arc<Process>, fault: &PageFault) {
        if process.record_stall() > FAULT_TIMEOUT {
            return self.poison(process, fault, false);
        }
        self.retry(process, fault.address, RETRY_DELAY);
    }

    fn poison(&self, process: &Arc<Process>, fault: &PageFault, beyond_eof: bool) {
        self.metrics.poisoned.increment();
        self.handle_outcome(process, fault, process.poison(fault, beyond_eof));
    }

    /// Restores pages poisoned for being beyond the old end of the file, and waits briefly until they are
    /// mapped.
    fn restore_poisoned(&self, inode: u64, size: u64) {
        let pages = u32::try_from(size.div_ceil(PAGE_BYTES as u64)).unwrap_or(u32::MAX);
        let growth = Some(Growth { inode, pages });
        let processes = self.table.by_inode(inode);
        for process in processes.iter() {
            self.serve_all(process, process.poisoned(growth, usize::MAX));
        }
        let is_restored = |process: &Arc<Process>| process.poisoned(growth, 1).is_empty();
        // Only mapping a page removes its poison. The sweep keeps trying that after a timeout.
        if !poll_until(Duration::from_micros(200), RESTORE_TIMEOUT, || processes.iter().all(is_restored)) {
            expiry::REMAP.count();
        }
    }

    /// Write-protects pages in one process. Returns false if mapping changes or a fork delay this for so long
    /// that unmapping the pages is cheaper.
    fn protect_one(&self, process: &Arc<Process>, inode: u64, first: u32, pages: u32) -> bool {
        let started = Instant::now();
        while process.protect(inode, first, pages).is_err() {
            self.drain_events(process);
            if started.elapsed() > PROTECT_TIMEOUT {
                return false;
            }
            std::thread::yield_now();
        }
        true
    }

    /// Returns whether local processes may also have FUSE-path mappings. A fault on one can hold the
    /// process's mmap lock while it waits for the daemon, so threads that serve it must not wait for that
    /// lock.
    fn has_fuse_mappings(&self) -> bool {
        let last = self.last_cache_fill.load(Ordering::Relaxed);
        last > 0 && Nanos::monotonic().since(Nanos(last)) < FUSE_MAPPING_LIFETIME
    }

    /// Kills a process from which a page cannot be revoked, since it would diverge from the next owner.
    fn kill_process(&self, process: &Arc<Process>) {
        let is_signaled = process.kill();
        if !process.is_condemned.swap(true, Ordering::Relaxed) {
            tracing::error!(
                ?process,
                is_signaled,
                "cannot revoke a page; it stays until its process is killed"
            );
            self.metrics.killed.increment();
        }
        // Its exit may be blocked on an unread event.
        self.drain_events(process);
    }
}

impl AttachHandler for Vm {
    fn has_ticket(&self, uid: u32) -> bool {
        self.tickets.is_held_by(uid)
    }

    fn has_fork_key(&self, uid: u32) -> bool {
        self.table.all().iter().any(|process| process.peer.uid == uid && process.fork_key.get().is_some())
    }

    fn prepare_fork(&self, key: &abi::Ticket) -> Option<(abi::Ticket, Vec<SharedFile>)> {
        let processes = self.table.all();
        let mut keys = processes.iter().filter_map(|process| Some((process, process.fork_key.get()?)));
        let (parent, fork_key) = keys.find(|(_, fork_key)| fork_key.key == *key)?;
        self.metrics.prepared_forks.increment();
        Some((fork_key.proof, parent.mapped_files()))
    }

    fn add_process(&self, uffd: Userfault, peer: Peer) -> Result<Arc<Process>, Errno> {
        let uid = peer.uid;
        let user_count = || self.table.all().iter().filter(|process| process.peer.uid == uid).count();
        if self.table.count() >= PROCESSES_MAX || uid != 0 && user_count() >= PROCESSES_PER_USER_MAX {
            return Err(Errno::MFILE);
        }
        let filled_handles = self.filled_handles.lock();
        if filled_handles.is_empty() && self.table.count() == 0 {
            // No process is left that has used the page cache.
            self.last_cache_fill.store(0, Ordering::Relaxed);
        }
        drop(filled_handles);
        let process = Process::new(self.table.next_id(), uffd, peer);
        self.guard.start()?;
        self.guard.update(Update::AddProcess, process.id, Some(process.as_fd()))?;
        self.events.watch(&process)?;
        self.table.add(&process, &[]);
        Ok(process)
    }

    fn redeem(&self, ticket: &abi::Ticket) -> Result<SharedFile, Errno> {
        self.tickets.take(ticket).ok_or(Errno::STALE)
    }

    fn permit_mapping(&self, process: &Arc<Process>, shared: SharedFile) -> Result<SharedFile, Errno> {
        process.expect_mapping(shared.clone(), |file| {
            let update = || self.guard.update(Update::AddFile, file.inode(), file.memory().file());
            self.table.link(process, file.inode(), update)
        })?;
        Ok(shared)
    }

    fn drain_events(&self, process: &Arc<Process>) {
        let faults = self.read(process);
        if !faults.is_empty() {
            self.events.push(Job::Serve(Arc::clone(process), faults), Duration::ZERO);
        }
    }

    fn schedule_sweep(&self) {
        self.events.push(Job::Sweep, Duration::ZERO);
    }
}

impl PollHook for Vm {
    fn poll(&self) -> bool {
        let Some(process) = self.polled_process() else { return false };
        let mut faults = Vec::new();
        let read = self.try_read(&process, &mut faults);
        let any = !faults.is_empty();
        self.direct_poll.record_poll(&self.events, any);
        if read.is_err() {
            // Leave the retry to the event thread, which is allowed to sleep.
            self.direct_poll.leave(&self.events);
        }
        self.serve_all(&process, faults);
        any
    }

    fn watch(&self) -> Option<Arc<dyn AsFd + Send + Sync>> {
        Some(self.polled_process()?)
    }

    fn release(&self) {
        self.direct_poll.leave(&self.events);
    }
}

impl ProcessMappings for Vm {
    fn write_protect(&self, inode: u64, first: u32, pages: u32) -> bool {
        if self.has_fuse_mappings() {
            return false;
        }
        self.metrics.protected.add(u64::from(pages));
        let mut done: Vec<u64> = Vec::new();
        loop {
            // Read the version first, so that it changes if the list misses a process.
            let version = self.table.version();
            let processes = self.table.by_inode(inode);
            for process in processes.iter() {
                if !done.contains(&process.id) {
                    if !self.protect_one(process, inode, first, pages) {
                        return false;
                    }
                    done.push(process.id);
                }
            }
            // Repeat if a process forked before it was protected: its child inherited writable pages.
            if self.table.version() == version {
                return true;
            }
        }
    }

    fn may_be_mapped(&self, inode: u64, page: u32) -> bool {
        self.table.any(inode, |process| process.has(inode, page))
    }

    fn kill_mappers(&self, inode: u64, page: u32) -> bool {
        let are_gone = poll_until(Duration::from_micros(200), KILL_TIMEOUT, || {
            // Read the version first, so that it changes if the list misses a child.
            let version = self.table.version();
            let mut has_mapper = false;
            for process in self.table.by_inode(inode).iter() {
                if process.has(inode, page) && process.is_alive() {
                    self.kill_process(process);
                    has_mapper = true;
                }
            }
            !has_mapper && self.table.version() == version
        });
        self.schedule_sweep();
        are_gone
    }

    fn on_unmapped(&self, inode: u64, page: u32) {
        for process in self.table.by_inode(inode).iter() {
            process.forget(inode, page);
        }
    }
}

/// The calls from the file system layer.
impl Vm {
    /// Issues a ticket that the caller can redeem for the file's memfd. May block briefly.
    pub fn attach(&self, request: AttachRequest) -> Result<abi::Attach, Errno> {
        if let Some(setting) = find_huge_page_setting() {
            let setting = setting.display();
            tracing::warn!("the fast path is unavailable while {setting} is always, within_size or force");
            return Err(Errno::OPNOTSUPP);
        }
        let file = Arc::clone(&request.token.file);
        let inode = file.inode();
        let mut flags = 0;
        let mut ticket = abi::Ticket::default();
        // userfaultfd cannot register a mapping of a read-only descriptor, so readers get no ticket.
        if request.writable && request.is_trusted {
            // Allocate future frames directly in the memfd, so that they need not be moved there.
            file.memory().expose_empty(0..0);
            let shared = SharedFile { file, _open: request.open, token: request.token };
            flags = abi::WRITABLE;
            ticket = self.tickets.issue(request.handle, request.uid, shared)?;
        } else if request.writable {
            flags = abi::UNTRUSTED;
        }
        Ok(abi::Attach {
            version: abi::VERSION,
            flags,
            inode,
            address: request.address,
            size: request.size,
            ticket,
            socket: self.endpoint.name,
        })
    }

    /// Takes a socket from the caller and serves it as an attach connection. Does not block.
    pub fn connect(&self, request: ConnectRequest) {
        self.metrics.connects.increment();
        self.endpoint.submit(request);
    }

    /// Revokes the tickets of a released file handle. Does not block.
    pub fn on_release(&self, handle: u64) {
        self.tickets.revoke(handle);
        self.filled_handles.lock().remove(&handle);
    }

    /// Makes pages accessible that were beyond the old end of the file. May block briefly.
    pub fn on_resize(&self, inode: u64, size: u64) {
        self.restore_poisoned(inode, size);
    }

    /// Records a page-cache fill, which shows that some process has a FUSE-path mapping. Does not block.
    pub fn on_page_cache_fill(&self, handle: u64, at: Nanos) {
        self.filled_handles.lock().insert(handle);
        let last = self.last_cache_fill.load(Ordering::Relaxed);
        if last == 0 || at.since(Nanos(last)) > Duration::from_secs(1) {
            self.last_cache_fill.store(at.0, Ordering::Relaxed);
        }
    }

    /// Returns whether any process has attached a file.
    pub fn is_used_for(&self, inode: u64) -> bool {
        self.table.any(inode, |_| true)
    }

    /// Returns the number of attached processes.
    pub fn process_count(&self) -> usize {
        self.table.count()
    }
}

impl fmt::Debug for Vm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Vm").field("processes", &self.table.count()).finish_non_exhaustive()
    }
}

fn mode_of(fault: &PageFault) -> Mode {
    if fault.write || !uffd::can_map_write_protected() { Mode::Write } else { Mode::Read }
}

fn is_within_file(page: u32, size: u64) -> bool {
    u64::from(page) * (PAGE_BYTES as u64) < size
}

/// Finds a setting under which the kernel allocates huge pages, of any size, for every memfd. Punching part
/// of a huge page zeroes it in place, so all revocations would have to take the slow way.
fn find_huge_page_setting() -> Option<PathBuf> {
    let sizes = std::fs::read_dir(HUGE_PAGES).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut settings = sizes.chain([HUGE_PAGES.into()]).map(|dir| dir.join("shmem_enabled"));
    settings.find(|path| {
        let setting = std::fs::read_to_string(path).unwrap_or_default();
        ["[always]", "[within_size]", "[force]"].iter().any(|options| setting.contains(options))
    })
}
