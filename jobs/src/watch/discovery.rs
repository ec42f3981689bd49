//! Finds the user's jobs on this host. It accesses no mount and waits for no answer from a node.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use scifs_command::CliError;
use scifs_command::text::printable;
use scifs_control::{Client, mounts, sockets};

use super::{Label, Record};

/// A job of this user that has a node on this host.
#[derive(Clone, Debug)]
pub struct RunningJob {
    /// A short name that is the same on all hosts.
    pub id: String,
    pub label: Label,
    /// This and the node are those of rank 0 if the job has several on this host.
    pub mountpoint: PathBuf,
    pub node: Client,
    started: SystemTime,
}

impl RunningJob {
    /// Returns the job to which a mounted node belongs, if any.
    pub fn of_node(mountpoint: PathBuf, node: Client) -> Option<Self> {
        if node.is_observer() {
            return None;
        }
        let Record { id, label, started, .. } = Record::read_all(node.socket()).next()?;
        node.is_reachable().then_some(Self { id, label, mountpoint, node, started })
    }

    pub fn has_ended(&self) -> bool {
        !self.node.is_reachable()
    }

    pub fn age(&self) -> Duration {
        self.started.elapsed().unwrap_or_default()
    }
}

/// Lists this user's jobs, the oldest first. For a command that a job has started, it lists only that job.
pub fn running_jobs() -> Vec<RunningJob> {
    let user = rustix::process::getuid().as_raw();
    // The mount table names a job even if its `TMPDIR` is another.
    let mut table = mounts::all().unwrap_or_default();
    table.retain(|mounted| mounted.kind == mounts::MOUNT_TYPE && mounted.owner == Some(user));
    let mut jobs: Vec<RunningJob> = Vec::new();
    for mounted in table {
        if let Some(socket) = mounts::socket_of(&mounted)
            && let Some(job) = RunningJob::of_node(mounted.mountpoint, Client::new(socket))
            && jobs.iter().all(|known| known.id != job.id)
        {
            jobs.push(job);
        }
    }
    let own = jobs.iter().find(|job| job.node.socket().parent() == Some(&sockets::runtime_dir()));
    own.cloned().map_or(jobs, |own| vec![own])
}

pub fn job_with_id(id: &str) -> Option<RunningJob> {
    running_jobs().into_iter().find(|job| job.id == id)
}

/// Returns the job that `scifs SUBCOMMAND` means without an argument. Fails if there are several.
pub fn default_job(subcommand: &str) -> Result<Option<RunningJob>, CliError> {
    let mut jobs = running_jobs();
    if jobs.len() <= 1 {
        return Ok(jobs.pop());
    }
    let mut message = String::from("several jobs are running; choose one:");
    for RunningJob { id, label, .. } in &jobs {
        message += &format!("\n  scifs {subcommand} {id}    # {}", printable(&label.command));
    }
    Err(CliError::NodeSelection(message))
}
