//! Watches the node that serves a mount, because accesses to the mount would block rather than fail.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{RecvTimeoutError, bounded};
use rustix::io::Errno;
use serde_json::Value;

use super::coordinator::{Event, Events};
use super::protocol::describe_process;
use crate::show::optional_str;
use scifs::daemon::control::{self, ControlError, mounts};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a node may lack a quorum. It notices the loss after four fifths of the failure timeout.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the mount of another user's node may block. This assumes the default failure timeout.
const PROBE_TIMEOUT: Duration = Duration::from_secs(14);

#[derive(Clone, Debug)]
pub(super) struct LocalNode {
    dir: PathBuf,
    /// The control socket, which only the node's user and root can use.
    socket: Option<String>,
}

impl LocalNode {
    pub(super) fn of(dir: &Path) -> Self {
        let socket = mounts::containing(dir).ok().flatten().and_then(|mount| mounts::socket_of(&mount));
        Self { dir: dir.into(), socket: socket.map(|socket| socket.to_string_lossy().into_owned()) }
    }

    fn status(&self) -> Option<Value> {
        control::request(self.socket.as_ref()?, "status").ok()
    }

    pub(super) fn name(&self) -> Option<String> {
        Some(self.status()?["name"].as_str()?.into())
    }

    /// Returns whether the named node is known to have failed.
    pub(super) fn has_failed(&self, name: &str) -> bool {
        self.status().is_some_and(|status| absent(&status).any(|absent| absent == name))
    }

    /// Starts a thread that reports failed nodes and the loss of the mount.
    pub(super) fn monitor(self, events: Events) {
        thread::spawn(move || {
            let cause = match (&self.socket, self.status()) {
                (Some(socket), Some(status)) => poll_status(socket, &status, &events),
                _ => poll_mount(self.dir),
            };
            events.send(Event::MountLost(cause));
        });
    }
}

fn absent(status: &Value) -> impl Iterator<Item = &str> {
    status["absent"].as_array().into_iter().flatten().map(optional_str)
}

/// Returns the cause once the node has stopped serving.
fn poll_status(socket: &str, first: &Value, events: &Events) -> String {
    let process = describe_process(first["pid"].as_u64().unwrap_or_default() as u32);
    let node = format!("node {} ({process})", optional_str(&first["name"]));
    let (mut previous, mut answered, mut had_quorum) = (first.clone(), Instant::now(), Instant::now());
    loop {
        thread::sleep(POLL_INTERVAL);
        let lease = Duration::from_millis(previous["lease_left_ms"].as_u64().unwrap_or_default());
        let status = match control::request(socket, "status") {
            Ok(status) if status["pid"] == first["pid"] => status,
            Ok(_) | Err(ControlError::NoNode { .. }) => return format!("{node} has exited"),
            Err(_) if answered.elapsed() > lease + QUORUM_TIMEOUT => {
                return format!("{node} does not respond");
            }
            Err(_) => continue,
        };
        answered = Instant::now();
        if status["id"] != first["id"] || !status["expelled"].is_null() {
            return format!("{node} was expelled from the cluster");
        }
        match status["no_quorum"].as_str() {
            Some(problem) if had_quorum.elapsed() > QUORUM_TIMEOUT => return format!("{node} has {problem}"),
            Some(_) => {}
            None => had_quorum = answered,
        }
        for name in absent(&status).filter(|name| absent(&previous).all(|known| known != *name)) {
            events.send(Event::NodeFailed(name.into()));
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
