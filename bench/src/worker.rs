//! Load generators: this executable, restarted with a hidden subcommand.
//!
//! A worker prints a ready line and answers each job with one line, until its stdin closes. It is killed on
//! drop and when its parent dies. Workers have their own process groups, so Ctrl-C reaches only the parent.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use rustix::process::{Signal, getppid, set_parent_process_death_signal};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

/// Time allowed for a worker to become ready or to complete a job.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Time allowed for a worker to clean up and exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Time allowed for a worker to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

const READY: &str = "ready";

#[derive(Debug, thiserror::Error)]
pub(crate) enum WorkerError {
    #[error("cannot start a worker: {0}")]
    Spawn(std::io::Error),
    #[error("cannot install signal handlers: {0}")]
    Signals(std::io::Error),
    #[error("interrupted; all mounts have been removed")]
    Interrupted,
    #[error("worker `{name}` exited or printed unexpected output: {output}")]
    Unexpected { name: String, output: String },
    #[error("worker `{name}` timed out after {seconds} s")]
    Timeout { name: String, seconds: u64 },
    #[error("cannot write to worker `{name}`: {source}")]
    Send { name: String, source: std::io::Error },
}

/// Records whether a termination signal has arrived.
#[derive(Clone)]
pub(crate) struct Interrupts(Arc<AtomicBool>);

impl Interrupts {
    pub(crate) fn install() -> Result<Self, WorkerError> {
        let flag = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register(signal, Arc::clone(&flag)).map_err(WorkerError::Signals)?;
        }
        Ok(Self(flag))
    }

    pub(crate) fn check(&self) -> Result<(), WorkerError> {
        if self.0.load(Ordering::Relaxed) { Err(WorkerError::Interrupted) } else { Ok(()) }
    }
}

pub(crate) struct Worker {
    /// The command line, for error messages.
    name: String,
    child: Child,
    lines: Receiver<String>,
    interrupts: Interrupts,
}

impl Worker {
    /// Starts a worker and waits until it is ready for jobs.
    pub(crate) fn start(command: &mut Command, interrupts: &Interrupts) -> Result<Self, WorkerError> {
        let mut worker = Self::spawn(command, interrupts)?;
        let line = worker.line()?;
        if line != READY {
            return Err(WorkerError::Unexpected { name: worker.name.clone(), output: line });
        }
        Ok(worker)
    }

    /// Sends a job, which the worker answers with one line.
    pub(crate) fn send(&mut self, job: &str) -> Result<(), WorkerError> {
        let input = self.child.stdin.as_mut();
        let result =
            input.map_or(Err(std::io::ErrorKind::BrokenPipe.into()), |input| writeln!(input, "{job}"));
        result.map_err(|source| WorkerError::Send { name: self.name.clone(), source })
    }

    /// Closes the worker's stdin and checks that it exits successfully.
    pub(crate) fn finish(mut self) -> Result<(), WorkerError> {
        drop(self.child.stdin.take());
        match self.wait_until(Instant::now() + EXIT_TIMEOUT) {
            Some(status) if status.success() => Ok(()),
            Some(status) => {
                Err(WorkerError::Unexpected { name: self.name.clone(), output: status.to_string() })
            }
            None => Err(WorkerError::Timeout { name: self.name.clone(), seconds: EXIT_TIMEOUT.as_secs() }),
        }
    }

    fn spawn(command: &mut Command, interrupts: &Interrupts) -> Result<Self, WorkerError> {
        interrupts.check()?;
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().map_err(WorkerError::Spawn)?;
        let (sender, lines) = crossbeam_channel::unbounded();
        if let Some(output) = child.stdout.take() {
            // The thread exits when the worker closes its stdout.
            std::thread::spawn(move || {
                for line in BufReader::new(output).lines().map_while(Result::ok) {
                    if sender.send(line).is_err() {
                        break;
                    }
                }
            });
        }
        Ok(Self { name: format!("{command:?}"), child, lines, interrupts: interrupts.clone() })
    }

    /// Waits for the next line of output.
    pub(crate) fn line(&mut self) -> Result<String, WorkerError> {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            self.interrupts.check()?;
            match self.lines.recv_timeout(POLL_INTERVAL) {
                Ok(line) => return Ok(line),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    let output = self.wait_until(Instant::now() + EXIT_TIMEOUT);
                    let output = output.map_or_else(
                        || "closed stdout but is still running".into(),
                        |status| status.to_string(),
                    );
                    return Err(WorkerError::Unexpected { name: self.name.clone(), output });
                }
            }
        }
        Err(WorkerError::Timeout { name: self.name.clone(), seconds: TIMEOUT.as_secs() })
    }

    fn wait_until(&mut self, deadline: Instant) -> Option<ExitStatus> {
        loop {
            match self.child.try_wait() {
                Ok(Some(status)) => return Some(status),
                Ok(None) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(2)),
                _ => return None,
            }
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        // A worker that is blocked in a FUSE request exits only when the cluster is dropped, which happens next.
        self.wait_until(Instant::now() + KILL_TIMEOUT);
    }
}

/// Requests SIGKILL when the parent dies. A worker blocked in a page fault would not notice stdin closing.
pub(crate) fn exit_with_parent() -> std::io::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let orphan = getppid().is_none_or(|parent| parent.is_init());
    if orphan { Err(std::io::ErrorKind::NotConnected.into()) } else { Ok(()) }
}

/// Prints the calling worker's ready line.
pub(crate) fn print_ready() {
    println!("{READY}");
}
