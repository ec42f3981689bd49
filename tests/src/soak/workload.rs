//! Runs the scripts in `tests/soak`, one process for each round.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::process::Child;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use scifs_harness::{Cluster, MemoryGroup};

use crate::chaos::Result;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/soak");

/// A round that takes longer counts as hung.
pub(super) const HANG_TIMEOUT: Duration = Duration::from_secs(600);

struct Round {
    shell: Child,
    start: Instant,
}

/// Dropping a workload kills the processes of a round that is still running or has failed.
pub(super) struct Workload {
    pub(super) name: &'static str,
    pub(super) rounds_passed: usize,
    round: Option<Round>,
}

impl Workload {
    pub(super) fn all() -> [Self; 8] {
        let names = ["java", "openmp", "threads", "processes", "far-memory", "postgres", "files", "outages"];
        names.map(|name| Self { name, rounds_passed: 0, round: None })
    }

    pub(super) fn is_idle(&self) -> bool {
        self.round.is_none()
    }

    pub(super) fn start_round(&mut self, cluster: &Cluster, small_group: &MemoryGroup) -> Result {
        let sandbox = cluster.sandbox();
        let dir = sandbox.dir.join(self.name);
        fs::create_dir_all(&dir)?;
        let log = File::options().append(true).create(true).open(dir.with_extension("log"))?;
        let mut bash = sandbox.external("bash");
        bash.arg(format!("{SCRIPTS}/{}.sh", self.name));
        bash.arg(sandbox.program()).arg(self.rounds_passed.to_string());
        let nodes = cluster.nodes().len();
        for offset in 0..nodes {
            bash.arg(cluster.mountpoint((self.rounds_passed + offset) % nodes));
        }
        bash.env("SMALL_CGROUP", small_group.directory());
        bash.current_dir(dir).stdout(log.try_clone()?).stderr(log).process_group(0);
        let shell = bash.spawn().map_err(|error| format!("cannot run bash: {error}"))?;
        self.round = Some(Round { shell, start: Instant::now() });
        Ok(())
    }

    /// Notices the end of the current round. Fails if the round has failed or hangs.
    pub(super) fn poll(&mut self) -> Result {
        let Some(round) = &mut self.round else { return Ok(()) };
        let problem = match round.shell.try_wait()? {
            Some(status) if status.success() => {
                self.round = None;
                self.rounds_passed += 1;
                return Ok(());
            }
            Some(status) => format!("failed ({status})"),
            None if round.start.elapsed() > HANG_TIMEOUT => format!("did not end within {HANG_TIMEOUT:?}"),
            None => return Ok(()),
        };
        let name = self.name;
        Err(format!("round {} of {name} {problem}; see {name}.log", self.rounds_passed).into())
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        // This does not wait, because a process that is blocked on a mount may exit only after the daemon.
        if let Some(round) = &self.round {
            let _ = kill_process_group(Pid::from_child(&round.shell), Signal::KILL);
        }
    }
}
