//! The errors that prevent a Java job from starting.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use scifs::exit::Exit;
use scifs_command::CommandError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum JavaError {
    #[error("pass --nodes N for a temporary cluster on this machine, or --mount DIR for an existing cluster")]
    NoCluster,
    #[error("-o applies only to the nodes of --nodes N; pass it to the command that mounts $SCIFS_MOUNT")]
    OptionsWithoutNodes,
    #[error(
        "{path} is not on a SciFS mount; mount one with `scifs DIR`, pass DIR/n1 after `scifs dev up DIR`, or \
         use --nodes N instead"
    )]
    NotMounted { path: PathBuf },
    #[error("--heap-file {path} is outside {dir}; choose a path in the directory of --mount")]
    HeapOutside { path: PathBuf, dir: PathBuf },
    #[error("--place {rule} names a rank that a job of size {size} does not have; ranks count from 0")]
    PlacementRank { rule: String, size: u32 },
    #[error("--debug {port} needs {size} consecutive ports, which must be below 65536; choose a lower port")]
    DebugPorts { port: u16, size: u32 },
    #[error("cannot listen for a debugger on 127.0.0.1:{port}: {source}; choose another --debug port")]
    DebugListener { port: u16, source: io::Error },
    #[error("cannot find a JDK: {0}; install version 17 or later, and set JAVA_HOME or add it to PATH")]
    NoJdk(String),
    #[error("{home} is Java {version}; set JAVA_HOME to a JDK of version 17 or later")]
    OldJdk { home: PathBuf, version: String },
    #[error(
        "cannot find {name} (tried {paths}); build it with `{build}`, install it with `cargo xtask install`, \
         or set {variable} to its path"
    )]
    NoAdapter { name: &'static str, paths: String, build: &'static str, variable: &'static str },
    #[error("cannot use {0} as a private cache; set XDG_CACHE_HOME to a directory that only you can write")]
    NoCache(PathBuf),
    #[error("cannot instrument the class library of {home} ({status}):\n{output}")]
    Image { home: PathBuf, status: ExitStatus, output: String },
    #[error("{0} is owned or writable by another user; remove it, or choose another --job name")]
    ForeignJob(PathBuf),
    #[error("rank {rank} of job {name} is already running ({holder}); use each rank and job name only once")]
    Duplicate { rank: u32, name: String, holder: String },
    #[error("rank {rank} was started with size {size}, but rank 0 with size {expected}; use the same size")]
    SizeMismatch { rank: u32, size: u32, expected: u32 },
    #[error(
        "{ranks} of job {name} did not arrive within {seconds} s; start every rank with the same job name on \
         the same cluster, or raise --timeout"
    )]
    Absent { ranks: String, name: String, seconds: u64 },
    #[error("{0}, or pass --trust-heap-writers to every rank")]
    UntrustedHeap(scifs_heap::Error),
    #[error(transparent)]
    Heap(#[from] scifs_heap::Error),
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

impl CommandError for JavaError {
    fn exit(&self) -> Exit {
        match self {
            Self::NoAdapter { .. } | Self::NoCache(_) | Self::DebugListener { .. } | Self::Io { .. } => {
                Exit::System
            }
            Self::Heap(scifs_heap::Error::Size { .. }) => Exit::Usage,
            Self::Image { .. } | Self::Absent { .. } | Self::Heap(_) => Exit::Failed,
            _ => Exit::Usage,
        }
    }
}

/// Adds the operation and path to an I/O error.
pub(crate) trait IoContext<T> {
    fn context(self, operation: &'static str, path: impl AsRef<Path>) -> Result<T, JavaError>;
}

impl<T, E: Into<io::Error>> IoContext<T> for Result<T, E> {
    fn context(self, operation: &'static str, path: impl AsRef<Path>) -> Result<T, JavaError> {
        self.map_err(|source| JavaError::Io { operation, path: path.as_ref().into(), source: source.into() })
    }
}
