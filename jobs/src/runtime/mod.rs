//! Runs one program on several processes that share a heap. A [`Runtime`] supplies what depends on the
//! language.
//!
//! Rank 0 represents the job: it has the standard streams, receives the signals, and its exit code is the
//! job's. The process of any other rank must exit when its standard input ends.
//!
//! The *launcher* starts these processes, forwards signals and exits with the job's status. It never accesses
//! the mount, because a process cannot exit while a FUSE request is blocked. Its child, the *coordinator*,
//! starts the temporary cluster or meets the other ranks, decides how the job ended and cleans up, even after
//! the launcher was killed. In a [`Restartable`] job, the coordinator is only a thread of the launcher.

mod coordinator;
mod job;
mod launcher;
mod member;
mod process;
mod protocol;
mod restartable;

use std::fs::File;
use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use scifs_command::{CliError, Process};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use coordinator::coordinate;
pub use job::Job;
pub use launcher::{Ending, run};
pub use protocol::Console;
pub use restartable::Restartable;

/// The settings and the code for one kind of program. The coordinator gets a copy of the launcher's value.
pub trait Runtime: Clone + Serialize + DeserializeOwned + Send + 'static {
    /// The subcommand of `scifs`. The hidden subcommand `NAME-coordinator` must call [`coordinate`].
    const NAME: &str;
    /// What messages call the process of a rank, as in "the JVM of rank 2".
    const PROCESS: &str;
    /// Further signals that the launcher passes on to rank 0. They do not end the job.
    const PROGRAM_SIGNALS: &[i32] = &[];
    /// With `--hosts`, the process of rank 0 follows the [roster](scifs_channel::roster), and so does not depend on
    /// the other ranks.
    const FOLLOWS_ROSTER: bool = false;

    /// Creates the heap unless it exists. The coordinator of rank 0 calls this once all ranks have arrived.
    fn create_heap(&self, mount: &Path, path: &Path) -> Result<(), CliError>;

    /// Returns the command of a rank. This runs in the launcher, and so must not access the mount.
    fn command(&self, job: &Job, rank: &Rank<'_>) -> Command;

    /// Returns whether the death of rank 0 from a signal is the program's own end, and not a failure of the
    /// job.
    fn is_exit_by_signal(_signal: i32) -> bool {
        false
    }

    /// Removes the files that the process of a rank leaves behind if it is killed.
    fn clean_up_after(_pid: u32) {}

    /// Starts the tools that look into the running job, in each coordinator.
    fn inspect(&self, _job: &Job, _console: Console) -> Result<Arc<dyn Inspector>, CliError> {
        Ok(Arc::new(NoInspector))
    }
}

/// What the process of a rank needs to know.
#[derive(Debug)]
pub struct Rank<'a> {
    pub number: u32,
    /// A random string that all ranks of this run share.
    pub run: &'a str,
    pub heap: &'a Path,
    /// An inherited pipe. A process that cannot continue writes the reason to it as one line, and then exits.
    pub report: RawFd,
    /// After [`Job::listen`], each rank but 0 inherits a listening socket, and rank 0 gets the addresses of
    /// all.
    pub listener: Option<RawFd>,
    pub endpoints: &'a [Vec<SocketAddr>],
}

/// A runtime's profiler or debugger. It may access the mount, but only from threads of its own.
pub trait Inspector: Send + Sync {
    /// Adds a process that this coordinator's launcher has started.
    fn add_local(&self, _rank: u32, _process: Process, _heap: PathBuf) {}

    /// Gives rank 0 the file of another launcher's rank, whose extended attributes both can use to talk.
    fn add_remote(&self, _rank: u32, _file: File) {}

    /// Gives that other rank the same file.
    fn serve_first_rank(&self, _file: File) {}

    /// Prints the threads of the ranks from 1 on, after rank 0 has received SIGQUIT.
    fn print_threads(&self) {}

    /// Returns [`Ending::profile`]. Rank 0 has exited, and the other ranks run until this returns.
    fn finish_profile(&self) -> Option<serde_json::Value> {
        None
    }
}

struct NoInspector;

impl Inspector for NoInspector {}
