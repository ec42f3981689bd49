//! Where the control sockets are: in a directory that is private to the user of their nodes.

use std::fs::DirBuilder;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use crate::ControlError;

/// Creates a directory with mode 0700, or verifies that only the current user can write to it. Under a shared
/// parent such as `/tmp`, another user could have created it to intercept requests.
pub fn ensure_private_dir(dir: &Path) -> Result<(), ControlError> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(|source| ControlError::Listen { path: dir.into(), source })?;
    if is_private_dir(dir) { Ok(()) } else { Err(ControlError::InsecureDir { dir: dir.into() }) }
}

/// Returns whether `dir` is a directory, not a symlink, that only the current user can write to.
pub fn is_private_dir(dir: &Path) -> bool {
    dir.symlink_metadata().is_ok_and(|metadata| {
        let owned = metadata.uid() == rustix::process::getuid().as_raw();
        metadata.is_dir() && owned && metadata.mode() & 0o022 == 0
    })
}

/// Returns the directory that holds the current user's control sockets.
pub fn runtime_dir() -> PathBuf {
    if let Some(set) = std::env::var_os("SCIFS_RUNTIME_DIR") {
        return PathBuf::from(set);
    }
    let user = rustix::process::getuid();
    if user.is_root() {
        return PathBuf::from("/run/scifs");
    }
    // su and sudo may keep the variable of another user.
    let is_foreign = |dir: &Path| dir.metadata().is_ok_and(|metadata| metadata.uid() != user.as_raw());
    match std::env::var_os("XDG_RUNTIME_DIR").filter(|dir| !dir.is_empty() && !is_foreign(dir.as_ref())) {
        Some(dir) => PathBuf::from(dir).join("scifs"),
        None => std::env::temp_dir().join(format!("scifs-{}", user.as_raw())),
    }
}

const SUFFIX: &str = ".sock";

/// Extracts the node name from a control socket path.
pub fn name_of(socket: &Path) -> Option<String> {
    Some(socket.file_name()?.to_str()?.strip_suffix(SUFFIX)?.to_owned())
}

/// Lists the current user's control sockets, including stale ones, sorted by name.
pub fn list() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(runtime_dir()).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut sockets: Vec<_> = entries.filter(|path| name_of(path).is_some()).collect();
    sockets.sort();
    sockets
}

/// Returns the control socket path for a node name. A name containing a slash is used as the path.
pub fn socket_path(name: &str) -> PathBuf {
    if name.contains('/') { PathBuf::from(name) } else { runtime_dir().join(format!("{name}{SUFFIX}")) }
}
