//! Runs the ranks of a job. `DESIGN.md` describes the processes, and how to add a runtime.
//!
//! - [`runtime`] runs one program on several processes that share a heap. `scifs java` is built on it.
//! - [`restart`] is `scifs run`, which runs any command again after a failure.
//! - [`with_cluster`] runs any command on a private cluster that the ranks form themselves.
//! - [`hosts`] starts the ranks of those three through ssh.
//! - [`compare`] times a program with and without a job.
//! - [`hosted`] runs one node of a private cluster whose hosts belong to Ray or Dask.
//! - [`watch`] finds the user's jobs, and measures them for `scifs status`, `top` and `dashboard`.

mod children;
mod cluster;
pub mod compare;
mod daemon;
mod error;
mod failure;
pub mod hosted;
pub mod hosts;
mod lines;
mod memory;
mod monitor;
mod oom;
mod rank;
mod relay;
mod rendezvous;
pub mod restart;
pub mod runtime;
mod supervisor;
mod sys;
mod temporary;
mod text;
pub mod watch;
pub mod with_cluster;

use std::ffi::{CString, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use scifs_command::CliError;
use scifs_control::exit::Exit;
use scifs_control::options::Options;

pub use cluster::{Network, is_node_of_hosts, leave_job};
pub use error::{IoContext, JobError};
pub use memory::{Tenant, check_file_size_limit};
pub use sys::tie_to_parent;
pub use temporary::TemporaryClusters;
pub use text::describe_process;

const MOUNT_VARIABLE: &str = "SCIFS_MOUNT";

// The options that say where a job runs. A doc comment would replace the description of the commands.
#[derive(Clone, Debug, clap::Args)]
#[command(mut_group("HostList", |group| group.conflicts_with_all(["nodes", "mount", "job", "rank", "size"])))]
#[command(mut_group("Network", |group| group.requires("HostList")))]
pub struct Site {
    #[command(flatten)]
    hosts: hosts::HostList,
    #[command(flatten)]
    network: Network,
    /// How long a job with --hosts, or one that restarts, waits for the processes that the program leaves behind
    #[arg(long, value_name = "SECONDS", default_value_t = 20)]
    grace: u32,
    /// Run as one rank of --hosts, whose launcher has this working directory (internal)
    #[arg(long, hide = true)]
    launched_in: Option<PathBuf>,
    /// Run N ranks on a temporary cluster of N nodes on this machine
    #[arg(long, value_name = "N", conflicts_with_all = ["mount", "job", "rank", "size"],
          value_parser = clap::value_parser!(u32).range(1..))]
    nodes: Option<u32>,
    /// Mount options for the nodes of --hosts or --nodes (by default, they use up to half of each machine's
    /// memory)
    #[arg(short, value_name = "OPTIONS", conflicts_with = "mount")]
    options: Vec<String>,
    /// Run one rank of a job in this writable directory on a SciFS mount (default: $SCIFS_MOUNT)
    #[arg(long, value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    mount: Option<PathBuf>,
    /// The name under which the ranks find each other; concurrent jobs need different names
    #[arg(long, value_name = "NAME")]
    job: Option<String>,
    /// The number of this rank, from 0 (default: from the launcher)
    #[arg(long, value_name = "R")]
    rank: Option<u32>,
    /// The number of ranks in the job (default: from the launcher)
    #[arg(long, value_name = "N")]
    size: Option<u32>,
    /// How long to wait for the other ranks to arrive
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    timeout: u32,
}

impl Site {
    /// Returns whether this process must call [`hosts::run`], instead of running a rank.
    pub fn has_hosts(&self) -> bool {
        self.hosts.is_given() && !self.is_on_hosts()
    }

    /// Returns whether this process is one of the ranks that [`hosts::run`] has started.
    pub fn is_on_hosts(&self) -> bool {
        self.launched_in.is_some()
    }

    /// Makes a path from the command line absolute, as on the machine where the user has typed it.
    pub fn resolve(&self, path: &Path) -> Result<PathBuf, JobError> {
        std::path::absolute(self.launched_in.clone().unwrap_or_default().join(path)).context("resolve", path)
    }

    /// Returns the number of ranks that this process starts on its own machine.
    pub fn local_ranks(&self) -> u32 {
        self.nodes.unwrap_or(1)
    }

    /// Returns a copy in which the nodes of `--nodes` leave room for the tenant.
    pub fn yielding_to(&self, tenant: &dyn Tenant) -> Result<Self, CliError> {
        let mut site = self.clone();
        if let Some(nodes) = self.nodes {
            let options = temporary::with_default_size(&self.options, nodes);
            Options::load(&options, None)?;
            let smaller = memory::NodeMemory::resolve(&options).and_then(|node| node.yield_to(tenant, nodes));
            site.options
                .extend(smaller.map_err(|message| CliError::Reported { message, exit: Exit::System })?);
        }
        Ok(site)
    }

    /// Returns whether there are mount options, but no nodes to which they apply.
    fn has_stray_options(&self) -> bool {
        !self.options.is_empty() && self.nodes.is_none() && !self.hosts.is_given()
    }

    fn grace(&self) -> Duration {
        Duration::from_secs(self.grace.into())
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout.into())
    }

    fn mount_or_inherited(&self) -> Option<PathBuf> {
        let inherited = std::env::var_os(MOUNT_VARIABLE).filter(|dir| !dir.is_empty());
        self.mount.clone().or(inherited.map(PathBuf::from))
    }

    /// Completes the options from the environment. A job of one rank is named `unique` by default.
    fn place(&self, unique: &str) -> Result<rendezvous::Place, rank::RankError> {
        let given = rank::Partial { job: self.job.clone(), rank: self.rank, size: self.size };
        given.or_environment()?.complete(unique, self.timeout())
    }
}

/// Looks for an executable as execvp(3) does, given the value of `PATH`.
pub fn find_program(name: &OsStr, directories: Option<&OsStr>) -> Option<PathBuf> {
    let name = CString::new(name.as_bytes()).ok()?;
    let path = scifs_client::program::find(&name, directories.map(OsStr::as_bytes), |path| {
        PathBuf::from(OsStr::from_bytes(path.to_bytes()))
    });
    path.filter(|path| path.is_file() && rustix::fs::access(path, rustix::fs::Access::EXEC_OK).is_ok())
}

fn random_id() -> Result<u64, JobError> {
    scifs_command::random().map(u64::from_ne_bytes).context("call", "getrandom")
}
