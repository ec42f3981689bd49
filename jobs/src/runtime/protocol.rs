//! The messages between the launcher and its coordinator. End of file tells the coordinator to clean up, and
//! the launcher that it has.

use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use scifs_command::Process;
use serde::{Deserialize, Serialize};

use super::Job;
use crate::failure::Failure;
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
    /// The addresses of all ranks, if the launcher has rank 0.
    pub(super) endpoints: Vec<Vec<SocketAddr>>,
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

/// Lets a coordinator print through its launcher, because it has no standard streams of its own.
#[derive(Clone, Debug)]
pub struct Console(Arc<Mutex<UnixStream>>);

impl Console {
    pub(super) fn new(launcher: UnixStream) -> Self {
        Self(Arc::new(Mutex::new(launcher)))
    }

    /// Writes to the standard output.
    pub fn print(&self, text: String) {
        self.send(&Instruction::Print(text));
    }

    /// Writes a line to the standard error.
    pub fn warn(&self, message: String) {
        self.send(&Instruction::Warn(message));
    }

    pub(super) fn send(&self, instruction: &Instruction) {
        lines::send(&*self.0.lock(), instruction);
    }
}
