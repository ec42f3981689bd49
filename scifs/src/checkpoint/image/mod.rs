//! The image file, which holds one checkpoint. `docs/internals/image-format.md` describes the format.
//!
//! A writer never modifies a block that the committed checkpoint uses, and commits by replacing the header.

mod ancestry;
mod format;
mod reader;
mod space;
mod writer;

use std::io;
use std::path::{Path, PathBuf};

use scifs_control::reports::checkpoint::CutError;
use thiserror::Error;

pub use ancestry::{Ancestry, XATTR_ANCESTRY};
pub use format::{Catalog, Page};
pub use reader::Image;
pub use writer::{WriteOptions, write};

#[derive(Debug, Error)]
pub enum ImageError {
    #[error("cannot {operation} {path}: {source}{}", advice(source))]
    Io { operation: &'static str, path: PathBuf, source: io::Error },
    #[error("{0} is not a SciFS image; check the path, or move the file away")]
    NotAnImage(PathBuf),
    #[error("{path} has format version {version}; use the release of scifs that wrote it")]
    Version { path: PathBuf, version: u64 },
    #[error("{0} holds no complete checkpoint, because the first one was interrupted")]
    Empty(PathBuf),
    #[error("{path} is truncated to {actual} of {expected} bytes; replace it with a copy, or move it away")]
    Truncated { path: PathBuf, expected: u64, actual: u64 },
    #[error("{path} is corrupt: {what}; replace it with a copy, or move it away")]
    Corrupt { path: PathBuf, what: String },
    #[error("{0} is in use by another checkpoint or restore; try again when that has finished")]
    Locked(PathBuf),
    #[error("{0} belongs to another user, who could read the checkpoint; choose another path")]
    Owner(PathBuf),
    #[error(
        "{0} holds a checkpoint of another file system; start a new cluster on this node to restore it, or \
         move it away"
    )]
    Foreign(PathBuf),
    #[error(
        "{0} has changes that this cluster lacks: it is newer than the checkpoint from which the cluster \
         started, or has diverged from it, and is left as it is; to continue from it, shut the cluster down \
         and move the other nodes' images away; to continue without it, move it away (scifs restore can \
         still read it)"
    )]
    Diverged(PathBuf),
    #[error(
        "{0} differs from the checkpoint from which this cluster started, and does not record whether it is \
         older or newer, because scifs checkpoint or an early version wrote it; it is left as it is; scifs \
         restore --verify shows its age; if it is older, move it away; to continue from it, shut the cluster \
         down and move the other nodes' images away"
    )]
    Unordered(PathBuf),
    #[error("the node sent an invalid checkpoint ({0}); check that it runs this version of scifs")]
    InvalidCut(&'static str),
    #[error(transparent)]
    Cut(#[from] CutError),
}

impl ImageError {
    fn io<E: Into<io::Error>>(operation: &'static str, path: &Path) -> impl FnOnce(E) -> Self {
        move |source| Self::Io { operation, path: path.into(), source: source.into() }
    }
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "; free some space or choose another disk (an earlier checkpoint in the image is intact)"
        }
        _ => "",
    }
}

#[cfg(test)]
mod tests;
