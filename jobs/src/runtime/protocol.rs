//! The messages between the launcher and its coordinator: one line of JSON each, on the coordinator's
//! standard input and output. End of file tells the coordinator to clean up, and the launcher that it has.

use std::io;
use std::path::PathBuf;

use scifs::exit::Exit;
use scifs_command::{CliError, Process};
use serde::{Deserialize, Serialize};

use super::Job;
use crate::lines;

/// A message from the launcher.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report<R> {
    /// The first message.
    Job(Job, R),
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
pub(super) enum Instruction {
    Start(Start),
    /// Contains the thread dump of another rank, for the standard output.
    Print(String),
    Warn(String),
    Profile(serde_json::Value),
    /// Contains the exit code of rank 0's process, unless the job has failed.
    Stop(Result<u8, Failure>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Start {
    pub(super) id: String,
    /// The path of the heap for each of the launcher's ranks.
    pub(super) heaps: Vec<PathBuf>,
}

/// How a rank, or the whole job, has ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Outcome {
    /// The process of rank 0 has exited with this code.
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

/// Lets a coordinator print through its launcher, because it has no standard streams of its own.
#[derive(Clone, Debug)]
pub struct Console(pub(super) ());

impl Console {
    /// Writes to the standard output.
    pub fn print(&self, text: String) {
        self.send(&Instruction::Print(text));
    }

    /// Writes a line to the standard error.
    pub fn warn(&self, message: String) {
        self.send(&Instruction::Warn(message));
    }

    pub(super) fn send(&self, instruction: &Instruction) {
        lines::send(io::stdout(), instruction);
    }
}
