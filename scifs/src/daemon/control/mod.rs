//! The control socket: a Unix socket through which commands talk to a local node.
//!
//! The socket lives in a directory private to the node's user, and serves only that user and root. Other
//! users of a mount get the observer socket, which has the same protocol.
//!
//! - `client`, `server`: the two ends.
//! - `cut`, `restore`: both ends of the requests that have a series of responses.
//! - `listener`: connections and threads.
//! - `observers`: the same for the observer socket.
//! - `protocol`: the messages and their framing.
//! - [`mounts`]: finds the socket of a mount.

mod client;
mod cut;
mod listener;
pub mod mounts;
mod observers;
mod protocol;
mod restore;
mod server;
#[cfg(test)]
mod stable_tests;

pub use client::{Client, ExitWatch, NodeExit, pid_of};
pub use cut::RemoteSource;
pub use observers::Observers;
pub use protocol::{Refusal, Status, VERSION};
pub use restore::restore;
pub use server::{RunningNode, Server};

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;

/// The timeout of each read and write on the socket.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Error)]
pub enum ControlError {
    #[error("cannot connect to node {name:?} at {path}: {source}; list this user's nodes with: ls {dir}",
        name = name_of(path).unwrap_or_default(),
        dir = path.parent().map(|p| p.display().to_string()).unwrap_or_default())]
    NoNode { path: PathBuf, source: io::Error },
    #[error("a node named {name:?} is already listening on {path}; choose another name=")]
    NameTaken { name: String, path: PathBuf },
    #[error("cannot create control socket {path}: {source}; set SCIFS_RUNTIME_DIR to a writable directory")]
    Listen { path: PathBuf, source: io::Error },
    #[error(
        "{dir} is owned or writable by another user; remove it, or set SCIFS_RUNTIME_DIR to a private \
         directory"
    )]
    InsecureDir { dir: PathBuf },
    #[error("a control request to the node at {path} failed: {source}")]
    Request { path: PathBuf, source: io::Error },
    #[error("the node rejected the request: {0}")]
    Refused(Refusal),
    #[error("the node sent an unexpected response; {advice}", advice = protocol::VERSION_ADVICE)]
    UnexpectedResponse,
}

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
pub fn sockets() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(runtime_dir()).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut sockets: Vec<_> = entries.filter(|path| name_of(path).is_some()).collect();
    sockets.sort();
    sockets
}

/// Returns the control socket path for a node name. A name containing a slash is used as the path.
pub fn socket_path(name: &str) -> PathBuf {
    if name.contains('/') { PathBuf::from(name) } else { runtime_dir().join(format!("{name}{SUFFIX}")) }
}
