//! Finds the local node that the user has named on the command line.

use std::path::{Path, PathBuf};

use scifs_control::mounts::{self, MountEntry};
use scifs_control::{Client, ControlError, sockets};

use crate::CliError;

/// A SciFS mount, and the node that serves it.
#[derive(Debug)]
pub struct MountedNode {
    pub mountpoint: PathBuf,
    pub node: Client,
}

/// Finds the mount that contains `path`.
pub fn of_path(path: &Path) -> Result<MountedNode, CliError> {
    match mounts::containing(path).map_err(CliError::MountTable)? {
        Some(mounted) => Ok(MountedNode { node: serving(&mounted)?, mountpoint: mounted.mountpoint }),
        None => Err(CliError::NodeSelection(format!("{} is not on a SciFS mount", path.display()))),
    }
}

/// Resolves a node's name, mountpoint or control socket. An argument containing a slash is a path; otherwise
/// a node name takes precedence over a directory name.
pub fn resolve(argument: &str) -> Result<Client, CliError> {
    let path = Path::new(argument);
    let socket = sockets::socket_path(argument);
    let is_path = argument.contains('/');
    let names_socket = if is_path { sockets::name_of(path).is_some() } else { socket.exists() };
    if names_socket {
        return Ok(Client::new(socket));
    }
    match mounts::containing(path) {
        Ok(Some(mounted)) => serving(&mounted),
        Ok(None) if let Some(node) = unmounted(path) => Ok(node),
        Ok(None) if is_path => Err(CliError::NodeSelection(format!("{argument} is not on a SciFS mount"))),
        // Treat it as a node name, so that the connection error reports it as one.
        _ => Ok(Client::new(socket)),
    }
}

/// Resolves an optional argument. The default is the user's only running node.
pub fn resolve_or_only(argument: Option<&str>) -> Result<Client, CliError> {
    if let Some(argument) = argument {
        return resolve(argument);
    }
    let running = running();
    match &running[..] {
        [node] => Ok(node.clone()),
        [] => Err(CliError::NodeSelection(format!(
            "no node is running for this user (checked {}); start one with: scifs MOUNTPOINT",
            sockets::runtime_dir().display()
        ))),
        _ => {
            let names: Vec<_> = running.iter().filter_map(|node| sockets::name_of(node.socket())).collect();
            let names = names.join(", ");
            Err(CliError::NodeSelection(format!("several nodes are running; specify one of: {names}")))
        }
    }
}

/// Lists this user's running nodes.
pub fn running() -> Vec<Client> {
    sockets::list().into_iter().map(Client::new).filter(|node| node.pid().is_some()).collect()
}

/// Finds a node that has not mounted `mountpoint` yet, or was unmounted and has not left yet.
pub fn unmounted(mountpoint: &Path) -> Option<Client> {
    let mut nodes = mounts::sockets_for(mountpoint).into_iter().map(Client::new);
    // A starting node refuses every request.
    nodes.find(|node| matches!(node.leave_progress(), Ok(Some(_)) | Err(ControlError::Refused(_))))
}

fn serving(mounted: &MountEntry) -> Result<Client, CliError> {
    match mounts::socket_of(mounted).map(Client::new) {
        Some(node) if node.pid().is_some() => Ok(node),
        _ => observer(mounted).ok_or_else(|| CliError::NotServed(mounted.mountpoint.clone())),
    }
}

/// Finds the node of a mount that another user shares.
fn observer(mounted: &MountEntry) -> Option<Client> {
    let node = Client::observer(mounted);
    (mounted.is_shared && node.is_reachable()).then_some(node)
}

/// Lists the nodes of the mounts that other users share.
fn shared() -> Vec<(PathBuf, Client)> {
    let mut table = mounts::all().unwrap_or_default();
    table.retain(|mounted| mounted.kind == mounts::MOUNT_TYPE);
    // Bind mounts have the same device.
    table.sort_by(|a, b| a.device.cmp(&b.device));
    table.dedup_by(|a, b| a.device == b.device);
    table.iter().filter_map(|mounted| Some((mounted.mountpoint.clone(), observer(mounted)?))).collect()
}

/// Works like [`resolve_or_only`], but a user without nodes gets that of the only shared mount.
pub fn resolve_or_observe(argument: Option<&str>) -> Result<Client, CliError> {
    if argument.is_some() || !running().is_empty() {
        return resolve_or_only(argument);
    }
    match &shared()[..] {
        [] => resolve_or_only(None),
        [(_, node)] => Ok(node.clone()),
        several => {
            let paths: Vec<_> = several.iter().map(|(mountpoint, _)| mountpoint.to_string_lossy()).collect();
            let paths = paths.join(", ");
            Err(CliError::NodeSelection(format!("no node is running for this user; specify one of: {paths}")))
        }
    }
}

/// Builds a node name from the short host name and the PID, to distinguish nodes on the same host.
pub fn default_name() -> String {
    let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let hostname: String = hostname.chars().take_while(|c| *c != '.').take(32).collect();
    format!("{hostname}-{:04x}", std::process::id() & 0xffff)
}

/// Returns the host in a name that has the form of [`default_name`].
pub fn host_of_default_name(name: &str) -> Option<&str> {
    let (host, pid) = name.rsplit_once('-')?;
    (pid.len() == 4 && u16::from_str_radix(pid, 16).is_ok()).then_some(host)
}
