//! The control socket: a Unix socket through which commands talk to a local node.
//!
//! Each connection carries one request line and one JSON response, a cut (`cut.rs`) or a restore
//! (`restore.rs`). The socket lives in a directory private to the node's user, and serves only that user and
//! root.

mod client;
mod cut;
pub mod mounts;
mod restore;
mod server;

pub use client::{ExitWatch, pid_of, request};
pub use cut::RemoteSource;
pub use restore::restore;
pub use server::{Handler, Server};
pub use server::{ensure_private_dir, is_private_dir};

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::socket::UnixCredentials;
use thiserror::Error;

use crate::checkpoint::cut::Credentials;

/// The maximum length of a request line.
const REQUEST_BYTES_MAX: u64 = 256;
/// The maximum response size, about ten times the status of a 1,000-node cluster.
const RESPONSE_BYTES_MAX: u64 = 16 << 20;
/// The socket read and write timeout, in seconds.
const EXCHANGE_TIMEOUT_S: u64 = 10;
/// The request that is answered only when the node exits.
const WATCH_EXIT: &str = "watch-exit";
/// The requests that monitors repeat. Each waits for any silent member, so they get their own threads.
const MONITOR_PREFIXES: [&str; 2] = ["sample ", "browse "];
const MONITOR_THREADS_MAX: usize = 16;
const MONITOR_QUEUE_MAX: usize = 64;

#[derive(Debug, Error)]
pub enum ControlError {
    #[error("cannot connect to node {name:?} at {path}: {source}; list this user's nodes with: ls {dir}",
        dir = path.parent().map(|p| p.display().to_string()).unwrap_or_default())]
    NoNode { name: String, path: PathBuf, source: std::io::Error },
    #[error("a node named {name:?} is already listening on {path}; choose another name=")]
    NameTaken { name: String, path: PathBuf },
    #[error("cannot create control socket {path}: {source}; set SCIFS_RUNTIME_DIR to a writable directory")]
    Listen { path: PathBuf, source: std::io::Error },
    #[error(
        "{dir} is owned or writable by another user; remove it, or set SCIFS_RUNTIME_DIR to a private \
         directory"
    )]
    InsecureDir { dir: PathBuf },
    #[error("control request {request:?} failed: {reason}")]
    Request { request: String, reason: String },
}

/// Returns the user and the groups of a client.
fn credentials(peer: UnixCredentials) -> std::io::Result<Credentials> {
    // A peer other than root is the node's own user, and so has its supplementary groups.
    let groups = rustix::process::getgroups()?.into_iter().map(|group| group.as_raw()).chain([peer.gid()]);
    Ok(Credentials { uid: peer.uid(), groups: groups.collect() })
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
