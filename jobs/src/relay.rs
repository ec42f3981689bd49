//! Splits a rank into two processes, so that either can clean up if the other is killed.
//!
//! The *launcher*, which srun or mpirun has started, only passes signals to its child through a pipe and exits
//! with its status. That child, the *supervisor*, does the work.

use std::ffi::OsString;
use std::io::{self, PipeWriter, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus};
use std::thread;

use crossbeam_channel::{Receiver, unbounded};
use scifs::tools::SELF_EXE;
use scifs_command::CliError;
use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use signal_hook::iterator::{Signals, SignalsInfo};

use crate::{lines, sys};

/// The signals that users and batch systems send to a job.
pub(crate) const JOB_SIGNALS: [i32; 6] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2];

/// The exit codes of a shell for a command that it cannot run.
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;

/// The launcher's message to the supervisor.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReceivedSignal {
    pub(crate) number: i32,
    /// The terminal has sent it to the whole process group, which may include the command.
    pub(crate) is_from_terminal: bool,
}

/// What a supervisor must act on.
pub(crate) enum Notice {
    Signal(ReceivedSignal),
    ChildExited,
    LauncherKilled,
}

/// The launcher's handle of a supervisor.
#[derive(Debug)]
pub(crate) struct Relay {
    supervisor: Child,
    pipe: PipeWriter,
}

impl Relay {
    /// Starts `scifs SUBCOMMAND --supervisor DESCRIPTOR ARGUMENTS`.
    pub(crate) fn spawn(subcommand: &str, arguments: &[OsString]) -> Result<Self, CliError> {
        let (reader, pipe) = io::pipe().map_err(CliError::Signals)?;
        let mut command = Command::new(SELF_EXE);
        command.arg0("scifs").args([subcommand, "--supervisor", &reader.as_raw_fd().to_string()]);
        // mpirun kills the process group of a rank.
        command.args(arguments).process_group(0);
        let spawned = sys::pass_descriptor(&mut command, reader.as_raw_fd()).spawn();
        let supervisor =
            spawned.map_err(|source| CliError::Background { program: SELF_EXE.into(), source })?;
        Ok(Self { supervisor, pipe })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.supervisor.id()
    }

    pub(crate) fn send(&self, message: &impl Serialize) {
        lines::send(&self.pipe, message);
    }

    pub(crate) fn try_wait(&mut self) -> Result<Option<ExitStatus>, CliError> {
        self.supervisor.try_wait().map_err(CliError::Signals)
    }

    /// Passes signals on until the supervisor has exited.
    pub(crate) fn wait(mut self, mut signals: SignalsInfo<WithRawSiginfo>) -> Result<ExitStatus, CliError> {
        loop {
            if let Some(status) = self.try_wait()? {
                return Ok(status);
            }
            for info in signals.wait().filter(|info| info.si_signo != SIGCHLD) {
                let is_from_terminal = info.si_code == libc::SI_KERNEL && info.si_signo != SIGHUP;
                self.send(&ReceivedSignal { number: info.si_signo, is_from_terminal });
            }
        }
    }
}

/// Starts to catch the signals for [`Relay::wait`].
pub(crate) fn catch_signals() -> Result<SignalsInfo<WithRawSiginfo>, CliError> {
    let mut watched = sys::unless_ignored(&JOB_SIGNALS).map_err(CliError::Signals)?;
    watched.push(SIGCHLD);
    SignalsInfo::new(watched).map_err(CliError::Signals)
}

/// Starts the supervisor's threads that listen to the launcher and wait for children.
pub(crate) fn watch(launcher: impl Read + Send + 'static) -> Result<Receiver<Notice>, CliError> {
    // Batch systems signal every process of a job, but only the signals of the launcher count.
    let mut caught = sys::unless_ignored(&JOB_SIGNALS).map_err(CliError::Signals)?;
    caught.push(SIGCHLD);
    let mut signals = Signals::new(caught).map_err(CliError::Signals)?;
    // The receiver is gone only if the process is about to exit.
    let (sender, notices) = unbounded();
    thread::spawn({
        let sender = sender.clone();
        move || {
            for _ in signals.forever().filter(|signal| *signal == SIGCHLD) {
                let _ = sender.send(Notice::ChildExited);
            }
        }
    });
    thread::spawn(move || {
        for signal in lines::receive(launcher) {
            let _ = sender.send(Notice::Signal(signal));
        }
        let _ = sender.send(Notice::LauncherKilled);
    });
    Ok(notices)
}

/// Returns the exit code for a command that could not be started.
pub(crate) fn spawn_error_code(error: &io::Error) -> u8 {
    if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE }
}

/// Converts a status as a shell does.
pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    status.signal().map_or_else(|| status.code().unwrap_or_default() as u8, signal_code)
}

pub(crate) fn signal_code(signal: i32) -> u8 {
    128 + signal as u8
}

/// Prints a line with one write, because the ranks share their standard error.
pub(crate) fn complain(message: &str) {
    // A closed standard error must not prevent the cleanup.
    let _ = io::stderr().write_all(format!("scifs: {message}\n").as_bytes());
}
