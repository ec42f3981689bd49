//! A cluster of mounted nodes.

use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Output;

use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Signal;
use serde_json::Value;

use crate::process::wait_for_threads;
use crate::{Daemon, Error, Sandbox, or_panic, try_wait_for};

/// These precede the caller's options, which therefore override them. The failure timeout is long enough to
/// avoid false failure detection on a loaded machine.
const DEFAULT_OPTIONS: &str = "listen=127.0.0.1:0,failure_timeout_ms=10000";

/// Mounted nodes, indexed from 0 in the order in which they joined. Their names and mountpoints are `n1`, `n2`
/// and so on, like those of `scifs dev up`. Dropping the cluster kills them.
#[derive(Debug)]
pub struct Cluster {
    /// Dropped before the sandbox, which contains their mountpoints.
    nodes: Vec<Daemon>,
    sandbox: Sandbox,
    /// The mount options of the nodes that are added next.
    options: String,
    /// The command that starts each daemon; see [`Daemon::mount`].
    wrapper: Vec<String>,
}

impl Cluster {
    /// Starts the cluster of a test.
    #[track_caller]
    pub fn new(nodes: usize) -> Self {
        Self::with_options(nodes, "memory=128M")
    }

    #[track_caller]
    pub fn with_options(nodes: usize, options: &str) -> Self {
        or_panic(Self::start(Sandbox::new("cluster"), nodes, options))
    }

    /// Starts a cluster whose daemons have additional environment variables.
    #[track_caller]
    pub fn in_environment(nodes: usize, options: &str, environment: &[(&str, &str)]) -> Self {
        let mut wrapper = vec!["env".to_owned()];
        wrapper.extend(environment.iter().map(|(name, value)| format!("{name}={value}")));
        or_panic(Self::start_wrapped(Sandbox::new("cluster"), nodes, options, wrapper))
    }

    /// Starts the nodes, and waits until the cluster would survive the loss of any of them.
    pub fn start(sandbox: Sandbox, nodes: usize, options: &str) -> Result<Self, Error> {
        Self::start_wrapped(sandbox, nodes, options, Vec::new())
    }

    fn start_wrapped(
        sandbox: Sandbox,
        nodes: usize,
        options: &str,
        wrapper: Vec<String>,
    ) -> Result<Self, Error> {
        let mut cluster = Self { nodes: Vec::new(), sandbox, options: options.into(), wrapper };
        // Joining one by one makes the member numbers and the voters the same in every run.
        for _ in 0..nodes {
            cluster.try_add()?;
        }
        if nodes > 1 {
            cluster.wait_until_settled()?;
        }
        Ok(cluster)
    }

    /// Waits until every node sees all members and a stable voter set.
    fn wait_until_settled(&self) -> Result<(), Error> {
        for node in &self.nodes {
            try_wait_for("a stable voter set", || {
                let status = node.try_status().ok()?;
                let members = status["members"].as_array()?.len();
                (status["voters_settled"] == true && members == self.nodes.len()).then_some(())
            })?;
        }
        Ok(())
    }

    /// Replaces the mount options for the nodes that are added from now on.
    pub fn set_options(&mut self, options: &str) {
        self.options = options.into();
    }

    /// Starts another node and waits until its mount is ready.
    #[track_caller]
    pub fn add(&mut self) {
        or_panic(self.try_add());
    }

    fn try_add(&mut self) -> Result<(), Error> {
        let name = name_of(self.nodes.len());
        let mut options = format!("{DEFAULT_OPTIONS},{}", self.options);
        if let Some(founder) = self.nodes.first() {
            options += &format!(",join={}", founder.address);
        }
        let mut node = Daemon::mount(&self.sandbox, &name, &options, &self.wrapper)?;
        node.wait_until_ready()?;
        self.nodes.push(node);
        Ok(())
    }

    /// Kills the nodes like `drop`, but leaves their logs. Returns the directory of the logs.
    pub fn keep_logs(mut self) -> PathBuf {
        self.sandbox.keeps_logs = true;
        self.sandbox.dir.clone()
    }

    pub fn sandbox(&self) -> &Sandbox {
        &self.sandbox
    }

    pub fn nodes(&self) -> &[Daemon] {
        &self.nodes
    }

    pub fn mountpoint(&self, node: usize) -> &Path {
        self.nodes[node].mountpoint()
    }

    /// Returns the path of `name` in a node's mount.
    pub fn path(&self, node: usize, name: &str) -> PathBuf {
        self.mountpoint(node).join(name)
    }

    /// Opens or creates a file for reading and writing.
    #[track_caller]
    pub fn open(&self, node: usize, name: &str) -> File {
        let path = self.path(node, name);
        File::options().read(true).write(true).create(true).truncate(false).open(path).unwrap()
    }

    /// Returns a daemon's directory in /proc.
    pub fn proc_dir(&self, node: usize) -> PathBuf {
        format!("/proc/{}", self.nodes[node].pid()).into()
    }

    /// Runs a subcommand of `scifs` on a node's mountpoint.
    pub fn command(&self, name: &str, node: usize, arguments: &[&str]) -> Output {
        self.sandbox.command(&[name]).arg(self.mountpoint(node)).args(arguments).output().unwrap()
    }

    /// Asserts that a subcommand fails on the first node with an error that contains `message`.
    #[track_caller]
    pub fn assert_fails(&self, name: &str, arguments: &[&str], message: &str) {
        let output = self.command(name, 0, arguments);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && stderr.contains(message), "{output:?}");
    }

    /// Returns the output of `scifs status --json`, or null if that fails.
    pub fn status(&self, node: usize) -> Value {
        self.nodes[node].try_status().unwrap_or_default()
    }

    /// Returns the value of a metric, added up over all its labels.
    #[track_caller]
    pub fn counter(&self, node: usize, name: &str) -> u64 {
        let status = self.nodes[node].status();
        let families = status["metrics"]["families"].as_array().unwrap();
        let family = families.iter().find(|family| family["name"] == name).unwrap();
        family["series"].as_array().unwrap().iter().map(|series| series["value"].as_u64().unwrap()).sum()
    }

    /// Signals a daemon. `SIGSTOP` takes effect on each thread asynchronously, so this waits for all of them.
    #[track_caller]
    pub fn signal(&self, node: usize, signal: Signal) {
        let daemon = &self.nodes[node];
        daemon.signal(signal);
        if signal == Signal::STOP {
            or_panic(wait_for_threads(daemon.pid(), "T"));
        }
    }

    /// Returns whether a daemon is still running.
    pub fn is_running(&mut self, node: usize) -> bool {
        self.nodes[node].exit_status().is_none()
    }

    /// Simulates a crash with `SIGKILL` and waits for the daemon to exit.
    #[track_caller]
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].kill();
    }

    /// Expels a node that has been stopped or killed; see [`Sandbox::expel`].
    #[track_caller]
    pub fn expel(&self, node: usize) {
        self.sandbox.expel(&name_of(node));
    }

    /// Expels a node while `operations` wait for it; see [`Sandbox::expel_during`].
    pub fn expel_during<T>(&self, node: usize, operations: impl FnOnce() -> T) -> T {
        self.sandbox.expel_during(&name_of(node), operations)
    }

    /// Kills a node and expels it.
    #[track_caller]
    pub fn crash(&mut self, node: usize) {
        self.kill(node);
        self.expel(node);
    }

    /// Lazily unmounts a node, waits for its daemon and returns whether it exited successfully.
    #[track_caller]
    pub fn unmount(&mut self, node: usize) -> bool {
        self.unmount_together(node..node + 1)
    }

    /// Unmounts several nodes simultaneously; see [`Self::unmount`].
    #[track_caller]
    pub fn unmount_together(&mut self, nodes: Range<usize>) -> bool {
        for node in nodes.clone() {
            unmount(self.mountpoint(node), UnmountFlags::DETACH).unwrap();
        }
        for node in nodes {
            if self.nodes[node].wait_for_exit() != Some(0) {
                return false;
            }
        }
        true
    }
}

fn name_of(node: usize) -> String {
    format!("n{}", node + 1)
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Kill all daemons before waiting for any, so that they exit concurrently and none starts a recovery.
        for node in &mut self.nodes {
            node.abort();
        }
    }
}
