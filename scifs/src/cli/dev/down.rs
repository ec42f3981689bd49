//! `scifs dev down`: unmounts, ends the processes, and removes what `dev up` made. What has crashed in between is no obstacle.
//! Nobody leaves in an orderly way: the whole cluster ends, so there is nobody to hand anything over to.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;

use super::state::{Node, State};
use super::{DevError, Doing};
use crate::cli::process::Process;
use crate::cli::{CliError, umount};
use crate::daemon::control;
use crate::daemon::control::mounts;

/// End a cluster that scifs dev up has started, and remove what it made
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    dir: PathBuf,
}

/// For the end of a node after the signal.
const SIGNAL_WAIT: Duration = Duration::from_secs(10);

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let folder = match args.dir.canonicalize() {
        Ok(folder) => folder,
        Err(_) => return Err(DevError::Down { folder: args.dir.clone() }.into()),
    };
    let state = State::read(&folder)?;
    take_down(&folder, &state)?;
    Ok(())
}

pub(super) fn take_down(folder: &Path, state: &State) -> Result<(), DevError> {
    for node in &state.nodes {
        take_down_node(node, process_of(node, state))?;
    }
    for node in state.nodes.iter().filter(|node| node.made_mountpoint) {
        remove_folder(&node.mountpoint)?;
    }
    match fs::remove_dir_all(&state.runtime) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(DevError::Io { doing: "remove", path: state.runtime.clone(), source: error });
        }
        _ => {}
    }
    State::remove(folder)?;
    if state.made_folder { remove_folder(folder) } else { Ok(()) }
}

/// The process that serves the node: who listens at its socket, or who did when the cluster came up.
fn process_of(node: &Node, state: &State) -> Option<Process> {
    let listening = control::pid_of(&node.socket(&state.runtime)).and_then(Process::of);
    listening.or(node.process.filter(|process| process.runs()))
}

fn take_down_node(node: &Node, process: Option<Process>) -> Result<(), DevError> {
    // Several, if somebody has mounted over it.
    while mounts::ours_at(&node.mountpoint).doing("look up", &node.mountpoint)?.is_some() {
        umount::detach(&node.mountpoint).map_err(|error| DevError::StillMounted {
            path: node.mountpoint.clone(),
            why: error.to_string(),
        })?;
    }
    if let Some(process) = process {
        process.signal(Signal::KILL);
        process.wait(SIGNAL_WAIT);
    }
    Ok(())
}

/// Only an empty one: what somebody has put there is not ours.
fn remove_folder(path: &Path) -> Result<(), DevError> {
    match fs::remove_dir(path) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::DirectoryNotEmpty) => {
            Ok(())
        }
        other => other.doing("remove", path),
    }
}
