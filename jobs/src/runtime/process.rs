//! Starts the process of one rank and interprets its exit.

use std::io::{self, PipeReader, Read};
use std::os::fd::AsRawFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::protocol::{Failure, Outcome, Start};
use super::{Job, Rank, Runtime};
use crate::error::{IoContext, JobError};
use crate::sys::tie_to_parent;
use crate::text::{describe_process, signal_name};

/// How long to wait for a process after SIGKILL. Without a quorum, closing its files takes several timeouts.
pub(super) const KILL_TIMEOUT: Duration = Duration::from_millis(500);
const REPORT_BYTES_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct RankProcess {
    rank: u32,
    child: Child,
    /// The pipe to which the runtime writes its reason before it kills the process.
    report: PipeReader,
    is_reaped: bool,
}

impl RankProcess {
    /// Starts a process that is killed when the calling thread exits.
    pub(super) fn spawn(
        runtime: &impl Runtime,
        job: &Job,
        start: &Start,
        rank: u32,
        heap: &Path,
    ) -> Result<Self, JobError> {
        let (report, writer) = io::pipe().context("create", "a pipe")?;
        rustix::io::ioctl_fionbio(&report, true).context("configure", "a pipe")?;
        let mut command =
            runtime.command(job, &Rank { number: rank, run: &start.id, heap, report: writer.as_raw_fd() });
        if rank > 0 {
            // The terminal's signals reach only the foreground process group.
            command.stdin(Stdio::piped()).stdout(io::stderr()).process_group(0);
        }
        let child = tie_to_parent(&mut command, Some(writer.as_raw_fd())).spawn();
        Ok(Self { rank, child: child.context("run", command.get_program())?, report, is_reaped: false })
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(super) fn is_reaped(&self) -> bool {
        self.is_reaped
    }

    pub(super) fn signal(&self, signal: Signal) {
        if !self.is_reaped {
            // A child that has not been reaped always exists.
            let _ = kill_process(Pid::from_child(&self.child), signal);
        }
    }

    /// Tells the process of a rank other than 0 to exit.
    pub(super) fn close_stdin(&mut self) {
        self.child.stdin = None;
    }

    /// Returns the outcome once, after the process has exited. `received` lists the signals sent to the job.
    pub(super) fn reap<R: Runtime>(&mut self, received: &[i32]) -> Option<Outcome> {
        if self.is_reaped {
            return None;
        }
        let status = self.child.try_wait().ok().flatten()?;
        self.is_reaped = true;
        R::clean_up_after(self.pid());
        let mut report = [0; REPORT_BYTES_MAX];
        let length = self.report.read(&mut report).unwrap_or(0);
        let report = String::from_utf8_lossy(&report[..length]);
        Some(self.interpret::<R>(status, report.lines().next(), received))
    }

    fn interpret<R: Runtime>(&self, status: ExitStatus, report: Option<&str>, received: &[i32]) -> Outcome {
        let process = format!("the {} of rank {} ({})", R::PROCESS, self.rank, describe_process(self.pid()));
        let code = status.code().unwrap_or_default();
        match (status.signal(), report) {
            (None, _) if self.rank == 0 => Outcome::Exited(code as u8),
            (_, Some(report)) => Outcome::Symptom(format!("{process} stopped: {report}")),
            // An invalid option makes all processes exit, and then the status of rank 0 counts.
            (None, None) => Outcome::Symptom(format!("{process} exited early with status {code}")),
            // The process had not installed its signal handlers yet.
            (Some(signal), None) if self.rank == 0 && received.contains(&signal) => {
                Outcome::Exited(128 + signal as u8)
            }
            (Some(signal), None) => {
                Outcome::Failed(Failure::new(&format!("{process} was killed by {}", signal_name(signal))))
            }
        }
    }
}
