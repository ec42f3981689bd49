//! Mounts a mountpoint again while its previous node is still waiting to hand over its pages.
//!
//! The new node joins the same cluster, and so provides the memory that its predecessor needs.

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::time::{Duration, Instant};

use scios::limits::NODE_NAME_BYTES_MAX;
use scios::node::NodeConfig;

use scifs_control::{Client, ControlError, Refusal, mounts};
use scifs_subcommands::LeavingNode;

/// How long a node may take to notice an unmount. After `umount -l`, it does so only when the last file is
/// closed.
const UNMOUNT_DELAY_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Waits until the previous nodes of `mountpoint` have exited or are blocked.
pub(super) fn wait(mountpoint: &Path) {
    for socket in mounts::sockets_for(mountpoint) {
        let node = Client::new(&socket);
        let Ok(leaving) = LeavingNode::connect(&node, &socket.to_string_lossy()) else { continue };
        if wait_for_departure(&node, mountpoint) && leaving.follow(false).is_err() {
            // This clears the progress bar.
            drop(leaving);
            eprintln!("scifs: the previous node still holds pages; see: scifs status {}", socket.display());
        }
    }
}

/// Returns whether the node has started to leave. umount(8) returns before the node has noticed it.
fn wait_for_departure(node: &Client, mountpoint: &Path) -> bool {
    // The node may serve the same path in another mount namespace.
    let is_mounted = node.pid().is_some_and(|pid| mounts::is_mounted_for(pid, mountpoint));
    let deadline = Instant::now() + UNMOUNT_DELAY_MAX;
    loop {
        match node.leave_progress() {
            Ok(Some(_)) | Err(ControlError::Refused(Refusal::Exiting)) => return true,
            Ok(None) if !is_mounted && Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
            Ok(None) | Err(_) => return false,
        }
    }
}

/// Adapts `config` to run alongside the previous nodes of `mountpoint`. Returns a note for each change.
pub(super) fn adapt(config: &mut NodeConfig, mountpoint: &Path) -> Vec<String> {
    let mut notes = Vec::new();
    for socket in mounts::sockets_for(mountpoint) {
        let Ok(status) = Client::new(socket).status() else { continue };
        let Ok(address) = status.node.address.parse::<SocketAddr>() else { continue };
        let is_blocked = status.leaving.is_some_and(|progress| progress.blocker.is_some());
        if !is_blocked || !status.node.is_serving() {
            continue;
        }
        if config.join.is_empty() {
            config.join.push(address.to_string());
            notes.push(format!("joining the previous node at {address} to take over its pages"));
        }
        if status.node.name == config.name {
            let suffix = format!("-{}", status.node.epoch);
            config.name.truncate(config.name.floor_char_boundary(NODE_NAME_BYTES_MAX - suffix.len()));
            config.name.push_str(&suffix);
            notes.push(format!("using name={}, because the previous node still has its name", config.name));
        }
        let listen = config.listen.as_ref().and_then(|listen| listen.to_socket_addrs().ok());
        if listen.is_some_and(|mut listen| listen.any(|own| own == address)) {
            config.listen = Some(SocketAddr::new(address.ip(), 0).to_string());
            notes.push(format!(
                "using an ephemeral port, because the previous node still listens on {address}"
            ));
        }
    }
    notes
}
