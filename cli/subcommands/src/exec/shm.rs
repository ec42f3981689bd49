//! Prepares the directory of `scifs exec --shm`.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use scifs_control::mounts;

/// Creates the directory if necessary, and returns its absolute path.
pub(super) fn prepare(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    if !path.exists()
        && let Some(parent) = path.parent()
    {
        resolve(parent)?;
        // A process on another node may be creating it too.
        if let Err(error) = std::fs::create_dir(&path)
            && error.kind() != ErrorKind::AlreadyExists
        {
            return Err(error);
        }
    }
    resolve(&path)
}

/// Returns the canonical path of a directory on a SciFS mount.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    let path = path.canonicalize()?;
    if mounts::containing(&path)?.is_none() {
        return Err(io::Error::other("it is not on a SciFS mount"));
    }
    if path.is_dir() { Ok(path) } else { Err(ErrorKind::NotADirectory.into()) }
}
