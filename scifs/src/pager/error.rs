//! The errors with which a page request can fail.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::coherence::PageError;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum PagerError {
    #[error("the page was lost with the nodes that held it; overwrite the whole page or truncate the file")]
    Lost,
    #[error("a node failed to store or access the page; see its log, and overwrite the whole page")]
    BadFrame,
    #[error("too many requests are waiting for this page; retry")]
    Busy,
    #[error("the cluster's memory is full; delete files, or add a node or memory")]
    Full,
    #[error("this node's membership ended before the request completed; retry")]
    MembershipEnded,
    #[error("the file was deleted")]
    Deleted,
    #[error("the request is too large or exceeds the maximum file size")]
    Range,
    #[error("failed to create a memfd for the file; raise the open file limit")]
    NoMemfd,
}

impl From<PageError> for PagerError {
    fn from(error: PageError) -> Self {
        match error {
            PageError::Lost => Self::Lost,
            PageError::Busy => Self::Busy,
        }
    }
}

/// Why a snapshot cannot be read. The messages follow the name of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum SnapshotError {
    #[error("has too little free memory to keep the old contents of the pages that programs are changing")]
    OutOfMemory,
    #[error("has lost a page to a concurrent truncation")]
    Discarded,
    #[error("has failed to store a page of inode {0}")]
    Poisoned(u64),
    #[error("has left the cluster")]
    MembershipEnded,
}
