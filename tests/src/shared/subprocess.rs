//! Worker subprocesses with a line protocol: one request per line on stdin, one reply per line on stdout. A
//! worker is killed when its handle is dropped or its parent dies.

use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use rustix::process::{Signal, getppid, set_parent_process_death_signal};

/// Time allowed for a killed process to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Debug)]
pub struct Worker {
    child: Child,
    requests: Option<ChildStdin>,
    replies: Receiver<String>,
}

/// The reason a worker did not reply.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum RecvError {
    #[error("timed out waiting for the worker")]
    Timeout,
    #[error("worker exited without replying: {0}")]
    Exited(String),
}

impl Worker {
    pub fn spawn(program: &Path, arguments: &[String]) -> io::Result<Self> {
        let mut child =
            Command::new(program).args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let requests = child.stdin.take();
        let (sender, replies) = crossbeam_channel::unbounded();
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
        Ok(Self { child, requests, replies })
    }

    /// Sends a request. Ignores write errors, because `recv` reports a dead worker.
    pub fn send(&mut self, line: &str) {
        if let Some(requests) = &mut self.requests {
            let _ = writeln!(requests, "{line}");
        }
    }

    pub fn recv(&mut self, deadline: Instant) -> Result<String, RecvError> {
        let left = deadline.saturating_duration_since(Instant::now());
        match self.replies.recv_timeout(left) {
            Ok(line) => Ok(line),
            Err(RecvTimeoutError::Timeout) => Err(RecvError::Timeout),
            Err(RecvTimeoutError::Disconnected) => {
                let status = self.child.wait().map(|status| status.to_string());
                Err(RecvError::Exited(status.unwrap_or_else(|error| error.to_string())))
            }
        }
    }

    /// Kills the worker and returns whether it exited by the deadline.
    pub fn kill_and_wait(&mut self, deadline: Instant) -> bool {
        self.kill();
        while matches!(self.child.try_wait(), Ok(None)) {
            if Instant::now() > deadline {
                return false;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        true
    }

    pub fn kill(&mut self) {
        // Fails only if the child has already been reaped.
        let _ = self.child.kill();
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.requests = None;
        // Bound the wait so that an unkillable worker cannot keep the test from reporting its failure.
        self.kill_and_wait(Instant::now() + EXIT_TIMEOUT);
    }
}

/// Runs the worker side: passes each request to `handle` and prints the result, until EOF on stdin.
pub fn serve(mut handle: impl FnMut(&str) -> Result<String, String>) -> io::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // The parent may have died before the death signal was armed.
    if getppid().is_none_or(|parent| parent.is_init()) {
        return Ok(());
    }
    for line in io::stdin().lock().lines() {
        let reply = handle(&line?).unwrap_or_else(|error| format!("failed: {error}"));
        println!("{}", reply.replace('\n', " "));
    }
    Ok(())
}
