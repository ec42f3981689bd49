//! Test fixtures for running `scifs` commands and cleaning up their mounts and daemons.

use std::fs::Permissions;
use std::io::Read;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use scifs::daemon::control::{self, mounts};
use serde_json::Value;

/// A generous upper bound for any wait on a loaded host.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Little memory, an ephemeral port, and a failure timeout long enough for a loaded host.
pub(crate) const NODE_OPTIONS: &str = "memory=64M,listen=127.0.0.1:0,failure_timeout_ms=10000";

/// A test directory. Dropping it kills its daemons, detaches its mounts and deletes it.
pub(crate) struct Sandbox {
    pub(crate) dir: PathBuf,
}

impl Sandbox {
    pub(crate) fn new(test: &str) -> Self {
        // `Drop` deletes the directory, and only once nothing is mounted below it.
        let dir = tempfile::TempDir::with_prefix(format!("scifs-cli-{test}-")).unwrap().keep();
        std::fs::create_dir_all(dir.join("run")).unwrap();
        std::fs::set_permissions(dir.join("run"), Permissions::from_mode(0o700)).unwrap();
        Self { dir: dir.canonicalize().unwrap() }
    }

    /// Creates a subdirectory and returns its path.
    pub(crate) fn mkdir(&self, name: &str) -> String {
        let path = self.dir.join(name);
        std::fs::create_dir_all(&path).unwrap();
        path.display().to_string()
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    pub(crate) fn runtime(&self) -> PathBuf {
        self.dir.join("run")
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_scifs"));
        command.args(arguments).env("SCIFS_RUNTIME_DIR", self.runtime()).stdin(Stdio::null());
        command
    }

    /// Runs `scifs` to completion.
    pub(crate) fn scifs(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Runs `scifs`, asserts success and returns its stdout.
    pub(crate) fn ok(&self, arguments: &[&str]) -> String {
        assert_success(&self.scifs(arguments), &arguments.join(" "))
    }

    /// Starts a background mount and returns its mountpoint.
    pub(crate) fn mount(&self, name: &str, options: &str) -> String {
        let mountpoint = self.mkdir(name);
        self.ok(&[&mountpoint, "-o", &format!("name={name},{NODE_OPTIONS},{options}")]);
        mountpoint
    }

    pub(crate) fn status(&self, node: &str) -> Value {
        serde_json::from_str(&self.ok(&["status", node, "--json"])).unwrap()
    }

    pub(crate) fn members(&self, node: &str) -> usize {
        self.status(node)["members"].as_array().unwrap().len()
    }

    pub(crate) fn address(&self, node: &str) -> String {
        self.status(node)["address"].as_str().unwrap().to_owned()
    }

    pub(crate) fn socket(&self, node: &str) -> PathBuf {
        self.runtime().join(format!("{node}.sock"))
    }

    pub(crate) fn pid(&self, node: &str) -> Option<u32> {
        control::pid_of(&self.socket(node))
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        let sockets = walk(&self.runtime()).into_iter().filter(|path| control::name_of(path).is_some());
        for pid in sockets.filter_map(|socket| control::pid_of(&socket)) {
            signal(pid, Signal::KILL);
        }
        for mounted in mounts::all().unwrap_or_default().iter().rev() {
            if mounted.mountpoint.starts_with(&self.dir) {
                let _ = Command::new("umount").arg("-l").arg(&mounted.mountpoint).status();
            }
        }
        if mounts::all().is_ok_and(|all| !all.iter().any(|mount| mount.mountpoint.starts_with(&self.dir))) {
            let _ = std::fs::remove_dir_all(&self.dir);
        }
    }
}

fn walk(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { walk(&path) } else { vec![path] }).collect()
}

pub(crate) fn signal(pid: u32, signal: Signal) {
    let pid = Pid::from_raw(i32::try_from(pid).unwrap()).unwrap();
    // The process may already have exited.
    let _ = kill_process(pid, signal);
}

/// Returns whether a process exists and is not a zombie.
pub(crate) fn is_running(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
    stat.is_ok_and(|stat| !stat.rsplit(')').next().is_some_and(|rest| rest.starts_with(" Z")))
}

pub(crate) fn assert_success(output: &Output, what: &str) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{what}: {}: {stderr}", output.status);
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub(crate) fn is_mounted(mountpoint: &str) -> bool {
    mounts::at(Path::new(mountpoint)).unwrap().is_some_and(|mounted| mounted.kind == mounts::MOUNT_TYPE)
}

/// Returns a free listen address below the ephemeral port range, where another test could be assigned it.
pub(crate) fn free_port() -> String {
    let first = std::process::id() % 20_000;
    let addresses = (first..).map(|port| format!("127.0.0.1:{}", 10_000 + port % 20_000));
    addresses.take(20_000).find(|address| TcpListener::bind(address).is_ok()).unwrap()
}

/// An address that refuses connections.
pub(crate) const CLOSED_PORT: &str = "127.0.0.1:1";

/// Polls until `poll` returns a value. Panics after [`TIMEOUT`].
pub(crate) fn wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A child process that is killed on drop.
pub(crate) struct ChildGuard(pub(crate) Child);

impl ChildGuard {
    pub(crate) fn wait_for_exit(&mut self) -> Option<i32> {
        wait_for("the process to exit", || self.0.try_wait().unwrap()).code()
    }

    /// Reads all of stderr. The process must have exited.
    pub(crate) fn stderr(&mut self) -> String {
        let mut stderr = String::new();
        if let Some(pipe) = self.0.stderr.as_mut() {
            pipe.read_to_string(&mut stderr).unwrap();
        }
        stderr
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
