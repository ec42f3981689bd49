//! The node of one host: a child process that mounts the job's cluster.

use std::fs::{File, Permissions};
use std::io::{self, BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use nix::sys::signal::SigSet;
use nix::sys::signal::Signal::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::thread::CpuSet;
use scifs::daemon::control::Client;
use scifs::exit::Exit;
use scifs_command::{CliError, Process};

use super::directory::{Directories, Paths};
use super::error::ClusterError;
use super::messages::{Key, NodePlan};
use super::{Config, Detach, Mailbox, Message, host_name};
use crate::sys;
use crate::text::signal_name;

const LOG_VARIABLE: &str = "SCIFS_LOG";
/// Starts the error with which a node exits. Lines of its log start with the time.
const ERROR_PREFIX: &str = "scifs: ";
/// How long to wait for a killed node, whose memory the kernel must free.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The node's name is part of the path of its control socket, which has at most 107 bytes.
const HOST_CHARS_MAX: usize = 20;

#[derive(Debug)]
pub(super) struct Node {
    name: String,
    child: Child,
    directories: Directories,
    /// Set when the job ends. The node would then only log the loss of its peers.
    is_muted: Arc<AtomicBool>,
}

impl Node {
    /// Starts a node, which reports to `mailbox` when it has mounted and when it has exited.
    pub(super) fn start(config: &Config, plan: &NodePlan, mailbox: &Mailbox) -> Result<Self, ClusterError> {
        let is_plain = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        let host: String = host_name().chars().take_while(is_plain).take(HOST_CHARS_MAX).collect();
        let name = format!("{host}-{}", config.rank);
        let directories = Directories::create(Paths::new(&plan.id, config.rank))?;
        let mut child = match spawn(config, plan, &name, &directories.paths) {
            Ok(child) => child,
            Err(source) => {
                // The next job removes what remains.
                let _ = directories.remove(config.detach);
                return Err(ClusterError::Spawn { host: host_name(), source });
            }
        };
        if let Some(output) = child.stdout.take() {
            let mailbox = mailbox.clone();
            // A node in the foreground prints one line, when it is ready.
            thread::spawn(move || {
                if let Some(Ok(_)) = BufReader::new(output).lines().next() {
                    mailbox.send(Message::NodeMounted);
                }
            });
        }
        let is_muted = Arc::new(AtomicBool::new(false));
        if let Some(log) = child.stderr.take() {
            let mailbox = mailbox.clone();
            let name = name.clone();
            let is_muted = Arc::clone(&is_muted);
            thread::spawn(move || mailbox.send(Message::NodeExited(forward_log(log, &name, &is_muted))));
        }
        Ok(Self { name, child, directories, is_muted })
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the address through which other nodes can join.
    pub(super) fn address(&self) -> Result<String, ClusterError> {
        let socket = self.directories.paths.runtime.join(format!("{}.sock", self.name));
        match Client::new(socket).status() {
            Ok(status) => Ok(status.node.address),
            Err(error) => {
                Err(ClusterError::Node { host: host_name(), cause: error.to_string(), exit: Exit::Failed })
            }
        }
    }

    pub(super) fn mute(&self) {
        self.is_muted.store(true, Ordering::Relaxed);
    }

    /// Reaps a node that has closed its standard error.
    pub(super) fn explain_exit(&mut self, last_words: Option<String>) -> ClusterError {
        let status = self.child.wait().unwrap_or_default();
        let exit = status.code().and_then(|code| Exit::from_code(code as u8));
        let cause = match (status.signal(), last_words) {
            (Some(libc::SIGKILL), _) => {
                "it was killed; if the job ran out of memory, lower -o memory=".into()
            }
            (Some(signal), _) => format!("it was killed by {}", signal_name(signal)),
            (None, Some(words)) if !status.success() => words,
            (None, _) => format!("it stopped while the job was running ({status})"),
        };
        let exit = exit.filter(|exit| *exit != Exit::Success).unwrap_or(Exit::Failed);
        ClusterError::Node { host: host_name(), cause, exit }
    }

    /// Kills the node. A graceful departure would only move pages to nodes that are about to exit too.
    pub(super) fn stop(mut self, detach: Detach) -> Result<(), CliError> {
        self.mute();
        let is_running = matches!(self.child.try_wait(), Ok(None));
        let process = if is_running { Process::from_pid(self.pid()) } else { None };
        // This cannot fail for a child, even if it has been reaped.
        let _ = self.child.kill();
        if process.is_some_and(|process| process.wait(EXIT_TIMEOUT)) {
            let _ = self.child.try_wait();
        }
        self.directories.remove(detach)
    }
}

fn spawn(config: &Config, plan: &NodePlan, name: &str, paths: &Paths) -> io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg(&paths.mountpoint).arg("-f");
    for list in &config.options {
        command.args(["-o", list]);
    }
    let listen = SocketAddr::new(plan.listen, 0);
    command.args(["-o", &format!("name={name},listen={listen},secret=/proc/self/fd/0,auto_unmount")]);
    if let Some(member) = &plan.join {
        command.args(["-o", &format!("join={member}")]);
    }
    if std::env::var_os(LOG_VARIABLE).is_none() {
        // fuser warns of optional requests, for which the kernel has a fallback.
        command.env(LOG_VARIABLE, "warn,fuser=error");
    }
    command.env("SCIFS_RUNTIME_DIR", &paths.runtime).env_remove(scifs::daemon::notify::SOCKET_ENV);
    command.stdin(secret_file(&plan.secret)?).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    // Batch systems signal every process of a job, and its commands may need the mount to save their state.
    sys::block_signals(&mut command, SigSet::from_iter([SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2]));
    // Launchers bind each rank to a core, but the node serves all ranks of its host.
    if !plan.cpus.is_empty() {
        let mut cpus = CpuSet::new();
        for cpu in &plan.cpus {
            cpus.set(*cpu);
        }
        sys::set_affinity(&mut command, cpus);
    }
    sys::tie_to_parent(&mut command, None).spawn()
}

/// Puts the secret into a file that has no name and is on no disk.
fn secret_file(secret: &Key) -> io::Result<File> {
    let mut file = File::from(memfd_create("scifs-secret", MemfdFlags::CLOEXEC)?);
    file.set_permissions(Permissions::from_mode(0o600))?;
    file.write_all(&secret.0)?;
    Ok(file)
}

/// Copies the node's log to the standard error until the node exits. Returns its error instead of copying it.
fn forward_log(log: ChildStderr, name: &str, is_muted: &AtomicBool) -> Option<String> {
    let mut last_words = None;
    for line in BufReader::new(log).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        if let Some(words) = line.strip_prefix(ERROR_PREFIX) {
            last_words = Some(words.to_owned());
        } else if !is_muted.load(Ordering::Relaxed) {
            // A closed standard error must not block the node.
            let _ = io::stderr().write_all(format!("scifs: node {name}: {line}\n").as_bytes());
        }
    }
    last_words
}
