//! Runs step sequences in worker processes and minimizes those that fail.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rustix::fs::{MemfdFlags, ftruncate, memfd_create};

use super::execute::Request;
use super::lockstep::{Phase, Task};
use super::steps::{PAGE, Step, Steps};
use crate::shared::map_mode::MapModes;
use crate::shared::mapped::{Access, Mapped};
use crate::shared::subprocess::{RecvError, Worker};

/// Maximum number of runs spent minimizing a failure.
const TRIES_MAX: usize = 150;
/// Interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The step at which a sequence failed, and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub step: usize,
    pub reason: String,
}

#[derive(Debug)]
pub struct Exerciser {
    modes: MapModes,
    arguments: Vec<String>,
    dirs: Vec<PathBuf>,
    /// A single worker for all mounts, or one per mount.
    workers: Vec<Worker>,
    progress: Mapped,
    _file: OwnedFd,
    timeout: Duration,
    runs: u64,
}

impl Exerciser {
    /// Spawns the workers: one per mount if `processes` is set, otherwise one in total. A step that exceeds
    /// `timeout` is reported as hung.
    pub fn new(dirs: &[PathBuf], modes: &MapModes, timeout: Duration, processes: bool) -> io::Result<Self> {
        let file = memfd_create("fsxr-progress", MemfdFlags::CLOEXEC)?;
        ftruncate(&file, PAGE)?;
        let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
        let mut arguments = vec![path];
        arguments.extend(dirs.iter().map(|dir| dir.display().to_string()));
        let progress = Mapped::shared(&file, PAGE as usize, Access::ReadWrite)?;
        let count = if processes { dirs.len() } else { 1 };
        let start = |worker| modes.start(modes.at(worker), "play", &arguments);
        let workers = (0..count).map(start).collect::<Result<_, _>>()?;
        let dirs = dirs.to_vec();
        let modes = modes.clone();
        Ok(Self { modes, arguments, dirs, workers, progress, _file: file, timeout, runs: 0 })
    }

    /// Executes the selected steps of a sequence.
    pub fn execute(&mut self, request: &Request) -> io::Result<Result<(), Failure>> {
        if self.workers.len() > 1 {
            return self.execute_lockstep(request);
        }
        self.progress.word(0).store(0, Ordering::SeqCst);
        self.workers[0].send(&Task::RunAll(request.clone()).to_line());
        let result = self.recv();
        let at = (self.progress.word(0).load(Ordering::SeqCst) as usize).saturating_sub(1);
        match result {
            Ok(result) if result == "done" => Ok(Ok(())),
            Ok(result) => Ok(Err(Failure { step: at, reason: result })),
            Err(error) => {
                self.restart(0)?;
                Ok(Err(Failure { step: at, reason: format!("at step {at}: {error}") }))
            }
        }
    }

    fn restart(&mut self, worker: usize) -> io::Result<()> {
        self.workers[worker] = self.modes.start(self.modes.at(worker), "play", &self.arguments)?;
        Ok(())
    }

    fn execute_lockstep(&mut self, request: &Request) -> io::Result<Result<(), Failure>> {
        self.runs += 1;
        let name = format!("fsxr-{}-{}", std::process::id(), self.runs);
        let path = self.dirs[0].join(&name);
        File::create_new(&path)?;
        let result = self.dispatch_steps(request, &name);
        std::fs::remove_file(path)?;
        result
    }

    fn dispatch_steps(&mut self, request: &Request, name: &str) -> io::Result<Result<(), Failure>> {
        let list = Steps::new(request.seed, request.count, self.dirs.len(), request.maps);
        let steps: Vec<_> = request.kept.iter().filter_map(|index| list.steps.get(*index)).collect();
        let all_workers = 0..self.workers.len();
        let join = |node| (node, 0, Task::Join { node, name: name.to_owned(), request: request.clone() });
        let step = |(at, step): (usize, &&Step)| {
            let phase = |node, phase| (node, step.index, Task::Phase { at, phase });
            [phase(step.node, Phase::Execute), phase(step.witness, Phase::Verify)]
        };
        let step_count = steps.len();
        let last = steps.last().map_or(0, |step| step.index);
        let end = |node| (node, last, Task::Phase { at: step_count, phase: Phase::Verify });
        let tasks = all_workers.clone().map(join);
        let tasks = tasks.chain(steps.iter().enumerate().flat_map(step)).chain(all_workers.clone().map(end));
        for (node, index, task) in tasks.chain(all_workers.map(|node| (node, last, Task::Leave))) {
            let worker = &mut self.workers[node];
            worker.send(&task.to_line());
            match worker.recv(Instant::now() + self.timeout) {
                Ok(result) if !result.starts_with("failed") => {}
                Ok(result) => {
                    return Ok(Err(Failure {
                        step: index,
                        reason: format!("step {index}, node {node}: {result}"),
                    }));
                }
                Err(error) => {
                    self.restart(node)?;
                    return Ok(Err(Failure {
                        step: index,
                        reason: format!("step {index}, node {node}: {error}"),
                    }));
                }
            }
        }
        Ok(Ok(()))
    }

    /// Waits for the worker's reply. The timeout restarts whenever it advances to another step.
    fn recv(&mut self) -> Result<String, RecvError> {
        let mut seen = 0;
        let mut since = Instant::now();
        loop {
            match self.workers[0].recv(Instant::now() + POLL_INTERVAL.min(self.timeout)) {
                Err(RecvError::Timeout) => {
                    let now = self.progress.word(0).load(Ordering::SeqCst);
                    if now != seen {
                        seen = now;
                        since = Instant::now();
                    } else if since.elapsed() > self.timeout {
                        return Err(RecvError::Timeout);
                    }
                }
                other => return other,
            }
        }
    }

    /// Minimizes a failing sequence: drops the steps after the failure, then tries removing ever smaller
    /// chunks.
    pub fn shrink(&mut self, request: &Request, failure: &Failure) -> io::Result<(Request, Failure)> {
        let mut best = request.clone();
        let mut reason = failure.clone();
        best.kept.retain(|index| *index <= failure.step);
        let mut chunk = best.kept.len() / 2;
        let mut tries = 0;
        while chunk > 0 && tries < TRIES_MAX {
            let mut at = 0;
            while at < best.kept.len() && tries < TRIES_MAX {
                let mut shorter = best.clone();
                shorter.kept.drain(at..(at + chunk).min(best.kept.len()));
                tries += 1;
                if shorter.kept.is_empty() {
                    break;
                }
                match self.execute(&shorter)? {
                    Ok(()) => at += chunk,
                    Err(failure) => {
                        shorter.kept.retain(|index| *index <= failure.step);
                        best = shorter;
                        reason = failure;
                    }
                }
            }
            chunk /= 2;
        }
        Ok((best, reason))
    }
}
