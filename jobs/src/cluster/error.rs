//! The errors of a job's cluster.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::HumanDuration;
use scifs_command::CommandError;
use scifs_control::exit::Exit;

use crate::failure::Failure;
use crate::rendezvous::Absence;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterError {
    #[error("{option}= cannot be used for the cluster of a job; {advice}")]
    Option { option: &'static str, advice: &'static str },
    #[error("HOME is not set; pass --shared-dir with a directory that all hosts of the job share")]
    NoSharedDir,
    #[error("cannot use {path}: {source}; pass --shared-dir with a writable directory that all hosts share")]
    SharedDir { path: PathBuf, source: io::Error },
    #[error(
        "{0} is not private to this user, or belongs to another job; remove it, or choose another --shared-dir"
    )]
    ForeignInvitation(PathBuf),
    #[error("rank 0 has no address on --interface {name}; choose one of: {available}")]
    Interface { name: String, available: String },
    #[error("rank 0 cannot accept the other ranks: {0}; it needs a descriptor for each (ulimit -n)")]
    Listen(io::Error),
    #[error("{host} cannot listen on any of --ports: {source}; pass others, from 1024 on")]
    NoPort { host: String, source: io::Error },
    #[error(
        "{host} cannot listen on a port beside that of its node: {source}; let --ports have two free ones, \
         such as 7000-7001"
    )]
    NoSecondPort { host: String, source: io::Error },
    #[error(
        "{absence}, or its host does not share {dir}; check its output, choose another --shared-dir, or \
         raise --timeout"
    )]
    NoInvitation { absence: Absence, dir: PathBuf },
    #[error(
        "cannot reach rank 0 of job {name} within {seconds} s ({attempts}); check that it is running, and \
         that no firewall blocks TCP between the job's hosts"
    )]
    Unreachable { name: String, seconds: u64, attempts: String },
    #[error(
        "{absence}; check that every rank was started and that its host shares {dir} (see --shared-dir), or \
         raise --timeout"
    )]
    Absent { absence: Absence, dir: PathBuf },
    #[error(
        "{ranks} did not mount within {seconds} s; check that no firewall blocks TCP between the job's \
         hosts, or raise --timeout"
    )]
    NotMounted { ranks: String, seconds: u64 },
    #[error("{0}; check its host, or raise --timeout")]
    NotStarted(Absence),
    #[error("rank {0} has ended before the job could start")]
    EndedEarly(u32),
    #[error("rank {rank} on {host} was killed, or its host has failed")]
    RankLost { rank: u32, host: String },
    #[error(
        "rank {rank} on {host} has been silent for more than {}; to wait longer, raise -o failure_timeout_ms=",
        HumanDuration(*time)
    )]
    RankSilent { rank: u32, host: String, time: Duration },
    #[error("rank {rank} on {host} has received SIGTERM, but {reason}")]
    CannotLeave { rank: u32, host: String, reason: &'static str },
    #[error("rank 0 was killed, or its host has failed")]
    HubLost,
    #[error("the node on {host} has failed: {cause}")]
    Node { host: String, cause: String, exit: Exit },
    #[error("cannot {operation} {path} on {host}: {source}; set TMPDIR to a writable, local directory")]
    Local { operation: &'static str, path: PathBuf, host: String, source: io::Error },
    #[error("cannot start the node on {host}: {source}")]
    Spawn { host: String, source: io::Error },
    #[error("getrandom failed: {0}")]
    Random(io::Error),
}

impl ClusterError {
    /// Returns a function for `map_err`, for an operation in the temporary directory.
    pub(super) fn local(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Local { operation, path: path.into(), host: super::host_name(), source }
    }
}

impl CommandError for ClusterError {
    fn exit(&self) -> Exit {
        match self {
            Self::Option { .. }
            | Self::NoSharedDir
            | Self::SharedDir { .. }
            | Self::ForeignInvitation(_)
            | Self::Interface { .. } => Exit::Usage,
            Self::Listen(_)
            | Self::NoPort { .. }
            | Self::NoSecondPort { .. }
            | Self::Local { .. }
            | Self::Spawn { .. }
            | Self::Random(_) => Exit::System,
            Self::NoInvitation { .. }
            | Self::Unreachable { .. }
            | Self::Absent { .. }
            | Self::NotStarted(_)
            | Self::EndedEarly(_)
            | Self::NotMounted { .. }
            | Self::RankLost { .. }
            | Self::RankSilent { .. }
            | Self::CannotLeave { .. }
            | Self::HubLost => Exit::Failed,
            Self::Node { exit, .. } => *exit,
        }
    }
}

impl From<ClusterError> for Failure {
    fn from(error: ClusterError) -> Self {
        let is_loss = matches!(
            error,
            ClusterError::Node { .. }
                | ClusterError::RankLost { .. }
                | ClusterError::RankSilent { .. }
                | ClusterError::HubLost
        );
        Self { is_fatal: !is_loss, ..Self::fatal(error) }
    }
}
