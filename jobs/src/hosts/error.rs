//! The errors that keep a job from starting on its hosts.

use std::io;
use std::path::PathBuf;

use scifs_command::CommandError;
use scifs_control::exit::Exit;
use scifs_control::options::SizeError;

/// The result of one step on one host.
#[derive(Debug)]
pub(super) struct Outcome<T> {
    pub(super) host: String,
    /// An error has the form "problem; remedy".
    pub(super) result: Result<T, String>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum HostsError {
    #[error(
        "{0:?} is not a host; write HOST or USER@HOST, and put a port or other options of ssh into \
         ~/.ssh/config"
    )]
    Name(String),
    #[error("{host}: {setting} is not a setting of a host; write HOST:memory=SIZE or HOST:slots=N")]
    Setting { host: String, setting: String },
    #[error("{host}: memory=: {source}")]
    Memory { host: String, source: SizeError },
    #[error("{host}: slots={count} is not a number of CPUs; write a positive integer")]
    Slots { host: String, count: String },
    #[error("cannot read --hostfile {path}: {source}")]
    File { path: PathBuf, source: io::Error },
    #[error("--hostfile {0} names no host; write one on each line")]
    EmptyFile(PathBuf),
    /// Has a line for each host, so that the user can mend them all at once.
    #[error("{}", .0.join("\nscifs: "))]
    Unfit(Vec<String>),
}

impl CommandError for HostsError {
    fn exit(&self) -> Exit {
        match self {
            Self::Name(_)
            | Self::Setting { .. }
            | Self::Memory { .. }
            | Self::Slots { .. }
            | Self::File { .. }
            | Self::EmptyFile(_) => Exit::Usage,
            Self::Unfit(_) => Exit::System,
        }
    }
}

/// Returns the results of a step that has succeeded on every host.
pub(super) fn require_all<T>(outcomes: Vec<Outcome<T>>) -> Result<Vec<T>, HostsError> {
    let mut values = Vec::new();
    let mut problems = Vec::new();
    for Outcome { host, result } in outcomes {
        match result {
            Ok(value) => values.push(value),
            Err(problem) => problems.push(format!("{host}: {problem}")),
        }
    }
    if problems.is_empty() { Ok(values) } else { Err(HostsError::Unfit(problems)) }
}
