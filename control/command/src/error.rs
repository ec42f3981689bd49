//! Command errors and their exit codes.

use std::io;
use std::path::PathBuf;

use scifs_control::ControlError;
use scifs_control::exit::Exit;
use scifs_control::http::MetricsError;
use scifs_control::options::OptionsError;
use scios::auth::SecretError;
use scios::logging::LoggingError;

/// An error specific to one subcommand.
pub trait CommandError: std::error::Error {
    fn exit(&self) -> Exit;
}

impl<E: CommandError> From<E> for CliError {
    fn from(error: E) -> Self {
        Self::Reported { message: error.to_string(), exit: error.exit() }
    }
}

/// Any error that terminates a command.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    #[error(transparent)]
    Options(#[from] OptionsError),
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error(
        "cannot generate a secret ({0}); pass secret=FILE, or set SCIFS_RUNTIME_DIR to a private directory"
    )]
    GenerateSecret(String),
    #[error(transparent)]
    Logging(#[from] LoggingError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Metrics(#[from] MetricsError),
    #[error("crash guard failed: {0}")]
    CrashGuard(io::Error),
    #[error("cannot wait for signals: {0}")]
    Signals(io::Error),
    #[error("cannot start the background process {program}: {source}")]
    Background { program: PathBuf, source: io::Error },
    /// An error reported by a subcommand or by the background process.
    #[error("{message}")]
    Reported { message: String, exit: Exit },
    #[error("the daemon exited before the mount was ready ({0}); rerun with -f to see its log")]
    Died(String),
    #[error("mount cancelled because the parent process exited")]
    ParentExited,
    #[error("cannot detach into the background: {0}")]
    Detach(io::Error),
    #[error("cannot read the mount table: {0}; is /proc mounted?")]
    MountTable(io::Error),
    #[error("{0}")]
    NodeSelection(String),
    #[error(
        "cannot find the node serving {0}; if another user mounted it without allow_other or in another \
         network namespace, run this command as that user (sudo -u) or there; if it has another \
         XDG_RUNTIME_DIR or SCIFS_RUNTIME_DIR, set the same; if it has died, remove the mount with: umount {0}"
    )]
    NotServed(PathBuf),
    #[error("timed out while leaving the cluster; the other members will declare this node dead")]
    LeaveTimeout,
}

impl CliError {
    pub fn exit(&self) -> Exit {
        match self {
            Self::Options(error) => error.exit(),
            Self::Secret(_) | Self::NodeSelection(_) => Exit::Usage,
            Self::Reported { exit, .. } => *exit,
            Self::Died(_) => Exit::Internal,
            Self::Control(
                ControlError::NoNode { .. }
                | ControlError::Request { .. }
                | ControlError::Refused(_)
                | ControlError::UnexpectedResponse,
            )
            | Self::NotServed(_)
            | Self::ParentExited
            | Self::LeaveTimeout => Exit::Failed,
            Self::Control(ControlError::NameTaken { .. }) => Exit::Usage,
            Self::Control(_)
            | Self::GenerateSecret(_)
            | Self::Metrics(_)
            | Self::Logging(_)
            | Self::Background { .. }
            | Self::Detach(_)
            | Self::MountTable(_)
            | Self::CrashGuard(_)
            | Self::Signals(_) => Exit::System,
        }
    }
}
