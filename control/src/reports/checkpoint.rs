//! Describes checkpoints, and the cuts from which they are written.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// How much of a checkpoint has been written, verified or restored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub done: u64,
    pub total: u64,
}

/// Describes a checkpoint. Field names are part of `scifs checkpoint --json` and `scifs status --json`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// When the cut was taken, in seconds since the Unix epoch.
    pub time: u64,
    pub inodes: u64,
    /// The size of all pages that are not zeros.
    pub data_bytes: u64,
    /// The size of the pages that were read from the cluster.
    pub read_bytes: u64,
    /// The size of the pages and the catalog that were written to the image.
    pub written_bytes: u64,
    pub incremental: bool,
}

/// The checkpoints of one node. Field names are part of `scifs status --json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StateStatus {
    pub image: String,
    /// The checkpoint in the image.
    pub last: Option<Summary>,
    /// Set from the request for a checkpoint until its end.
    pub progress: Option<Progress>,
    /// Why the latest attempt failed.
    pub error: Option<String>,
}

/// The reasons why files are not being saved. The field names are part of `scifs top --json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CheckpointHealth {
    /// The cluster had a member with `state=`, and now has none.
    pub state_missing: bool,
    /// Why the latest checkpoint failed, by the name of the member.
    pub errors: BTreeMap<String, String>,
}

/// Identifies a cut. It is random, so a cluster never mistakes the cut of another for its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CutId(pub u64);

#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum CutError {
    #[error("another checkpoint of this cluster is in progress; try again when it has finished")]
    Busy,
    #[error("the checkpoint was interrupted because {0}; try again")]
    Interrupted(String),
    #[error("permission denied to read {0}; take the checkpoint as root")]
    Denied(String),
    #[error(
        "{0} has pages that were lost with a node or damaged on a spill disk; find them with `scifs check`, \
         and delete or overwrite them"
    )]
    Unavailable(String),
    #[error("cannot get a checkpoint from the node: {0}")]
    Connection(String),
}

impl CutError {
    /// Returns whether a new cut is likely to succeed soon.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Busy | Self::Interrupted(_))
    }
}
