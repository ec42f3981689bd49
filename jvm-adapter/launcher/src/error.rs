//! The errors that prevent a Java job from starting.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;

use scifs_command::CommandError;
use scifs_control::exit::Exit;
use scifs_jobs::JobError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum JavaError {
    #[error("--place {rule} names a rank that a job of size {size} does not have; ranks count from 0")]
    PlacementRank { rule: String, size: u32 },
    #[error("SCIFS_JVM_TASKS is {0:?}; set it to spread or remote, or unset it")]
    TaskMode(std::ffi::OsString),
    #[error("--debug {port} needs {size} consecutive ports, which must be below 65536; choose a lower port")]
    DebugPorts { port: u16, size: u32 },
    #[error("cannot listen for a debugger on 127.0.0.1:{port}: {source}; choose another --debug port")]
    DebugListener { port: u16, source: io::Error },
    #[error("cannot find a JDK: {0}; install version 17 or later, and set JAVA_HOME or add it to PATH")]
    NoJdk(String),
    #[error(
        "cannot find a JDK {release}, which the first host uses (found: {found}); unpack one into ~/.jdks there, or \
         set JAVA_HOME on the first host to a release that all have"
    )]
    NoMatchingJdk { release: u32, found: String },
    #[error("{option} {path}: {problem}")]
    Directory { option: &'static str, path: PathBuf, problem: &'static str },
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
    #[error("{0}, or pass --trust-heap-writers to every rank")]
    UntrustedHeap(scifs_heap::Error),
    #[error(
        "{0} holds Java objects in the format of SciFS 0.1, and is left as it is; to convert it, run a \
         program under scifs java 0.1 that writes the objects to an ordinary file, and read that into a new \
         --heap-file; examples/upgrade/HeapTransfer.java does both (see docs/operations/upgrading.md)"
    )]
    OldHeap(PathBuf),
    #[error("{0}")]
    NoMemory(String),
    #[error(transparent)]
    Heap(#[from] scifs_heap::Error),
    #[error(transparent)]
    Job(#[from] JobError),
}

impl CommandError for JavaError {
    fn exit(&self) -> Exit {
        match self {
            Self::NoAdapter { .. } | Self::NoCache(_) | Self::NoMemory(_) | Self::DebugListener { .. } => {
                Exit::System
            }
            Self::Heap(scifs_heap::Error::Size { .. }) => Exit::Usage,
            Self::Image { .. } | Self::OldHeap(_) | Self::Heap(_) => Exit::Failed,
            Self::Job(error) => error.exit(),
            _ => Exit::Usage,
        }
    }
}
