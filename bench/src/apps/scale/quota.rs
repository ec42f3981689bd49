//! Limits each emulated node to a tenth of a CPU, with the bandwidth control of cgroup v1 or v2.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use scios::timer::poll_until;
use tempfile::TempDir;

use crate::error::BenchError;

/// The kernel's smallest quota. A short period resembles a slow CPU more closely than a long one.
const QUOTA_US: u32 = 1_000;
const PERIOD_US: u32 = 10_000;

const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy)]
enum Version {
    V1,
    V2,
}

/// One cgroup per node. Their processes must exit before this is dropped.
pub(super) struct Quotas {
    version: Version,
    groups: Vec<PathBuf>,
}

impl Quotas {
    /// Creates empty cgroups without a limit.
    pub(super) fn new(nodes: usize) -> Result<Self, BenchError> {
        let (version, root) = if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
            (Version::V2, "/sys/fs/cgroup")
        } else {
            (Version::V1, "/sys/fs/cgroup/cpu")
        };
        let mut quotas = Self { version, groups: Vec::new() };
        for _ in 0..nodes {
            // `TempDir` would try to unlink the control files, so it only chooses the name.
            let group = TempDir::with_prefix_in("scifs-bench-", root).map_err(failure)?.keep();
            quotas.groups.push(group);
        }
        Ok(quotas)
    }

    /// Moves one process into the cgroup of each node.
    pub(super) fn add(&self, pids: impl IntoIterator<Item = u32>) -> Result<(), BenchError> {
        for (group, pid) in self.groups.iter().zip(pids) {
            write(&group.join("cgroup.procs"), &pid.to_string())?;
        }
        Ok(())
    }

    pub(super) fn impose(&self) -> Result<(), BenchError> {
        match self.version {
            Version::V1 => {
                self.set("cpu.cfs_period_us", &PERIOD_US.to_string())?;
                self.set("cpu.cfs_quota_us", &QUOTA_US.to_string())
            }
            Version::V2 => self.set("cpu.max", &format!("{QUOTA_US} {PERIOD_US}")),
        }
    }

    pub(super) fn lift(&self) -> Result<(), BenchError> {
        match self.version {
            Version::V1 => self.set("cpu.cfs_quota_us", "-1"),
            Version::V2 => self.set("cpu.max", "max"),
        }
    }

    fn set(&self, file: &str, value: &str) -> Result<(), BenchError> {
        for group in &self.groups {
            write(&group.join(file), value)?;
        }
        Ok(())
    }
}

impl Drop for Quotas {
    fn drop(&mut self) {
        for group in &self.groups {
            if let Err(error) = remove_when_empty(group) {
                eprintln!("scifs-bench: cannot remove the cgroup {}: {error}", group.display());
            }
        }
    }
}

/// Removes a cgroup. The children of a daemon inherit its cgroup, and exit only after it.
fn remove_when_empty(group: &Path) -> io::Result<()> {
    let mut result = Ok(());
    poll_until(EXIT_POLL_INTERVAL, EXIT_TIMEOUT, || {
        result = fs::remove_dir(group);
        !matches!(&result, Err(error) if error.kind() == io::ErrorKind::ResourceBusy)
    });
    result
}

fn write(path: &Path, value: &str) -> Result<(), BenchError> {
    fs::write(path, value).map_err(|error| failure(format!("{}: {error}", path.display())))
}

fn failure(cause: impl std::fmt::Display) -> BenchError {
    BenchError::Failed(format!(
        "cannot set a CPU quota: {cause}; --measure quota needs root and the cpu controller of cgroups"
    ))
}
