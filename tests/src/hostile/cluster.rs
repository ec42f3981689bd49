//! A local cluster started with `scifs dev`. Dropping it tears it down, even if nodes are stopped or dead.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::toucher::Toucher;
use crate::shared::map_mode::MapMode;

/// Timeout for commands and process state changes, generous enough for a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error("cannot {operation}: {source}")]
    Io { operation: String, source: io::Error },
    #[error("`{command}` failed: {detail}")]
    Command { command: String, detail: String },
    #[error("{0} not found next to this executable; run: cargo build -p scifs-cli -p scifs-tests --bins")]
    NoBinary(&'static str),
}

#[derive(Debug)]
pub struct Cluster {
    mode: MapMode,
    dir: PathBuf,
    scifs: PathBuf,
    pids: Vec<Option<Pid>>,
}

impl Cluster {
    /// Starts `nodes` nodes and waits until they are ready. Clients will map files in the given mode.
    pub fn up(mode: MapMode, nodes: usize, options: &str) -> Result<Self, ClusterError> {
        let scifs = binary("scifs")?;
        // Disable automatic cleanup: a recursive delete could descend into a live mount.
        let dir = tempfile::TempDir::with_prefix("scifs-hostile-")
            .map_err(|source| ClusterError::Io { operation: "create a temporary directory".into(), source })?
            .keep();
        let mut cluster = Self { mode, scifs, dir, pids: Vec::new() };
        let dir = cluster.dir.display().to_string();
        cluster.scifs(&["dev", "up", "--nodes", &nodes.to_string(), &dir, "-o", options])?;
        for node in 0..nodes {
            let pid = cluster.status(node)?["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok());
            cluster.pids.push(pid.and_then(Pid::from_raw));
        }
        Ok(cluster)
    }

    pub fn dir(&self, node: usize) -> PathBuf {
        self.dir.join(format!("n{}", node + 1))
    }

    pub fn status(&self, node: usize) -> Result<serde_json::Value, ClusterError> {
        let output = self.scifs(&["status", &self.dir(node).display().to_string(), "--json"])?;
        serde_json::from_slice(&output.stdout)
            .map_err(|error| ClusterError::Io { operation: "read the status".into(), source: error.into() })
    }

    /// Spawns a client process that accesses `file` through the mount of `node`.
    pub fn spawn_client(&self, node: usize, file: &str) -> Result<Toucher, ClusterError> {
        Toucher::start(self.mode, &self.scifs, &binary("toucher")?, &self.dir(node).join(file))
            .map_err(|source| ClusterError::Io { operation: "start a client".into(), source })
    }

    /// Signals a node's daemon. SIGSTOP takes effect asynchronously per thread, so for it this also waits
    /// until all threads have stopped.
    pub fn signal(&self, node: usize, signal: Signal) -> Result<(), ClusterError> {
        let Some(pid) = self.pids[node] else { return Ok(()) };
        let with_context = |source| ClusterError::Io { operation: format!("signal node {node}"), source };
        kill_process(pid, signal).map_err(|error| with_context(error.into()))?;
        if signal == Signal::STOP && self.wait_for_threads(node, "T")?.is_empty() {
            return Err(with_context(io::ErrorKind::NotFound.into()));
        }
        Ok(())
    }

    /// Stops a daemon while one of its threads is in uninterruptible sleep, waiting for a stopped thread.
    pub fn stop_in_kernel(&self, node: usize) -> Result<(), ClusterError> {
        let with_context = |source| ClusterError::Io {
            operation: format!("observe node {node} blocked in the kernel"),
            source,
        };
        let pid = self.pids[node].ok_or_else(|| with_context(io::ErrorKind::NotFound.into()))?;
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            kill_process(pid, Signal::STOP).map_err(|error| with_context(error.into()))?;
            // Check twice to rule out transient sleeps that do not depend on a stopped thread.
            if self.wait_for_threads(node, "TD")?.contains('D') && self.thread_states(node).contains('D') {
                return Ok(());
            }
            self.signal(node, Signal::CONT)?;
            // Let the daemon make progress before the next attempt.
            self.status(node)?;
        }
        Err(with_context(io::ErrorKind::TimedOut.into()))
    }

    /// Waits until all threads of a daemon have exited.
    pub fn wait_for_exit(&self, node: usize) -> Result<(), ClusterError> {
        self.wait_for_threads(node, "ZX").map(drop)
    }

    /// Waits until every thread is in one of the `wanted` states, and returns the states.
    fn wait_for_threads(&self, node: usize, wanted: &str) -> Result<String, ClusterError> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let states = self.thread_states(node);
            if states.chars().all(|state| wanted.contains(state)) {
                return Ok(states);
            }
            if Instant::now() > deadline {
                let operation =
                    format!("wait for the threads of node {node} to reach {wanted} (currently {states})");
                return Err(ClusterError::Io { operation, source: io::ErrorKind::TimedOut.into() });
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Returns the ps(1) state letter of each thread of a daemon.
    fn thread_states(&self, node: usize) -> String {
        let tasks = self.pids[node].and_then(|pid| std::fs::read_dir(format!("/proc/{pid}/task")).ok());
        let state = |task: std::fs::DirEntry| {
            std::fs::read_to_string(task.path().join("stat")).ok()?.rsplit(") ").next()?.chars().next()
        };
        tasks.into_iter().flatten().flatten().filter_map(state).collect()
    }

    pub fn scifs(&self, arguments: &[&str]) -> Result<Output, ClusterError> {
        run(Command::new(&self.scifs).args(arguments))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        (0..self.pids.len()).for_each(|node| drop(self.signal(node, Signal::CONT)));
        if let Err(error) = self.scifs(&["dev", "down", &self.dir.display().to_string()]) {
            eprintln!("{error}");
            (0..self.pids.len()).for_each(|node| drop(self.signal(node, Signal::KILL)));
        }
        // Fails if teardown left a mount behind.
        let _ = std::fs::remove_dir(&self.dir);
    }
}

/// Runs a command to completion, with a timeout.
pub fn run(command: &mut Command) -> Result<Output, ClusterError> {
    let arguments: Vec<_> =
        command.get_args().map(|argument| argument.to_string_lossy().into_owned()).collect();
    let line = format!("{} {}", command.get_program().to_string_lossy(), arguments.join(" "));
    let with_context = |source| ClusterError::Io { operation: format!("run `{line}`"), source };
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(with_context)?;
    let deadline = Instant::now() + TIMEOUT;
    // The output fits in the pipe buffer, so it need not be drained while waiting.
    while child.try_wait().map_err(with_context)?.is_none() {
        if Instant::now() > deadline {
            // The child may have exited in the meantime.
            let _ = child.kill();
            return Err(ClusterError::Command {
                command: line,
                detail: format!("timed out after {TIMEOUT:?}"),
            });
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    // A daemon started by the command may keep the pipes open, so do not wait for EOF.
    let output = Output {
        status: child.wait().map_err(with_context)?,
        stdout: read_available(child.stdout.take()).map_err(with_context)?,
        stderr: read_available(child.stderr.take()).map_err(with_context)?,
    };
    if output.status.success() {
        return Ok(output);
    }
    let detail = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(ClusterError::Command { command: line, detail: format!("{} {detail}", output.status) })
}

fn read_available<P: Read + std::os::fd::AsFd>(pipe: Option<P>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(mut pipe) = pipe {
        rustix::io::ioctl_fionbio(&pipe, true)?;
        match pipe.read_to_end(&mut bytes) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            _ => (),
        }
    }
    Ok(bytes)
}

/// Locates a workspace binary. Cargo puts test executables in `deps`, one level below the binaries.
pub fn binary(name: &'static str) -> Result<PathBuf, ClusterError> {
    let this = std::env::current_exe()
        .map_err(|source| ClusterError::Io { operation: "locate the current executable".into(), source })?;
    let candidates = this.ancestors().skip(1).take(2).map(|dir: &Path| dir.join(name));
    candidates.into_iter().find(|path| path.exists()).ok_or(ClusterError::NoBinary(name))
}
