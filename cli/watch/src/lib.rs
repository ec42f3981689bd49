//! `scifs top` and `scifs dashboard`, two displays of the same samples (see `scifs_control::reports::sample`).
//!
//! - `top`, `dashboard`: the commands.
//! - `status`: one sample of each job, for `scifs status`.
//! - `slow_path`: one of their tables, for `scifs hot`.
//! - `tables`: what both display, as text.
//! - `feed`: samples in the background and keeps a history.
//! - `job`: shows a private cluster as the hosts of its job.
//! - `report`: derives rates and health from consecutive samples.

pub mod dashboard;
mod feed;
mod job;
mod report;
mod slow_path;
pub mod status;
mod tables;
pub mod top;

use std::path::PathBuf;
use std::time::Duration;

use scifs_command::CliError;
use scifs_command::nodes::{self, MountedNode};
use scifs_control::reports::sample::Access;
use scifs_jobs::watch::{self, RunningJob};

pub use slow_path::SlowPath;

const INTERVAL_DEFAULT: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
struct Target {
    /// The ID of one of your jobs, or a path on a SciFS mount (default: your only job on this host)
    #[arg(value_name = "JOB|MOUNTPOINT")]
    name: Option<PathBuf>,
    /// The time between samples (0.1 to 3600)
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = parse_interval)]
    interval: Duration,
}

/// What a display shows.
#[derive(Clone, Debug)]
enum Subject {
    /// The cluster that is mounted at or above this path.
    Cluster(PathBuf),
    Job(Box<RunningJob>),
}

impl Target {
    fn resolve(&self, subcommand: &str) -> Result<Subject, CliError> {
        let Some(name) = &self.name else {
            let message = format!(
                "you have no job on this host; to watch a cluster, run: scifs {subcommand} MOUNTPOINT"
            );
            return watch::default_job(subcommand)?
                .map(Subject::from)
                .ok_or(CliError::NodeSelection(message));
        };
        if let Some(job) = name.to_str().and_then(watch::job_with_id) {
            return Ok(job.into());
        }
        let MountedNode { mountpoint, node } = nodes::of_path(name)?;
        Ok(RunningJob::of_node(mountpoint, node)
            .map_or_else(|| Subject::Cluster(name.clone()), Subject::from))
    }
}

impl From<RunningJob> for Subject {
    fn from(job: RunningJob) -> Self {
        Self::Job(Box::new(job))
    }
}

impl Subject {
    fn node(&self) -> Result<MountedNode, CliError> {
        match self {
            // The node is looked up every time, because the path may have been mounted again.
            Self::Cluster(path) => nodes::of_path(path),
            Self::Job(job) => Ok(MountedNode { mountpoint: job.mountpoint.clone(), node: job.node.clone() }),
        }
    }

    fn has_ended(&self) -> bool {
        matches!(self, Self::Job(job) if job.has_ended())
    }
}

fn parse_interval(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse().ok().filter(|seconds| (0.1..=3600.0).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or("use a number of seconds from 0.1 to 3600")
}

fn access() -> Access {
    if scifs_command::is_privileged() { Access::All } else { Access::Readable }
}
