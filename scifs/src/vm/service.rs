//! The parts, and what becomes of a page fault.
//!
//! ```text
//!  events thread:  read ─▶ find the page ─▶ Pages::map_for_program ─▶ engine ─▶ (others) ─▶ Install
//!                                                                                     │ any thread, under the shard's lock
//!  the program goes on ◀── CONTINUE or WRITEPROTECT ◀────────────────── answer ◀──────┘
//! ```
//!
//! Locks, in the order in which they are taken: a shard, a process, the table. Nobody waits with one of them.

use std::collections::BTreeSet;
use std::fmt;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use scifs_client::abi;
use scios::Nanos;
use scios::limits::PAGE_BYTES;
use scios::metrics::Registry;
use scios::verbs::Aside;
use thiserror::Error;

use super::busiest::Busiest;
use super::events::{self, Events, Job};
use super::keeper::{Keeper, Told};
use super::limits::{
    AGAIN_AFTER, END_FOR, GROW_FOR, HEAL_PAGES_MAX, KERNEL_MAPPINGS_FOR, PATIENCE, PROTECT_FOR,
    SHARED_PAGES_MAX,
};
use super::metrics::Metrics;
use super::process::{Given, News, Process, Shared};
use super::ranges::Place;
use super::socket;
use super::table::Table;
use super::tickets::Tickets;
use super::uffd::{self, PageFault, Userfault};
use super::host::Upward;
use crate::coherence::Mode;
use crate::vm::host::{Attaching, Wanted};
use crate::namespace::Inode;
use crate::pager::{self, Granted, Programs, Touched};

const HUGE_PAGES: &str = "/sys/kernel/mm/transparent_hugepage/shmem_enabled";

/// Where the stages of every fault are told, for whoever wants to know where the time goes.
const TRACE: &str = "scifs::fault";

#[derive(Debug, Error)]
pub enum VmError {
    #[error("cannot watch programs that share memory: {0}; is the limit of open files (ulimit -n) reached?")]
    Watch(Errno),
    #[error("cannot open the socket for programs that share memory: {0}")]
    Socket(Errno),
    #[error("cannot start a thread for programs that share memory: {0}")]
    Thread(std::io::Error),
}

/// Serves the programs of this node. Its threads end soon after it is dropped.
pub struct Vm {
    up: Box<dyn Upward>,
    events: Arc<Events>,
    busiest: Busiest,
    table: Table,
    keeper: Keeper,
    pub(super) tickets: Tickets<Shared>,
    socket: abi::Name,
    metrics: Metrics,
    /// When the kernel's page cache last asked for a page, to a second; 0: never.
    kernel_filled: AtomicU64,
    me: Weak<Self>,
}

impl Vm {
    pub fn start(up: Box<dyn Upward>) -> Result<Arc<Self>, VmError> {
        let (events, alarm) = Events::new().map_err(VmError::Watch)?;
        let events = Arc::new(events);
        let (listener, name) = socket::listen().map_err(VmError::Socket)?;
        let vm = Arc::new_cyclic(|me| Self {
            up,
            events: Arc::clone(&events),
            busiest: Busiest::default(),
            table: Table::default(),
            keeper: Keeper::default(),
            tickets: Tickets::default(),
            socket: name,
            metrics: Metrics::default(),
            kernel_filled: AtomicU64::new(0),
            me: Weak::clone(me),
        });
        let spawn = |name: &str, run: Box<dyn FnOnce() + Send>| {
            std::thread::Builder::new().name(name.into()).spawn(run).map(drop).map_err(VmError::Thread)
        };
        let me = Arc::downgrade(&vm);
        spawn("programs", Box::new(move || events::run(&me, &events, alarm)))?;
        let me = Arc::downgrade(&vm);
        spawn("attach", Box::new(move || socket::serve(&me, listener)))?;
        Ok(vm)
    }

    /// Shows what is counted among a node's metrics.
    pub fn show(&self, registry: &Registry) {
        self.metrics.show(registry);
    }

    /// A program has come.
    pub(super) fn adopt(&self, uffd: Userfault, thread: u32) -> Result<Arc<Process>, Errno> {
        let process = Process::new(self.table.next_number(), uffd, thread);
        self.keeper.start()?;
        self.keeper.tell(Told::Process, process.number, Some(process.as_fd()))?;
        self.events.watch(&process)?;
        self.table.add(&process, &[]);
        Ok(process)
    }

    pub(super) fn programs_count(&self) -> usize {
        self.table.count()
    }

    /// The process may map a file once more.
    pub(super) fn announce(&self, process: &Arc<Process>, shared: Shared) -> Result<(), Errno> {
        process.announce(shared, |file| {
            let tell = || self.keeper.tell(Told::File, file.inode(), file.memory().file());
            self.table.link(process, file.inode(), tell)
        })
    }

    fn unlink(&self, process: &Process, inode: u64) {
        self.table.unlink(process.number, inode, || {
            if let Err(error) = self.keeper.tell(Told::FileGone, inode, None) {
                tracing::warn!(%error, inode, "the keeper goes on holding a file that nobody shares");
            }
        });
    }

    pub(super) fn look_at(&self, number: u64) {
        let Some(process) = self.table.get(number) else { return };
        let faults = self.read(&process);
        faults.into_iter().for_each(|fault| self.serve(&process, fault));
    }

    /// Takes note of what has happened to a process; gives its faults.
    pub(super) fn read(&self, process: &Arc<Process>) -> Vec<PageFault> {
        let (faults, read) = self.try_read(process);
        if let Err(error) = read {
            // Too many open files, so that a child's descriptor found no place: it is tried again, and its parent waits.
            tracing::warn!(%error, "what happened to a program that shares memory cannot be read");
            std::thread::sleep(Duration::from_millis(1));
        }
        faults
    }

    fn try_read(&self, process: &Arc<Process>) -> (Vec<PageFault>, Result<(), Errno>) {
        let mut faults = Vec::new();
        let read = process.read(
            || self.table.next_number(),
            |news| {
                let News { faults: new, children, left } = news;
                faults = new;
                // In this order: a child may be the last that has a file mapped.
                children.iter().for_each(|child| self.take_in(child));
                left.iter().for_each(|inode| self.unlink(process, *inode));
            },
        );
        (faults, read)
    }

    /// As `read`, on a thread that serves no faults.
    pub(super) fn read_aside(&self, process: &Arc<Process>) {
        let faults = self.read(process);
        if !faults.is_empty() {
            self.events.push(Job::Serve(Arc::clone(process), faults), Duration::ZERO);
        }
    }

    fn take_in(&self, child: &Arc<Process>) {
        self.table.add(child, &child.inodes());
        if let Err(error) = self.keeper.tell(Told::Process, child.number, Some(child.as_fd())) {
            tracing::error!(%error, "a child of a program that shares memory would not learn of the daemon's death");
        }
        if let Err(error) = self.events.watch(child) {
            tracing::error!(%error, "a child of a program that shares memory can't be watched; it will wait for ever");
        }
    }

    pub(super) fn work(&self, job: Job) {
        match job {
            Job::Serve(process, faults) => faults.into_iter().for_each(|fault| self.serve(&process, fault)),
            Job::Retry(process, address) => {
                self.metrics.again.increment();
                let faults = self.read(&process);
                faults.into_iter().for_each(|fault| self.serve(&process, fault));
                process.wake(address);
            }
            Job::Sweep => self.sweep(),
        }
    }

    fn retry(&self, process: &Arc<Process>, address: u64, after: Duration) {
        self.events.push(Job::Retry(Arc::clone(process), address), after);
    }

    pub(super) fn sweep_soon(&self) {
        self.events.push(Job::Sweep, Duration::ZERO);
    }

    /// Looks who has ended, and what may be had by now.
    pub(super) fn sweep(&self) {
        self.tickets.expire();
        let kept = if self.keeper.has_died() { self.renew_keeper() } else { self.keeper.go_on() };
        if let Err(error) = kept {
            tracing::warn!(%error, "the keeper can't be told what has changed");
        }
        for process in self.table.all() {
            if !process.is_alive() {
                self.drop_process(&process);
                continue;
            }
            for fault in process.poisoned(None, HEAL_PAGES_MAX) {
                // What lies behind the end is asked for when the file has grown.
                let inside = |(place, shared): &(Place, Shared)| {
                    is_inside(place.page, shared.file.size()) && !shared.has_lost_lock
                };
                if let Some((place, shared)) = process.find(fault.address).filter(inside) {
                    self.ask(&process, fault, (place, 1), shared);
                }
            }
        }
    }

    /// Somebody has killed the one that knew all programs and what they share.
    fn renew_keeper(&self) -> Result<(), Errno> {
        self.keeper.start()?;
        for process in self.table.all() {
            self.keeper.tell(Told::Process, process.number, Some(process.as_fd()))?;
            for file in process.files() {
                self.keeper.tell(Told::File, file.inode(), file.memory().file())?;
                // Whoever gave it up meanwhile may have said so before this.
                if self.table.of(file.inode()).1.is_empty() {
                    self.keeper.tell(Told::FileGone, file.inode(), None)?;
                }
            }
            if self.table.get(process.number).is_none() {
                self.keeper.tell(Told::ProcessGone, process.number, None)?;
            }
        }
        Ok(())
    }

    fn drop_process(&self, process: &Process) {
        if let Some(process) = self.table.remove(process.number) {
            self.events.unwatch(&process);
            self.busiest.forget(&process);
            process.end().into_iter().for_each(|inode| self.unlink(&process, inode));
            if let Err(error) = self.keeper.tell(Told::ProcessGone, process.number, None) {
                tracing::warn!(%error, "the keeper goes on holding a program that has ended");
            }
        }
    }

    fn serve(&self, process: &Arc<Process>, fault: PageFault) {
        self.metrics.faults.increment();
        let Some((place, shared, pages)) = process.touched(fault.address) else {
            return self.learn(process, fault);
        };
        if shared.has_lost_lock {
            return self.poison(process, &fault, false);
        }
        if is_inside(place.page, shared.file.size()) {
            return self.ask(process, fault, (place, pages), shared);
        }
        let (vm, file, waits) = (self.me.clone(), Arc::clone(&shared.file), Arc::clone(process));
        let process = Arc::clone(process);
        let done = move |size: Result<u64, Errno>| {
            let Some(vm) = vm.upgrade() else { return };
            match size {
                Ok(size) if is_inside(place.page, size) => vm.ask(&process, fault, (place, 1), shared),
                Ok(_) => vm.poison(&process, &fault, true),
                Err(_) => vm.put_off(&process, &fault),
            }
        };
        if !self.up.ask_size(&file, Box::new(done)) {
            self.put_off(&waits, &fault);
        }
    }

    fn learn(&self, process: &Arc<Process>, fault: PageFault) {
        match process.learn(&fault) {
            Ok(true) => self.serve(process, fault),
            Ok(false) => self.put_off(process, &fault),
            Err(Errno::AGAIN) => self.retry(process, fault.address, Duration::ZERO),
            Err(_) => self.put_off(process, &fault),
        }
    }

    fn ask(
        &self,
        process: &Arc<Process>,
        fault: PageFault,
        (place, pages_max): (Place, u32),
        shared: Shared,
    ) {
        let Some(pages) = self.up.pages() else { return self.put_off(process, &fault) };
        let (vm, process, mode) = (self.me.clone(), Arc::clone(process), mode_of(&fault));
        let file = Arc::clone(&shared.file);
        let shared_max =
            if self.table.is_shared(place.inode) { SHARED_PAGES_MAX.min(place.pages) } else { 1 };
        let touched = Touched { page: place.page, pages_max, shared_max };
        let asked = tracing::enabled!(target: TRACE, tracing::Level::TRACE).then(Instant::now);
        pages.map_for_program(&file, touched, mode, move |result| {
            if let Some(vm) = vm.upgrade() {
                let granted = asked.map(|_| Instant::now());
                vm.answer(&process, fault, place, &shared, result);
                if let (Some(asked), Some(granted)) = (asked, granted) {
                    let (wait, map) = (granted - asked, granted.elapsed());
                    tracing::trace!(target: TRACE, ?place, ?mode, ?wait, ?map, "a fault of a program");
                }
            }
        });
    }

    /// Under the lock of the page's shard.
    fn answer(
        &self,
        process: &Arc<Process>,
        fault: PageFault,
        place: Place,
        shared: &Shared,
        result: Result<Granted<'_>, pager::PageFault>,
    ) {
        use pager::PageFault as Why;
        match result {
            Ok(Granted { mode, pages, arrived, local }) => {
                let how = (mode == Mode::Write, pages, self.has_kernel_mappings());
                let mut given = process.give(place, &fault, how, arrived);
                if given == Given::NoFrame && touch(shared, place.page) {
                    given = process.give(place, &fault, how, None);
                }
                if given == Given::Closed && unmap(shared, place.page) {
                    let fault = PageFault { protected: false, ..fault };
                    given = process.give(place, &fault, (true, 1, true), None);
                }
                if mode == Mode::Write {
                    self.up.written(place.inode);
                }
                if !local && given == Given::Done {
                    self.busiest.propose(process);
                }
                self.after(process, &fault, given);
            }
            Err(Why::Busy | Why::Ended) => self.put_off(process, &fault),
            Err(why) => {
                tracing::debug!(%why, ?place, "a program gets SIGBUS for a page");
                self.poison(process, &fault, false);
            }
        }
    }

    /// The process that this thread looks after. None if it might have to wait for what it is to answer itself.
    fn busiest(&self) -> Option<Arc<Process>> {
        let process = self.busiest.watch(&self.events)?;
        if self.has_kernel_mappings() {
            self.busiest.leave(&self.events);
            return None;
        }
        Some(process)
    }

    fn after(&self, process: &Arc<Process>, fault: &PageFault, given: Given) {
        match given {
            Given::Done => {}
            Given::Again => self.retry(process, fault.address, Duration::ZERO),
            Given::Moved => process.wake(fault.address),
            Given::NoFrame | Given::Closed => self.put_off(process, fault),
            Given::Gone => self.sweep_soon(),
        }
    }

    /// Has it tried again a little later, but not for ever.
    fn put_off(&self, process: &Arc<Process>, fault: &PageFault) {
        if process.in_vain_for() > PATIENCE {
            return self.poison(process, fault, false);
        }
        self.retry(process, fault.address, AGAIN_AFTER);
    }

    fn poison(&self, process: &Arc<Process>, fault: &PageFault, behind: bool) {
        self.metrics.poisoned.increment();
        self.after(process, fault, process.poison(fault, behind));
    }

    /// What lay behind the end of a file can be had. Waits a little until programs can see it.
    fn heal(&self, inode: u64, size: u64) {
        let end = u32::try_from(size.div_ceil(PAGE_BYTES as u64)).unwrap_or(u32::MAX);
        let (_, processes) = self.table.of(inode);
        for process in processes.iter() {
            for fault in process.poisoned(Some((inode, end)), usize::MAX) {
                self.serve(process, fault);
            }
        }
        let begun = Instant::now();
        let waits = |process: &Arc<Process>| !process.poisoned(Some((inode, end)), 1).is_empty();
        while processes.iter().any(waits) && begun.elapsed() < GROW_FOR {
            std::thread::sleep(Duration::from_micros(200));
        }
    }

    /// False if the process goes on changing its mappings, or has a child, for longer than it takes to do without this.
    fn protect_one(&self, process: &Arc<Process>, inode: u64, (first, pages): (u32, u32)) -> bool {
        let begun = Instant::now();
        while process.protect(inode, first, pages).is_err() {
            self.read_aside(process);
            if begun.elapsed() > PROTECT_FOR {
                return false;
            }
            std::thread::yield_now();
        }
        true
    }

    /// Whether processes of this node may map files through the kernel's page cache, too. A page fault there waits for this node and
    /// may keep everybody from the process's mappings meanwhile, so none of the threads that this node needs to answer may wait for them.
    fn has_kernel_mappings(&self) -> bool {
        let last = self.kernel_filled.load(Ordering::Relaxed);
        last > 0 && Nanos::monotonic().since(Nanos(last)) < KERNEL_MAPPINGS_FOR
    }

    /// A page can't be taken from a program, and others are to have it: they would see different bytes from now on. Returns when the
    /// program stores nothing any more.
    fn end_program(&self, process: &Arc<Process>, why: &dyn fmt::Display) {
        tracing::error!(?process, %why, "a page can't be taken from a program that shares memory; the program is killed");
        self.metrics.ended.increment();
        let (begun, known) = (Instant::now(), process.kill());
        while process.is_alive() {
            if !known || begun.elapsed() > END_FOR {
                return tracing::error!(
                    ?process,
                    "the program could not be killed; what it writes may be lost"
                );
            }
            // It may have to be read what happens to it before it ends.
            self.read_aside(process);
            std::thread::sleep(Duration::from_micros(200));
        }
        self.sweep_soon();
    }
}

impl Aside for Vm {
    fn look(&self) -> bool {
        let Some(process) = self.busiest() else { return false };
        let (faults, read) = self.try_read(&process);
        let any = !faults.is_empty();
        self.busiest.note(&self.events, any);
        if read.is_err() {
            // The thread that this is for may wait a little before it tries again.
            self.busiest.leave(&self.events);
        }
        faults.into_iter().for_each(|fault| self.serve(&process, fault));
        any
    }

    fn watch(&self) -> Option<Arc<dyn AsFd + Send + Sync>> {
        Some(self.busiest()?)
    }

    fn leave(&self) {
        self.busiest.leave(&self.events);
    }
}

impl Programs for Vm {
    fn protect(&self, inode: u64, first: u32, pages: u32) -> bool {
        if self.has_kernel_mappings() {
            return false;
        }
        self.metrics.protected.add(u64::from(pages));
        let mut done: Vec<u64> = Vec::new();
        loop {
            let (version, processes) = self.table.of(inode);
            for process in processes.iter() {
                if !done.contains(&process.number) {
                    if !self.protect_one(process, inode, (first, pages)) {
                        return false;
                    }
                    done.push(process.number);
                }
            }
            // A child that was born meanwhile, from a process that wasn't protected yet.
            if self.table.version() == version {
                return true;
            }
        }
    }

    fn have(&self, inode: u64, page: u32) -> bool {
        self.table.any(inode, |process| process.has(inode, page))
    }

    fn end(&self, inode: u64, page: u32) {
        for process in self.table.of(inode).1.iter() {
            if process.has(inode, page) && process.is_alive() {
                self.end_program(process, &"the page's frame can't be changed");
            }
        }
    }

    fn forget(&self, inode: u64, page: u32) {
        self.table.of(inode).1.iter().for_each(|process| process.forget(inode, page));
    }
}

impl Attaching for Vm {
    fn attach(&self, wanted: Wanted) -> Result<abi::Attach, Errno> {
        if has_huge_pages() {
            tracing::warn!(
                "programs can't share this node's memory as long as {HUGE_PAGES} says always, within_size or force"
            );
            return Err(Errno::OPNOTSUPP);
        }
        let inode = wanted.file.inode();
        // Of pages to come, so that they need not be moved.
        wanted.file.memory().expose_empty(0..0);
        let flags = if wanted.writable { abi::WRITABLE } else { 0 };
        let shared = Shared { file: wanted.file, _open: wanted.open, has_lost_lock: false };
        // Memory that can't be written can't be watched for stores, so it isn't given out.
        let ticket = if wanted.writable {
            self.tickets.issue(wanted.handle, wanted.uid, shared)?
        } else {
            abi::Ticket::default()
        };
        let (address, size) = (wanted.address, wanted.size);
        Ok(abi::Attach { version: abi::VERSION, flags, inode, address, size, ticket, socket: self.socket })
    }

    fn released(&self, handle: u64) {
        self.tickets.void(handle);
    }

    fn resized(&self, inode: u64, size: u64) {
        self.heal(inode, size);
    }

    fn lose_locks(&self, inodes: &BTreeSet<Inode>) {
        for inode in inodes {
            self.table.of(*inode).1.iter().for_each(|process| process.lose_lock(*inode));
        }
    }

    fn kernel_fills(&self, at: Nanos) {
        let last = self.kernel_filled.load(Ordering::Relaxed);
        if last == 0 || at.since(Nanos(last)) > Duration::from_secs(1) {
            self.kernel_filled.store(at.0, Ordering::Relaxed);
        }
    }

    fn programs(&self) -> usize {
        self.table.count()
    }
}

impl fmt::Debug for Vm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Vm").field("programs", &self.table.count()).finish_non_exhaustive()
    }
}

fn mode_of(fault: &PageFault) -> Mode {
    if fault.write || !uffd::maps_protected() { Mode::Write } else { Mode::Read }
}

fn is_inside(page: u32, size: u64) -> bool {
    u64::from(page) * (PAGE_BYTES as u64) < size
}

/// Whether memory files may consist of huge pages. Those can't be taken out of a file in parts: what is left of one are zeros.
fn has_huge_pages() -> bool {
    let setting = std::fs::read_to_string(HUGE_PAGES).unwrap_or_default();
    ["[always]", "[within_size]", "[force]"].iter().any(|how| setting.contains(how))
}

/// Takes a page from all processes that map it; its bytes stay.
fn unmap(shared: &Shared, page: u32) -> bool {
    let unmapped = shared.file.memory().unmap(u64::from(page));
    unmapped.inspect_err(|error| tracing::error!(%error, page, "a page can't be taken from programs")).is_ok()
}

/// Makes a frame of zeros if there is none.
fn touch(shared: &Shared, page: u32) -> bool {
    let frame = shared.file.memory().page(u64::from(page));
    frame.and_then(|frame| frame.read_to(&mut [0])).is_ok()
}
