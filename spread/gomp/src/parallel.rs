//! Parallel regions, and the pools of threads that run them.
//!
//! Every thread has a pool for each level at which it starts regions. One pool at a time spreads its workers
//! over the ranks. Those of any other stay with the thread that has created them.

#![allow(unsafe_code)]

use std::cell::{Cell, RefCell, UnsafeCell};
use std::collections::BTreeMap;
use std::ffi::c_void;
use std::mem::{ManuallyDrop, MaybeUninit};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use scifs_omp_abi::{OwnPage, PAGE_BYTES, REGIONS_MAX, call};

use crate::controls::{Controls, ENVIRONMENT};
use crate::frame::{self, Frame, Nesting};
use crate::loops::Work;
use crate::malloc;
use crate::sys::{self, ExitHook};
use crate::team::{Member, Team};

/// The function that the compiler has made of a region or a task. It takes the address of its variables.
pub(crate) type Outlined = extern "C" fn(usize);

/// Whether a pool has the job's ranks.
static ARE_RANKS_TAKEN: AtomicBool = AtomicBool::new(false);
static EXIT_HOOK: ExitHook = ExitHook::new(on_thread_exit);

thread_local! {
    /// The pools that are not running a region. That of the outermost level is last.
    static POOLS: ManuallyDrop<RefCell<Vec<Pool>>> = const { ManuallyDrop::new(RefCell::new(Vec::new())) };
    static RANK: Cell<usize> = const { Cell::new(0) };
}

extern "C" fn on_thread_exit(_: *mut c_void) {
    end_workers();
}

/// Ends the idle workers of the calling thread, and with them their `threadprivate` variables.
pub(crate) fn end_workers() {
    drop(POOLS.with(|pools| pools.take()));
}

/// Abandons the pools in a forked child, which lacks their threads.
pub(crate) fn forget_parent() {
    std::mem::forget(POOLS.with(|pools| pools.take()));
}

/// One execution of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
// An address that differs for the same function only costs a needless store.
#[allow(unpredictable_function_pointer_comparisons)]
struct Region {
    function: Outlined,
    variables: usize,
    /// The construct with which the region is combined.
    work: Option<Work>,
    controls: Controls,
    nesting: Nesting,
    /// The index of its record on the board.
    index: usize,
}

impl Region {
    fn run(&self, member: Option<&Member>) {
        let frame = Frame::new(self.nesting, self.controls, member);
        if let Some(work) = self.work {
            frame.begin(work);
        }
        frame.enter(|| (self.function)(self.variables));
    }

    fn run_and_join(&self, member: &Member) {
        member.region.set(self.index);
        self.run(Some(member));
        member.check_tickets();
        member.barrier();
    }
}

/// Runs a region. Zero `threads` stands for the default.
pub(crate) fn run(function: Outlined, variables: usize, threads: u32, work: Option<Work>) {
    // The shared variables are in the caller's frame. The frames below must not keep taking that page.
    let gap = MaybeUninit::<[u8; PAGE_BYTES]>::uninit();
    std::hint::black_box(&gap);
    frame::with(|parent| run_below_gap(parent, function, variables, threads as usize, work));
    std::hint::black_box(&gap);
}

#[inline(never)]
fn run_below_gap(
    parent: &Frame<'_>,
    function: Outlined,
    variables: usize,
    threads: usize,
    work: Option<Work>,
) {
    let size = team_size(parent, threads);
    // SAFETY: the region ends before this function returns.
    let nesting = unsafe { parent.nest(size) };
    let mut controls = parent.controls();
    if let Some(threads) = ENVIRONMENT.threads_by_level.get(nesting.level) {
        controls.threads = *threads;
    }
    let region = Region { function, variables, work, controls, nesting, index: 0 };
    if size == 1 {
        return region.run(None);
    }
    let idle = POOLS.with(|pools| pools.borrow_mut().pop());
    let mut pool = idle.unwrap_or_else(|| Pool::new(nesting.active_level == 1));
    pool.run(region, size);
    POOLS.with(|pools| pools.borrow_mut().push(pool));
}

fn team_size(parent: &Frame<'_>, requested: usize) -> usize {
    let controls = parent.controls();
    let active_level = parent.position.nesting.active_level;
    if active_level >= controls.active_levels_max {
        return 1;
    }
    let mut size = if requested == 0 { controls.threads } else { requested };
    if controls.is_dynamic {
        size = size.min(if active_level == 0 { ENVIRONMENT.ranks.len() } else { ENVIRONMENT.home_threads });
    }
    let enclosing: usize = parent.ancestry().map(|position| position.team_size).product();
    size.min(ENVIRONMENT.thread_limit / enclosing).max(1)
}

/// Tells the workers of a team what to do after their next barrier. `None` dissolves the team.
#[derive(Debug, Default)]
struct Order(OwnPage<UnsafeCell<Option<Region>>>);

// SAFETY: the team's barriers separate the primary thread's stores from the workers' loads.
unsafe impl Sync for Order {}

/// A thread's access to its team.
#[derive(Debug)]
struct Seat {
    member: Member,
    order: Arc<Order>,
}

impl Seat {
    fn give_order(&self, region: Option<Region>) {
        // SAFETY: the workers read the order only between the following barrier and the end of the region.
        let order = unsafe { &mut *self.order.0.get() };
        // The other nodes keep their copies of the page if a loop repeats one region.
        if *order != region {
            *order = region;
        }
        self.member.barrier();
    }

    fn await_order(&self) -> Option<Region> {
        self.member.barrier();
        // SAFETY: the primary thread changes the order only after this thread has finished the region.
        unsafe { *self.order.0.get() }
    }
}

#[derive(Debug)]
struct Worker {
    seats: mpsc::Sender<Seat>,
    thread: JoinHandle<()>,
}

impl Worker {
    fn spawn(rank: usize) -> Self {
        // Each access to a thread-local variable reads a table that the thread's creator has allocated.
        malloc::apart(|| {
            let (seats, receiver) = mpsc::channel();
            let builder = thread::Builder::new().stack_size(ENVIRONMENT.stack_bytes);
            match builder.spawn(move || Self::serve(rank, &receiver)) {
                Ok(thread) => Self { seats, thread },
                Err(error) => sys::fail(&format!(
                    "cannot create a thread: {error}; lower OMP_STACKSIZE, or raise `ulimit -u` for rank 0"
                )),
            }
        })
    }

    fn serve(rank: usize, seats: &mpsc::Receiver<Seat>) {
        RANK.set(rank);
        let mut placement = None;
        for seat in seats {
            while let Some(region) = seat.await_order() {
                let current = sys::board().placement.changes();
                if placement.replace(current) != Some(current) {
                    sys::ask_rank(call::MOVE, rank, 0);
                }
                region.run_and_join(&seat.member);
            }
        }
    }
}

/// Thread N of each of its teams is the same worker, so that `threadprivate` variables keep their values.
#[derive(Debug)]
struct Pool {
    has_ranks: bool,
    workers: Vec<Worker>,
    /// The owner's seat in the latest team, which is kept for the next region of the same size.
    seat: Option<Seat>,
    /// The index of each region's record, by the address of its function.
    records: BTreeMap<usize, usize>,
}

impl Pool {
    fn new(is_outermost: bool) -> Self {
        EXIT_HOOK.arm();
        let has_ranks = is_outermost && !ARE_RANKS_TAKEN.swap(true, SeqCst);
        if is_outermost && !has_ranks && ENVIRONMENT.ranks.len() > ENVIRONMENT.home_threads {
            sys::warn("several threads start parallel regions, and only those of the first are distributed");
        }
        Self { has_ranks, workers: Vec::new(), seat: None, records: BTreeMap::new() }
    }

    fn run(&mut self, mut region: Region, size: usize) {
        if !self.has_ranks {
            let seat = self.assemble(size);
            seat.give_order(Some(region));
            return region.run_and_join(&seat.member);
        }
        region.index = self.record_of(region.function as usize);
        let board = sys::board();
        let record = &board.progress.regions[region.index];
        let seat = self.assemble(size);
        let started = sys::now();
        record.calls.fetch_add(1, Relaxed);
        if seat.member.spans_ranks() {
            board.progress.current.store(region.index, SeqCst);
            board.progress.started.store(started.as_nanos() as u64, SeqCst);
            if board.placement.is_distributed() || !record.stays_home.load(SeqCst) {
                sys::ask_rank(call::BEGIN, region.index, 0);
            }
        }
        seat.give_order(Some(region));
        region.run_and_join(&seat.member);
        board.progress.started.store(0, SeqCst);
        if seat.member.spans_ranks() && board.placement.is_distributed() {
            sys::ask_rank(call::END, 0, 0);
        }
        record.nanos.fetch_add((sys::now() - started).as_nanos() as u64, Relaxed);
    }

    fn record_of(&mut self, function: usize) -> usize {
        *self.records.entry(function).or_insert_with(|| {
            for (index, record) in sys::board().progress.regions.iter().enumerate() {
                if [0, function].contains(&record.function.load(SeqCst)) {
                    record.function.store(function, SeqCst);
                    return index;
                }
            }
            REGIONS_MAX - 1
        })
    }

    fn assemble(&mut self, size: usize) -> &Seat {
        if let Some(seat) = self.seat.take_if(|seat| seat.member.size != size) {
            seat.give_order(None);
        }
        self.seat.get_or_insert_with(|| {
            let ranks = if self.has_ranks { &ENVIRONMENT.ranks[..] } else { &[0] };
            let groups: Vec<_> = ranks.iter().copied().cycle().take(size).collect();
            for group in groups.iter().skip(self.workers.len() + 1) {
                self.workers.push(Worker::spawn(if self.has_ranks { *group } else { RANK.get() }));
            }
            let team = Arc::new(Team::new(&groups));
            let order = Arc::default();
            let seat = |number| Seat {
                member: Member::new(Arc::clone(&team), number, groups[number]),
                order: Arc::clone(&order),
            };
            for (worker, number) in self.workers.iter().zip(1..size) {
                worker.seats.send(seat(number)).expect("a worker lives as long as its pool");
            }
            seat(0)
        })
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        if let Some(seat) = self.seat.take() {
            seat.give_order(None);
        }
        for Worker { seats, thread } in self.workers.drain(..) {
            drop(seats);
            thread.join().expect("a worker does not panic");
        }
        if self.has_ranks {
            ARE_RANKS_TAKEN.store(false, SeqCst);
        }
    }
}
