//! A temporary cluster for the suites that test mounted directories.
//!
//! `SCIFS_TEST_DIRS=DIR:DIR...` tests existing directories instead, for example on tmpfs as a reference.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use scifs_harness::{Cluster, Sandbox};

use super::runner::Runner;
use super::scale::Scale;
use crate::error::{Context, Error};
use crate::paths;

const DIRS_VARIABLE: &str = "SCIFS_TEST_DIRS";

/// The time limit of one test program.
const TIMEOUT_SECONDS: u64 = 1800;

pub(super) struct Mounts {
    /// The same empty directory, as seen from each node.
    pub(super) dirs: Vec<PathBuf>,
    /// Absent if the directories already existed.
    cluster: Option<Cluster>,
}

impl Mounts {
    /// Starts a cluster, or uses the directories named in the environment.
    pub(super) fn up(nodes: usize, options: &str) -> Result<Self, Error> {
        if let Some(given) = env::var_os(DIRS_VARIABLE) {
            let given: Vec<_> = env::split_paths(&given).collect();
            return Self { dirs: given.into_iter().cycle().take(nodes).collect(), cluster: None }
                .with_test_dir();
        }
        let cluster = Cluster::start(Sandbox::with_program(&scifs_program(), "test")?, nodes, options)?;
        let dirs = (0..nodes).map(|node| cluster.mountpoint(node).to_owned()).collect();
        Self { dirs, cluster: Some(cluster) }.with_test_dir()
    }

    fn with_test_dir(mut self) -> Result<Self, Error> {
        let name = format!("test-{}", std::process::id());
        if let Some(first) = self.dirs.first() {
            fs::create_dir_all(first.join(&name))
                .context(|| format!("create a directory in {}", first.display()))?;
        }
        for dir in &mut self.dirs {
            dir.push(&name);
        }
        Ok(self)
    }

    pub(super) fn dir(&self, node: usize) -> &Path {
        &self.dirs[node % self.dirs.len()]
    }

    pub(super) fn is_temporary(&self) -> bool {
        self.cluster.is_some()
    }

    /// Fails unless the tests have made a node of the temporary cluster allocate huge folios.
    pub(super) fn check_huge_folios(&self, runner: &Runner, node: usize) {
        let Some(cluster) = &self.cluster else { return };
        match cluster.counter(node, "scifs_huge_folios_total") {
            0 => runner.fail("the tests have used no huge folio"),
            count => runner.print(&format!("the tests have used {count} huge folios")),
        }
    }

    /// Runs a program of the `scifs-tests` crate on all directories.
    pub(super) fn run(&self, runner: &Runner, program: &str, arguments: &[&str]) -> Result<(), Error> {
        let program = paths::debug().join(program);
        let mut command = with_timeout(&program);
        runner.count(command.arg("--dirs").args(&self.dirs).args(arguments))
    }
}

impl Drop for Mounts {
    fn drop(&mut self) {
        // The files of a temporary cluster disappear with it.
        if self.cluster.is_none()
            && let Some(dir) = self.dirs.first()
        {
            // This fails if the test broke the mount, which the test has already reported.
            let _broken = fs::remove_dir_all(dir);
        }
    }
}

pub(super) fn scifs_program() -> PathBuf {
    paths::debug().join("scifs")
}

/// Prepares a command with a time limit, so that a hung mount cannot block the remaining suites.
pub(super) fn with_timeout(program: &Path) -> Command {
    let mut command = Command::new("timeout");
    command.args(["--kill-after=10", &TIMEOUT_SECONDS.to_string()]).arg(program);
    command
}

/// Returns the options of the stress test. Only full runs check fairness, which needs an idle machine.
pub(super) fn hammer_options(scale: Scale) -> &'static [&'static str] {
    scale.pick(&["--milliseconds", "700"][..], &["--undisturbed"])
}

pub(super) fn litmus_on_two(runner: &Runner) -> Result<(), Error> {
    litmus(runner, 2, "1/2")
}

pub(super) fn litmus_on_four(runner: &Runner) -> Result<(), Error> {
    litmus(runner, 4, "2/2")
}

/// Except in a full run, the two cluster sizes divide the litmus tests between them.
fn litmus(runner: &Runner, nodes: usize, shard: &str) -> Result<(), Error> {
    let mounts = Mounts::up(nodes, "memory=256M")?;
    let (iterations, shard) = runner.scale.pick(("80", shard), ("1000", "1/1"));
    mounts.run(runner, "litmus", &["--iterations", iterations, "--shard", shard])?;
    mounts.run(runner, "hammer", hammer_options(runner.scale))
}
