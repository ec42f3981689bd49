//! Tells the user when the kernel has killed a process for lack of memory.
//!
//! The victim may be any process of a job, including a node, a supervisor or the child of a script, and its
//! parent sees only SIGKILL. So the outermost process on each host compares the kernel's count of such kills at
//! the job's start and end, and adds the cause to whatever else has been reported.

use std::fs;
use std::path::{Path, PathBuf};

use scifs_command::text::bytes;
use scios_machine::{Gauge, Reading};

use crate::cluster::host_name;
use crate::text::complain;

const CGROUPS: &str = "/sys/fs/cgroup";
const MACHINE_COUNTERS: &str = "/proc/vmstat";

/// Reports the kills of its lifetime when it is dropped.
#[derive(Debug)]
pub(crate) struct OomWatch {
    counters: PathBuf,
    kills_before: u64,
}

impl OomWatch {
    /// Returns `None` if the kernel does not count kills.
    pub(crate) fn start() -> Option<Self> {
        let membership = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        counter_files(&membership)
            .into_iter()
            .find_map(|counters| Some(Self { kills_before: read_kills(&counters)?, counters }))
    }
}

impl Drop for OomWatch {
    fn drop(&mut self) {
        let kills = read_kills(&self.counters).unwrap_or(0).saturating_sub(self.kills_before);
        // The victims' memory is free again in every scope, so the one that has run out is still the tightest.
        if kills > 0
            && let Ok(scope) = Gauge::open().and_then(|gauge| gauge.read())
        {
            complain(&describe(&host_name(), kills, scope));
        }
    }
}

/// Lists the files that may count kills, those that count the fewest unrelated processes first.
fn counter_files(membership: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for (marker, hierarchy, name) in
        [(":memory:/", "memory", "memory.oom_control"), ("0::/", "", "memory.events")]
    {
        if let Some((_, group)) = membership.lines().find_map(|line| line.split_once(marker)) {
            let root = Path::new(CGROUPS).join(hierarchy);
            files.extend(Path::new(group).ancestors().map(|group| root.join(group).join(name)));
        }
    }
    files.push(MACHINE_COUNTERS.into());
    files
}

fn read_kills(counters: &Path) -> Option<u64> {
    let text = fs::read_to_string(counters).ok()?;
    text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
}

fn describe(host: &str, kills: u64, scope: Reading) -> String {
    let size = bytes(scope.limit_bytes);
    let (cause, remedy) = if scope.is_cgroup {
        (format!("the job's control group there is limited to {size}"), "raise that limit")
    } else {
        (format!("that machine has {size}"), "end other programs there")
    };
    let victims = if kills == 1 { "a process".into() } else { format!("{kills} processes") };
    format!(
        "{host} has run out of memory, and its kernel has killed {victims}: {cause}; {remedy}, let the program \
         use less, or lower that host's memory="
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_group_is_preferred_in_both_versions() {
        let first =
            ["/sys/fs/cgroup/memory/a/memory.oom_control", "/sys/fs/cgroup/memory/memory.oom_control"];
        assert_eq!(counter_files("5:cpu:/b\n4:memory:/a\n")[..2], first.map(PathBuf::from));
        let second = ["/sys/fs/cgroup/a/memory.events", "/sys/fs/cgroup/memory.events", MACHINE_COUNTERS];
        assert_eq!(counter_files("0::/a\n"), second.map(PathBuf::from));
        assert_eq!(counter_files("garbage"), [PathBuf::from(MACHINE_COUNTERS)]);
    }

    #[test]
    fn a_machine_without_a_limit_is_not_blamed_on_a_control_group() {
        let message = describe("bob", 2, Reading { limit_bytes: 8 << 30, free_bytes: 0, is_cgroup: false });
        assert!(message.contains("killed 2 processes: that machine has 8.0 GiB; end other"), "{message}");
    }
}
