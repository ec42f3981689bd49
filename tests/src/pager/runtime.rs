//! Runs the threads of `scios::sync` under `scifs_interleave`, and collects the outcome of a seed.

use std::backtrace::Backtrace;
use std::cell::Cell;
use std::fmt::{self, Write};
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};
use scifs_interleave as interleave;
use scios::Nanos;
use scios::simulation::{self, Scheduler, ThreadBody};
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::{Dispatch, Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use super::plan::{one_in, pause_below};
use super::processes::PageTables;
use crate::sync_sim::{SimResult, Stats};

/// No process is ever killed, so all threads can belong to one.
const PROCESS: u64 = 0;

thread_local! {
    /// Whether this thread has woken another since its latest step.
    static HAS_WOKEN: Cell<bool> = const { Cell::new(false) };
}

pub(super) struct Runtime {
    page_tables: Arc<PageTables>,
    first_error: Arc<OnceLock<String>>,
    log: Dispatch,
    is_verbose: bool,
    jitter: Jitter,
    /// The locks of the simulation's own records are real ones, so that the scheduler never sees them.
    stats: Mutex<Stats>,
}

/// How busy the machines are. Threads lose their CPU, and their timeouts expire late.
struct Jitter {
    steps_per_pause: u64,
    wakeups_per_pause: u64,
    pause_max: Duration,
}

impl Jitter {
    fn of(seed: u64) -> Self {
        Self {
            steps_per_pause: [50, 200, 1000][(seed % 3) as usize],
            wakeups_per_pause: [2, 2, 2, 8][(seed % 4) as usize],
            pause_max: Duration::from_micros([20, 200, 500, 1000, 2000][(seed % 5) as usize]),
        }
    }
}

impl Runtime {
    /// Runs `main` as the first thread of a simulation.
    pub(super) fn run(seed: u64, main: impl FnOnce(&Arc<Self>) -> Stats) -> SimResult<Stats> {
        let first_error = Arc::<OnceLock<String>>::default();
        let is_verbose = std::env::var_os("SCIFS_VERBOSE").is_some();
        let level = if is_verbose { Level::DEBUG } else { Level::ERROR };
        let log = Log { first_error: Arc::clone(&first_error) }.with_filter(LevelFilter::from_level(level));
        let log = Dispatch::new(tracing_subscriber::registry().with(log));
        let runtime = Arc::new(Self {
            page_tables: Arc::default(),
            first_error,
            log,
            is_verbose,
            jitter: Jitter::of(seed),
            stats: Mutex::default(),
        });

        let _pinned = PinnedToCpu::current();
        let steps_per_slice = 1 << (7 + seed % 7);
        let mut outcome = None;
        let result = interleave::run_seed(seed, steps_per_slice, || {
            let _log = tracing::dispatcher::set_default(&runtime.log);
            let stats = simulation::enter(Arc::clone(&runtime) as _, || main(&runtime));
            runtime.check_log();
            outcome = Some(stats);
        });
        result?;
        // A worker pool has caught the panic that ended the run, and has logged it.
        outcome.ok_or_else(|| runtime.first_error.get().cloned().unwrap_or_default().into())
    }

    /// Fails the run if any thread has logged an error. That includes broken invariants of the pager.
    pub(super) fn check_log(&self) {
        if let Some(error) = self.first_error.get() {
            fail(format!("an error was logged:{error}"));
        }
    }

    pub(super) fn page_tables(&self) -> &Arc<PageTables> {
        &self.page_tables
    }

    pub(super) fn count(&self, event: &'static str) {
        self.stats.lock().add(event, 1);
    }

    pub(super) fn take_stats(&self) -> Stats {
        std::mem::take(&mut self.stats.lock())
    }
}

/// Keeps this thread, and those that it starts, on one CPU. Only one of them runs at a time, and waking the
/// next on another CPU would take several times as long.
struct PinnedToCpu {
    permitted: CpuSet,
}

impl PinnedToCpu {
    fn current() -> Self {
        let permitted = sched_getaffinity(None).expect("the thread exists");
        let mut cpus = CpuSet::new();
        cpus.set(sched_getcpu());
        sched_setaffinity(None, &cpus).expect("the current CPU is permitted");
        Self { permitted }
    }
}

impl Drop for PinnedToCpu {
    fn drop(&mut self) {
        sched_setaffinity(None, &self.permitted).expect("these CPUs were permitted before");
    }
}

/// Ends the run with a violation. Unlike a panic, this prints nothing.
pub(super) fn fail(violation: String) -> ! {
    std::panic::resume_unwind(Box::new(format!("at {}: {violation}", now())))
}

/// Reads the clock without letting another thread run.
pub(super) fn now() -> Nanos {
    Nanos::ZERO + interleave::now()
}

pub(super) fn spawn(name: &str, body: impl FnOnce() + Send + 'static) {
    scios::sync::spawn(name, body).expect("a thread can be started");
}

impl Scheduler for Runtime {
    fn step(&self) {
        interleave::step();
        // A thread that has just been woken often takes the CPU of its waker. It then sees the state between
        // two critical sections, where races are much more likely than at any other step.
        let steps_per_pause =
            if HAS_WOKEN.take() { self.jitter.wakeups_per_pause } else { self.jitter.steps_per_pause };
        if !std::thread::panicking() && one_in(steps_per_pause) {
            interleave::sleep(pause_below(self.jitter.pause_max));
        }
    }

    fn now(&self) -> Nanos {
        // Time passes only in steps, and a thread that spins on the clock takes no others.
        self.step();
        now()
    }

    fn wait(&self, address: usize, timeout: Duration) -> bool {
        let _report = if self.is_verbose { Some(ReportIfInterrupted) } else { None };
        interleave::wait(address, timeout.saturating_add(pause_below(self.jitter.pause_max)))
    }

    fn wake(&self, address: usize, count: u32) {
        if interleave::wake(address, count) > 0 {
            HAS_WOKEN.set(true);
        }
    }

    fn adopt(&self, body: ThreadBody) -> ThreadBody {
        let log = self.log.clone();
        let (_, start) = interleave::adopt(PROCESS, move || tracing::dispatcher::with_default(&log, body));
        Box::new(start)
    }

    fn before_punch(&self, file: BorrowedFd<'_>, bytes: Range<u64>) {
        self.step();
        self.page_tables.on_punch(file, bytes);
    }
}

/// Prints where a thread was waiting when the run ended, which explains a deadlock.
struct ReportIfInterrupted;

impl Drop for ReportIfInterrupted {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let backtrace = Backtrace::force_capture().to_string();
            let functions = backtrace.lines().filter_map(|line| Some(line.split_once(": ")?.1));
            let own: Vec<_> = functions
                .filter(|function| function.contains("pager::") && !function.contains("pager::runtime"))
                .collect();
            if !own.is_empty() {
                let thread = std::thread::current();
                println!("{} was waiting in\n    {}", thread.name().unwrap_or_default(), own.join("\n    "));
            }
        }
    }
}

struct Log {
    first_error: Arc<OnceLock<String>>,
}

impl<S: Subscriber> Layer<S> for Log {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            let _ = match field.name() {
                "message" => write!(text, " {value:?}"),
                name => write!(text, " {name}={value:?}"),
            };
        });
        // The next release reports discarded writes too, and the workload decides whether it may.
        if *event.metadata().level() == Level::ERROR && !text.contains("discarded lazy writes") {
            self.first_error.get_or_init(|| text);
        } else {
            println!("{} {}:{text}", now(), std::thread::current().name().unwrap_or_default());
        }
    }
}
