//! `scifs status` and `scifs ping`, which query a local node over its control socket.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::{CliError, print, show};
use scifs::daemon::control::{self, mounts};

/// Show a local node's cluster, memory, mount and request statistics
#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    /// Node name, mountpoint or control socket path (default: the only local node)
    node: Option<String>,
    /// Print JSON, including all metrics
    #[arg(long)]
    json: bool,
}

/// Measure the round-trip time from a local node to every other member
#[derive(Debug, clap::Args)]
pub(crate) struct PingArgs {
    /// Node name, mountpoint or control socket path (default: the only local node)
    node: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn status(args: &StatusArgs) -> Result<(), CliError> {
    let mut response = request_node(args.node.as_deref(), "status")?;
    // This request involves the other members. It fails while the node is rejoining, leaving the keys null.
    let damage = request_node(args.node.as_deref(), "unavailable").unwrap_or_default();
    for key in ["unavailable_pages", "silent"] {
        response[key] = damage[key].clone();
    }
    print(&if args.json { format!("{response:#}") } else { show::status(&response) });
    Ok(())
}

pub(crate) fn ping(args: &PingArgs) -> Result<(), CliError> {
    let response = request_node(args.node.as_deref(), "ping")?;
    print(&if args.json { format!("{response:#}") } else { show::round_trips(&response) });
    Ok(())
}

/// Sends a request to the given node, or to the only local node if none is given.
pub(crate) fn request_node(node: Option<&str>, request: &str) -> Result<Value, CliError> {
    let socket = match node {
        Some(node) => resolve_socket(node)?,
        None => only_running_socket()?,
    };
    request_socket(&socket.to_string_lossy(), request)
}

/// Sends a request, and converts an error response to an error.
pub(crate) fn request_socket(socket: &str, request: &str) -> Result<Value, CliError> {
    let response = control::request(socket, request)?;
    match response["error"].as_str() {
        Some(error) => Err(CliError::Refused(error.into())),
        None => Ok(response),
    }
}

/// Resolves a node argument to a control socket. An argument containing a slash is a path; otherwise a node
/// name takes precedence over a directory name.
pub(crate) fn resolve_socket(node: &str) -> Result<PathBuf, CliError> {
    let path = Path::new(node);
    let socket = control::socket_path(node);
    let named = if node.contains('/') { control::name_of(path).is_some() } else { socket.exists() };
    if named {
        return Ok(socket);
    }
    match mounts::containing(path) {
        Ok(Some(mounted)) => {
            let socket = mounts::socket_of(&mounted).filter(|socket| control::pid_of(socket).is_some());
            socket.ok_or(CliError::NotServed(mounted.mountpoint))
        }
        Ok(None) if let Some(unmounted) = unmounted_node(path) => Ok(unmounted),
        Ok(None) if node.contains('/') => {
            Err(CliError::NodeSelection(format!("{node} is not on a SciFS mount")))
        }
        // Treat it as a node name, so that the connection error reports it as one.
        _ => Ok(socket),
    }
}

/// Finds the socket of a node that has not mounted `mountpoint` yet, or was unmounted and has not left yet.
pub(crate) fn unmounted_node(mountpoint: &Path) -> Option<PathBuf> {
    mounts::sockets_for(mountpoint).into_iter().find(|socket| {
        // A starting node answers every request with an error.
        control::request(&socket.to_string_lossy(), "leave-progress").is_ok_and(|reply| !reply.is_null())
    })
}

fn only_running_socket() -> Result<PathBuf, CliError> {
    let mut running: Vec<_> =
        control::sockets().into_iter().filter(|socket| control::pid_of(socket).is_some()).collect();
    match (running.pop(), running.len()) {
        (Some(socket), 0) => Ok(socket),
        (None, _) => Err(CliError::NodeSelection(format!(
            "no node is running for this user (checked {}); start one with: scifs MOUNTPOINT",
            control::runtime_dir().display()
        ))),
        (Some(last), _) => {
            running.push(last);
            let names: Vec<_> = running.iter().filter_map(|socket| control::name_of(socket)).collect();
            Err(CliError::NodeSelection(format!(
                "several nodes are running; specify one of: {}",
                names.join(", ")
            )))
        }
    }
}
