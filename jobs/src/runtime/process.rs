//! Starts the process of one rank and interprets its exit.

use std::io::{self, PipeReader, Read};
use std::os::fd::AsRawFd;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, ExitStatus, Stdio};

use super::protocol::{Outcome, Start};
use super::{Job, Rank, Runtime};
use crate::error::{IoContext, JobError};
use crate::failure::{Failure, signal_code};
use crate::supervisor::Supervisor;
use crate::sys::{in_background, pass_descriptor};
use crate::text::{describe_process, signal_name};

const REPORT_BYTES_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct RankProcess {
    rank: u32,
    child: Child,
    /// The pipe to which the runtime writes its reason before it kills the process.
    report: PipeReader,
}

impl RankProcess {
    pub(super) fn spawn<I, T>(
        supervisor: &mut Supervisor<I, T>,
        runtime: &impl Runtime,
        job: &Job,
        start: &Start,
        rank: u32,
        heap: &Path,
    ) -> Result<Self, JobError> {
        let (report, writer) = io::pipe().context("create", "a pipe")?;
        rustix::io::ioctl_fionbio(&report, true).context("configure", "a pipe")?;
        let listener = job.listeners.get(&rank).map(AsRawFd::as_raw_fd);
        let Start { id: run, endpoints, .. } = start;
        let mut command = runtime
            .command(job, &Rank { number: rank, run, heap, report: writer.as_raw_fd(), listener, endpoints });
        if let Some(listener) = listener {
            pass_descriptor(&mut command, listener);
        }
        if rank > 0 {
            // The terminal's signals reach only the foreground process group.
            in_background(&mut command).stdin(Stdio::piped()).stdout(io::stderr());
        }
        let child = supervisor.spawn_command(pass_descriptor(&mut command, writer.as_raw_fd()));
        Ok(Self { rank, child: child.context("run", command.get_program())?, report })
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Tells the process of a rank other than 0 to exit.
    pub(super) fn close_stdin(&mut self) {
        self.child.stdin = None;
    }

    /// Returns what the exit of the process means. `received` lists the signals sent to the job.
    pub(super) fn on_exit<R: Runtime>(mut self, status: ExitStatus, received: &[i32]) -> Outcome {
        R::clean_up_after(self.pid());
        let mut report = [0; REPORT_BYTES_MAX];
        let length = self.report.read(&mut report).unwrap_or(0);
        let report = String::from_utf8_lossy(&report[..length]);
        self.interpret::<R>(status, report.lines().next(), received)
    }

    fn interpret<R: Runtime>(&self, status: ExitStatus, report: Option<&str>, received: &[i32]) -> Outcome {
        let process = format!("the {} of rank {} ({})", R::PROCESS, self.rank, describe_process(self.pid()));
        let code = status.code().unwrap_or_default();
        match (status.signal(), report) {
            (None, _) if self.rank == 0 => Outcome::Exited(code as u8),
            (_, Some(report)) => Outcome::Symptom(format!("{process} stopped: {report}")),
            // An invalid option makes all processes exit, and then the status of rank 0 counts.
            (None, None) => Outcome::Symptom(format!("{process} exited early with status {code}")),
            (Some(signal), None) if self.rank == 0 && R::is_exit_by_signal(signal) => {
                Outcome::Exited(signal_code(signal))
            }
            // The process had not installed its signal handlers yet.
            (Some(signal), None) if self.rank == 0 && received.contains(&signal) => {
                Outcome::Exited(signal_code(signal))
            }
            (Some(signal), None) => {
                Outcome::Failed(Failure::of_job(&format!("{process} was killed by {}", signal_name(signal))))
            }
        }
    }
}
