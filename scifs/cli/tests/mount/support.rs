//! A test cluster of real daemons, mounted below a temporary directory. Dropping the cluster unmounts and
//! kills them.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rustix::mount::UnmountFlags;
use rustix::process::{Pid, Signal, kill_process};
use scios::memory::{Region, RegionSlice};

use super::process::{Process, TIMEOUT};

pub(crate) const PAGE: usize = 4096;

/// Returns the seconds after which daemons are killed, which unblocks a hung test. The longest test of a full
/// run needs a quarter of an hour beside the model checker.
fn daemon_timeout() -> &'static str {
    scios::sample_size("900", "1750")
}

/// Long enough to avoid false failure detection on a loaded machine. Tests that kill nodes may override it.
const FAILURE_TIMEOUT: &str = "failure_timeout_ms=10000";

pub(crate) struct Cluster {
    directory: PathBuf,
    /// The mount options common to all nodes.
    options: String,
    environment: Vec<(String, String)>,
    nodes: Vec<Node>,
}

struct Node {
    /// The timeout(1) process that supervises the daemon.
    child: Child,
    mountpoint: PathBuf,
    address: String,
}

impl Cluster {
    pub(crate) fn new(nodes: usize) -> Self {
        Self::with_options(nodes, "memory=128M")
    }

    pub(crate) fn with_options(nodes: usize, options: &str) -> Self {
        Self::in_environment(nodes, options, &[])
    }

    /// Starts a cluster whose daemons have additional environment variables.
    pub(crate) fn in_environment(nodes: usize, options: &str, environment: &[(&str, &str)]) -> Self {
        // Not deleted recursively, because that could descend into a live mount. `Drop` cleans up instead.
        let directory = tempfile::TempDir::with_prefix("scifs-mount-").unwrap().keep();
        std::fs::set_permissions(&directory, std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
        let environment = environment.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        let has_timeout = options.contains("failure_timeout_ms=");
        let options = if has_timeout { options.into() } else { format!("{options},{FAILURE_TIMEOUT}") };
        let mut cluster = Self { directory, options, environment, nodes: Vec::new() };
        for _ in 0..nodes {
            cluster.add();
        }
        if nodes > 1 {
            (0..nodes).for_each(|node| cluster.wait_until_settled(node));
        }
        cluster
    }

    /// Waits until the node sees all members and a stable voter set, so that any node can then be killed.
    fn wait_until_settled(&self, node: usize) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let status = self.status(node);
            let members = status["members"].as_array().map(Vec::len);
            if status["voters_settled"] == true && members == Some(self.nodes.len()) {
                return;
            }
            assert!(Instant::now() < deadline, "node {node} has no stable voter set: {status}");
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Returns the output of `scifs status --json`, or null if that fails.
    pub(crate) fn status(&self, node: usize) -> serde_json::Value {
        serde_json::from_slice(&self.command("status", node, &["--json"]).stdout).unwrap_or_default()
    }

    /// Runs a subcommand of `scifs` on a node's mountpoint.
    pub(crate) fn command(&self, name: &str, node: usize, arguments: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_scifs"));
        command.arg(name).arg(&self.nodes[node].mountpoint).args(arguments);
        command.env("SCIFS_RUNTIME_DIR", &self.directory).output().unwrap()
    }

    /// Asserts that a subcommand fails on the first node with an error that contains `message`.
    #[track_caller]
    pub(crate) fn assert_fails(&self, name: &str, arguments: &[&str], message: &str) {
        let output = self.command(name, 0, arguments);
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(message),
            "{output:?}"
        );
    }

    /// Returns the value of a metric without labels.
    pub(crate) fn counter(&self, node: usize, name: &str) -> u64 {
        let status = self.status(node);
        let mut families = status["metrics"]["families"].as_array().unwrap().iter();
        families.find(|family| family["name"] == name).unwrap()["series"][0]["value"].as_u64().unwrap()
    }

    /// Returns a daemon's directory in /proc.
    pub(crate) fn proc_dir(&self, node: usize) -> PathBuf {
        format!("/proc/{}", self.nodes[node].daemon().as_raw_nonzero()).into()
    }

    /// Replaces the mount options for the nodes that are added from now on.
    pub(crate) fn set_options(&mut self, options: &str) {
        self.options = format!("{options},{FAILURE_TIMEOUT}");
    }

    /// Starts another node and waits until its mount is ready.
    pub(crate) fn add(&mut self) {
        let number = self.nodes.len();
        let mountpoint = self.directory.join(format!("n{number}"));
        std::fs::create_dir_all(&mountpoint).unwrap();
        let join = self.nodes.first().map(|first| format!(",join={}", first.address)).unwrap_or_default();
        let name = format!("name=t{}-{number},listen=127.0.0.1:0", std::process::id());
        let options = format!("{name},{}{join}", self.options);
        let child = Command::new("timeout")
            .args(["-k", "1", daemon_timeout(), env!("CARGO_BIN_EXE_scifs")])
            .arg(&mountpoint)
            .args(["-f", "-o", &options])
            .env("SCIFS_RUNTIME_DIR", &self.directory)
            .envs(self.environment.clone())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(File::create(self.directory.join(format!("n{number}.log"))).unwrap())
            .spawn()
            .unwrap();
        self.nodes.push(Node { child, mountpoint, address: String::new() });
        let node = self.nodes.last_mut().unwrap();
        let mut line = String::new();
        BufReader::new(node.child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let address = line.split("listens on ").nth(1).and_then(|rest| rest.split(' ').next());
        node.address = address.unwrap_or_else(|| panic!("unexpected daemon output: {line:?}")).into();
    }

    /// Returns the path of `name` in a node's mount.
    pub(crate) fn path(&self, node: usize, name: &str) -> PathBuf {
        self.nodes[node].mountpoint.join(name)
    }

    /// Opens or creates a file for reading and writing.
    pub(crate) fn open(&self, node: usize, name: &str) -> File {
        open(&self.path(node, name))
    }

    /// Starts a scripted process that uses a node's mount.
    pub(crate) fn spawn(&self, node: usize) -> Process {
        Process::start(&self.nodes[node].mountpoint)
    }

    pub(crate) fn mountpoint(&self, node: usize) -> &Path {
        &self.nodes[node].mountpoint
    }

    /// Signals a daemon. For `SIGSTOP`, waits until all its threads have stopped.
    pub(crate) fn signal(&self, node: usize, signal: Signal) {
        let daemon = self.nodes[node].daemon();
        kill_process(daemon, signal).unwrap();
        let deadline = Instant::now() + TIMEOUT;
        while signal == Signal::STOP && !is_stopped(daemon) {
            assert!(Instant::now() < deadline, "node {node} did not stop");
            std::thread::yield_now();
        }
    }

    /// Returns whether a daemon has a file of its own mount open.
    pub(crate) fn has_open(&self, node: usize, name: &str) -> bool {
        let files = std::fs::read_dir(self.proc_dir(node).join("fd")).unwrap().flatten();
        files
            .map(|file| std::fs::read_link(file.path()))
            .any(|at| at.is_ok_and(|at| at == Path::new("/").join(name)))
    }

    /// Returns whether a daemon is still running.
    pub(crate) fn is_running(&mut self, node: usize) -> bool {
        self.nodes[node].child.try_wait().unwrap().is_none()
    }

    /// Simulates a crash with `SIGKILL` and waits for the daemon to exit.
    pub(crate) fn kill(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        kill_process(node.daemon(), Signal::KILL).unwrap();
        node.child.wait().unwrap();
    }

    /// Lazily unmounts a node, waits for its daemon and returns whether it exited successfully.
    pub(crate) fn unmount(&mut self, node: usize) -> bool {
        self.unmount_together(node..node + 1)
    }

    /// Unmounts several nodes simultaneously; see [`Self::unmount`].
    pub(crate) fn unmount_together(&mut self, nodes: Range<usize>) -> bool {
        let nodes = &mut self.nodes[nodes];
        for node in nodes.iter() {
            rustix::mount::unmount(&node.mountpoint, UnmountFlags::DETACH).unwrap();
        }
        nodes.iter_mut().all(|node| node.child.wait().unwrap().success())
    }
}

impl Node {
    /// Returns the daemon's PID. It is the only child of timeout(1).
    fn daemon(&self) -> Pid {
        let parent = self.child.id();
        let children = std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap();
        Pid::from_raw(children.trim().parse().unwrap()).unwrap()
    }
}

/// Returns whether all threads of a process are stopped. `SIGSTOP` takes effect on each asynchronously.
fn is_stopped(process: Pid) -> bool {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", process.as_raw_nonzero())).unwrap();
    tasks.flatten().all(|task| {
        let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        stat.rsplit(')').next().is_some_and(|rest| rest.trim_start().starts_with('T'))
    })
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            // A forced unmount aborts pending FUSE requests.
            let _ = rustix::mount::unmount(&node.mountpoint, UnmountFlags::FORCE);
            let _ = rustix::mount::unmount(&node.mountpoint, UnmountFlags::DETACH);
            if node.child.try_wait().is_ok_and(|status| status.is_none()) {
                // Skip the graceful handover, because no node remains to receive the pages.
                let _ = kill_process(node.daemon(), Signal::KILL);
            }
        }
        for node in &mut self.nodes {
            let _ = node.child.wait();
            let _ = std::fs::remove_dir(&node.mountpoint);
        }
        if std::thread::panicking() {
            for entry in std::fs::read_dir(&self.directory).into_iter().flatten().flatten() {
                let log = std::fs::read_to_string(entry.path()).unwrap_or_default();
                eprintln!("{}:\n{log}", entry.path().display());
            }
        }
        for entry in std::fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            let _ = std::fs::remove_file(entry.path());
        }
        let _ = std::fs::remove_dir(&self.directory);
    }
}

pub(crate) fn open(path: &Path) -> File {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path).unwrap()
}

/// A shared mapping of a file.
pub(crate) struct Map(RegionSlice);

impl Map {
    pub(crate) fn new(file: &File, bytes: usize) -> Self {
        let file: OwnedFd = file.try_clone().unwrap().into();
        Self(Region::map(file, bytes as u64).unwrap().whole())
    }

    pub(crate) fn store(&self, at: usize, bytes: &[u8]) {
        self.0.part(at, bytes.len()).unwrap().write_from(bytes).unwrap();
    }

    /// Stores through a system call, which fails with `EFAULT` where a direct store would raise `SIGBUS`.
    pub(crate) fn try_store(&self, at: usize, bytes: &[u8]) -> bool {
        let (mut from, to) = UnixStream::pair().unwrap();
        from.write_all(bytes).unwrap();
        let target = self.0.part(at, bytes.len()).unwrap();
        scios::memory::recv_into(to.as_fd(), &target).is_ok()
    }

    pub(crate) fn load(&self, at: usize, bytes: usize) -> Vec<u8> {
        self.0.part(at, bytes).unwrap().to_vec()
    }

    /// Atomically adds to a 64-bit word and returns its previous value.
    pub(crate) fn add(&self, at: usize, by: u64) -> u64 {
        self.0.part(at, 8).unwrap().atomic().unwrap().fetch_add(by, Ordering::SeqCst)
    }
}
