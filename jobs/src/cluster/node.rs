//! The node of one host: a child process that mounts the job's cluster.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;

use nix::sys::signal::SigSet;
use nix::sys::signal::Signal::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::thread::CpuSet;
use scifs_command::CliError;
use scifs_control::Client;
use scifs_control::exit::Exit;

use super::directory::{Directories, Paths};
use super::error::ClusterError;
use super::messages::{Key, NodePlan};
use super::network::Port;
use super::{Config, Input, Message, host_name};
use crate::daemon::{self, Cause, Daemon, Detach, Settings};
use crate::supervisor::Supervisor;
use crate::sys;
use crate::text::signal_name;

const LOG_VARIABLE: &str = "SCIFS_LOG";
/// Hides the warnings that a job's user can do nothing about: optional FUSE requests, the lack of real-time
/// priority, and handshakes that were abandoned because many nodes have dialed each other at once.
const LOG_FILTER: &str =
    "warn,fuser=error,scios::priority=error,scios::verbs::tcp::receiver::handshake=error";
/// With `--hosts`, the hub reports a silent or lost host once, so the nodes need not.
const LOSS_FILTER: &str = "scios::verbs::tcp::receiver::establish=error,scios::verbs::tcp::receiver::sweep=error,\
    scios::cluster::membership::reconcile=error,scios::node::incarnation=error,scifs::peers::link=error";
/// The node's name is part of the path of its control socket, which has at most 107 bytes.
const HOST_CHARS_MAX: usize = 20;

#[derive(Debug)]
pub(super) struct Node {
    daemon: Daemon,
    directories: Directories,
    _port: Port,
}

impl Node {
    pub(super) fn start<T>(
        config: &Config,
        plan: &NodePlan,
        supervisor: &mut Supervisor<Input, T>,
    ) -> Result<Self, ClusterError> {
        let name = name_of(config.place.rank);
        let arranged = config.arrangement().map(|arrangement| arrangement.endpoint);
        let endpoint = arranged.or(plan.endpoint).ok_or(ClusterError::HubLost)?;
        let port = config.network.reserve_port()?;
        let directories = Directories::create(Paths::new(&plan.id, config.place.rank))?;
        let Paths { mountpoint, runtime } = &directories.paths;
        let mut options = config.options.clone();
        options.push(format!("listen={}", SocketAddr::new(endpoint.listen, port.number)));
        options.extend(plan.join.iter().map(|member| format!("join={member}")));
        let started = secret_file(&endpoint.secret).and_then(|secret| {
            let settings = Settings { name: &name, mountpoint, runtime, options: &options, secret };
            Daemon::start(
                settings,
                |command| adapt_to_batch_system(command, config, plan),
                supervisor,
                |news| Input(Message::Node(news)),
            )
        });
        match started {
            Ok(daemon) => Ok(Self { daemon, directories, _port: port }),
            Err(source) => {
                // The next job removes what remains.
                let _ = directories.remove(config.detach);
                Err(ClusterError::Spawn { host: host_name(), source })
            }
        }
    }

    pub(super) fn paths(&self) -> &Paths {
        &self.directories.paths
    }

    pub(super) fn daemon(&self) -> &Daemon {
        &self.daemon
    }

    pub(super) fn stop(self, detach: Detach) -> Result<(), CliError> {
        self.daemon.kill();
        self.directories.remove(detach)
    }
}

/// Returns the name of the node of a rank on this host.
fn name_of(rank: u32) -> String {
    let is_plain = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let host: String = host_name().chars().take_while(is_plain).take(HOST_CHARS_MAX).collect();
    format!("{host}-{rank}")
}

pub(super) fn control(paths: &Paths, rank: u32) -> Client {
    daemon::control(&paths.runtime, &name_of(rank))
}

pub(super) fn explain(cause: Cause) -> ClusterError {
    let (status, last_words) = match cause {
        Cause::Exited { status, last_words } => (status, last_words),
        Cause::Unreachable(cause) => {
            return ClusterError::Node { host: host_name(), cause, exit: Exit::Failed };
        }
    };
    let exit = status.code().and_then(|code| Exit::from_code(code as u8));
    let cause = match (status.signal(), last_words) {
        (Some(signal), _) => format!("it was killed by {}", signal_name(signal)),
        (None, Some(words)) if !status.success() => words,
        (None, _) => format!("it stopped while the job was running ({status})"),
    };
    let exit = exit.filter(|exit| *exit != Exit::Success).unwrap_or(Exit::Failed);
    ClusterError::Node { host: host_name(), cause, exit }
}

fn adapt_to_batch_system(command: &mut Command, config: &Config, plan: &NodePlan) {
    if std::env::var_os(LOG_VARIABLE).is_none() {
        let filters = [LOG_FILTER].into_iter().chain(config.arrangement().map(|_| LOSS_FILTER));
        command.env(LOG_VARIABLE, Vec::from_iter(filters).join(","));
    }
    // Batch systems signal every process of a job, and its commands may need the mount to save their state.
    sys::block_signals(command, SigSet::from_iter([SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2]));
    // Launchers bind each rank to a core, but the node serves all ranks of its host.
    if !plan.cpus.is_empty() {
        let mut cpus = CpuSet::new();
        for cpu in &plan.cpus {
            cpus.set(*cpu);
        }
        sys::set_affinity(command, cpus);
    }
}

/// Puts the secret into a file that has no name and is on no disk.
fn secret_file(secret: &Key) -> io::Result<File> {
    let mut file = File::from(memfd_create("scifs-secret", MemfdFlags::CLOEXEC)?);
    file.set_permissions(Permissions::from_mode(0o600))?;
    file.write_all(&secret.0)?;
    Ok(file)
}
