//! The errors of both ends of the control socket.

use std::io;
use std::path::PathBuf;

use thiserror::Error;

use crate::protocol::{self, Refusal};

#[derive(Debug, Error)]
pub enum ControlError {
    #[error("cannot connect to node {name:?} at {path}: {source}; list this user's nodes with: ls {dir}",
        name = crate::sockets::name_of(path).unwrap_or_default(),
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
