//! The error type of xtask, and helpers that add context to errors.

use std::io;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Output, Stdio};
use std::time::Duration;

/// Exit code of a run that hit its time limit (the code that timeout(1) uses).
pub(crate) const EXIT_TIMEOUT: u8 = 124;
/// Exit code when xtask itself failed, as opposed to the command it ran.
pub(crate) const EXIT_XTASK: u8 = 125;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot {context}")]
    Io { context: String, source: io::Error },

    #[error("cannot start `{program}`; is it installed? `cargo xtask setup` finds what is missing")]
    Spawn { program: String, source: io::Error },

    #[error("`{command}` failed ({status}):\n{stderr}")]
    Failed { command: String, status: ExitStatus, stderr: String },

    #[error(
        "Debian packages are missing; install them as root with\n  apt-get update && apt-get install --no-install-recommends {0}"
    )]
    PackagesMissing(String),

    #[error("{0}\nInstall these with your package manager, and run the command again.")]
    NotInstalled(String),

    #[error("{0} needs apt and dpkg; run this command on Debian, for example in a virtual machine")]
    NotDebian(&'static str),

    #[error("the guest is built for x86_64 and this machine is {0}; run it on an x86_64 machine")]
    Architecture(&'static str),

    #[error("{0}")]
    KernelPackage(String),

    #[error("cannot unpack the kernel image {path}: {reason}; remove its directory to fetch it again")]
    KernelImage { path: PathBuf, reason: String },

    #[error(transparent)]
    Harness(#[from] scifs_harness::Error),

    #[error("{0}")]
    Usage(String),

    #[error("guest {node}: {what}. Last lines of its console ({log}):\n{tail}")]
    Guest { node: usize, what: String, log: PathBuf, tail: String },

    /// The guest has not started its command.
    #[error(transparent)]
    GuestDiedEarly(Box<Error>),

    #[error("stopped after {} s (--timeout) {during}. Last lines of the console ({log}):\n{tail}", after.as_secs())]
    Timeout { after: Duration, during: String, log: PathBuf, tail: String },
}

impl Error {
    /// Formats this error and its chain of causes.
    pub(crate) fn describe(&self) -> String {
        let chain = std::iter::successors(Some(self as &dyn std::error::Error), |error| error.source());
        chain.map(ToString::to_string).collect::<Vec<_>>().join("\n  because: ")
    }

    /// Returns the specific exit code of this error, if it has one.
    pub(crate) fn exit_code(&self) -> Option<u8> {
        matches!(self, Error::Timeout { .. }).then_some(EXIT_TIMEOUT)
    }
}

/// Adds the name of the failed operation to an I/O error.
pub(crate) trait Context<T> {
    fn context(self, what: impl FnOnce() -> String) -> Result<T, Error>;
}

impl<T> Context<T> for io::Result<T> {
    fn context(self, what: impl FnOnce() -> String) -> Result<T, Error> {
        self.map_err(|source| Error::Io { context: what(), source })
    }
}

impl<T> Context<T> for rustix::io::Result<T> {
    fn context(self, what: impl FnOnce() -> String) -> Result<T, Error> {
        self.map_err(|errno| Error::Io { context: what(), source: errno.into() })
    }
}

/// Runs a command and returns its output. If it fails, the error includes its standard error.
pub(crate) fn output_of(command: &mut Command) -> Result<Output, Error> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command
        .stdin(Stdio::null())
        .output()
        .map_err(|source| Error::Spawn { program: program.clone(), source })?;
    if output.status.success() {
        return Ok(output);
    }
    let arguments: Vec<_> = command.get_args().map(|a| a.to_string_lossy().into_owned()).collect();
    Err(Error::Failed {
        command: format!("{program} {}", arguments.join(" ")),
        status: output.status,
        stderr: String::from_utf8_lossy(&output.stderr).trim_end().to_owned(),
    })
}

/// Runs a command as [`output_of`] does, and returns its standard output as text.
pub(crate) fn text_of(command: &mut Command) -> Result<String, Error> {
    Ok(String::from_utf8_lossy(&output_of(command)?.stdout).into_owned())
}
