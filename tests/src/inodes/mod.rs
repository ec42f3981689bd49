//! Simulates one file on one node, with the production state machine of `fuse/inodes/`.
//!
//! `kernel` follows `docs/internals/kernel-inodes.md`, `daemon` the code around the state machine, and
//! `programs` makes calls on this node and on others. There is no clock: any thread may stop at any step, for
//! any number of steps of the others. Set `SCIFS_VERBOSE` to print what happens.

mod daemon;
mod kernel;
mod programs;

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;

use scifs::fuse::inodes::{Belief, Mutation, Values};
use scifs::namespace::Permissions;
use scifs::procedure::poll_once;

use self::kernel::Kernel;
use self::programs::Oracle;
use crate::model::random::Random;
use crate::procedures::{Procedure, pass};
use crate::sync_sim::{SimResult, Stats};

const PAGE: usize = scios::limits::PAGE_BYTES;
const PAGES: usize = 3;
const STEPS_MAX: u64 = 2_000_000;

struct World {
    random: RefCell<Random>,
    kernel: RefCell<Kernel>,
    belief: RefCell<Belief>,
    oracle: RefCell<Oracle>,
    /// The file's attributes after each command.
    log: RefCell<Vec<Values>>,
    /// The last index that the local replica has.
    applied: Cell<usize>,
    /// The file's bytes outside the page cache.
    frames: RefCell<Vec<u8>>,
    /// The cluster-wide lock for changes of the size.
    is_resizing: Cell<bool>,
    handles: Cell<u32>,
    last_request: Cell<u64>,
    /// Counts the steps of threads that were not just waiting.
    progress: Cell<u64>,
    spawned: RefCell<Vec<Procedure>>,
    violation: RefCell<Option<String>>,
    stats: RefCell<Stats>,
    is_verbose: bool,
}

struct Thread {
    procedure: Procedure,
    /// The thread gets no CPU before this step, unless all others are starved too.
    starved_until: u64,
}

/// Simulates one seed, optionally with an injected bug. Odd seeds have the kernel of Linux 7.3, and even ones
/// that of 6.12.
pub fn run(seed: u64, mutation: Option<Mutation>) -> SimResult<Stats> {
    let world = Rc::new(World::new(seed, mutation));
    programs::start(&world);
    let mut threads = Vec::new();
    for step in 0..STEPS_MAX {
        threads
            .extend(world.spawned.take().into_iter().map(|procedure| Thread { procedure, starved_until: 0 }));
        if threads.is_empty() {
            world.check_file();
        }
        if let Some(violation) = world.violation.take() {
            return Err(violation.into());
        }
        if threads.is_empty() {
            return Ok(world.stats.take());
        }
        let index = world.below(threads.len());
        if threads[index].starved_until > step && threads.iter().any(|thread| thread.starved_until <= step) {
            continue;
        }
        let progress = world.progress.get();
        if poll_once(&mut threads[index].procedure).is_ready() {
            threads.swap_remove(index);
        } else if world.progress.get() != progress && world.percent(3) {
            threads[index].starved_until = step + world.below(1500) as u64;
        }
    }
    world.spawned.take();
    Err(format!("a call never finishes: {:?}", world.belief.borrow()).into())
}

impl World {
    fn new(seed: u64, mutation: Option<Mutation>) -> Self {
        let values = Values { size: 0, permissions: Permissions { mode: 0, uid: 0, gid: 0 }, links: 1 };
        let mut belief = Belief::new(values);
        belief.mutation = mutation;
        Self {
            random: Random::new(seed).into(),
            kernel: Kernel::new(values, seed % 2 == 1).into(),
            belief: belief.into(),
            oracle: RefCell::default(),
            log: vec![values].into(),
            applied: Cell::default(),
            frames: vec![0; PAGES * PAGE].into(),
            is_resizing: Cell::default(),
            handles: Cell::default(),
            last_request: Cell::default(),
            progress: Cell::default(),
            spawned: RefCell::default(),
            violation: RefCell::default(),
            stats: RefCell::default(),
            is_verbose: std::env::var_os("SCIFS_VERBOSE").is_some(),
        }
    }

    /// Lets other threads run, perhaps for very long.
    async fn preempt(&self) {
        self.progress.update(|count| count + 1);
        pass().await;
    }

    fn below(&self, bound: usize) -> usize {
        self.random.borrow_mut().below(bound as u64) as usize
    }

    fn percent(&self, chance: u64) -> bool {
        self.random.borrow_mut().percent(chance)
    }

    fn spawn(&self, procedure: impl Future<Output = ()> + 'static) {
        self.spawned.borrow_mut().push(Box::pin(procedure));
    }

    fn last_index(&self) -> usize {
        self.log.borrow().len() - 1
    }

    fn latest(&self) -> Values {
        self.log.borrow()[self.last_index()]
    }

    fn count(&self, event: &'static str) {
        self.stats.borrow_mut().add(event, 1);
    }

    fn fail(&self, violation: String) {
        self.violation.borrow_mut().get_or_insert(violation);
    }

    fn trace(&self, text: fmt::Arguments<'_>) {
        if self.is_verbose {
            eprintln!("{text}");
        }
    }
}
