//! Runs the ranks of a job. `DESIGN.md` describes the processes, and how to add a runtime.
//!
//! - [`runtime`] runs one program on several processes that share a heap. `scifs java` is built on it.
//! - [`restart`] is `scifs run`, which runs any command again after a failure.
//! - [`with_cluster`] runs any command on a private cluster that the ranks form themselves.
//! - [`hosted`] runs one node of a private cluster whose hosts belong to Ray or Dask.

mod children;
mod cluster;
mod daemon;
mod error;
mod failure;
pub mod hosted;
mod lines;
mod monitor;
mod rank;
mod relay;
mod rendezvous;
pub mod restart;
pub mod runtime;
mod supervisor;
mod sys;
mod temporary;
mod text;
pub mod with_cluster;

use std::path::PathBuf;
use std::time::Duration;

pub use error::{IoContext, JobError};
pub use sys::tie_to_parent;
pub use temporary::TemporaryClusters;
pub use text::describe_process;

const MOUNT_VARIABLE: &str = "SCIFS_MOUNT";

/// The options that say where a job runs. Each field has the value of the option with its name.
#[derive(Clone, Debug)]
pub struct Site {
    pub nodes: Option<u32>,
    /// The lists of `-o`.
    pub options: Vec<String>,
    pub mount: Option<PathBuf>,
    pub job: Option<String>,
    pub rank: Option<u32>,
    pub size: Option<u32>,
    pub timeout: Duration,
}

impl Site {
    fn mount_or_inherited(&self) -> Option<PathBuf> {
        let inherited = std::env::var_os(MOUNT_VARIABLE).filter(|dir| !dir.is_empty());
        self.mount.clone().or(inherited.map(PathBuf::from))
    }

    /// Completes the options from the environment. A job of one rank is named `unique` by default.
    fn place(&self, unique: &str) -> Result<rendezvous::Place, rank::RankError> {
        let given = rank::Partial { job: self.job.clone(), rank: self.rank, size: self.size };
        given.or_environment()?.complete(unique, self.timeout)
    }
}

fn random_id() -> Result<u64, JobError> {
    scifs_command::random().map(u64::from_ne_bytes).context("call", "getrandom")
}
