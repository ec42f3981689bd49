//! The litmus coordinator: spawns workers, creates each round's files and collects the outcomes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::control::{Control, ROUND_MAX};
use super::execute::{Request, file_path};
use super::latency::Latency;
use super::layout::VariableLayout;
use super::program::{Program, THREADS_MAX};
use super::tso::Outcome;
use super::verdict::Verdict;
use crate::model::random::Random;
use crate::shared::map_mode::{MapMode, MapModes, Placement};
use crate::shared::subprocess::{RecvError, Worker};
use crate::shared::watchdog::Watchdog;

/// Maximum number of failures reported per test.
const FAILURES_MAX: usize = 5;

/// A test whose threads rarely communicate is extended up to this multiple of the requested iterations.
const EXTENSION_FACTOR_MAX: usize = 10;

#[derive(Clone, Debug)]
pub struct Config {
    pub dirs: Vec<PathBuf>,
    pub modes: MapModes,
    /// A program that maps the files and accesses them for each worker; see [`super::delegate`].
    pub delegate: Option<PathBuf>,
    pub place: Placement,
    pub iterations: usize,
    pub seed: u64,
    /// Page migration latency. Measured if `None`.
    pub migration_ns: Option<u64>,
    /// See `Request::sabotage`.
    pub sabotage: bool,
    /// Time after which a round is reported as hung.
    pub timeout: Duration,
}

#[derive(Debug)]
pub struct Runner<'a> {
    config: &'a Config,
    control: Control,
    control_path: PathBuf,
    /// For each mapping mode, one worker per thread.
    workers: Vec<(MapMode, Vec<Worker>)>,
    watchdog: Watchdog,
    latency: Latency,
    rounds: u64,
}

impl<'a> Runner<'a> {
    pub fn new(config: &'a Config) -> io::Result<Self> {
        let (control, control_path) = Control::new()?;
        let watchdog = Watchdog::start(2 * config.timeout);
        watchdog.set_progress("measuring page migration latency");
        let given = config.migration_ns.map(|migration_ns| Latency { migration_ns, syscall_ns: 0 });
        let latency = given.map_or_else(|| measure_latency(config), Ok)?;
        let mut runner =
            Self { config, control, control_path, workers: Vec::new(), watchdog, latency, rounds: 0 };
        runner.start_workers()?;
        Ok(runner)
    }

    fn start_workers(&mut self) -> io::Result<()> {
        let mut arguments = vec![self.control_path.display().to_string()];
        arguments.extend(self.config.dirs.iter().map(|dir| dir.display().to_string()));
        if let Some(program) = &self.config.delegate {
            arguments.push(format!("--delegate={}", program.display()));
        }
        self.workers.clear();
        for mode in self.config.modes.distinct() {
            let start = |_| self.config.modes.start(mode, "play", &arguments);
            self.workers.push((mode, (0..THREADS_MAX).map(start).collect::<io::Result<_>>()?));
        }
        Ok(())
    }

    /// Returns the worker that runs `thread` in this round.
    fn worker(&mut self, round: &Round<'_>, thread: usize) -> io::Result<&mut Worker> {
        let wanted = round.modes[thread];
        let mut workers = self.workers.iter_mut();
        let found = workers.find(|(mode, _)| *mode == wanted).map(|(_, workers)| &mut workers[thread]);
        found.ok_or_else(|| io::Error::other("no worker for this mapping mode"))
    }

    /// Runs one test in rounds that cycle through the variable layouts and the assignments of mapping modes
    /// to threads. Adds rounds if the threads communicated too rarely, as happens on a loaded machine.
    pub fn test(&mut self, program: &Program) -> io::Result<Verdict> {
        let mut verdict = Verdict::new(program, self.config.iterations as u64);
        let mut random = Random::new(self.config.seed ^ hash(&program.name));
        let mut left = self.config.iterations;
        let rounds = VariableLayout::ALL.len() * self.config.modes.rotations();
        let share = left.div_ceil(rounds).clamp(1, ROUND_MAX);
        let most = (self.config.iterations * EXTENSION_FACTOR_MAX) as u64;
        for (rotation, layout) in VariableLayout::ALL.iter().cycle().enumerate() {
            if left == 0 && !verdict.is_conclusive() && verdict.iterations() < most {
                left = share;
            }
            if left == 0 || verdict.failures.len() >= FAILURES_MAX {
                break;
            }
            let round = Round::new(
                program,
                rotation / VariableLayout::ALL.len(),
                *layout,
                share.min(left),
                self,
                &mut random,
            );
            left -= round.instances;
            self.round(&round, &mut verdict)?;
        }
        Ok(verdict)
    }

    fn round(&mut self, round: &Round<'_>, verdict: &mut Verdict) -> io::Result<()> {
        self.control.reset();
        let test = format!("{} --seed {}: {}", round.program.name, self.config.seed, round.describe());
        self.watchdog.set_progress(format!("creating the files of {test}"));
        let files = round.create(&self.config.dirs)?;
        for (thread, request) in round.requests.iter().enumerate() {
            self.worker(round, thread)?.send(&request.to_line());
        }
        self.watchdog.set_progress(format!("running {test}"));
        let failure = self.wait_for(round)?;
        self.watchdog.set_progress(format!("reading and removing the files of {test}"));
        match failure {
            Some(failure) => {
                verdict.failures.push(format!("{failure}; {}", round.describe()));
                self.start_workers()?;
            }
            None => self.record_outcomes(round, &files, verdict)?,
        }
        drop(files);
        round.remove(&self.config.dirs)
    }

    /// Waits for all threads of a round. Returns a description of any hangs or errors.
    fn wait_for(&mut self, round: &Round<'_>) -> io::Result<Option<String>> {
        let deadline = Instant::now() + self.config.timeout;
        let mut failures = Vec::new();
        for thread in 0..round.requests.len() {
            // Once a thread has failed, the others block at the barrier forever.
            let deadline = if failures.is_empty() { deadline } else { Instant::now() };
            let failure = match self.worker(round, thread)?.recv(deadline) {
                Ok(reply) if reply == "done" => continue,
                Ok(reply) => reply,
                Err(RecvError::Timeout) if !failures.is_empty() => continue,
                Err(error) => error.to_string(),
            };
            let (iteration, op) = self.control.progress(thread);
            let ops = &round.program.threads[thread];
            let op = ops.get(op).map_or(String::new(), |op| op.to_string());
            failures.push(format!("thread {thread} in iteration {iteration} at `{op}`: {failure}"));
        }
        Ok((!failures.is_empty()).then(|| failures.join("; ")))
    }

    fn record_outcomes(&self, round: &Round<'_>, files: &[File], verdict: &mut Verdict) -> io::Result<()> {
        let contents = round.contents(files)?;
        for instance in 0..round.instances {
            let registers =
                (0..round.program.registers()).map(|index| self.control.register(instance, index));
            let variables =
                (0..round.program.variables()).map(|index| round.value(&contents, index, instance));
            let outcome: Outcome = registers.chain(variables).collect();
            let text = verdict.describe(&outcome);
            if !verdict.count(outcome) && verdict.failures.len() < FAILURES_MAX {
                let location = round.describe();
                verdict.failures.push(format!("forbidden: {text} in iteration {instance}; {location}"));
            }
        }
        Ok(())
    }
}

/// A batch of iterations on fresh files, with a fixed layout and thread placement.
struct Round<'a> {
    program: &'a Program,
    layout: VariableLayout,
    instances: usize,
    stem: String,
    requests: Vec<Request>,
    /// Mapping mode of each thread.
    modes: Vec<MapMode>,
    /// The node that creates the files and reads their final contents.
    observer: usize,
}

impl<'a> Round<'a> {
    fn new(
        program: &'a Program,
        rotation: usize,
        layout: VariableLayout,
        instances: usize,
        runner: &mut Runner<'_>,
        random: &mut Random,
    ) -> Self {
        runner.rounds += 1;
        let stem = format!("litmus-{}-{}", std::process::id(), runner.rounds);
        let threads = program.threads.len();
        let nodes = match runner.config.place {
            Placement::Different => spread(threads, runner.config.dirs.len(), random),
            Placement::Same => vec![random.between(0, runner.config.dirs.len() as u64) as usize; threads],
        };
        let modes = (0..threads).map(|thread| runner.config.modes.at(thread + rotation)).collect();
        let delay_log2 = runner.latency.delay_log2(program.uses_syscalls());
        let prefer_read_only = random.percent(50);
        let seed = random.between(0, 1 << 40);
        let requests = nodes.into_iter().enumerate().map(|(thread, node)| Request {
            test: program.name.clone(),
            thread,
            node,
            layout,
            instances,
            prefer_read_only,
            sabotage: runner.config.sabotage,
            delay_log2,
            seed,
            stem: stem.clone(),
        });
        let requests = requests.collect();
        let observer = random.between(0, runner.config.dirs.len() as u64) as usize;
        Self { program, layout, instances, stem, requests, modes, observer }
    }

    fn files(&self) -> usize {
        self.layout.files(self.program.variables())
    }

    fn create(&self, dirs: &[PathBuf]) -> io::Result<Vec<File>> {
        let bytes = self.layout.file_bytes(self.program.variables(), self.instances);
        let create = |index| {
            let path = file_path(&dirs[self.observer], &self.stem, index);
            let file = File::options().read(true).write(true).create_new(true).open(&path)?;
            file.set_len(bytes as u64)?;
            Ok(file)
        };
        (0..self.files()).map(create).collect()
    }

    fn remove(&self, dirs: &[PathBuf]) -> io::Result<()> {
        (0..self.files())
            .try_for_each(|index| std::fs::remove_file(file_path(&dirs[self.observer], &self.stem, index)))
    }

    fn contents(&self, files: &[File]) -> io::Result<Vec<Vec<u8>>> {
        let used = self.layout.used_bytes(self.program.variables(), self.instances);
        let read = |file: &File| {
            let mut content = vec![0; used.end];
            file.read_exact_at(&mut content[used.clone()], used.start as u64).map(|()| content)
        };
        files.iter().map(read).collect()
    }

    fn value(&self, contents: &[Vec<u8>], variable: usize, instance: usize) -> u64 {
        let at = self.layout.offset(self.program.variables(), variable, instance);
        let bytes = &contents[self.layout.file_of(variable)][at..at + 8];
        bytes.iter().rev().fold(0, |value, byte| value << 8 | u64::from(*byte))
    }

    fn describe(&self) -> String {
        let location = |(request, mode): (&Request, &MapMode)| format!("{} ({})", request.node, mode.name());
        let nodes: Vec<_> = self.requests.iter().zip(&self.modes).map(location).collect();
        let prefer_read_only = if self.requests.iter().any(|request| request.prefer_read_only) {
            ", readers read-only"
        } else {
            ""
        };
        format!(
            "variables in {}, threads on nodes {}{prefer_read_only}",
            self.layout.name(),
            nodes.join(", ")
        )
    }
}

/// Measures the latencies in each mapping mode and returns the worst.
fn measure_latency(config: &Config) -> io::Result<Latency> {
    let alone = config.place == Placement::Same && config.modes.rotations() == 1;
    let nodes = if alone { 1 } else { config.dirs.len() };
    // Repeat the first mount so that there are always at least two mappings.
    let dirs = config.dirs[..nodes].iter().chain(&config.dirs[..1]);
    let arguments: Vec<_> = dirs.map(|dir| dir.display().to_string()).collect();
    let measure = |mode| {
        let mut worker = config.modes.start(mode, "pace", &arguments)?;
        worker.send("measure");
        let reply = worker.recv(Instant::now() + config.timeout).map_err(io::Error::other)?;
        Latency::parse(&reply).ok_or_else(|| io::Error::other(reply))
    };
    let latencies = config.modes.distinct().into_iter().map(measure);
    latencies.reduce(|slowest, latency| Ok(slowest?.max(latency?))).unwrap_or_else(|| Ok(Latency::default()))
}

/// Assigns threads to nodes randomly and as evenly as possible.
fn spread(threads: usize, nodes: usize, random: &mut Random) -> Vec<usize> {
    let shuffled = |random: &mut Random, count: usize| {
        let mut order: Vec<_> = (0..count).collect();
        for index in (1..count).rev() {
            order.swap(index, random.between(0, index as u64 + 1) as usize);
        }
        order
    };
    let nodes_in_order = shuffled(random, nodes);
    shuffled(random, threads).into_iter().map(|position| nodes_in_order[position % nodes]).collect()
}

/// Hashes a test name (FNV-1a), so that a test's random stream does not depend on which other tests run.
fn hash(name: &str) -> u64 {
    name.bytes()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_are_spread_evenly_over_nodes() {
        let mut random = Random::new(1);
        for (threads, nodes) in [(2, 2), (3, 2), (4, 2), (4, 4), (3, 4), (2, 1)] {
            let spread = spread(threads, nodes, &mut random);
            let most = (0..nodes).map(|node| spread.iter().filter(|n| **n == node).count()).max();
            assert_eq!((spread.len(), most), (threads, Some(threads.div_ceil(nodes))));
        }
    }
}
