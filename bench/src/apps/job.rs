//! Runs the ranks of one program.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use rustix::process::{Pid, Signal, kill_process};

use crate::error::BenchError;
use crate::worker::Interrupts;

/// Detects a hang. Programs with much false sharing take a minute under strict coherence.
const TIMEOUT: Duration = Duration::from_secs(600);
/// Time allowed for the ranks to exit after SIGTERM. A rank that is blocked in a FUSE request exits only when
/// the cluster is shut down.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// What rank 0 prints at the end.
pub(super) struct Outcome {
    pub(super) nanos: f64,
    pub(super) checksum: String,
}

/// Running processes, which are terminated on drop.
pub(super) struct Job<'a> {
    name: String,
    /// The first is rank 0, or the launcher of all ranks.
    children: Vec<Child>,
    lines: Receiver<String>,
    deadline: Instant,
    interrupts: &'a Interrupts,
}

impl<'a> Job<'a> {
    pub(super) fn start(
        name: String,
        commands: impl IntoIterator<Item = Command>,
        interrupts: &'a Interrupts,
    ) -> Result<Self, BenchError> {
        let (sender, lines) = crossbeam_channel::unbounded();
        let mut job =
            Self { name, children: Vec::new(), lines, deadline: Instant::now() + TIMEOUT, interrupts };
        for mut command in commands {
            command.env("APP_SUPERVISED", "1").stdin(Stdio::piped()).stdout(Stdio::piped());
            job.children.push(command.spawn().map_err(|source| BenchError::spawn(&command, source))?);
        }
        if let Some(output) = job.children[0].stdout.take() {
            std::thread::spawn(move || {
                BufReader::new(output).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
            });
        }
        Ok(job)
    }

    /// Calls `sample` just before and just after the computation, while all ranks wait.
    pub(super) fn supervise(
        &mut self,
        mut sample: impl FnMut() -> Result<(), BenchError>,
    ) -> Result<Outcome, BenchError> {
        for _ in 0..2 {
            self.wait_for_pause()?;
            sample()?;
            self.resume()?;
        }
        self.outcome()
    }

    /// Returns the ID of each command's process.
    pub(super) fn pids(&self) -> Vec<u32> {
        self.children.iter().map(Child::id).collect()
    }

    /// Waits until the ranks have reached the start or the end of the computation.
    pub(super) fn wait_for_pause(&mut self) -> Result<(), BenchError> {
        let line = self.line()?;
        if line != "paused" {
            return Err(self.failure(format!("printed {line:?}")));
        }
        Ok(())
    }

    pub(super) fn resume(&mut self) -> Result<(), BenchError> {
        Ok(self.children[0].stdin.as_mut().map_or(Ok(()), |input| writeln!(input))?)
    }

    /// Reads the result, which follows the second pause.
    pub(super) fn outcome(&mut self) -> Result<Outcome, BenchError> {
        let line = self.line()?;
        let outcome = line.split_once(' ').and_then(|(nanos, checksum)| {
            Some(Outcome { nanos: nanos.parse().ok()?, checksum: checksum.into() })
        });
        outcome.ok_or_else(|| self.failure(format!("printed {line:?}")))
    }

    /// Waits until every process has exited successfully.
    pub(super) fn finish(mut self) -> Result<(), BenchError> {
        while self.is_running()? {
            std::thread::sleep(EXIT_POLL_INTERVAL);
        }
        Ok(())
    }

    fn line(&mut self) -> Result<String, BenchError> {
        loop {
            match self.lines.recv_timeout(POLL_INTERVAL) {
                Ok(line) => return Ok(line),
                Err(error) if error.is_timeout() => drop(self.is_running()?),
                Err(_) if self.is_running()? => std::thread::sleep(EXIT_POLL_INTERVAL),
                Err(_) => return Err(self.failure("exited without a result".into())),
            }
        }
    }

    /// Checks whether any process is left. Fails if one has failed, or after an interrupt or the deadline.
    fn is_running(&mut self) -> Result<bool, BenchError> {
        self.interrupts.check()?;
        if Instant::now() > self.deadline {
            return Err(self.failure(format!("timed out after {} s", TIMEOUT.as_secs())));
        }
        let statuses = self.children.iter_mut().map(Child::try_wait).collect::<Result<Vec<_>, _>>()?;
        match statuses.iter().flatten().find(|status| !status.success()) {
            Some(status) => Err(self.failure(format!("failed ({status})"))),
            None => Ok(statuses.contains(&None)),
        }
    }

    fn failure(&self, what: String) -> BenchError {
        BenchError::Failed(format!("{} {what}", self.name))
    }
}

impl Drop for Job<'_> {
    fn drop(&mut self) {
        let is_running = |child: &mut Child| matches!(child.try_wait(), Ok(None));
        self.children.retain_mut(is_running);
        for child in &self.children {
            // Unlike SIGKILL, this lets mpiexec stop its ranks. It fails only if the child has exited.
            let _ = kill_process(Pid::from_child(child), Signal::TERM);
        }
        let deadline = Instant::now() + KILL_TIMEOUT;
        while !self.children.is_empty() && Instant::now() < deadline {
            std::thread::sleep(EXIT_POLL_INTERVAL);
            self.children.retain_mut(is_running);
        }
    }
}
