//! What a node knows without asking other members, for `scifs status`.

use std::fmt;
use std::path::PathBuf;

use scios::metrics::Snapshot;
use scios::node::NodeStatus;
use serde::{Deserialize, Serialize};

use super::checkpoint::StateStatus;
use super::departure::LeaveProgress;
use crate::VERSION;

/// The state of a node. Field names are part of `scifs status --json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    #[serde(flatten)]
    pub node: NodeStatus,
    pub pid: u32,
    /// The node's release. Release 0.1 did not report it.
    pub version: Option<String>,
    /// Absent on a node without a mount, and once the node has unmounted.
    pub mount: Option<MountStatus>,
    pub leaving: Option<LeaveProgress>,
    /// Absent while the node is rejoining.
    pub replication: Option<ReplicationTotals>,
    /// Absent without `state=`.
    pub state: Option<StateStatus>,
    pub metrics: Snapshot,
}

impl Status {
    /// Returns the node's release if it differs from that of this program.
    pub fn other_version(&self) -> Option<&str> {
        match self.version.as_deref().unwrap_or("0.1") {
            VERSION => None,
            other => Some(other),
        }
    }
}

/// Mount statistics. Field names are part of `scifs status --json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MountStatus {
    pub mountpoint: PathBuf,
    #[serde(flatten)]
    pub files: FuseStatus,
}

/// Usage counts of the mount. The field names appear in `scifs status --json`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct FuseStatus {
    pub open_handles: u64,
    pub open_files: u64,
    pub known_files: u64,
    /// Requests blocked on a futex or a barrier.
    pub waiting: u64,
    #[serde(default)]
    pub cache: CacheStatus,
    /// The names and attributes that other nodes must recall before they change them.
    #[serde(default)]
    pub cache_leases: u64,
}

/// Whether the node caches names and attributes. The names appear in `scifs status --json`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CacheStatus {
    On,
    #[default]
    Off,
    Unsupported,
}

impl fmt::Display for CacheStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::On => "on",
            Self::Off => "off",
            Self::Unsupported => "off (needs Linux 6.6)",
        })
    }
}

/// The state of all replicated files. The field names appear in `scifs status --json`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicationTotals {
    /// The files that have replicas.
    pub files: u64,
    pub under_replicated_files: u64,
    /// Counted in whole extents, up to the end of each file.
    pub under_replicated_bytes: u64,
    /// The files that may have writes which their replicas lack, and so would roll back.
    pub unflushed_files: u64,
}
