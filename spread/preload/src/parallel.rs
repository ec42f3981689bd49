//! Parallel regions, and the pools of threads that run them.
//!
//! Every thread has a pool for each level at which it starts regions. One pool at a time divides its teams
//! into a group for each rank. The workers of any other are placed like plain threads.

#![allow(unsafe_code)]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::c_void;
use std::mem::{ManuallyDrop, MaybeUninit};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use scifs_spread_abi::{OwnPage, PAGE_BYTES, REGIONS_MAX, call};

use crate::controls::{Controls, ENVIRONMENT};
use crate::deferred::Outlined;
use crate::frame::{self, Frame, Nesting};
use crate::loops::Work;
use crate::reductions::{Clauses, Reductions};
use crate::sys::{self, ExitHook};
use crate::team::{Helper, Member, Team};
use crate::{malloc, scratch};

/// Whether a pool has the job's ranks.
static ARE_RANKS_TAKEN: OwnPage<AtomicBool> = OwnPage(AtomicBool::new(false));
static EXIT_HOOK: ExitHook = ExitHook::new(on_thread_exit);

thread_local! {
    /// The pools that are not running a region. That of the outermost level is last.
    static POOLS: ManuallyDrop<RefCell<Vec<Pool>>> = const { ManuallyDrop::new(RefCell::new(Vec::new())) };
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
    reductions: Reductions,
    controls: Controls,
    nesting: Nesting,
}

impl Region {
    /// Runs one thread's part. `join` waits for the others, whose tasks it may still have to run.
    fn run<T>(&self, member: Option<&Member>, join: impl FnOnce(Helper<'_>) -> T) -> T {
        let frame = Frame::new(self.nesting, self.controls, member);
        frame.tasks.set_reductions(self.reductions);
        if let Some(work) = self.work {
            frame.begin(work);
        }
        frame.enter(|| {
            (self.function)(self.variables);
            if let Some(member) = member {
                member.check_tickets();
            }
            frame.tasks.await_all();
            join(&|task| frame.tasks.help(task))
        })
    }
}

/// Runs a region. Zero `threads` stands for the default.
pub(crate) fn run(function: Outlined, variables: usize, threads: u32, work: Option<Work>) {
    frame::with(|parent| {
        let size = team_size(parent, threads as usize);
        below_gap(|| run_in_frame(parent, function, variables, size, work, Reductions::default()));
    });
}

/// Runs a region that has task reductions, and returns the size of its team.
pub(crate) fn run_with_reductions(
    function: Outlined,
    variables: usize,
    threads: u32,
    clauses: Clauses,
) -> usize {
    frame::with(|parent| {
        let size = team_size(parent, threads as usize);
        let reductions = clauses.register(Reductions::default(), size, scratch::new);
        below_gap(|| run_in_frame(parent, function, variables, size, None, reductions));
        size
    })
}

/// The shared variables of a region are in the caller's frame. The frames below must not keep taking that
/// page.
fn below_gap(action: impl FnOnce()) {
    #[inline(never)]
    fn call(action: impl FnOnce()) {
        action();
    }
    let gap = MaybeUninit::<[u8; PAGE_BYTES]>::uninit();
    std::hint::black_box(&gap);
    call(action);
    std::hint::black_box(&gap);
}

fn run_in_frame(
    parent: &Frame<'_>,
    function: Outlined,
    variables: usize,
    size: usize,
    work: Option<Work>,
    reductions: Reductions,
) {
    // SAFETY: the region ends before this function returns.
    let nesting = unsafe { parent.nest(size) };
    let mut controls = parent.controls();
    if let Some(threads) = ENVIRONMENT.threads_by_level.get(nesting.level) {
        controls.threads = *threads;
    }
    let region = Region { function, variables, work, reductions, controls, nesting };
    if size == 1 {
        return region.run(None, |_| ());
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

/// An order is the address of a [`Region`], or this to dissolve the team.
const DISSOLVE: usize = 0;

#[derive(Debug)]
struct Worker {
    seats: mpsc::Sender<Member>,
    thread: JoinHandle<()>,
}

impl Worker {
    fn spawn(rank: Option<usize>) -> Self {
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

    fn serve(rank: Option<usize>, seats: &mpsc::Receiver<Member>) {
        if let Some(rank) = rank {
            sys::ask_rank(call::PREFER, &[rank]);
        }
        for member in seats {
            let mut order = member.await_order();
            while order != DISSOLVE {
                // SAFETY: the pool changes or frees a region only after all workers have finished it.
                let region = unsafe { *(order as *const Region) };
                order = region.run(Some(&member), |helper| member.join_and_await_order(helper));
            }
        }
    }
}

/// What a pool keeps of a region of the program's source.
#[derive(Debug)]
struct Site {
    /// Its latest execution. The other nodes keep their copies of the page if the next is the same.
    latest: Box<OwnPage<Region>>,
    record: Option<usize>,
}

/// Thread N of each of its teams is the same worker, so that `threadprivate` variables keep their values.
#[derive(Debug)]
struct Pool {
    has_ranks: bool,
    workers: Vec<Worker>,
    /// The owner's seat in the latest team, which is kept for the next region of the same size.
    seat: Option<Member>,
    /// The key is the address of a region's function.
    sites: BTreeMap<usize, Site>,
}

impl Pool {
    fn new(is_outermost: bool) -> Self {
        EXIT_HOOK.arm();
        let has_ranks = is_outermost && !ARE_RANKS_TAKEN.swap(true, SeqCst);
        if has_ranks {
            sys::ask_rank(call::PREFER, &[0]);
        }
        Self { has_ranks, workers: Vec::new(), seat: None, sites: BTreeMap::new() }
    }

    fn run(&mut self, region: Region, size: usize) {
        let function = region.function as usize;
        let site = self.sites.entry(function).or_insert_with(|| Site {
            latest: Box::new(OwnPage(region)),
            record: self.has_ranks.then(|| record_of(function)),
        });
        if site.latest.0 != region {
            site.latest.0 = region;
        }
        let order = &raw const site.latest.0 as usize;
        let record = site.record;
        let member = self.assemble(size);
        let execute = || {
            member.give_order(order);
            region.run(Some(member), |helper| member.join(helper));
            if member.meets_in_groups() && region.variables != 0 {
                // The caller reads the results and then writes beside them, which would fault twice.
                // SAFETY: the compiler keeps the variables in the caller's frame.
                unsafe { sys::claim(region.variables) };
            }
        };
        match record {
            Some(record) => measure(record, execute),
            None => execute(),
        }
    }

    fn assemble(&mut self, size: usize) -> &Member {
        if let Some(seat) = self.seat.take_if(|seat| seat.size != size) {
            seat.give_order(DISSOLVE);
        }
        self.seat.get_or_insert_with(|| {
            let ranks = if self.has_ranks { &ENVIRONMENT.ranks[..] } else { &[0] };
            for rank in ranks.iter().cycle().take(size).skip(self.workers.len() + 1) {
                self.workers.push(Worker::spawn(self.has_ranks.then_some(*rank)));
            }
            // The groups have consecutive numbers, even if a rank has no threads.
            let numbered = ranks.chunk_by(usize::eq).enumerate();
            let groups: Vec<_> = numbered
                .flat_map(|(group, threads)| threads.iter().map(move |_| group))
                .cycle()
                .take(size)
                .collect();
            let team = Arc::new(Team::new(&groups));
            let seat = |number| Member::new(Arc::clone(&team), number);
            for (worker, number) in self.workers.iter().zip(1..size) {
                worker.seats.send(seat(number)).expect("a worker lives as long as its pool");
            }
            seat(0)
        })
    }
}

/// Returns the index of the record on the board for a region's function.
fn record_of(function: usize) -> usize {
    for (index, record) in sys::board().progress.regions.iter().enumerate() {
        if [0, function].contains(&record.function.load(SeqCst)) {
            record.function.store(function, SeqCst);
            return index;
        }
    }
    REGIONS_MAX - 1
}

/// Shows on the board which region is running, and for how long it has.
fn measure(index: usize, execute: impl FnOnce()) {
    let progress = &sys::board().progress;
    let record = &progress.regions[index];
    let started = sys::now();
    record.calls.fetch_add(1, Relaxed);
    progress.current.store(index, SeqCst);
    progress.started.store(started.as_nanos() as u64, SeqCst);
    execute();
    record.nanos.fetch_add((sys::now() - started).as_nanos() as u64, Relaxed);
    progress.started.store(0, SeqCst);
}

impl Drop for Pool {
    fn drop(&mut self) {
        if let Some(seat) = self.seat.take() {
            seat.give_order(DISSOLVE);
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
