//! The messages between the launcher and its coordinator: one line of JSON each, on the coordinator's
//! standard input and output. End of file tells the coordinator to clean up, and the launcher that it has.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::profile::Profile;
use scifs::exit::Exit;
use scifs::namespace::Consistency;
use scifs_command::CliError;
use scifs_command::Process;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    /// A random string. That of rank 0 identifies the run.
    pub(crate) id: String,
    pub(crate) heap_bytes: Option<u64>,
    pub(crate) consistency: Consistency,
    /// The heap may belong to another user, or be writable by one.
    pub(crate) trusts_heap_writers: bool,
    /// The program that obtains thread dumps.
    pub(crate) jcmd: PathBuf,
    /// The port at which a debugger attaches to rank 0.
    pub(crate) debug_port: Option<u16>,
    pub(crate) is_profiled: bool,
    pub(crate) cluster: Cluster,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Cluster {
    /// The launcher runs all ranks, on nodes that are mounted below `dir`.
    Temporary { dir: PathBuf, nodes: u32, options: Vec<String> },
    /// The launcher runs one rank.
    Mounted(Membership),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Membership {
    /// The directory given with `--mount`.
    pub(crate) dir: PathBuf,
    pub(crate) name: String,
    pub(crate) rank: u32,
    pub(crate) size: u32,
    pub(crate) timeout: Duration,
    /// A persistent heap, relative to `dir`.
    pub(crate) heap_file: Option<PathBuf>,
    /// The launcher of a restartable job watches the node. This one may be paused for a checkpoint.
    pub(crate) is_supervised: bool,
}

impl Cluster {
    /// Returns the number of ranks in the job.
    pub(crate) fn size(&self) -> u32 {
        match self {
            Self::Temporary { nodes, .. } => *nodes,
            Self::Mounted(membership) => membership.size,
        }
    }
}

impl Job {
    /// Returns the name of the abstract Unix socket at which a local JVM waits for a debugger.
    pub(crate) fn debug_socket(&self, rank: u32) -> String {
        format!("scifs-debug-{}-{rank}", self.id)
    }

    /// Returns the lowest rank that this launcher runs.
    pub(crate) fn first_rank(&self) -> u32 {
        match &self.cluster {
            Cluster::Temporary { .. } => 0,
            Cluster::Mounted(membership) => membership.rank,
        }
    }
}

/// A message from the launcher.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report {
    /// The first message.
    Job(Job),
    Spawned {
        rank: u32,
        process: Process,
        heap: PathBuf,
    },
    /// The launcher of rank 0 has received SIGQUIT.
    ThreadsWanted,
    Ended(Outcome),
}

/// A message from the coordinator.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Instruction {
    Start(Start),
    /// Contains the thread dump of another rank, for the standard output.
    Print(String),
    Warn(String),
    Profile(Profile),
    /// Contains the exit code of rank 0's JVM, unless the job has failed.
    Stop(Result<u8, Failure>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Start {
    pub(crate) id: String,
    pub(crate) size: u32,
    /// The path of the heap for each of the launcher's ranks.
    pub(crate) heaps: Vec<PathBuf>,
}

/// How a rank, or the whole job, has ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// The JVM of rank 0 has exited with this code.
    Exited(u8),
    Failed(Failure),
    /// A failure that may be the effect of another one, or of rank 0's exit.
    Symptom(String),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Failure {
    message: String,
    exit: u8,
}

impl Failure {
    /// Describes the failure of a running job.
    pub(crate) fn new(cause: &str) -> Self {
        Self { message: format!("the job failed: {cause}"), exit: Exit::Failed.code() }
    }

    pub(crate) fn from_error(error: impl Into<CliError>) -> Self {
        let error = error.into();
        Self { message: error.to_string(), exit: error.exit().code() }
    }

    pub(crate) fn into_error(self) -> CliError {
        CliError::Reported { message: self.message, exit: Exit::from_code(self.exit).unwrap_or(Exit::Failed) }
    }
}

/// Sends a message. Errors are ignored, because the sender learns of its peer's exit from end of file.
pub(crate) fn send(mut pipe: impl Write, message: &impl Serialize) {
    if let Ok(text) = serde_json::to_string(message) {
        let _ = pipe.write_all(format!("{text}\n").as_bytes()).and_then(|()| pipe.flush());
    }
}

/// Returns the messages until end of file.
pub(crate) fn receive<T: DeserializeOwned>(pipe: impl Read) -> impl Iterator<Item = T> {
    BufReader::new(pipe).lines().map_while(|line| serde_json::from_str(&line.ok()?).ok())
}

/// Identifies a local process in a message that other hosts may print.
pub(crate) fn describe_process(pid: u32) -> String {
    format!("pid {pid} on {}", rustix::system::uname().nodename().to_string_lossy())
}

pub(crate) fn signal_name(signal: i32) -> String {
    signal_hook::low_level::signal_name(signal).map_or_else(|| format!("signal {signal}"), Into::into)
}
