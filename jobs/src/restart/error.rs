//! The errors of restartable jobs.

use std::io::ErrorKind;
use std::path::PathBuf;

use scifs_command::CommandError;
use scifs_control::exit::Exit;

use crate::error::JobError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    #[error(
        "--state {0} cannot be on the temporary cluster of --nodes or --hosts; pass a relative path, such as job"
    )]
    AbsoluteState(PathBuf),
    #[error("a restartable job can have at most {} ranks; use threads within them", super::RANKS_MAX)]
    TooManyRanks,
    #[error(
        "--heap-file {0} would not be rolled back with the job; choose a path in the directory of --state"
    )]
    HeapOutside(PathBuf),
    #[error(
        "{0} is not empty and belongs to no job, and a restart would delete its files; pass an empty directory \
         as --state"
    )]
    NotEmpty(PathBuf),
    #[error(
        "{dir} has the state of another job or command; choose another directory, delete this one, or pass \
         --job {owner} to continue from that state"
    )]
    OtherOwner { dir: PathBuf, owner: String },
    #[error("{dir} is in use by {holder}; wait until that job has ended, or choose another directory")]
    InUse { dir: PathBuf, holder: String },
    #[error(
        "{0} belongs to another user or is writable by everybody, who could redirect a rollback; pass a \
         directory of your own as --state, or run chmod o-w on it"
    )]
    Shared(PathBuf),
    #[error(
        "the job's state directory, or {} in it, has been removed or replaced",
        super::board::CONTROL_DIR
    )]
    Gone,
    #[error("{0} is a mountpoint, which cannot be rolled back; unmount it")]
    Mountpoint(PathBuf),
    #[error("{0} is damaged; delete the state directory to start over")]
    Damaged(PathBuf),
    #[error("the job has continued without this launcher")]
    Superseded,
    #[error("the supervisor of this rank was killed by {0}")]
    SupervisorKilled(String),
    #[error(transparent)]
    Client(#[from] scifs_client::Error),
    #[error(transparent)]
    Launch(#[from] JobError),
}

impl RunError {
    /// Returns whether the cause is in the job's files or the cluster's size, instead of a failed node.
    pub(super) fn would_recur(&self) -> bool {
        match self {
            Self::Launch(JobError::Io { source, .. }) => matches!(
                source.kind(),
                ErrorKind::StorageFull | ErrorKind::PermissionDenied | ErrorKind::InvalidFilename
            ),
            other => matches!(other, Self::Mountpoint(_)),
        }
    }
}

impl CommandError for RunError {
    fn exit(&self) -> Exit {
        match self {
            Self::AbsoluteState(_)
            | Self::TooManyRanks
            | Self::HeapOutside(_)
            | Self::NotEmpty(_)
            | Self::Shared(_)
            | Self::OtherOwner { .. }
            | Self::InUse { .. } => Exit::Usage,
            Self::Launch(error) => error.exit(),
            _ => Exit::Failed,
        }
    }
}
