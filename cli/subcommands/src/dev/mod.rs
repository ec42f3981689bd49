//! `scifs dev`: a single-host development cluster, with one process and one mount per node.

pub(crate) mod down;
mod state;
pub(crate) mod up;

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use scifs_jobs::TemporaryClusters;

use scifs_command::{CliError, CommandError};
use scifs_control::exit::Exit;

#[derive(Debug, Subcommand)]
pub enum Command {
    Up(up::Args),
    Down(down::Args),
}

pub(super) fn run(command: &Command) -> Result<(), CliError> {
    match command {
        Command::Up(args) => up::run(args),
        Command::Down(args) => down::run(args),
    }
}

/// Gives the jobs with `--nodes` their clusters.
pub(crate) struct DevClusters;

impl TemporaryClusters for DevClusters {
    fn start(&self, dir: &Path, nodes: usize, options: Vec<String>) -> Result<Vec<PathBuf>, CliError> {
        up::start(&up::Args { nodes, dir: dir.into(), options })
    }

    fn stop(&self, dir: &Path) -> Result<(), CliError> {
        down::run(&down::Args { dir: dir.into() })
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum DevError {
    #[error("--nodes must be from 1 to {max}, got {nodes}")]
    Nodes { nodes: usize, max: usize },
    #[error("{option}= is set for each node automatically; remove it from -o")]
    Option { option: &'static str },
    #[error("{dir} already has a development cluster; stop it with: scifs dev down {dir}")]
    AlreadyRunning { dir: PathBuf },
    #[error("no development cluster in {dir}; start one with: scifs dev up --nodes 3 {dir}")]
    NotRunning { dir: PathBuf },
    #[error("{path} belongs to user {uid}; run the command as that user, or choose another directory")]
    Foreign { path: PathBuf, uid: u32 },
    #[error("cannot {operation} {path}: {source}")]
    Io { operation: &'static str, path: PathBuf, source: io::Error },
    #[error("invalid state file {path}: {source}; stop the nodes manually and remove the file")]
    State { path: PathBuf, source: serde_json::Error },
    #[error("node {name} failed to start: {message}")]
    Node { name: String, message: String, exit: Exit },
    #[error("interrupted; stopped the nodes that had already started")]
    Interrupted,
    #[error("{path} is still mounted: {reason}; run scifs dev down again")]
    StillMounted { path: PathBuf, reason: String },
}

impl CommandError for DevError {
    fn exit(&self) -> Exit {
        match self {
            Self::Nodes { .. }
            | Self::Option { .. }
            | Self::Foreign { .. }
            | Self::AlreadyRunning { .. }
            | Self::NotRunning { .. } => Exit::Usage,
            Self::Io { .. } => Exit::System,
            Self::Node { exit, .. } => *exit,
            Self::Interrupted => Exit::Interrupted,
            Self::State { .. } | Self::StillMounted { .. } => Exit::Failed,
        }
    }
}

/// Rejects a file through which another user could redirect what the command mounts, kills or deletes.
fn check_owner(path: &Path, metadata: &std::fs::Metadata) -> Result<(), DevError> {
    match metadata.uid() {
        uid if uid == 0 || uid == rustix::process::getuid().as_raw() => Ok(()),
        uid => Err(DevError::Foreign { path: path.into(), uid }),
    }
}

/// Adds the operation and path to an I/O error.
trait IoContext<T> {
    fn context(self, operation: &'static str, path: &Path) -> Result<T, DevError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn context(self, operation: &'static str, path: &Path) -> Result<T, DevError> {
        self.map_err(|source| DevError::Io { operation, path: path.into(), source })
    }
}
