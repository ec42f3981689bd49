//! Runs, signals and observes processes.

use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open};
use serde_json::Value;

use crate::{Error, TIMEOUT, try_wait_for, wait_for};

/// Locates a binary of the workspace, from another binary or from a test executable. Cargo puts the latter in
/// `build/PACKAGE/HASH/out` below the binaries.
pub fn binary(name: &str) -> Result<PathBuf, Error> {
    let this = std::env::current_exe().map_err(Error::io("locate the current executable"))?;
    for dir in [this.parent(), this.ancestors().nth(5)].into_iter().flatten() {
        let path = dir.join(name);
        if path.is_file() {
            return Ok(path);
        }
    }
    Err(Error::NoBinary(name.into()))
}

/// Runs a command that must succeed within [`TIMEOUT`], and returns its standard output.
pub fn run(command: &mut Command) -> Result<String, Error> {
    run_within(command, TIMEOUT)
}

/// Runs a command that must succeed within `timeout`, and returns its standard output.
pub fn run_within(command: &mut Command, timeout: Duration) -> Result<String, Error> {
    let line = command_line(command);
    match output_within(command, timeout).map_err(Error::io(format!("run `{line}`")))? {
        None => Err(Error::Timeout { what: format!("`{line}`"), timeout }),
        Some(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Some(output) => {
            let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            Err(Error::Failed { command: line, status: output.status, stderr })
        }
    }
}

/// Runs a command with `--json` and parses its output.
pub(crate) fn run_json(command: &mut Command) -> Result<Value, Error> {
    let text = run(command.arg("--json"))?;
    serde_json::from_str(&text).map_err(|error| Error::Json { command: command_line(command), error })
}

fn command_line(command: &Command) -> String {
    let mut words = vec![command.get_program().to_string_lossy()];
    words.extend(command.get_args().map(|argument| argument.to_string_lossy()));
    words.join(" ")
}

/// Runs a command. Kills it and returns `None` after `timeout`.
fn output_within(command: &mut Command, timeout: Duration) -> io::Result<Option<Output>> {
    // Unlike pipes, files need not be drained while waiting, and a daemon that inherits them does no harm.
    let stdout = File::from(memfd_create("stdout", MemfdFlags::CLOEXEC)?);
    let stderr = File::from(memfd_create("stderr", MemfdFlags::CLOEXEC)?);
    command.stdin(Stdio::null()).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
    let mut child = command.spawn()?;
    let exit = pidfd_open(Pid::from_child(&child), PidfdFlags::empty())?;
    if !becomes_readable(&exit, timeout)? {
        // Waiting for it could hang too, if it is blocked in a FUSE request.
        child.kill()?;
        return Ok(None);
    }
    let status = child.wait()?;
    Ok(Some(Output { status, stdout: contents(stdout)?, stderr: contents(stderr)? }))
}

fn contents(mut file: File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Waits until a descriptor is readable. Returns `false` after `timeout`.
pub(crate) fn becomes_readable(file: &impl AsFd, timeout: Duration) -> io::Result<bool> {
    let deadline = Instant::now() + timeout;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let left = Timespec::try_from(left).map_err(io::Error::other)?;
        match poll(&mut [PollFd::new(file, PollFlags::IN)], Some(&left)) {
            Ok(ready) => return Ok(ready > 0),
            Err(Errno::INTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
}

/// Asserts that a command succeeded, and returns its standard output.
#[track_caller]
pub fn assert_success(output: &Output, what: &str) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{what}: {}: {stderr}", output.status);
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Signals a process, unless it has already exited.
pub fn signal(pid: u32, signal: Signal) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a valid PID");
    let _ = kill_process(pid, signal);
}

/// Returns whether a process exists and is not a zombie.
pub fn is_running(pid: u32) -> bool {
    state(Path::new(&format!("/proc/{pid}"))).is_some_and(|state| state != 'Z')
}

/// Returns the ps(1) state letter of each thread of a process.
pub fn thread_states(pid: u32) -> String {
    let Ok(tasks) = fs::read_dir(format!("/proc/{pid}/task")) else { return String::new() };
    tasks.flatten().filter_map(|task| state(&task.path())).collect()
}

/// Waits until every thread of a process is in one of the `wanted` states, and returns the states.
pub fn wait_for_threads(pid: u32, wanted: &str) -> Result<String, Error> {
    try_wait_for(&format!("the threads of process {pid} to be in state {wanted}"), || {
        let states = thread_states(pid);
        states.chars().all(|state| wanted.contains(state)).then_some(states)
    })
}

/// Reads the state letter from a process's or thread's directory in /proc.
fn state(dir: &Path) -> Option<char> {
    let stat = fs::read_to_string(dir.join("stat")).ok()?;
    // The state follows the command name, which may contain any character.
    let (_, rest) = stat.rsplit_once(") ")?;
    rest.chars().next()
}

/// A child process that is killed on drop.
#[derive(Debug)]
pub struct ChildGuard(pub Child);

impl ChildGuard {
    /// Waits for the process to exit and returns its exit code.
    #[track_caller]
    pub fn wait_for_exit(&mut self) -> Option<i32> {
        wait_for("the process to exit", || self.0.try_wait().unwrap()).code()
    }

    /// Reads all of stderr. The process must have exited.
    pub fn stderr(&mut self) -> String {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn output_may_exceed_a_pipe_buffer() {
        assert_eq!(run(&mut shell("head -c 1000000 /dev/zero")).unwrap().len(), 1_000_000);
    }

    #[test]
    fn failure_reports_stderr_and_a_hang_times_out() {
        let failure = run(&mut shell("printf 'no %s' luck >&2; exit 3")).unwrap_err();
        assert!(failure.to_string().ends_with("no luck"), "{failure}");
        let hang = run_within(&mut shell("exec sleep 100"), Duration::from_millis(10));
        assert!(matches!(hang, Err(Error::Timeout { .. })), "{hang:?}");
    }
}
