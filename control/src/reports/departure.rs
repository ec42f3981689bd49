//! What a departure reports to the operator.

use indicatif::HumanBytes;
use serde::{Deserialize, Serialize};

use crate::reports::checkpoint::Progress;

/// Why leaving now would lose data. Part of `scifs status --json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(tag = "reason", rename_all = "snake_case")]
pub enum Blocker {
    #[error(
        "{} of memory is missing on the other members to take over its {}; delete files or add a node",
        HumanBytes(*missing_bytes),
        HumanBytes(*needed_bytes)
    )]
    NoMemory { needed_bytes: u64, missing_bytes: u64 },
    #[error(
        "the other members did not accept the last {} of its pages; delete files or add a node",
        HumanBytes(*remaining_bytes)
    )]
    Stalled { remaining_bytes: u64 },
    #[error(
        "{member} has failed, and no other member has state= to save the files; start a node with state="
    )]
    Unsaved { member: String },
    #[error(
        "the last member with state= has left, and its checkpoint lacks any later changes; \
         start a node with state="
    )]
    StateLeft,
    #[error("there is no response from {}; restore the connection", members.join(", "))]
    Unreachable { members: Vec<String> },
    #[error(
        "it may hold the last copy of a page that was in use when {} failed; let the node rejoin, or \
         overwrite or delete the files that `scifs check` lists",
        members.join(", ")
    )]
    Undecided { members: Vec<String> },
    #[error("it cannot reach a quorum of its cluster; restore the connection")]
    NoQuorum,
    #[error("no member would remain to keep the data; add a node")]
    LastNode,
    #[error("the checkpoint on {member} failed: {error}")]
    Checkpoint { member: String, error: String },
    #[error("the shutdown is waiting for {} to unmount; repeat scifs shutdown", members.join(", "))]
    Mounted { members: Vec<String> },
    #[error("only clients would remain ({}); add a member or unmount them", members.join(", "))]
    OnlyClients { members: Vec<String> },
    /// Stands for a reason that a later release has added. No node sends it.
    #[error("the node gives a reason that this version of scifs does not know; see the node's log")]
    #[serde(other)]
    Unknown,
}

/// The state of a departure. Field names are part of `scifs status --json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaveProgress {
    pub moved_bytes: u64,
    pub total_bytes: u64,
    /// Set while the departure waits for a checkpoint.
    pub checkpoint: Option<Progress>,
    pub blocker: Option<Blocker>,
    /// How long the blocker may take to clear without the operator's help.
    pub grace_ms: u64,
}

/// How a node left its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaveOutcome {
    /// The cluster continues, and has the node's pages.
    Graceful,
    /// The cluster has ended.
    Ended,
    /// The pages are safe, but the cluster did not confirm the removal in time.
    TimedOut,
    /// The operator forced the node out before the handover was complete.
    Forced { lost_bytes: u64 },
}

/// A step of a drain. Each is idempotent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrainStep {
    /// Reports what would block the drain.
    Check,
    Start,
    Progress,
}

/// The state of the member to drain.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrainState {
    /// It has no progress until it has unmounted.
    Member(Option<LeaveProgress>),
    Silent(String),
    /// It has handed over its pages and left.
    Left,
    /// It was removed without a handover.
    Failed,
}
