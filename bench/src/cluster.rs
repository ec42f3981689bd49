//! The system under test: a local cluster from `scifs dev up`, managed by a worker process.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::Args;
use rustix::process::{Pid, Signal, kill_process};

use crate::worker::{Interrupts, MountDir, Worker, WorkerError, serve_until_eof};

/// Per-node memory budget: twice the largest file, plus headroom for a file being deleted.
const MEMORY: &str = "memory=1G";

/// Hidden subcommand that runs the cluster worker.
pub(crate) const COMMAND: &str = "cluster";

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[arg(long)]
    nodes: usize,
    /// Mount options for every node.
    #[arg(long)]
    options: String,
    scifs: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterError {
    #[error(transparent)]
    Worker(#[from] WorkerError),
    #[error("cannot locate the scifs binary: {0}; specify it with --scifs")]
    Locate(std::io::Error),
    #[error(
        "cannot run {path}: {source}; build it with `cargo build --release -p scifs-cli`, or pass --scifs"
    )]
    Scifs { path: PathBuf, source: std::io::Error },
    #[error("the cluster worker reported too few mounts")]
    Mounts,
    #[error("scifs {command} failed: {stderr}")]
    Failed { command: String, stderr: String },
}

pub(crate) fn mount_options(spin_us: u64) -> String {
    format!("{MEMORY},spin_us={spin_us}")
}

/// Returns the binary to benchmark: `explicit`, or else `scifs` in this executable's directory.
pub(crate) fn scifs_binary(explicit: Option<&Path>) -> Result<PathBuf, ClusterError> {
    match explicit {
        Some(path) => Ok(path.into()),
        None => std::env::current_exe().map(|exe| exe.with_file_name("scifs")).map_err(ClusterError::Locate),
    }
}

/// A running cluster, shut down on drop.
pub(crate) struct Cluster {
    /// Mount points, indexed by node.
    pub(crate) mounts: Vec<String>,
    /// Daemon PIDs, where known.
    pub(crate) daemons: Vec<u32>,
    _worker: Worker,
}

pub(crate) fn start(
    scifs: &Path,
    nodes: usize,
    options: &str,
    interrupts: &Interrupts,
) -> Result<Cluster, ClusterError> {
    let arguments = [
        COMMAND.into(),
        format!("--nodes={nodes}"),
        format!("--options={options}"),
        scifs.to_string_lossy().into_owned(),
    ];
    let worker = Worker::start(&arguments, interrupts)?;
    let (mounts, daemons) = worker.all_ready_fields().split_at_checked(nodes).ok_or(ClusterError::Mounts)?;
    let daemons = daemons.iter().filter_map(|pid| pid.parse().ok()).collect();
    Ok(Cluster { mounts: mounts.to_vec(), daemons, _worker: worker })
}

/// Reads the daemon PIDs from the state file of `scifs dev up`.
fn daemons(dir: &Path) -> Vec<String> {
    let text = std::fs::read(dir.join(".scifs-dev.json")).unwrap_or_default();
    let state: serde_json::Value = serde_json::from_slice(&text).unwrap_or_default();
    let nodes = state["nodes"].as_array().into_iter().flatten();
    nodes.filter_map(|node| node["process"]["pid"].as_u64()).map(|pid| pid.to_string()).collect()
}

/// Returns a process's user plus system time at clock-tick resolution, or `None` if it has exited.
pub(crate) fn cpu_time_ns(pid: u32) -> Option<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // `comm` may contain any character. The state and ten other fields lie between it and `utime`.
    let fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let ticks: u64 = fields.take(2).map_while(|field| field.parse::<u64>().ok()).sum();
    Some(ticks as f64 * 1e9 / rustix::param::clock_ticks_per_second() as f64)
}

/// Stops a daemon immediately. The second signal makes it skip the graceful leave.
fn stop_daemon(pid: i32) {
    let Some(pid) = Pid::from_raw(pid) else { return };
    for signal in [Signal::TERM, Signal::INT] {
        // Fails only if the daemon has already exited.
        let _ = kill_process(pid, signal);
    }
}

/// Runs the cluster worker: starts the nodes, and stops them when stdin closes.
pub(crate) fn run_worker(options: &Options) -> Result<(), ClusterError> {
    let Options { nodes, options, scifs } = options;
    let dir = MountDir::new("scifs")?;
    let path = dir.path().to_string_lossy().into_owned();
    run(scifs, &["dev", "up", "--nodes", &nodes.to_string(), &path, "-o", options])?;
    let mounts: Vec<String> = (1..=*nodes).map(|node| format!("{path}/n{node}")).collect();
    let daemons = daemons(dir.path());
    serve_until_eof(&[&mounts[..], &daemons].concat());
    daemons.iter().filter_map(|pid| pid.parse().ok()).for_each(stop_daemon);
    run(scifs, &["dev", "down", &path]).map(drop)
}

/// Runs `scifs` and returns its standard output.
pub(crate) fn run(scifs: &Path, arguments: &[&str]) -> Result<Vec<u8>, ClusterError> {
    let output = Command::new(scifs)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .map_err(|source| ClusterError::Scifs { path: scifs.into(), source })?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(ClusterError::Failed { command: arguments.join(" "), stderr })
}
