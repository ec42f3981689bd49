//! The errors that prevent a job from starting.

use std::io;
use std::path::{Path, PathBuf};

use scifs_command::CommandError;
use scifs_control::exit::Exit;

use crate::rendezvous::Absence;

#[derive(Debug, thiserror::Error)]
pub enum JobError {
    #[error(
        "pass --nodes N for a temporary cluster on this machine, --hosts with machines that ssh reaches, or \
         --mount DIR for an existing cluster; these options go before the program"
    )]
    NoCluster,
    #[error(
        "-o applies only to the nodes of --nodes N or --hosts; pass it to the command that mounts $SCIFS_MOUNT"
    )]
    OptionsWithoutNodes,
    #[error(
        "{path} is not on a SciFS mount; mount one with `scifs DIR`, pass DIR/n1 after `scifs dev up DIR`, or \
         use --nodes N instead"
    )]
    NotMounted { path: PathBuf },
    #[error("--heap-file {path} is outside {dir}; choose a path in the directory of --mount")]
    HeapOutside { path: PathBuf, dir: PathBuf },
    #[error("{0} is owned or writable by another user; remove it, or choose another --job name")]
    ForeignJob(PathBuf),
    #[error("rank {rank} of job {name} is already running ({holder}); use each rank and job name only once")]
    Duplicate { rank: u32, name: String, holder: String },
    #[error("rank {rank} was started with size {size}, but rank 0 with size {expected}; use the same size")]
    SizeMismatch { rank: u32, size: u32, expected: u32 },
    #[error("{0}; start every rank with the same job name on the same cluster, or raise --timeout")]
    Absent(Absence),
    #[error("cannot {operation} {path}: {source}{}", hint(source))]
    Io { operation: &'static str, path: PathBuf, source: io::Error },
}

fn hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "; check its permissions; another user's mount also needs -o allow_other"
        }
        io::ErrorKind::NotConnected => "; the mount's daemon has exited, so unmount it and mount it again",
        _ => "",
    }
}

impl CommandError for JobError {
    fn exit(&self) -> Exit {
        match self {
            Self::Io { .. } => Exit::System,
            Self::Absent(_) => Exit::Failed,
            _ => Exit::Usage,
        }
    }
}

/// Adds the operation and path to an I/O error.
pub trait IoContext<T> {
    fn context(self, operation: &'static str, path: impl AsRef<Path>) -> Result<T, JobError>;
}

impl<T, E: Into<io::Error>> IoContext<T> for Result<T, E> {
    fn context(self, operation: &'static str, path: impl AsRef<Path>) -> Result<T, JobError> {
        self.map_err(|source| JobError::Io { operation, path: path.as_ref().into(), source: source.into() })
    }
}
