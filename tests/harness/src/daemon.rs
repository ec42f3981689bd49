//! One node, running in the foreground as a child of this process.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::process::{becomes_readable, run_json};
use crate::{Error, Sandbox, TIMEOUT, mounts, or_panic, wait_for};

/// A node's process. Dropping it kills the node and removes its mountpoint. A node that is then started under
/// the same name appends to the same log, `NAME.log` in the sandbox.
#[derive(Debug)]
pub struct Daemon {
    /// The address through which other nodes join. It is empty until the node is ready.
    pub address: String,
    name: String,
    process: Child,
    /// The `scifs` binary.
    program: PathBuf,
    socket: PathBuf,
    log: PathBuf,
    mountpoint: Option<PathBuf>,
    /// Names the process for the janitor, until it has been reaped and its PID may be reused.
    pid_file: Option<PathBuf>,
}

impl Daemon {
    /// Starts a node that mounts the sandbox's directory `name`, without waiting for it. `wrapper` is empty,
    /// or a command such as env(1) or nsenter(1) that executes its arguments in the same process.
    pub fn mount(sandbox: &Sandbox, name: &str, options: &str, wrapper: &[String]) -> Result<Self, Error> {
        let mountpoint = sandbox.dir.join(name);
        fs::create_dir_all(&mountpoint).map_err(Error::io(format!("create {}", mountpoint.display())))?;
        let mut command = Self::command(sandbox, wrapper);
        command.arg(&mountpoint).arg("-f");
        Self::spawn(sandbox, command, name, options, Some(mountpoint))
    }

    /// Starts a node without a mount, without waiting for it.
    pub fn donor(sandbox: &Sandbox, name: &str, options: &str) -> Result<Self, Error> {
        let mut command = Self::command(sandbox, &[]);
        command.arg("node");
        Self::spawn(sandbox, command, name, options, None)
    }

    /// Prepares `scifs` to run in its own session, like a background daemon. Ctrl-C then does not reach it, and
    /// the scheduler does not group it with the processes that load it; see autogroup in sched(7).
    fn command(sandbox: &Sandbox, wrapper: &[String]) -> Command {
        let mut command = sandbox.external("setsid");
        command.args(wrapper).arg(sandbox.program());
        command
    }

    fn spawn(
        sandbox: &Sandbox,
        mut command: Command,
        name: &str,
        options: &str,
        mountpoint: Option<PathBuf>,
    ) -> Result<Self, Error> {
        let log = sandbox.dir.join(format!("{name}.log"));
        let stderr = File::options().append(true).create(true).open(&log);
        let stderr = stderr.map_err(Error::io(format!("open {}", log.display())))?;
        command.args(["-o", &format!("name={name},{options}")]);
        command.stdout(Stdio::piped()).stderr(stderr);
        let process = command.spawn().map_err(Error::io("run setsid"))?;
        let pid_file = sandbox.runtime().join(format!("{name}.pid"));
        let daemon = Self {
            address: String::new(),
            name: name.into(),
            process,
            program: sandbox.program().into(),
            socket: sandbox.socket(name),
            log,
            mountpoint,
            pid_file: Some(pid_file.clone()),
        };
        fs::write(pid_file, format!("{}\n", daemon.pid())).map_err(Error::io("write a PID file"))?;
        Ok(daemon)
    }

    /// Waits for the line with which the node announces that it has joined and mounted.
    pub fn wait_until_ready(&mut self) -> Result<(), Error> {
        let stdout = self.process.stdout.as_mut().expect("stdout is piped");
        let mut line = String::new();
        if becomes_readable(stdout, TIMEOUT).map_err(Error::io("wait for a node"))? {
            BufReader::new(stdout).read_line(&mut line).map_err(Error::io("read from a node"))?;
        }
        let Some((_, rest)) = line.split_once("listens on ") else {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            return Err(Error::Startup { name: self.name.clone(), log: format!("{line}{}", log.trim_end()) });
        };
        self.address = rest.chars().take_while(|character| !matches!(character, ' ' | ';')).collect();
        Ok(())
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Returns the path of the control socket.
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    #[track_caller]
    pub fn mountpoint(&self) -> &Path {
        self.mountpoint.as_deref().expect("the node has a mount")
    }

    /// Returns the output of `scifs status --json`.
    pub fn try_status(&self) -> Result<Value, Error> {
        // In its own process group, the command is not interrupted by Ctrl-C, which the caller may handle.
        run_json(Command::new(&self.program).arg("status").arg(&self.socket).process_group(0))
    }

    #[track_caller]
    pub fn status(&self) -> Value {
        or_panic(self.try_status())
    }

    /// Counts the requests for names, attributes and listings that no cache lease has covered.
    #[track_caller]
    pub fn cache_misses(&self) -> u64 {
        let status = self.status();
        let families = status["metrics"]["families"].as_array().unwrap();
        let family = families.iter().find(|family| family["name"] == "scifs_cache_misses_total").unwrap();
        family["series"][0]["value"].as_u64().unwrap()
    }

    /// Counts the LOOKUP and GETATTR requests of the kernel.
    #[track_caller]
    pub fn metadata_requests(&self) -> u64 {
        let status = self.status();
        let families = status["metrics"]["families"].as_array().unwrap();
        // The family appears with the first request.
        let requests = families.iter().filter(|family| family["name"] == "scifs_fuse_request_ns");
        requests
            .flat_map(|family| family["series"].as_array().unwrap())
            .filter(|series| matches!(series["labels"]["kind"].as_str(), Some("lookup" | "getattr")))
            .map(|series| series["value"]["count"].as_u64().unwrap())
            .sum()
    }

    /// Returns the names of the members that the node sees.
    #[track_caller]
    pub fn members(&self) -> Vec<String> {
        let status = self.status();
        let members = status["members"].as_array().unwrap();
        members.iter().map(|member| member["name"].as_str().unwrap().to_owned()).collect()
    }

    /// Sends a signal, without waiting for its effect.
    #[track_caller]
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }

    /// Simulates a crash, and waits until the process has exited. The dead mount remains.
    #[track_caller]
    pub fn kill(&mut self) {
        self.process.kill().unwrap();
        self.wait_for_exit();
    }

    /// Returns the exit status, or `None` while the node is running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        let status = self.process.try_wait().expect("the daemon is a child of this process")?;
        self.remove_pid_file();
        Some(status)
    }

    fn remove_pid_file(&mut self) {
        if let Some(path) = self.pid_file.take() {
            let _ = fs::remove_file(path);
        }
    }

    /// Waits for the process to exit and returns its exit code.
    #[track_caller]
    pub fn wait_for_exit(&mut self) -> Option<i32> {
        wait_for("the node to exit", || self.exit_status()).code()
    }

    /// Kills the process and detaches its mount, without waiting.
    pub(crate) fn abort(&mut self) {
        // This fails only if the process has exited.
        let _ = self.process.kill();
        if let Some(mountpoint) = self.mountpoint.take()
            && mounts::detach_below(&mountpoint)
        {
            // Otherwise a client that is still running would create files in the bare mountpoint.
            let _ = fs::remove_dir(mountpoint);
        }
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.abort();
        self.remove_pid_file();
        let _ = self.process.wait();
    }
}
