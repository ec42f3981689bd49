//! `scifs dev down`: unmounts and kills a development cluster, then removes what `dev up` created.
//!
//! Nodes that have already crashed are tolerated. There is no graceful leave, since no node remains to take
//! over the pages. A cluster with `state=` is shut down first.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;

use super::state::{Node, State};
use super::{DevError, IoContext};
use crate::{shutdown, umount};
use scifs_command::{CliError, Process};
use scifs_control::mounts;

/// Stop a cluster started by scifs dev up and remove its files
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The directory that was given to scifs dev up
    pub(crate) dir: PathBuf,
}

/// How long to wait for a node to exit after SIGKILL.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let dir = match args.dir.canonicalize() {
        Ok(dir) => dir,
        Err(_) => return Err(DevError::NotRunning { dir: args.dir.clone() }.into()),
    };
    let state = State::read(&dir)?;
    let is_running = |node: &&Node| state.is_persistent && process_of(node, &state).is_some();
    if let Some(node) = state.nodes.iter().find(is_running) {
        let mountpoint = node.socket(&state.runtime).to_string_lossy().into_owned();
        shutdown::run(&shutdown::Args { mountpoint, json: false })?;
    }
    tear_down(&dir, &state)?;
    Ok(())
}

pub(super) fn tear_down(dir: &Path, state: &State) -> Result<(), DevError> {
    for node in &state.nodes {
        stop_node(node, process_of(node, state))?;
    }
    for node in state.nodes.iter().filter(|node| node.made_mountpoint) {
        remove_empty_dir(&node.mountpoint)?;
    }
    match fs::remove_dir_all(&state.runtime) {
        Err(error) if state.runtime.exists() => {
            return Err(DevError::Io { operation: "remove", path: state.runtime.clone(), source: error });
        }
        _ => {}
    }
    State::remove(dir)?;
    if state.made_dir { remove_empty_dir(dir) } else { Ok(()) }
}

/// Returns the process listening on the node's control socket, or else the one recorded at startup.
fn process_of(node: &Node, state: &State) -> Option<Process> {
    let listening = scifs_control::pid_of(&node.socket(&state.runtime)).and_then(Process::from_pid);
    listening.or(node.process.filter(|process| process.is_running()))
}

fn stop_node(node: &Node, process: Option<Process>) -> Result<(), DevError> {
    // The guard exits only after its node, and can no longer be found by then.
    let guard = process.and_then(mount_guard_of);
    // Mounts may be stacked on the same path.
    while mounts::scifs_at(&node.mountpoint).context("look up", &node.mountpoint)?.is_some() {
        umount::detach(&node.mountpoint).map_err(|error| DevError::StillMounted {
            path: node.mountpoint.clone(),
            reason: error.to_string(),
        })?;
    }
    // A node that was mounted here by hand would otherwise wait forever to hand over its pages.
    let sockets = mounts::sockets_for(&node.mountpoint);
    let others = sockets.iter().filter_map(|socket| Process::from_pid(scifs_control::pid_of(socket)?));
    for process in process.into_iter().chain(others) {
        process.signal(Signal::KILL);
        process.wait(EXIT_TIMEOUT);
    }
    if let Some(guard) = guard {
        guard.wait(EXIT_TIMEOUT);
    }
    Ok(())
}

/// The node's other child, the crash guard, lasts as long as any process that has mapped a file.
fn mount_guard_of(node: Process) -> Option<Process> {
    node.children().into_iter().find(|child| {
        let line = fs::read(format!("/proc/{}/cmdline", child.pid())).unwrap_or_default();
        line.split(|byte| *byte == 0).nth(1) == Some(b"guard")
    })
}

/// Removes a directory only if it is empty, so that user files are preserved.
fn remove_empty_dir(path: &Path) -> Result<(), DevError> {
    match fs::remove_dir(path) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::DirectoryNotEmpty) => {
            Ok(())
        }
        other => other.context("remove", path),
    }
}
