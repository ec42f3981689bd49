//! The messages between the launcher and its coordinator: one line of JSON each, on the coordinator's
//! standard input and output. End of file tells the coordinator to clean up, and the launcher that it has.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::CliError;
use crate::process::Process;
use scifs::exit::Exit;
use scifs::namespace::Consistency;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Job {
    /// A random string. That of rank 0 identifies the run.
    pub(super) id: String,
    pub(super) heap_bytes: Option<u64>,
    pub(super) consistency: Consistency,
    /// The heap may belong to another user, or be writable by one.
    pub(super) trusts_heap_writers: bool,
    pub(super) cluster: Cluster,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Cluster {
    /// The launcher runs all ranks, on nodes that are mounted below `dir`.
    Temporary { dir: PathBuf, nodes: u32, options: Vec<String> },
    /// The launcher runs one rank.
    Mounted(Membership),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Membership {
    /// The directory given with `--mount`.
    pub(super) dir: PathBuf,
    pub(super) name: String,
    pub(super) rank: u32,
    pub(super) size: u32,
    pub(super) timeout: Duration,
    /// A persistent heap, relative to `dir`.
    pub(super) heap_file: Option<PathBuf>,
}

impl Job {
    /// Returns the lowest rank that this launcher runs.
    pub(super) fn first_rank(&self) -> u32 {
        match &self.cluster {
            Cluster::Temporary { .. } => 0,
            Cluster::Mounted(membership) => membership.rank,
        }
    }
}

/// A message from the launcher.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// The first message.
    Job(Job),
    Spawned(Process),
    Ended(Outcome),
}

/// A message from the coordinator.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Instruction {
    Start(Start),
    /// Contains the exit code of rank 0's JVM, unless the job has failed.
    Stop(Result<u8, Failure>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Start {
    pub(super) id: String,
    pub(super) size: u32,
    /// The path of the heap for each of the launcher's ranks.
    pub(super) heaps: Vec<PathBuf>,
}

/// How a rank, or the whole job, has ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Outcome {
    /// The JVM of rank 0 has exited with this code.
    Exited(u8),
    Failed(Failure),
    /// A failure that may be the effect of another one, or of rank 0's exit.
    Symptom(String),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Failure {
    message: String,
    exit: u8,
}

impl Failure {
    /// Describes the failure of a running job.
    pub(super) fn new(cause: &str) -> Self {
        Self { message: format!("the job failed: {cause}"), exit: Exit::Failed.code() }
    }

    pub(super) fn from_error(error: impl Into<CliError>) -> Self {
        let error = error.into();
        Self { message: error.to_string(), exit: error.exit().code() }
    }

    pub(super) fn into_error(self) -> CliError {
        CliError::Reported { message: self.message, exit: Exit::from_code(self.exit).unwrap_or(Exit::Failed) }
    }
}

/// Sends a message. Errors are ignored, because the sender learns of its peer's exit from end of file.
pub(super) fn send(mut pipe: impl Write, message: &impl Serialize) {
    if let Ok(text) = serde_json::to_string(message) {
        let _ = pipe.write_all(format!("{text}\n").as_bytes()).and_then(|()| pipe.flush());
    }
}

/// Returns the messages until end of file.
pub(super) fn receive<T: DeserializeOwned>(pipe: impl Read) -> impl Iterator<Item = T> {
    BufReader::new(pipe).lines().map_while(|line| serde_json::from_str(&line.ok()?).ok())
}

/// Identifies a local process in a message that other hosts may print.
pub(super) fn describe_process(pid: u32) -> String {
    format!("pid {pid} on {}", rustix::system::uname().nodename().to_string_lossy())
}

pub(super) fn signal_name(signal: i32) -> String {
    signal_hook::low_level::signal_name(signal).map_or_else(|| format!("signal {signal}"), Into::into)
}
