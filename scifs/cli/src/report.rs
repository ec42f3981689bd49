//! Helpers for the commands that report on files across the cluster: `scifs check` and `scifs hot`.
//!
//! The daemon reports inode numbers. This process finds their paths by reading directories, so it reveals
//! only names that its user may list anyway.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::thread::{CapabilitySet, capabilities};
use serde::de::DeserializeOwned;

use super::{CliError, query};
use scifs::daemon::control::{ControlError, mounts};
use scifs::namespace::Inode;

/// Sends a request to the daemon that serves a path, and returns the mountpoint and the response.
pub(crate) fn request<T: DeserializeOwned>(path: &Path, request: &str) -> Result<(PathBuf, T), CliError> {
    let mounted = mounts::containing(path).map_err(CliError::MountTable)?;
    let not_mounted = || CliError::NodeSelection(format!("{} is not on a SciFS mount", path.display()));
    let root = mounted.ok_or_else(not_mounted)?.mountpoint;
    let report = serde_json::from_value(query::request_node(Some(&root.to_string_lossy()), request)?)
        .map_err(|error| ControlError::Request { request: request.into(), reason: error.to_string() })?;
    Ok((root, report))
}

/// Returns whether this process may read all files.
pub(crate) fn is_privileged() -> bool {
    let reads_all = CapabilitySet::DAC_OVERRIDE | CapabilitySet::DAC_READ_SEARCH;
    capabilities(None).is_ok_and(|sets| sets.effective.intersects(reads_all))
}

/// Walks the tree until it has a path for every file. Skips unreadable directories and other file systems.
pub(crate) fn find_paths(root: &Path, mut missing: BTreeSet<Inode>) -> BTreeMap<Inode, PathBuf> {
    let (mut paths, mut pending, mut device) = (BTreeMap::new(), vec![root.to_path_buf()], None);
    while !missing.is_empty()
        && let Some(dir) = pending.pop()
    {
        if !dir
            .symlink_metadata()
            .is_ok_and(|metadata| metadata.dev() == *device.get_or_insert(metadata.dev()))
        {
            continue;
        }
        for entry in dir.read_dir().into_iter().flatten().map_while(Result::ok) {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                pending.push(entry.path());
            } else if missing.remove(&entry.ino()) {
                paths.insert(entry.ino(), entry.path());
            }
        }
    }
    paths
}

pub(crate) fn file_name(path: Option<&str>, inode: Inode) -> String {
    match path {
        Some(path) => printable(path),
        None => format!("inode {inode} (no accessible path)"),
    }
}

/// Escapes a name that another user chose, if it could control the terminal or reorder the text around it.
pub(crate) fn printable(name: &str) -> String {
    let is_unsafe =
        |c: char| c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    if name.contains(is_unsafe) { format!("{name:?}") } else { name.into() }
}

pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
