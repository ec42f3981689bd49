//! A scripted child process that accesses a mount, so that tests can observe blocking calls and fatal
//! signals. `process.py` implements the commands. The process is killed on drop.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, unbounded};
use rustix::process::{Pid, Signal, kill_process};

use crate::{Cluster, libraries, scifs_program};

/// An upper bound for any operation, even on a heavily loaded machine.
pub const TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Debug)]
pub struct Process {
    child: Child,
    commands: ChildStdin,
    replies: Receiver<String>,
    mountpoint: PathBuf,
}

/// The outcome of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Ok(String),
    Errno(i32),
    /// The process was killed by this signal.
    Killed(i32),
    /// No reply arrived before the timeout.
    Pending,
}

pub const EBADF: Reply = Reply::Errno(9);
pub const EINVAL: Reply = Reply::Errno(22);
pub const ENOTTY: Reply = Reply::Errno(25);
pub const ETIMEDOUT: Reply = Reply::Errno(110);
pub const EIO: Reply = Reply::Errno(5);
pub const EINTR: Reply = Reply::Errno(4);
pub const ENOSPC: Reply = Reply::Errno(28);
pub const EAGAIN: Reply = Reply::Errno(11);
pub const EDEADLK: Reply = Reply::Errno(35);
pub const SIGBUS: Reply = Reply::Killed(7);

pub fn value(value: impl ToString) -> Reply {
    Reply::Ok(value.to_string())
}

pub trait Spawn {
    /// Starts a scripted process that uses a node's mount.
    fn spawn(&self, node: usize) -> Process;
}

impl Spawn for Cluster {
    fn spawn(&self, node: usize) -> Process {
        Process::start(self.mountpoint(node))
    }
}

/// The tests start hundreds of processes. The `python3` on `PATH` may be the script of a version manager,
/// which takes several times as long to start.
const PYTHON: &str = "/usr/bin/python3";

impl Process {
    pub fn start(mountpoint: &Path) -> Self {
        Self::spawn(Command::new(PYTHON), mountpoint)
    }

    /// Starts a process under `scifs exec`.
    pub fn start_preloaded(mountpoint: &Path) -> Self {
        libraries();
        let mut command = Command::new(scifs_program());
        command.args(["exec", "--", PYTHON]);
        Self::spawn(command, mountpoint)
    }

    /// Starts a process through a command that runs its further arguments.
    pub fn start_under(wrapper: &[&str], mountpoint: &Path) -> Self {
        let mut command = Command::new(wrapper[0]);
        command.args(&wrapper[1..]).arg(PYTHON);
        Self::spawn(command, mountpoint)
    }

    fn spawn(mut python: Command, mountpoint: &Path) -> Self {
        let mut child = python
            .args([
                "-S",
                "-c",
                &format!("{}{}serve()", include_str!("process.py"), include_str!("sharing.py")),
            ])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let commands = child.stdin.take().unwrap();
        let output = child.stdout.take().unwrap();
        let (sender, replies) = unbounded();
        std::thread::spawn(move || {
            let mut lines = BufReader::new(output).lines().map_while(Result::ok);
            lines.try_for_each(|line| sender.send(line))
        });
        Self { child, commands, replies, mountpoint: mountpoint.into() }
    }

    /// Sends a command without waiting for its reply.
    pub fn send(&mut self, command: &str) {
        // If the process has died, waiting for the reply reports that.
        let _ = writeln!(self.commands, "{command}");
    }

    pub fn recv(&mut self, timeout: Duration) -> Reply {
        match self.replies.recv_timeout(timeout) {
            Ok(line) => match line.split_once(' ') {
                Some(("errno", number)) => Reply::Errno(number.parse().unwrap()),
                Some(("ok", value)) => Reply::Ok(value.into()),
                _ => panic!("malformed reply from the test process: {line:?}"),
            },
            Err(RecvTimeoutError::Timeout) => Reply::Pending,
            Err(RecvTimeoutError::Disconnected) => {
                Reply::Killed(self.child.wait().unwrap().signal().unwrap_or_default())
            }
        }
    }

    /// Runs a command and returns its outcome.
    pub fn try_run(&mut self, command: &str) -> Reply {
        self.send(command);
        self.recv(TIMEOUT)
    }

    /// Runs a command that must succeed and returns its value.
    pub fn run(&mut self, command: &str) -> String {
        match self.try_run(command) {
            Reply::Ok(value) => value,
            other => panic!("{command}: {other:?}"),
        }
    }

    /// Opens or creates a file in the mount for reading and writing. Commands refer to it by `name`.
    pub fn open(&mut self, name: &str) {
        self.open_as(name, "rw");
    }

    pub fn open_as(&mut self, name: &str, mode: &str) {
        let path = self.mountpoint.join(name);
        self.run(&format!("open {name} {} {mode}", path.display()));
    }

    /// Sends a command and returns once the process is blocked in a FUSE request.
    pub fn run_until_blocked(&mut self, command: &str) {
        self.send(command);
        let deadline = Instant::now() + TIMEOUT;
        let wchan = format!("/proc/{}/wchan", self.child.id());
        while !std::fs::read_to_string(&wchan).is_ok_and(|wchan| wchan.contains("request_wait")) {
            assert!(Instant::now() < deadline, "{command} did not block: {:?}", self.recv(Duration::ZERO));
            std::thread::yield_now();
        }
    }

    /// Counts the threads that are blocked in a FUSE request.
    pub fn blocked_threads(&self) -> usize {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", self.child.id())).unwrap().flatten();
        let wchans = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("wchan")).ok());
        wchans.filter(|wchan| wchan.contains("request_wait")).count()
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Kills the process and returns whether it exited before the timeout.
    pub fn kill(&mut self) -> bool {
        let _ = self.child.kill();
        let deadline = Instant::now() + TIMEOUT;
        while self.child.try_wait().unwrap().is_none() {
            if Instant::now() > deadline {
                return false;
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        true
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // A process stuck in a FUSE request exits only when the cluster is unmounted, so wait briefly.
        let _ = self.child.kill();
        let deadline = Instant::now() + Duration::from_secs(2);
        while self.child.try_wait().is_ok_and(|status| status.is_none()) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}
