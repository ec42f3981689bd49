//! A temporary directory with its own nodes.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::expeller::Expeller;
use crate::janitor::Janitor;
use crate::process::run_json;
use crate::{Daemon, Error, assert_success, mounts, or_panic, scifs_program, signal};

/// Little memory, an ephemeral port, and a failure timeout long enough for a loaded host.
pub const NODE_OPTIONS: &str = "memory=64M,listen=127.0.0.1:0,failure_timeout_ms=10000";

/// The subdirectory through which `scifs expel` reaches the nodes.
const FAILPOINT_DIR: &str = "failpoints";
/// How long [`Sandbox::expel_during`] lets operations wait for the node. If they start later, the test covers
/// less, but passes all the same.
const EXPULSION_DELAY: Duration = Duration::from_millis(300);

/// The time after which a test counts as hung.
const TEST_LIFETIME: Duration = Duration::from_secs(900);
/// The same with `SCIFS_FULL=1`, where a test that replaces 100 nodes can take most of an hour.
const FULL_TEST_LIFETIME: Duration = Duration::from_secs(7200);

/// A directory for mountpoints, logs and other files, with a private runtime directory for control sockets.
/// Dropping it kills its daemons, detaches its mounts and deletes it.
#[derive(Debug)]
pub struct Sandbox {
    pub dir: PathBuf,
    program: PathBuf,
    janitor: Janitor,
    expeller: Mutex<Expeller>,
    pub(crate) keeps_logs: bool,
}

impl Sandbox {
    /// Creates the sandbox of a test, which runs the `scifs` of the same build.
    #[track_caller]
    pub fn new(test: &str) -> Self {
        let is_full = std::env::var_os("SCIFS_FULL").is_some_and(|value| value == "1");
        let lifetime = if is_full { FULL_TEST_LIFETIME } else { TEST_LIFETIME };
        or_panic(Self::create(Path::new(scifs_program()), test, Some(lifetime)))
    }

    /// Creates a sandbox that runs the given `scifs` for an unlimited time.
    pub fn with_program(scifs: &Path, name: &str) -> Result<Self, Error> {
        Self::create(scifs, name, None)
    }

    fn create(scifs: &Path, name: &str, lifetime: Option<Duration>) -> Result<Self, Error> {
        let create = || -> std::io::Result<Self> {
            // The mount table contains canonical paths.
            let parent = std::env::temp_dir().canonicalize()?;
            let dir = tempfile::TempDir::with_prefix_in(format!("scifs-{name}-"), parent)?;
            // Some tests access the mounts as another user.
            fs::set_permissions(&dir, Permissions::from_mode(0o755))?;
            fs::DirBuilder::new().mode(0o700).create(dir.path().join("run"))?;
            let failpoints = dir.path().join(FAILPOINT_DIR);
            fs::create_dir(&failpoints)?;
            fs::set_permissions(&failpoints, Permissions::from_mode(0o777))?;
            let expeller = Mutex::new(Expeller::start(scifs, &failpoints)?);
            let janitor = Janitor::start(dir.path(), lifetime)?;
            // `TempDir` would descend into live mounts, so `Drop` deletes the directory instead.
            Ok(Self { dir: dir.keep(), program: scifs.into(), janitor, expeller, keeps_logs: false })
        };
        create().map_err(Error::io("create a temporary directory"))
    }

    /// Cleans up like `drop`, but leaves the logs of the foreground daemons. Returns their directory.
    pub fn keep_logs(mut self) -> PathBuf {
        self.keeps_logs = true;
        self.dir.clone()
    }

    /// Returns the path of the `scifs` binary.
    pub fn program(&self) -> &Path {
        &self.program
    }

    pub fn path(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    /// Creates a subdirectory and returns its path.
    pub fn mkdir(&self, name: &str) -> String {
        let path = self.path(name);
        fs::create_dir_all(&path).unwrap();
        path
    }

    /// Creates a file and returns its path.
    pub fn file(&self, name: &str, content: &[u8], mode: u32) -> String {
        let path = self.path(name);
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        path
    }

    /// Mounts a tmpfs on the directory `disk`, or changes its size.
    #[track_caller]
    pub fn disk(&self, options: &str) -> String {
        let path = self.mkdir("disk");
        or_panic(crate::run(Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs", &path])));
        path
    }

    /// Returns the value of `SCIFS_RUNTIME_DIR`.
    pub fn runtime(&self) -> PathBuf {
        self.dir.join("run")
    }

    pub fn socket(&self, node: &str) -> PathBuf {
        self.runtime().join(format!("{node}.sock"))
    }

    /// Prepares any program so that the `scifs` commands that it runs find this sandbox's nodes.
    pub fn external(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.env("SCIFS_RUNTIME_DIR", self.runtime()).stdin(Stdio::null());
        command.env("SCIFS_VIOLATION_LOG", self.violation_log());
        command.env("SCIFS_FAILPOINT_DIR", self.dir.join(FAILPOINT_DIR));
        command
    }

    /// Returns the file in which the nodes report protocol violations and broken invariants.
    pub fn violation_log(&self) -> PathBuf {
        self.runtime().join("violations")
    }

    /// Removes and returns the violations that the nodes have reported. Any that remain when the sandbox is
    /// dropped fail the test.
    pub fn take_violations(&self) -> Option<String> {
        let reports = fs::read_to_string(self.violation_log()).ok()?;
        let _ = fs::remove_file(self.violation_log());
        Some(reports)
    }

    /// Prepares a `scifs` command.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.external(&self.program);
        command.args(arguments);
        command
    }

    /// Runs `scifs` to completion.
    pub fn scifs(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Runs `scifs`, asserts success and returns its stdout.
    #[track_caller]
    pub fn ok(&self, arguments: &[&str]) -> String {
        assert_success(&self.scifs(arguments), &arguments.join(" "))
    }

    /// Runs `scifs` with `--json`, asserts success and parses its stdout.
    #[track_caller]
    pub fn json(&self, arguments: &[&str]) -> Value {
        or_panic(run_json(&mut self.command(arguments)))
    }

    /// Asserts that `scifs` exits with `code` and an error that contains `message`.
    #[track_caller]
    pub fn fails(&self, arguments: &[&str], code: i32, message: &str) {
        let output = self.scifs(arguments);
        let stderr = String::from_utf8_lossy(&output.stderr);
        let is_expected = output.status.code() == Some(code) && stderr.contains(message);
        assert!(is_expected, "{}: {stderr}", output.status);
    }

    /// Mounts a node in the background, as a user would, and returns its mountpoint.
    #[track_caller]
    pub fn mount(&self, name: &str, options: &str) -> String {
        let mountpoint = self.mkdir(name);
        self.ok(&[&mountpoint, "-o", &format!("name={name},{NODE_OPTIONS},{options}")]);
        mountpoint
    }

    /// Mounts a node that joins the cluster of the node `member`.
    #[track_caller]
    pub fn join(&self, name: &str, member: &str, options: &str) -> String {
        self.mount(name, &format!("join={},{options}", self.address(member)))
    }

    /// Mounts a cluster whose nodes are called `prefix` and a number, from 0. Returns the mountpoints.
    pub fn mount_nodes(&self, prefix: &str, nodes: usize, options: &str) -> Vec<String> {
        let founder = format!("{prefix}0");
        let mut mountpoints = vec![self.mount(&founder, options)];
        for node in 1..nodes {
            mountpoints.push(self.join(&format!("{prefix}{node}"), &founder, options));
        }
        mountpoints
    }

    /// Like [`Self::mount_nodes`], for a caller that names each mountpoint.
    pub fn cluster<const NODES: usize>(&self, prefix: &str, options: &str) -> [String; NODES] {
        self.mount_nodes(prefix, NODES, options).try_into().unwrap()
    }

    /// Starts a node without a mount, and waits until it has joined.
    #[track_caller]
    pub fn node(&self, name: &str, options: &str) -> Daemon {
        let mut daemon = or_panic(Daemon::donor(self, name, &format!("memory=64M,{options}")));
        or_panic(daemon.wait_until_ready());
        daemon
    }

    /// Returns the status of a node, given its name or mountpoint.
    #[track_caller]
    pub fn status(&self, node: &str) -> Value {
        self.json(&["status", node])
    }

    /// Counts the members that a node sees.
    #[track_caller]
    pub fn members(&self, node: &str) -> usize {
        self.status(node)["members"].as_array().unwrap().len()
    }

    #[track_caller]
    pub fn address(&self, node: &str) -> String {
        self.status(node)["address"].as_str().unwrap().to_owned()
    }

    /// Returns the PID of a node, even if it is stopped.
    pub fn pid(&self, node: &str) -> Option<u32> {
        listener_of(&self.socket(node))
    }

    /// Makes the failure timeout pass for a node that has been stopped or killed, and for no other. Returns
    /// when the cluster has removed it, which some members may learn later. This needs a debug build.
    #[track_caller]
    pub fn expel(&self, node: &str) {
        let result = self.expeller.lock().unwrap_or_else(PoisonError::into_inner).expel(node);
        or_panic(result.map_err(Error::io(format!("expel {node}"))));
    }

    /// Calls [`Self::expel`] while `operations` wait for the node, and returns when both have finished.
    pub fn expel_during<T>(&self, node: &str, operations: impl FnOnce() -> T) -> T {
        std::thread::scope(|scope| {
            // Dropping the sender ends the delay early.
            let (_running, finished) = mpsc::channel::<()>();
            scope.spawn(move || {
                let _ = finished.recv_timeout(EXPULSION_DELAY);
                self.expel(node);
            });
            operations()
        })
    }

    /// Kills a node that runs in the background, and expels it.
    #[track_caller]
    pub fn crash(&self, node: &str) {
        signal(self.pid(node).expect("the node is running"), Signal::KILL);
        self.expel(node);
    }

    fn print_logs(&self) {
        for path in entries(&self.dir).into_iter().chain(entries(&self.runtime())) {
            if is_log(&path) {
                eprintln!("{}:\n{}", path.display(), fs::read_to_string(&path).unwrap_or_default());
            }
        }
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // A graceful leave would be slow, and no node remains to receive the pages.
        kill_listeners(&self.runtime());
        let is_unmounted = mounts::detach_below(&self.dir);
        let violations = self.take_violations();
        if std::thread::panicking() || violations.is_some() {
            self.print_logs();
        }
        // Otherwise the test's own message blames whichever access failed first.
        if self.janitor.has_expired() {
            eprintln!(
                "the test exceeded its time limit, so its daemons were killed and its mounts aborted; \
                 if it was making progress, raise the limit in {}",
                file!()
            );
        }
        if !is_unmounted {
            eprintln!("cannot detach the mounts below {}; use umount -f", self.dir.display());
        } else if self.keeps_logs {
            for path in entries(&self.dir) {
                if !is_log(&path) {
                    let _ = fs::remove_dir_all(path);
                }
            }
        } else {
            let _ = fs::remove_dir_all(&self.dir);
        }
        if let Some(violations) = violations
            && !std::thread::panicking()
        {
            panic!("{violations}");
        }
    }
}

/// Kills the daemons whose control sockets are below `dir`. Those of `scifs dev up` are in a subdirectory.
fn kill_listeners(dir: &Path) {
    for path in entries(dir) {
        let Ok(metadata) = path.symlink_metadata() else { continue };
        if metadata.is_dir() {
            kill_listeners(&path);
        } else if metadata.file_type().is_socket()
            && path.extension() == Some("sock".as_ref())
            && let Some(pid) = listener_of(&path)
        {
            signal(pid, Signal::KILL);
        }
    }
}

/// Returns the PID of the process that listens on a socket. The kernel answers, so the process may be hung.
fn listener_of(socket: &Path) -> Option<u32> {
    let stream = UnixStream::connect(socket).ok()?;
    let peer = rustix::net::sockopt::socket_peercred(&stream).ok()?;
    u32::try_from(peer.pid.as_raw_nonzero().get()).ok()
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(dir) else { return Vec::new() };
    entries.flatten().map(|entry| entry.path()).collect()
}

fn is_log(path: &Path) -> bool {
    path.extension() == Some("log".as_ref())
}
