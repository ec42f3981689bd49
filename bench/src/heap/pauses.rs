//! Measures the longest time for which a collection delays a mutator. One process on each node owns half of
//! the live objects and keeps replacing them. The baseline is the same work for the same time without a
//! collection, so it shows the delays that page faults and the scheduler cause anyway.

use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use clap::Args;
use scifs_heap::{Elements, Handle, Heap, Mutator, Runtime, Type, TypeLayout};

use crate::comparison::Common;
use crate::error::BenchError;
use crate::measurement::Measurement;
use crate::report::{Report, Row, Unit};
use crate::worker::{self, Interrupts, Worker};

/// Hidden subcommand that runs a mutator.
pub(crate) const COMMAND: &str = "heap-worker";

const LIVE_OBJECTS: u32 = 10_000_000;
const HEAP_BYTES: u64 = 2 << 30;
/// The live objects form lists of this length, whose heads are in an array.
const LIST_LENGTH: u32 = 100;
/// A mutator sleeps between lists, so that it creates too little garbage to trigger collections itself.
const PAUSE: Duration = Duration::from_micros(100);

#[derive(Debug, Args)]
pub(crate) struct Options {
    path: PathBuf,
    objects: u32,
}

pub(super) fn measure(
    common: &Common,
    paths: &[PathBuf],
    interrupts: &Interrupts,
    report: &mut Report,
) -> Result<(), BenchError> {
    let objects = LIVE_OBJECTS / 100 * common.effort;
    let name = format!("longest pause with {objects} live objects");
    if !common.wants(&name) {
        return Ok(());
    }
    let program = std::env::current_exe()?;
    let start = |path: &PathBuf| {
        Worker::start(
            Command::new(&program).arg(COMMAND).arg(path).arg((objects / 2).to_string()),
            interrupts,
        )
    };
    let mut workers = paths.iter().map(start).collect::<Result<Vec<_>, _>>()?;
    let mut run = |job: String| -> Result<[Measurement; 2], BenchError> {
        for worker in &mut workers {
            worker.send(&job)?;
        }
        let mut longest = [0.0_f64; 2];
        for worker in &mut workers {
            let times: [f64; 2] = serde_json::from_str(&worker.line()?)?;
            longest = [longest[0].max(times[0]), longest[1].max(times[1])];
        }
        Ok(longest.map(|typical| Measurement { typical, p99: None }))
    };
    let mut pauses = Row::new(name.clone(), None, Unit::Latency);
    let mut durations = Row::new("two concurrent calls of collect".into(), None, Unit::Latency);
    for _ in common.rounds_with_progress(name) {
        let [pause, duration] = run("collect".into())?;
        pauses.baseline.push(run(format!("{:.0}", duration.typical))?[0]);
        pauses.subject.push(pause);
        durations.subject.push(duration);
    }
    report.add(pauses);
    report.add(durations);
    Ok(())
}

/// Replaces one list with a new one, and returns the longest time that an object took.
fn replace_list(
    mutator: &Mutator<'_>,
    cell: &Type,
    lists: &Handle<'_>,
    index: u32,
) -> Result<Duration, scifs_heap::Error> {
    let offset = index as usize * 8;
    let mut longest = Duration::ZERO;
    let mut head = None;
    for _ in 0..LIST_LENGTH {
        let start = Instant::now();
        let object = mutator.allocate(cell, 0)?;
        object.set(0, head.as_ref())?;
        lists.set(offset, Some(&object))?;
        head = Some(object);
        longest = longest.max(start.elapsed());
    }
    Ok(longest)
}

/// Answers each job, `collect` or a time in nanoseconds, with the longest delay and the duration.
pub(crate) fn run_worker(options: &Options) -> Result<ExitCode, BenchError> {
    worker::exit_with_parent()?;
    let heap = Heap::open(&options.path, HEAP_BYTES)?;
    let cell =
        heap.define_type("cell", &TypeLayout { size: 16, references: vec![0], ..TypeLayout::default() })?;
    let array =
        heap.define_type("array", &TypeLayout { elements: Elements::References, ..TypeLayout::default() })?;
    let runtime = Runtime::attach(&heap)?;
    let mutator = runtime.mutator()?;
    let lists = mutator.allocate(array, (options.objects / LIST_LENGTH).max(1))?;
    let mut indexes = (0..lists.length()).cycle();
    let mut step = || replace_list(&mutator, cell, &lists, indexes.next().unwrap_or_default());
    for _ in 0..lists.length() {
        step()?;
    }
    runtime.collect()?;
    worker::print_ready();
    for job in std::io::stdin().lines() {
        let time = job?.parse().map(Duration::from_nanos);
        let start = Instant::now();
        let mut longest = Duration::ZERO;
        std::thread::scope(|scope| {
            let task = scope.spawn(|| time.map(std::thread::sleep).or_else(|_| runtime.collect().map(drop)));
            while !task.is_finished() {
                longest = longest.max(step()?);
                std::thread::sleep(PAUSE);
            }
            task.join().expect("the collection panicked")
        })?;
        println!("[{}, {}]", longest.as_nanos(), start.elapsed().as_nanos());
    }
    Ok(ExitCode::SUCCESS)
}
