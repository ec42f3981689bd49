//! A cluster of mounts on this machine, by `scifs dev`; taken down when dropped, in whatever state it is.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::toucher::Toucher;
use crate::shared::surface::Surface;

/// For a command of ours to end; longer than anything takes on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum Trouble {
    #[error("cannot {doing}: {source}")]
    Io { doing: String, source: io::Error },
    #[error("`{command}` failed: {said}")]
    Command { command: String, said: String },
    #[error("{0} is not beside this program; build it with: cargo build -p scifs -p scifs-tests --bins")]
    NoBinary(&'static str),
}

#[derive(Debug)]
pub struct Cluster {
    surface: Surface,
    folder: PathBuf,
    scifs: PathBuf,
    pids: Vec<Option<Pid>>,
}

impl Cluster {
    /// Nodes 0 to `nodes` - 1 of a new cluster, all serving, whose programs map files that way.
    pub fn up(surface: Surface, nodes: usize, options: &str) -> Result<Self, Trouble> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let folder = std::env::temp_dir().join(format!("scifs-hostile-{}-{number}", std::process::id()));
        let mut cluster = Self { surface, scifs: binary("scifs")?, folder, pids: Vec::new() };
        let folder = cluster.folder.display().to_string();
        cluster.scifs(&["dev", "up", "--nodes", &nodes.to_string(), &folder, "-o", options])?;
        for node in 0..nodes {
            let pid = cluster.status(node)?["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok());
            cluster.pids.push(pid.and_then(Pid::from_raw));
        }
        Ok(cluster)
    }

    pub fn dir(&self, node: usize) -> PathBuf {
        self.folder.join(format!("n{}", node + 1))
    }

    pub fn status(&self, node: usize) -> Result<serde_json::Value, Trouble> {
        let output = self.scifs(&["status", &self.dir(node).display().to_string(), "--json"])?;
        serde_json::from_slice(&output.stdout)
            .map_err(|error| Trouble::Io { doing: "read the status".into(), source: error.into() })
    }

    /// A program with its hands on a file of that node.
    pub fn program(&self, node: usize, file: &str) -> Result<Toucher, Trouble> {
        Toucher::start(self.surface, &self.scifs, &binary("toucher")?, &self.dir(node).join(file))
            .map_err(|source| Trouble::Io { doing: "start a program".into(), source })
    }

    /// A node that is to stop stands still when this returns: each thread stops by itself, and goes on with what it does until then.
    pub fn signal(&self, node: usize, signal: Signal) -> Result<(), Trouble> {
        let Some(pid) = self.pids[node] else { return Ok(()) };
        let told = |source| Trouble::Io { doing: format!("signal node {node}"), source };
        kill_process(pid, signal).map_err(|error| told(error.into()))?;
        if signal == Signal::STOP && self.wait_for_threads(node, "T")?.is_empty() {
            return Err(told(io::ErrorKind::NotFound.into()));
        }
        Ok(())
    }

    /// Stops a node at a moment in which one of its threads waits in the kernel, for one of those that stand still.
    pub fn stop_in_kernel(&self, node: usize) -> Result<(), Trouble> {
        let told = |source| Trouble::Io { doing: format!("catch node {node} in the kernel"), source };
        let pid = self.pids[node].ok_or_else(|| told(io::ErrorKind::NotFound.into()))?;
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            kill_process(pid, Signal::STOP).map_err(|error| told(error.into()))?;
            // A wait for anything else is over at the second look.
            if self.wait_for_threads(node, "TD")?.contains('D') && self.threads(node).contains('D') {
                return Ok(());
            }
            self.signal(node, Signal::CONT)?;
            // It gets on with its work meanwhile.
            self.status(node)?;
        }
        Err(told(io::ErrorKind::TimedOut.into()))
    }

    /// Waits until nothing is left of a node's process.
    pub fn wait_for_end(&self, node: usize) -> Result<(), Trouble> {
        self.wait_for_threads(node, "ZX").map(drop)
    }

    /// Waits until each thread is in one of these states, and gives theirs.
    fn wait_for_threads(&self, node: usize, wanted: &str) -> Result<String, Trouble> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let states = self.threads(node);
            if states.chars().all(|state| wanted.contains(state)) {
                return Ok(states);
            }
            if Instant::now() > deadline {
                let doing =
                    format!("see the threads of node {node} in states {wanted}, they are in {states}");
                return Err(Trouble::Io { doing, source: io::ErrorKind::TimedOut.into() });
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// A letter for the state of each thread of a node, as ps(1) has them.
    fn threads(&self, node: usize) -> String {
        let tasks = self.pids[node].and_then(|pid| std::fs::read_dir(format!("/proc/{pid}/task")).ok());
        let state = |task: std::fs::DirEntry| {
            std::fs::read_to_string(task.path().join("stat")).ok()?.rsplit(") ").next()?.chars().next()
        };
        tasks.into_iter().flatten().flatten().filter_map(state).collect()
    }

    pub fn scifs(&self, arguments: &[&str]) -> Result<Output, Trouble> {
        run(Command::new(&self.scifs).args(arguments))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        (0..self.pids.len()).for_each(|node| drop(self.signal(node, Signal::CONT)));
        if let Err(trouble) = self.scifs(&["dev", "down", &self.folder.display().to_string()]) {
            eprintln!("{trouble}");
            (0..self.pids.len()).for_each(|node| drop(self.signal(node, Signal::KILL)));
        }
    }
}

/// Runs a command to its end, but not for ever.
pub fn run(command: &mut Command) -> Result<Output, Trouble> {
    let arguments: Vec<_> =
        command.get_args().map(|argument| argument.to_string_lossy().into_owned()).collect();
    let line = format!("{} {}", command.get_program().to_string_lossy(), arguments.join(" "));
    let told = |source| Trouble::Io { doing: format!("run `{line}`"), source };
    let mut child =
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(told)?;
    let deadline = Instant::now() + PATIENCE;
    // What our commands print fits into a pipe.
    while child.try_wait().map_err(told)?.is_none() {
        if Instant::now() > deadline {
            // It is gone or it goes; either way its output ends.
            let _gone = child.kill();
            return Err(Trouble::Command { command: line, said: format!("no end after {PATIENCE:?}") });
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    // A daemon that it left running may still hold its pipes: they are not read to their end, only what is there.
    let output = Output {
        status: child.wait().map_err(told)?,
        stdout: what_is_there(child.stdout.take()).map_err(told)?,
        stderr: what_is_there(child.stderr.take()).map_err(told)?,
    };
    if output.status.success() {
        return Ok(output);
    }
    let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(Trouble::Command { command: line, said: format!("{} {said}", output.status) })
}

fn what_is_there<P: Read + std::os::fd::AsFd>(pipe: Option<P>) -> io::Result<Vec<u8>> {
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

/// Beside the running test: `cargo test` puts tests into `deps`, one level below the binaries.
fn binary(name: &'static str) -> Result<PathBuf, Trouble> {
    let this = std::env::current_exe()
        .map_err(|source| Trouble::Io { doing: "find this program".into(), source })?;
    let near = this.ancestors().skip(1).take(2).map(|folder: &Path| folder.join(name));
    near.into_iter().find(|path| path.exists()).ok_or(Trouble::NoBinary(name))
}
