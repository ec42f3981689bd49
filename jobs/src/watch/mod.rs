//! Lets a user find and watch the jobs that have a cluster of their own.
//!
//! Whoever starts a rank leaves a [`Record`] beside the control socket of that rank's node. Commands find the
//! job through the mount table and these records (`discovery`). When a command samples the cluster, each node
//! measures the processes that its records name (`meter`). The ranks themselves do nothing for this.

mod discovery;
mod meter;

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use scifs_command::Process;
use serde::{Deserialize, Serialize};

use crate::text::complain;

pub use discovery::{RunningJob, default_job, job_with_id, running_jobs};
pub use meter::{MEASURING_TIME_MIN, Meter, Program, Traffic, Usage};

const COMMAND_CHARS_MAX: usize = 200;
const ID_CHARS: usize = 6;

/// What the displays say about a job as a whole.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Label {
    /// The beginning of the command line that has started the job.
    pub command: String,
    /// The names that the user has given the hosts, by rank. Only a job with `--hosts` has them.
    pub hosts: Vec<String>,
    /// The job has `--nodes`, so its ranks share the CPUs and the memory of one machine.
    pub is_on_one_machine: bool,
    /// The program uses the mount itself. In other jobs, all files and locks are those of a runtime.
    pub has_own_files: bool,
}

impl Label {
    /// Describes the job that the arguments of this process ask for.
    pub(crate) fn of_this_command() -> Self {
        Self::new(std::env::args_os().skip(1).collect())
    }

    fn new(mut arguments: Vec<OsString>) -> Self {
        // A relay has put this option before those of the user.
        if arguments.len() > 2 && arguments[1] == "--supervisor" {
            arguments.drain(1..3);
        }
        let has_own_files = arguments.first().is_some_and(|name| name == "run" || name == "with-cluster");
        let mut command = String::from("scifs");
        for argument in &arguments {
            let word = argument.to_string_lossy().replace(['\n', '\t'], " ");
            let quote = if word.contains(' ') { "'" } else { "" };
            command += &format!(" {quote}{word}{quote}");
        }
        if let Some((end, _)) = command.char_indices().nth(COMMAND_CHARS_MAX) {
            command.replace_range(end.., "…");
        }
        Self { command, hosts: Vec::new(), is_on_one_machine: false, has_own_files }
    }

    /// Records that the process `pid` and its descendants are a rank of this job, which the node with this
    /// control socket serves. The record is removed with the node's runtime directory.
    pub(crate) fn publish(&self, cluster_dir: &Path, socket: &Path, rank: u32, pid: u32) {
        let Some(root) = Process::from_pid(pid) else { return };
        let record = Record { id: id_of(cluster_dir), label: self.clone(), started: SystemTime::now(), root };
        if let Err(error) = record.write(socket, rank) {
            complain(&format!("scifs status will not show rank {rank}: {}: {error}", socket.display()));
        }
    }
}

/// Returns the start of the random number with which the name of a private cluster's directory ends.
fn id_of(cluster_dir: &Path) -> String {
    let name = cluster_dir.to_string_lossy();
    name.rsplit('-').next().unwrap_or_default().chars().take(ID_CHARS).collect()
}

/// The file `NODE.job/RANK`. Like `NODE.sock`, it is in a directory that only the job's user can enter.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Record {
    id: String,
    label: Label,
    started: SystemTime,
    /// The ancestor of the rank's processes.
    root: Process,
}

impl Record {
    fn directory(socket: &Path) -> PathBuf {
        socket.with_extension("job")
    }

    fn write(&self, socket: &Path, rank: u32) -> io::Result<()> {
        let directory = Self::directory(socket);
        match fs::create_dir(&directory) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        fs::write(directory.join(rank.to_string()), serde_json::to_vec(self)?)
    }

    /// Returns the records of a node, except those that are still being written.
    fn read_all(socket: &Path) -> impl Iterator<Item = Self> {
        let entries = fs::read_dir(Self::directory(socket)).into_iter().flatten().flatten();
        entries.filter_map(|entry| serde_json::from_slice(&fs::read(entry.path()).ok()?).ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn label(line: &str) -> Label {
        Label::new(line.split(' ').map(Into::into).collect())
    }

    #[test]
    fn a_label_has_the_command_as_the_user_has_typed_it() {
        assert_eq!(label("with-cluster --supervisor 5 -- true").command, "scifs with-cluster -- true");
        assert_eq!(label("spread -- sh -c a\nb").command, "scifs spread -- sh -c 'a b'");
        assert_eq!(label(&"é".repeat(1000)).command.chars().count(), COMMAND_CHARS_MAX + 1);
    }
}
