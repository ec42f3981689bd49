//! The application threads, and the disturbances that they must not notice.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use scifs::coherence::Mode;
use scifs::pager::PagerError;
use scifs_interleave::random;
use scios::limits::PAGE_BYTES;
use scios::sync::{Condvar, Mutex, sleep};
use scios::timer::Task;

use super::checkpoints::Checkpoints;
use super::cluster::{Cluster, Node};
use super::oracle::{Load, SLOT_BYTES, SLOTS_PER_PAGE, Slot, StoreId};
use super::plan::{Path, ThreadPlan, between, one_in, pause_below, pick};
use super::processes::Mapping;
use super::runtime::{fail, now, spawn};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A run in which no operation completes for this long is stuck.
const STALL_MAX: Duration = Duration::from_secs(20);

/// Something that happens in the background now and then.
struct Disturbance {
    task: Task,
    /// The mean amount of work between two occurrences. A pace in time would depend on the speed of the run.
    interval: u64,
}

struct Workload {
    cluster: Arc<Cluster>,
    /// One for each node.
    barriers: Vec<Barrier>,
    disturbances: Vec<Disturbance>,
    running_threads: AtomicUsize,
    work_done: AtomicU64,
}

impl Workload {
    fn new(cluster: &Arc<Cluster>) -> Arc<Self> {
        let mut disturbances = Vec::new();
        let mut add = |name, count: Option<u64>, job: Box<dyn FnMut() + Send>| {
            if let Some(count) = count {
                let task = Task::default();
                task.start(name, None, job).expect("a thread can be started");
                disturbances.push(Disturbance { task, interval: cluster.plan.work / count });
            }
        };
        let this = Arc::clone(cluster);
        add("truncations", cluster.plan.truncations, Box::new(move || truncate(&this)));
        let this = Arc::clone(cluster);
        add("epochs", cluster.plan.epochs, Box::new(move || end_epoch(&this)));
        let mut checkpoints = Checkpoints::new(cluster);
        add("checkpoints", cluster.plan.checkpoints, Box::new(move || checkpoints.take()));
        Arc::new(Self {
            cluster: Arc::clone(cluster),
            barriers: (0..cluster.nodes.len())
                .map(|node| Barrier::new(cluster.plan.threads_on(node)))
                .collect(),
            disturbances,
            running_threads: AtomicUsize::new(0),
            work_done: AtomicU64::new(0),
        })
    }

    /// Runs a thread for each plan, and blocks until they and the disturbances have ended.
    fn run_threads(self: &Arc<Self>, plans: &[ThreadPlan], body: fn(&mut Thread)) {
        self.running_threads.store(plans.len(), Ordering::Relaxed);
        for (number, plan) in plans.iter().enumerate() {
            let mut thread = Thread::new(self, number, *plan);
            spawn(&format!("application {number}"), move || {
                body(&mut thread);
                thread.workload.running_threads.fetch_sub(1, Ordering::Relaxed);
            });
        }

        let mut work = 0;
        let mut last_progress = now();
        while self.running_threads.load(Ordering::Relaxed) > 0
            || self.disturbances.iter().any(|disturbance| disturbance.task.is_busy())
        {
            sleep(POLL_INTERVAL);
            self.cluster.runtime.check_log();
            let before = std::mem::replace(&mut work, self.work_done.load(Ordering::Relaxed));
            if work > before {
                last_progress = now();
            } else if now().since(last_progress) > STALL_MAX {
                fail(format!(
                    "{} application threads are stuck",
                    self.running_threads.load(Ordering::Relaxed)
                ));
            }
        }
    }

    fn on_work_done(&self, work: u64) {
        self.work_done.fetch_add(work, Ordering::Relaxed);
        for disturbance in &self.disturbances {
            if random(disturbance.interval) < work {
                disturbance.task.request();
            }
        }
    }
}

pub(super) fn run(cluster: &Arc<Cluster>) {
    let workload = Workload::new(cluster);
    let threads = &cluster.plan.threads;
    workload.run_threads(&threads[..1], Thread::initialize);
    workload.run_threads(threads, Thread::run);
    // Every thread has ended with a release, so each node must now see the last store to each slot.
    let readers = (0..cluster.nodes.len()).map(|node| ThreadPlan { node, path: Path::Direct, ..threads[0] });
    workload.run_threads(&readers.collect::<Vec<_>>(), Thread::read_everything);
}

fn truncate(cluster: &Arc<Cluster>) {
    let file = random(cluster.plan.files.len() as u64) as usize;
    let Range { start, end } = cluster.plan.files[file].pages;
    let first = if one_in(3) { 0 } else { between(start..=end - 1) };
    let end = if one_in(3) { between(first.max(start) + 1..=end) } else { end };
    cluster.truncate(file, first..end);
    cluster.runtime.count("truncations");
}

/// Starts a new epoch, either directly or by breaking a connection.
fn end_epoch(cluster: &Cluster) {
    let [from, to] = [(); 2].map(|()| &cluster.nodes[random(cluster.nodes.len() as u64) as usize].rpc);
    if Arc::ptr_eq(from, to) || one_in(2) {
        cluster.begin_epoch();
    } else {
        let lane = from.lanes().get(random(u64::from(cluster.plan.lanes).max(1)) as usize);
        lane.unwrap_or(from).fabric().disconnect(to.fabric().id());
        cluster.runtime.count("disconnects");
    }
}

#[derive(Clone, Copy)]
struct Start {
    file: usize,
    page: u32,
}

/// Lets the threads of a node start at the same page and at the same time.
struct Barrier {
    parties: usize,
    state: Mutex<BarrierState>,
    has_opened: Condvar,
}

#[derive(Default)]
struct BarrierState {
    waiting: usize,
    round: u64,
    start: Option<Start>,
}

impl Barrier {
    /// The others may have finished.
    const TIMEOUT: Duration = Duration::from_millis(10);

    fn new(parties: usize) -> Self {
        Self { parties, state: Mutex::default(), has_opened: Condvar::new() }
    }

    /// Returns the proposal of the last thread to arrive.
    fn wait(&self, proposal: Start) -> Start {
        let mut state = self.state.lock();
        let round = state.round;
        state.waiting += 1;
        if state.waiting < self.parties {
            self.has_opened.wait_while_for(&mut state, |state| state.round == round, Self::TIMEOUT);
        }
        if state.round == round {
            *state = BarrierState { waiting: 0, round: round + 1, start: Some(proposal) };
            self.has_opened.notify_all();
        }
        state.start.unwrap_or(proposal)
    }
}

/// A process with one thread.
struct Thread {
    cluster: Arc<Cluster>,
    number: usize,
    plan: ThreadPlan,
    workload: Arc<Workload>,
    /// For each file, its mapping on the fast path.
    mappings: Vec<Option<Mapping>>,
    /// For each file, whether it is open for a writable mapping on the FUSE path.
    is_writer: Vec<bool>,
}

impl Thread {
    fn new(workload: &Arc<Workload>, number: usize, plan: ThreadPlan) -> Self {
        let cluster = &workload.cluster;
        let files = cluster.plan.files.len();
        Self {
            cluster: Arc::clone(cluster),
            number,
            plan,
            workload: Arc::clone(workload),
            mappings: vec![None; files],
            is_writer: vec![false; files],
        }
    }

    fn node(&self) -> &Node {
        &self.cluster.nodes[self.plan.node]
    }

    /// No other thread is running yet, so this one may store to all slots.
    fn initialize(&mut self) {
        for (file, plan) in self.cluster.plan.files.iter().enumerate() {
            let end = plan.pages.start + self.cluster.plan.initialized_pages;
            let indexes = plan.pages.start * SLOTS_PER_PAGE..end * SLOTS_PER_PAGE;
            self.write_slots(&indexes.map(|index| Slot { file, index }).collect::<Vec<_>>());
        }
        self.release();
    }

    fn run(&mut self) {
        let mut next = None;
        while self.workload.work_done.load(Ordering::Relaxed) < self.cluster.plan.work {
            let Start { file, page: first } = self.choose_start(next);
            let end_of_file = self.cluster.plan.files[file].pages.end;
            let end = end_of_file.min(first + between(1..=self.plan.run_max));
            self.operate(file, first..end);
            next = (end < end_of_file).then_some(Start { file, page: end });
            self.workload.on_work_done(u64::from(end - first).isqrt());
        }
        for file in 0..self.is_writer.len() {
            self.close(file);
        }
        self.release();
    }

    /// Pauses, and returns the file and the page at which the next operation starts. `next` follows the
    /// previous operation of this thread.
    fn choose_start(&self, next: Option<Start>) -> Start {
        let any_file = random(self.mappings.len() as u64) as usize;
        let pages = &self.cluster.plan.files[any_file].pages;
        let own = match next {
            // Readahead needs streams.
            Some(next) if one_in(2) => next,
            _ => Start { file: any_file, page: between(pages.start..=pages.end - 1) },
        };
        sleep(pause_below(self.plan.pause_max));
        if !self.cluster.plan.is_in_lockstep {
            return own;
        }
        // Threads that work together access the same data, or the same elements of different arrays.
        let common = self.workload.barriers[self.plan.node].wait(own);
        Start { file: pick(&[common.file, any_file]), ..common }
    }

    fn operate(&mut self, file: usize, pages: Range<u32>) {
        let writes = random(100) < self.plan.writes;
        let loads = !writes || one_in(2);
        if self.plan.path == Path::Direct {
            if writes { self.write(file, pages.clone()) } else { self.read(file, pages.clone()) }
        } else {
            for page in pages.clone() {
                if loads {
                    self.load(file, page);
                }
                if writes {
                    self.store(self.own_slot(file, page));
                }
            }
        }

        if self.cluster.plan.files[file].is_lazy && one_in(6) {
            self.release();
        }
        if self.plan.path == Path::PageCache {
            let inode = self.cluster.plan.files[file].inode;
            match random(40) {
                // The kernel's own writeback and reclaim.
                0 => self.node().cache.write_back_range(inode, pages.start..=pages.end - 1),
                1 => self.node().cache.drop_range(inode, pages.start..=pages.end - 1),
                2 => self.close(file),
                _ => {}
            }
        }
    }

    /// Returns whether this node may store to a slot. In a lazy file, some pages belong to one node, and the
    /// others are divided among all.
    fn may_store(&self, slot: Slot) -> bool {
        let owner = if slot.page() % 8 < 6 { slot.index } else { slot.page() / 8 };
        !self.cluster.plan.files[slot.file].is_lazy
            || owner as usize % self.cluster.nodes.len() == self.plan.node
    }

    fn own_slot(&self, file: usize, page: u32) -> Option<Slot> {
        let slots = (0..SLOTS_PER_PAGE).map(|n| Slot { file, index: page * SLOTS_PER_PAGE + n });
        let own: Vec<_> = slots.filter(|slot| self.may_store(*slot)).collect();
        (!own.is_empty()).then(|| pick(&own))
    }

    fn begin_store(&self, slot: Slot) -> StoreId {
        let is_lazy = self.cluster.plan.files[slot.file].is_lazy;
        self.cluster.oracle.lock().begin_store(slot, self.plan.node, is_lazy)
    }

    /// Checks a load that began at `start` and ends now.
    fn check(&self, start: Option<u64>, file: usize, page: u32, bytes: &[u8]) {
        let mut oracle = self.cluster.oracle.lock();
        let end = oracle.tick();
        let load = Load { node: Some(self.plan.node), start: start.unwrap_or(end), end };
        if let Err(violation) = oracle.check(load, file, page, bytes) {
            fail(format!("{:?} access: {violation}", self.plan.path));
        }
    }

    fn read(&self, file: usize, pages: Range<u32>) {
        let start = self.cluster.oracle.lock().tick();
        let handle = Arc::clone(&self.node().files[file]);
        let offset = u64::from(pages.start) * PAGE_BYTES as u64;
        let length = pages.len() * PAGE_BYTES;
        let bytes = self.node().cache.request("read", move |pager, reply| {
            pager.io().read(&handle, offset, length, |result| reply.send(result));
        });
        self.check(Some(start), file, pages.start, &bytes);
        self.cluster.runtime.count("reads");
    }

    fn write(&self, file: usize, pages: Range<u32>) {
        let whole_pages = Slot { file, index: pages.start * SLOTS_PER_PAGE };
        let Some(first) = (if one_in(3) { Some(whole_pages) } else { self.own_slot(file, pages.start) })
        else {
            return;
        };
        let end = pages.end * SLOTS_PER_PAGE - pick(&[0, between(0..=SLOTS_PER_PAGE - 1)]);
        let slots = (first.index..end.max(first.index + 1)).map(|index| Slot { file, index });
        self.write_slots(&slots.take_while(|slot| self.may_store(*slot)).collect::<Vec<_>>());
    }

    /// Writes consecutive slots of one file with one call.
    fn write_slots(&self, slots: &[Slot]) {
        let Some(&first) = slots.first() else { return };
        let stores: Vec<_> = slots.iter().map(|slot| self.begin_store(*slot)).collect();
        let mut bytes = Vec::with_capacity(stores.len() * SLOT_BYTES);
        for store in &stores {
            bytes.extend(store.bytes());
        }
        let handle = Arc::clone(&self.node().files[first.file]);
        self.node().cache.request("write", move |pager, reply| {
            pager.io().write(&handle, first.offset(), bytes, |result| reply.send(result));
        });
        for store in stores {
            self.cluster.oracle.lock().end_store(store);
        }
        self.cluster.runtime.count("writes");
    }

    fn load(&mut self, file: usize, page: u32) {
        if self.plan.path == Path::Process {
            let mapping = self.mapping(file);
            mapping.fault_in(page, Mode::Read);
            let bytes = mapping.load(page);
            self.check(None, file, page, &bytes);
            self.cluster.runtime.count("loads on the fast path");
        } else {
            self.node().cache.access(self.cluster.plan.files[file].inode, page, |bytes| {
                self.check(None, file, page, bytes);
                false
            });
            self.cluster.runtime.count("loads on the FUSE path");
        }
    }

    fn store(&mut self, slot: Option<Slot>) {
        let Some(slot) = slot else { return };
        if self.plan.path == Path::Process {
            self.mapping(slot.file).fault_in(slot.page(), Mode::Write);
            let bytes = self.record_store(slot);
            self.mapping(slot.file).store(slot.offset(), &bytes);
            self.cluster.runtime.count("stores on the fast path");
        } else {
            if !std::mem::replace(&mut self.is_writer[slot.file], true) {
                self.node().pager.io().begin_writing(&self.node().files[slot.file]);
            }
            self.node().cache.access(self.cluster.plan.files[slot.file].inode, slot.page(), |bytes| {
                bytes[slot.in_page()].copy_from_slice(&self.record_store(slot));
                true
            });
            self.cluster.runtime.count("stores on the FUSE path");
        }
    }

    /// Returns the bytes of a store that takes effect before any other thread runs.
    fn record_store(&self, slot: Slot) -> Vec<u8> {
        let store = self.begin_store(slot);
        self.cluster.oracle.lock().end_store(store);
        store.bytes()
    }

    fn mapping(&mut self, file: usize) -> &mut Mapping {
        let node = &self.cluster.nodes[self.plan.node];
        self.mappings[file]
            .get_or_insert_with(|| node.processes.attach(&node.pager, &node.files[file], self.number))
    }

    /// Ends a writable mapping on the FUSE path. The kernel writes the file back first.
    fn close(&mut self, file: usize) {
        if std::mem::take(&mut self.is_writer[file]) {
            self.node().cache.write_back_range(self.cluster.plan.files[file].inode, 0..=u32::MAX);
            self.node().files[file].kernel().end_writing();
        }
    }

    fn release(&self) {
        let start = self.cluster.oracle.lock().tick();
        let is_barrier = one_in(4);
        // If other nodes apply a truncation first and an epoch begins, the home finds no page for a diff of
        // the truncated range. That looks like a loss. The oracle still checks that all other stores have
        // arrived.
        let may_report_loss = self.cluster.plan.truncations.is_some() && self.cluster.plan.epochs.is_some();
        self.node().cache.request("release", move |pager, reply| {
            if is_barrier {
                pager.send_early_diffs();
            }
            pager.release(move |result| match result {
                Err(PagerError::Lost) if may_report_loss => reply.send(Ok(())),
                result => reply.send(result),
            });
        });
        self.cluster.oracle.lock().on_released(self.plan.node, start);
        self.cluster.runtime.count("releases");
    }

    fn read_everything(&mut self) {
        const STEP_PAGES: u32 = 16;
        for (file, plan) in self.cluster.plan.files.iter().enumerate() {
            // Otherwise this would take longer than the rest of a run with large files.
            let is_divided = plan.pages.len() > 100;
            for (step, first) in plan.pages.clone().step_by(STEP_PAGES as usize).enumerate() {
                if !is_divided || step % self.cluster.nodes.len() == self.plan.node {
                    self.read(file, first..plan.pages.end.min(first + STEP_PAGES));
                }
            }
        }
    }
}
