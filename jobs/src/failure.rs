//! The failures that processes tell each other about, and their exit codes.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use scifs_command::CliError;
use scifs_control::exit::Exit;
use serde::{Deserialize, Serialize};
use signal_hook::consts::SIGINT;

use crate::text::signal_name;

/// The exit codes of a shell for a command that it cannot run.
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;

const JOB_FAILED: &str = "the job failed: ";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) message: String,
    /// The exit code of all launchers if this failure ends the job.
    pub(crate) code: u8,
    /// Even a restartable job must end. It can survive other failures, such as the loss of a node.
    pub(crate) is_fatal: bool,
}

impl Failure {
    pub(crate) fn new(message: String) -> Self {
        Self { message, code: Exit::Failed.code(), is_fatal: false }
    }

    /// Describes the failure of a running job.
    pub(crate) fn of_job(cause: &str) -> Self {
        Self::new(format!("{JOB_FAILED}{cause}"))
    }

    /// Undoes [`Self::of_job`] for a failure that the job survives.
    pub(crate) fn only_cause(self) -> Self {
        Self { message: self.message.trim_start_matches(JOB_FAILED).into(), ..self }
    }

    pub(crate) fn fatal(error: impl Into<CliError>) -> Self {
        let error = error.into();
        Self { message: error.to_string(), code: error.exit().code(), is_fatal: true }
    }

    pub(crate) fn cancelled(receiver: &str, signal: i32) -> Self {
        let message = format!("the job was cancelled: {receiver} received {}", signal_name(signal));
        Self { message, code: signal_code(signal), is_fatal: true }
    }

    pub(crate) fn cannot_run(rank: &str, program: &std::ffi::OsStr, error: &io::Error) -> Self {
        let code = if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE };
        Self { message: format!("{rank} cannot run {}: {error}", program.display()), code, is_fatal: true }
    }

    /// Describes the exit of a process that has not succeeded.
    pub(crate) fn of_exit(process: &str, status: ExitStatus) -> Self {
        debug_assert!(!status.success());
        let code = exit_code(status);
        let message = match status.signal() {
            Some(signal) => format!("{process} was killed by {}", signal_name(signal)),
            None => format!("{process} exited with status {code}"),
        };
        Self { message, code, is_fatal: false }
    }

    pub(crate) fn into_error(self) -> CliError {
        CliError::Reported { message: self.message, exit: Exit::from_code(self.code).unwrap_or(Exit::Failed) }
    }
}

/// Converts a status as a shell does.
pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    status.signal().map_or_else(|| status.code().unwrap_or_default() as u8, signal_code)
}

/// Returns the exit code of a command after which the user has pressed Ctrl-C, unless that has killed it. This
/// process then dies in the same way, because a shell ends its loop or script only in that case.
pub(crate) fn pass_on_ctrl_c(code: u8) -> Result<u8, CliError> {
    if code == signal_code(SIGINT) {
        signal_hook::low_level::emulate_default_handler(SIGINT).map_err(CliError::Signals)?;
    }
    Ok(code)
}

pub(crate) fn signal_code(signal: i32) -> u8 {
    128 + signal as u8
}
