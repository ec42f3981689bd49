//! Changes one file while threads on all nodes observe it, and records the history.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::Error;
use super::checker::{self, Change, Observation, Probe};
use super::life_cycle::{Finding, NAMES, STEP_COUNT, STEPS, State};

/// This exceeds the size of the file, so that one read returns all of it.
const READ_BYTES: usize = 64;

#[derive(Clone, Debug)]
pub struct Config {
    /// The same directory on each node.
    pub dirs: Vec<PathBuf>,
    /// How often each observer looks at the file before it changes. Leases arrive in the background
    /// meanwhile.
    pub warm_passes: usize,
    /// The pause between two passes, which leaves CPU time to the daemons.
    pub pause: Duration,
    /// Whether a system call may fail with EIO.
    pub has_outage: bool,
}

impl Config {
    /// Returns `None` for an error that an outage excuses.
    fn excuse<T>(
        &self,
        node: usize,
        call: impl std::fmt::Debug,
        result: io::Result<T>,
    ) -> Result<Option<T>, Error> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error) if self.has_outage && error.raw_os_error() == Some(libc::EIO) => Ok(None),
            Err(error) => Err(Error::Call { operation: format!("{call:?}"), node, error }),
        }
    }
}

/// What the observers of a trial have done.
#[derive(Debug)]
pub struct Coverage {
    /// The calls that have had a result.
    pub calls: usize,
    /// Whether a call has overlapped a change on another node.
    pub has_raced: bool,
}

#[derive(Debug)]
pub struct Trial {
    shared: Arc<Shared>,
    first_state: usize,
    changes: Vec<Change>,
    observers: Vec<JoinHandle<Result<Observer, Error>>>,
}

#[derive(Debug)]
struct Shared {
    config: Config,
    directory: String,
    started: Instant,
    warm_observers: AtomicUsize,
    is_over: AtomicBool,
}

impl Shared {
    fn directory_on(&self, node: usize) -> PathBuf {
        self.config.dirs[node].join(&self.directory)
    }
}

impl Trial {
    /// Creates the directory. Consecutive numbers begin with each step in turn, so that each meets warm
    /// caches.
    pub fn prepare(config: &Config, number: usize) -> Result<Self, Error> {
        let shared = Shared {
            config: config.clone(),
            directory: format!("trial-{number}"),
            started: Instant::now(),
            warm_observers: AtomicUsize::new(0),
            is_over: AtomicBool::new(false),
        };
        let first_state = number % STEP_COUNT;
        fs::create_dir(shared.directory_on(0))?;
        for step in &STEPS[..first_state] {
            step.execute(&shared.directory_on(0))?;
        }
        if let Some(name) = State::numbered(first_state).name {
            // This recalls the creator's delegation, under which no node could lease the file.
            fs::metadata(shared.directory_on(1).join(name))?;
        }
        Ok(Self { shared: Arc::new(shared), first_state, changes: Vec::new(), observers: Vec::new() })
    }

    /// Starts the observers.
    pub fn observe(&mut self) -> Result<(), Error> {
        let name = State::numbered(self.first_state).name;
        for node in 0..self.shared.config.dirs.len() {
            self.spawn(node, Probe::Stat, None);
            self.spawn(node, Probe::ListAndOpen, None);
            if let Some(name) = name {
                let file = File::open(self.shared.directory_on(node).join(name))?;
                self.spawn(node, Probe::Descriptor, Some(file));
            }
        }
        Ok(())
    }

    fn spawn(&mut self, node: usize, probe: Probe, file: Option<File>) {
        let observer =
            Observer { shared: Arc::clone(&self.shared), node, probe, calls: 0, history: Vec::new() };
        self.observers.push(thread::spawn(move || observer.run(file.as_ref())));
    }

    /// Waits until all observers have warmed their caches, or one has failed.
    pub fn wait_until_warm(&self) {
        while self.shared.warm_observers.load(Ordering::SeqCst) < self.observers.len()
            && !self.observers.iter().any(JoinHandle::is_finished)
        {
            thread::sleep(self.shared.config.pause);
        }
    }

    /// Takes the next step on a node, and returns whether it has certainly taken effect. Does nothing after
    /// the last step, or after one whose outcome is unknown.
    pub fn advance(&mut self, node: usize) -> Result<bool, Error> {
        let Some(&step) = STEPS.get(self.first_state + self.changes.len()) else { return Ok(false) };
        if self.changes.last().is_some_and(|change| change.end.is_none()) {
            return Ok(false);
        }
        let start = self.shared.started.elapsed();
        let result = step.execute(&self.shared.directory_on(node));
        let end = self.shared.config.excuse(node, step, result)?.map(|()| self.shared.started.elapsed());
        self.changes.push(Change { node, start, end });
        Ok(end.is_some())
    }

    /// Stops the observers and checks the history.
    pub fn finish(self) -> Result<Coverage, Error> {
        self.shared.is_over.store(true, Ordering::SeqCst);
        let mut history = Vec::new();
        let mut calls = 0;
        for observer in self.observers {
            let observer = observer.join().expect("observers do not panic")?;
            history.extend(observer.history);
            calls += observer.calls;
        }
        let races_with = |change: &Change, seen: &Observation| {
            seen.node != change.node
                && seen.end > change.start
                && change.end.is_none_or(|end| seen.start < end)
        };
        let has_raced = self.changes.iter().any(|change| history.iter().any(|seen| races_with(change, seen)));
        match checker::check(self.first_state, &self.changes, &mut history) {
            Ok(()) => Ok(Coverage { calls, has_raced }),
            Err(reason) => Err(Error::NotLinearizable { directory: self.shared.directory.clone(), reason }),
        }
    }
}

#[derive(Debug)]
struct Observer {
    shared: Arc<Shared>,
    node: usize,
    probe: Probe,
    calls: usize,
    history: Vec<Observation>,
}

impl Observer {
    fn run(mut self, file: Option<&File>) -> Result<Self, Error> {
        let mut passes = 0;
        loop {
            // The last pass starts after all changes have returned.
            let is_last = self.shared.is_over.load(Ordering::SeqCst);
            self.pass(file)?;
            if is_last {
                return Ok(self);
            }
            passes += 1;
            if passes == self.shared.config.warm_passes {
                self.shared.warm_observers.fetch_add(1, Ordering::SeqCst);
            }
            thread::sleep(self.shared.config.pause);
        }
    }

    fn pass(&mut self, file: Option<&File>) -> Result<(), Error> {
        let directory = self.shared.directory_on(self.node);
        match self.probe {
            Probe::Stat => {
                for name in NAMES {
                    self.record(|| by_name(name, fs::metadata(directory.join(name)).map(attributes)))?;
                }
            }
            // An fstat(2) here would refresh the size that the kernel uses for the read.
            Probe::Descriptor => self.record(|| Ok(vec![contents(file.expect("this probe has a file"))?]))?,
            Probe::ListAndOpen => {
                self.record(|| listing(fs::read_dir(&directory)?))?;
                for name in NAMES {
                    self.record(|| {
                        by_name(name, File::open(directory.join(name)).and_then(|file| contents(&file)))
                    })?;
                }
            }
        }
        Ok(())
    }

    fn record(&mut self, call: impl FnOnce() -> io::Result<Vec<Finding>>) -> Result<(), Error> {
        let start = self.shared.started.elapsed();
        let result = call();
        let end = self.shared.started.elapsed();
        if let Some(findings) = self.shared.config.excuse(self.node, self.probe, result)? {
            self.calls += 1;
            for finding in findings {
                self.history.push(Observation { node: self.node, probe: self.probe, start, end, finding });
            }
        }
        Ok(())
    }
}

/// Adds what the result of a call by path shows about the name.
fn by_name(name: &'static str, result: io::Result<Finding>) -> io::Result<Vec<Finding>> {
    match result {
        Ok(finding) => Ok(vec![Finding::Present(name), finding]),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(vec![Finding::Absent(name)]),
        Err(error) => Err(error),
    }
}

fn attributes(metadata: fs::Metadata) -> Finding {
    Finding::Attributes { mode: metadata.mode() & 0o7777, size: metadata.len() }
}

fn contents(file: &File) -> io::Result<Finding> {
    let mut buffer = [0; READ_BYTES];
    let length = file.read_at(&mut buffer, 0)?;
    Ok(Finding::Contents(buffer[..length].to_vec()))
}

fn listing(entries: fs::ReadDir) -> io::Result<Vec<Finding>> {
    let entries = entries.collect::<io::Result<Vec<_>>>()?;
    let is_listed = |name: &str| entries.iter().any(|entry| entry.file_name() == name);
    Ok(NAMES.map(|name| if is_listed(name) { Finding::Present(name) } else { Finding::Absent(name) }).into())
}
