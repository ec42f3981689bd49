//! Helpers for the commands that report on files across the cluster: `scifs check` and `scifs hot`.
//!
//! The daemon reports inode numbers. This process finds their paths by reading directories, so it reveals
//! only names that its user may list anyway.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;

use super::{CliError, query};
use crate::daemon::control::{ControlError, mounts};
use crate::namespace::Inode;

/// Sends a request to the daemon that serves a path, and returns the mountpoint and the response.
pub(super) fn request<T: DeserializeOwned>(path: &Path, request: &str) -> Result<(PathBuf, T), CliError> {
    let mounted = mounts::containing(path).map_err(CliError::MountTable)?;
    let not_mounted = || CliError::NodeSelection(format!("{} is not on a SciFS mount", path.display()));
    let root = mounted.ok_or_else(not_mounted)?.mountpoint;
    let report = serde_json::from_value(query::request_node(Some(&root.to_string_lossy()), request)?)
        .map_err(|error| ControlError::Request { request: request.into(), reason: error.to_string() })?;
    Ok((root, report))
}

/// Walks the tree until it has a path for every file. Skips unreadable directories and other file systems.
pub(super) fn find_paths(root: &Path, mut missing: BTreeSet<Inode>) -> BTreeMap<Inode, PathBuf> {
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

pub(super) fn file_name(path: Option<&str>, inode: Inode) -> String {
    match path {
        // Other users choose these names, which must not control the terminal.
        Some(path) if path.contains(char::is_control) => format!("{path:?}"),
        Some(path) => path.into(),
        None => format!("inode {inode} (no accessible path)"),
    }
}

pub(super) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
