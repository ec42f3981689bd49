//! The daemon of a private cluster's node, as a helper that dies with its supervisor.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ChildStderr, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Sender, bounded};
use rustix::process::Signal;
use scifs_command::{CliError, Process};
use scifs_control::{Client, mounts};
use serde::Serialize;

use crate::supervisor::Supervisor;
use crate::sys;
use crate::text::complain;

/// Starts the error with which a node exits. Lines of its log start with the time.
const ERROR_PREFIX: &str = "scifs: ";
/// How long to wait for a killed node, whose memory the kernel must free.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Detaches a mount, even if it is in use.
pub type Detach = fn(&Path) -> Result<(), CliError>;

/// What a daemon is started with.
#[derive(Debug)]
pub(crate) struct Settings<'a> {
    pub(crate) name: &'a str,
    pub(crate) mountpoint: &'a Path,
    /// The directory of the control socket.
    pub(crate) runtime: &'a Path,
    /// The lists of mount options, including `listen=` and `join=`.
    pub(crate) options: &'a [String],
    pub(crate) secret: File,
}

#[derive(Debug)]
pub(crate) enum News {
    Mounted(Identity),
    Failed(Cause),
}

#[derive(Debug, Serialize)]
pub(crate) struct Identity {
    name: String,
    /// The number of the node in its cluster.
    id: u32,
    /// The address through which other nodes can join.
    pub(crate) address: String,
}

#[derive(Debug)]
pub(crate) enum Cause {
    Exited {
        status: ExitStatus,
        last_words: Option<String>,
    },
    /// Contains the error of a request to its control socket.
    Unreachable(String),
}

#[derive(Debug)]
pub(crate) struct Daemon {
    pid: u32,
    /// This is `None` if the daemon exited at once.
    process: Option<Process>,
    /// Passes the exit status to the thread that reads the log, which adds the last words.
    exited: Sender<ExitStatus>,
    /// Set when the job ends. The node would then only log the loss of its peers.
    is_muted: Arc<AtomicBool>,
}

impl Daemon {
    /// Starts a daemon, after letting the caller `adjust` the command. Its news become inputs through `wrap`.
    pub(crate) fn start<I: Send + 'static, T>(
        settings: Settings<'_>,
        adjust: impl FnOnce(&mut Command),
        supervisor: &mut Supervisor<I, T>,
        wrap: fn(News) -> I,
    ) -> io::Result<Self> {
        let Settings { name, mountpoint, runtime, options, secret } = settings;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(mountpoint).arg("-f");
        for list in options {
            command.args(["-o", list]);
        }
        command.args(["-o", &format!("name={name},secret=/proc/self/fd/0,auto_unmount")]);
        command.env("SCIFS_RUNTIME_DIR", runtime).env_remove(scifs_control::notify::SOCKET_ENV);
        command.stdin(secret).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        adjust(&mut command);
        let mut child = supervisor.spawn_helper(sys::tie_to_parent(&mut command))?;
        if let Some(output) = child.stdout.take() {
            let inputs = supervisor.inputs();
            let control = control(runtime, name);
            // A node in the foreground prints one line, when it is ready.
            thread::spawn(move || {
                if let Some(Ok(_)) = BufReader::new(output).lines().next() {
                    inputs.send(wrap(identify(&control)));
                }
            });
        }
        let is_muted = Arc::new(AtomicBool::new(false));
        let (exited, exit_status) = bounded(1);
        if let Some(log) = child.stderr.take() {
            let inputs = supervisor.inputs();
            let name = name.to_owned();
            let is_muted = Arc::clone(&is_muted);
            thread::spawn(move || {
                let last_words = forward_log(log, &name, &is_muted);
                if let Ok(status) = exit_status.recv() {
                    inputs.send(wrap(News::Failed(Cause::Exited { status, last_words })));
                }
            });
        }
        Ok(Self { pid: child.id(), process: Process::from_pid(child.id()), exited, is_muted })
    }

    /// Takes note of the exit of any child.
    pub(crate) fn on_exit(&self, pid: u32, status: ExitStatus) {
        if pid == self.pid {
            // This fails only if the daemon has exited before, and another child has got its PID.
            let _ = self.exited.try_send(status);
        }
    }

    pub(crate) fn mute(&self) {
        self.is_muted.store(true, Ordering::Relaxed);
    }

    /// Kills the daemon. A graceful departure would only move pages to nodes that are about to exit too.
    pub(crate) fn kill(self) {
        self.mute();
        if let Some(process) = self.process {
            process.signal(Signal::KILL);
            process.wait(EXIT_TIMEOUT);
        }
    }
}

pub(crate) fn control(runtime: &Path, name: &str) -> Client {
    Client::new(runtime.join(format!("{name}.sock")))
}

fn identify(control: &Client) -> News {
    match control.status() {
        Ok(status) => News::Mounted(Identity {
            name: status.node.name,
            id: status.node.number.unwrap_or_default(),
            address: status.node.address,
        }),
        Err(error) => News::Failed(Cause::Unreachable(error.to_string())),
    }
}

/// Copies the node's log to the standard error until the node exits. Returns its error instead of copying it.
fn forward_log(log: ChildStderr, name: &str, is_muted: &AtomicBool) -> Option<String> {
    let mut last_words = None;
    for line in BufReader::new(log).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        if let Some(words) = line.strip_prefix(ERROR_PREFIX) {
            last_words = Some(words.to_owned());
        } else if !is_muted.load(Ordering::Relaxed) {
            complain(&format!("node {name}: {line}"));
        }
    }
    last_words
}

/// Detaches the mount of a daemon that has been killed, if it is still there.
pub(crate) fn remove_mount(mountpoint: &Path, detach: Detach) -> Result<(), CliError> {
    let is_mounted = || mounts::scifs_at(mountpoint).map(|it| it.is_some()).map_err(CliError::MountTable);
    // The node's mount guard does the same, and may be first.
    if is_mounted()?
        && let Err(error) = detach(mountpoint)
        && is_mounted()?
    {
        return Err(error);
    }
    Ok(())
}
