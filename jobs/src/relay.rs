//! Splits a rank into two processes, so that either can clean up if the other is killed.
//!
//! The *launcher*, which srun or mpirun has started, only passes signals to its child through a pipe and
//! exits with its status. That child, the *supervisor*, does the work.

use std::convert::Infallible;
use std::io::{self, PipeWriter};
use std::os::fd::AsRawFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};

use scifs_command::CliError;
use scifs_control::tools::SELF_EXE;

use crate::supervisor::{Event, Role, Supervisor, supervise};
use crate::{lines, sys};

/// Starts `scifs SUBCOMMAND --supervisor DESCRIPTOR`, and returns its PID and the pipe to it.
pub(crate) fn spawn_supervisor<I, T>(
    launcher: &mut Supervisor<I, T>,
    subcommand: &str,
    adjust: impl FnOnce(&mut Command) -> &mut Command,
) -> Result<(u32, PipeWriter), CliError> {
    let (reader, pipe) = io::pipe().map_err(CliError::Signals)?;
    let mut command = Command::new(SELF_EXE);
    command.arg0("scifs").args([subcommand, "--supervisor", &reader.as_raw_fd().to_string()]);
    // mpirun kills the process group of a rank.
    sys::in_background(adjust(&mut command));
    let spawned = launcher.spawn_helper(sys::pass_descriptor(&mut command, reader.as_raw_fd()));
    let child = spawned.map_err(|source| CliError::Background { program: SELF_EXE.into(), source })?;
    Ok((child.id(), pipe))
}

/// The role of a launcher. On a temporary cluster, one relay serves the supervisors of all ranks.
#[derive(Debug)]
pub(crate) struct Relay {
    supervisor: Supervisor<Infallible, Infallible>,
    /// The PID and the pipe of each child that is running.
    children: Vec<(u32, PipeWriter)>,
    statuses: Vec<ExitStatus>,
}

impl Relay {
    pub(crate) fn new(mut supervisor: Supervisor<Infallible, Infallible>) -> Result<Self, CliError> {
        supervisor.adopt_orphans()?;
        Ok(Self { supervisor, children: Vec::new(), statuses: Vec::new() })
    }

    /// Calls [`spawn_supervisor`], and returns the PID and the pipe.
    pub(crate) fn spawn(
        &mut self,
        subcommand: &str,
        adjust: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Result<(u32, &PipeWriter), CliError> {
        self.children.push(spawn_supervisor(&mut self.supervisor, subcommand, adjust)?);
        let (pid, pipe) = &self.children[self.children.len() - 1];
        Ok((*pid, pipe))
    }

    /// Passes signals on until all children have exited, or this process's own launcher is killed. Returns
    /// the statuses in the order of the exits.
    pub(crate) fn wait(mut self) -> Vec<ExitStatus> {
        supervise(&mut self);
        self.statuses
    }
}

impl Role for Relay {
    type Input = Infallible;
    type Timer = Infallible;

    fn supervisor(&mut self) -> &mut Supervisor<Infallible, Infallible> {
        &mut self.supervisor
    }

    fn handle(&mut self, event: Event<Infallible, Infallible>) {
        match event {
            Event::Signal(signal) => {
                for (_, pipe) in &self.children {
                    lines::send(pipe, &signal);
                }
            }
            Event::Exited { pid, .. } if self.children.iter().all(|(child, _)| *child != pid) => {}
            Event::Exited { pid, status } => {
                self.children.retain(|(child, _)| *child != pid);
                self.statuses.push(status);
                // The others are about to replace its ranks. After the last child, the caller cleans up.
                if status.signal().is_some() && !self.children.is_empty() {
                    self.supervisor.kill_commands();
                }
            }
            Event::LauncherKilled => self.children.clear(),
        }
    }

    fn is_finished(&self) -> bool {
        self.children.is_empty()
    }
}
