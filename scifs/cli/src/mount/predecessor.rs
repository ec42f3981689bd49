//! Mounts a mountpoint again while its previous node is still waiting to hand over its pages.
//!
//! The new node joins the same cluster, and so provides the memory that its predecessor needs.

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

use scios::limits::NODE_NAME_BYTES_MAX;
use scios::node::NodeConfig;

use crate::leave::LeavingNode;
use scifs::daemon::control::{Client, mounts};

/// Exceeds the time that a node takes to notice an unmount.
const UNMOUNT_DELAY_MAX: Duration = Duration::from_millis(100);

/// Waits until the previous nodes of `mountpoint` have exited or are blocked.
pub(super) fn wait(mountpoint: &Path) {
    for socket in mounts::sockets_for(mountpoint) {
        std::thread::sleep(UNMOUNT_DELAY_MAX);
        let node = Client::new(&socket);
        let Ok(leaving) = LeavingNode::connect(&node, &socket.to_string_lossy()) else { continue };
        if matches!(node.leave_progress(), Ok(Some(_))) && leaving.follow(false).is_err() {
            // This clears the progress bar.
            drop(leaving);
            eprintln!("scifs: the previous node still holds pages; see: scifs status {}", socket.display());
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
