//! The demo's cluster, managed through `scifs dev`.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::{fs, io};

use rustix::io::Errno;
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_setaffinity};

use crate::error::{Context, Error, output_of};
use crate::{paths, root};

/// Stops the cluster on drop, so that a failed demo cleans up too.
pub(super) struct Cluster {
    dir: PathBuf,
    scifs: PathBuf,
    up: bool,
}

impl Cluster {
    pub(super) fn up(nodes: usize) -> Result<Self, Error> {
        let user = rustix::process::getuid().as_raw();
        let dir = std::env::temp_dir().join(format!("scifs-demo-{user}"));
        let mut cluster = Self { dir, scifs: paths::demo().join("scifs"), up: false };
        // Stop a cluster left by --keep or by an interrupted demo.
        if cluster.dir.exists() {
            cluster.scifs(&["dev", "down", &cluster.path()])?;
        }
        cluster.scifs(&["dev", "up", "--nodes", &nodes.to_string(), &cluster.path()])?;
        cluster.up = true;
        Ok(cluster)
    }

    fn path(&self) -> String {
        self.dir.display().to_string()
    }

    /// Returns a node's mount point.
    pub(super) fn mountpoint(&self, node: usize) -> String {
        format!("{}/n{node}", self.path())
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.scifs);
        command.args(arguments).stdin(Stdio::null());
        command
    }

    /// Prepares one rank of a job, on the node with the next higher number. `runtime` is `spread` or `java`.
    pub(super) fn rank(&self, runtime: &str, rank: usize, size: usize) -> Command {
        let mut command = self.command(&[runtime, "--mount", &self.mountpoint(rank + 1)]);
        command.args(["--job", &format!("{runtime}-{size}")]);
        command.args(["--rank", &rank.to_string(), "--size", &size.to_string()]);
        command
    }

    /// Confines a node's daemon to one CPU.
    pub(super) fn confine(&self, node: usize, cpu: usize) -> Result<(), Error> {
        let status = self.scifs(&["status", "--json", &self.mountpoint(node)])?;
        let status: serde_json::Value = serde_json::from_str(&status).unwrap_or_default();
        let threads = format!("/proc/{}/task", status["pid"]);
        let mut cpus = CpuSet::new();
        cpus.set(cpu);
        for entry in fs::read_dir(&threads).context(|| format!("list {threads}"))?.flatten() {
            let thread = entry.file_name().to_string_lossy().parse().ok().and_then(Pid::from_raw);
            match sched_setaffinity(thread, &cpus) {
                // An idle thread may have exited meanwhile.
                Ok(()) | Err(Errno::SRCH) => {}
                Err(errno) => return Err(io::Error::from(errno)).context(|| format!("confine node {node}")),
            }
        }
        Ok(())
    }

    /// Runs a `scifs` command and returns its standard output.
    pub(super) fn scifs(&self, arguments: &[&str]) -> Result<String, Error> {
        let output = output_of(&mut self.command(arguments))?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    pub(super) fn down(mut self) -> Result<(), Error> {
        self.up = false;
        self.scifs(&["dev", "down", &self.path()]).map(drop)
    }

    /// Leaves the cluster running and prints commands to try.
    pub(super) fn keep(mut self) -> u8 {
        self.up = false;
        let dir = self.path();
        let scifs = self.scifs.display().to_string();
        let user = if root::is_root() { " as root" } else { "" };
        println!(
            "\nThe cluster is still running. Try{user}:\n  \
             export PATH=$PATH:{}\n  \
             echo hello > {dir}/n1/greeting; cat {dir}/n3/greeting\n  \
             scifs ping {dir}/n1\n  \
             scifs stat {dir}/n2/ring\n  \
             java examples/Ring.java {dir}/n2/ring 0 1 20 Java      # with a JDK: the same list again\n  \
             flock {dir}/n1/greeting sleep 10 & flock {dir}/n2/greeting echo mine now\n\
             To stop it:\n  scifs dev down {dir}",
            scifs.trim_end_matches("/scifs"),
        );
        0
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if self.up
            && let Err(error) = self.scifs(&["dev", "down", &self.path()])
        {
            eprintln!("demo: {error}");
        }
    }
}
