//! Watches the node that serves a mount, because accesses to the mount would block rather than fail.

use std::net::{IpAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{RecvTimeoutError, bounded};
use rustix::io::Errno;

use super::text::describe_process;
use scifs_command::nodes;
use scifs_control::reports::status::Status;
use scifs_control::{Client, ControlError};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a node may lack a quorum. It notices the loss after four fifths of the failure timeout.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the mount of another user's node may block. This assumes the default failure timeout.
const PROBE_TIMEOUT: Duration = Duration::from_secs(14);

#[derive(Clone, Debug)]
pub(crate) struct LocalNode {
    dir: PathBuf,
    /// Only the node's user and root can use its control socket.
    control: Option<Client>,
}

impl LocalNode {
    pub(crate) fn of(dir: &Path) -> Self {
        Self { dir: dir.into(), control: nodes::of_path(dir).ok().map(|mounted| mounted.node) }
    }

    fn status(&self) -> Option<Status> {
        self.control.as_ref()?.status().ok()
    }

    pub(crate) fn name(&self) -> Option<String> {
        Some(self.status()?.node.name)
    }

    /// Returns the address at which the other nodes reach this one, if the user can ask for that.
    pub(crate) fn ip(&self) -> Option<IpAddr> {
        Some(self.status()?.node.address.to_socket_addrs().ok()?.next()?.ip())
    }

    /// Returns whether the named node is known to have failed.
    pub(crate) fn has_failed(&self, name: &str) -> bool {
        self.status().is_some_and(|status| status.node.absent.iter().any(|absent| absent == name))
    }

    /// Returns the cause once the mount is lost. Until then, reports the other nodes that fail.
    pub(crate) fn wait_for_loss(self, on_failed_node: impl Fn(&str)) -> String {
        match (&self.control, self.status()) {
            (Some(control), Some(status)) => poll_status(control, &status, on_failed_node),
            _ => poll_mount(self.dir),
        }
    }
}

/// Returns the cause once the node has stopped serving.
fn poll_status(control: &Client, first: &Status, on_failed_node: impl Fn(&str)) -> String {
    let node = format!("node {} ({})", first.node.name, describe_process(first.pid));
    let mut previous = first.node.clone();
    let mut answered = Instant::now();
    let mut had_quorum = answered;
    loop {
        thread::sleep(POLL_INTERVAL);
        let lease = Duration::from_millis(previous.lease_left_ms);
        let status = match control.status() {
            Ok(status) if status.pid == first.pid => status.node,
            // A new node of the same name may already be starting or running.
            Ok(_) | Err(ControlError::NoNode { .. } | ControlError::Refused(_)) => {
                return format!("{node} has exited");
            }
            Err(_) if answered.elapsed() > lease + QUORUM_TIMEOUT => {
                return format!("{node} does not respond");
            }
            Err(_) => continue,
        };
        answered = Instant::now();
        if status.id != first.node.id || status.expelled.is_some() {
            return format!("{node} was expelled from the cluster");
        }
        match &status.no_quorum {
            Some(problem) if had_quorum.elapsed() > QUORUM_TIMEOUT => return format!("{node} has {problem}"),
            Some(_) => {}
            None => had_quorum = answered,
        }
        for name in &status.absent {
            if !previous.absent.contains(name) {
                on_failed_node(name);
            }
        }
        previous = status;
    }
}

/// Returns the cause once a query of the namespace has failed or timed out.
fn poll_mount(dir: PathBuf) -> String {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let mount = format!("the mount {} on {host}", dir.display());
    let (sender, results) = bounded(0);
    thread::spawn(move || {
        while sender.send(rustix::fs::getxattr(&dir, "user.probe", &mut [0_u8; 0])).is_ok() {
            thread::sleep(POLL_INTERVAL);
        }
    });
    loop {
        match results.recv_timeout(PROBE_TIMEOUT) {
            Ok(Err(errno @ (Errno::NOTCONN | Errno::CONNABORTED | Errno::IO))) => {
                return format!("the node that serves {mount} has failed: {errno}");
            }
            Ok(_) => {}
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                return format!("{mount} does not respond; its cluster may have lost the quorum");
            }
        }
    }
}
