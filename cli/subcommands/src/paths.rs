//! Finds the paths of files for the commands that report on them: `scifs check` and `scifs hot`.
//!
//! The daemon reports inode numbers. This process finds their paths by reading directories, so it reveals
//! only names that its user may list anyway.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::{Path, PathBuf};

use scifs_control::files::Inode;

/// Walks the tree until it has a path for every file. Skips unreadable directories and other file systems.
pub(crate) fn find(root: &Path, mut missing: BTreeSet<Inode>) -> BTreeMap<Inode, PathBuf> {
    let mut paths = BTreeMap::new();
    let mut pending = vec![root.to_path_buf()];
    let mut root_device = None;
    while !missing.is_empty()
        && let Some(dir) = pending.pop()
    {
        let Ok(metadata) = dir.symlink_metadata() else { continue };
        if metadata.dev() != *root_device.get_or_insert(metadata.dev()) {
            continue;
        }
        let Ok(entries) = dir.read_dir() else { continue };
        for entry in entries.map_while(Result::ok) {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                pending.push(entry.path());
            } else if missing.remove(&entry.ino()) {
                paths.insert(entry.ino(), entry.path());
            }
        }
    }
    paths
}
