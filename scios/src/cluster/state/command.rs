//! Log entries and their outcomes. Field and variant order is part of the wire format.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::view::ClusterPhase;
use crate::NodeId;
use crate::limits::{ADDRESS_BYTES_MAX, COMMAND_BYTES_MAX, NODE_NAME_BYTES_MAX, RESULT_BYTES_MAX};
use crate::rpc::codec::{self, Bounded, BoundedBytes, DecodeError, EncodeError};

/// Maximum size of an encoded entry: the largest command plus room for its header.
pub(crate) const ENTRY_BYTES_MAX: usize = COMMAND_BYTES_MAX + 1024;

/// A command, with the identification needed to apply it at most once despite retries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) proposer: NodeId,
    /// Assigned by the proposer, from 1. Zero marks an idempotent command issued by the leader itself.
    pub(crate) sequence: u64,
    /// The proposer will never retry a sequence number below this one.
    pub(crate) low_watermark: u64,
    pub(crate) command: Command,
}

impl Entry {
    pub(crate) fn encode(&self) -> Result<Vec<u8>, EncodeError> {
        codec::to_bytes(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::from_bytes(bytes)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Admits a node. Proposed by the member that received its join request.
    Add {
        id: NodeId,
        #[serde(with = "Bounded::<NODE_NAME_BYTES_MAX>")]
        name: String,
        #[serde(with = "Bounded::<ADDRESS_BYTES_MAX>")]
        address: String,
        memory: u64,
        lanes: u8,
        is_client: bool,
    },
    /// Marks the proposer as leaving. See `Member::handed_over_at`.
    Leave { handed_over_at: Option<u64> },
    /// Removes a member. Only the leader proposes this.
    Remove { id: NodeId, cause: Cause },
    /// An opaque command for the upper layers' state machine.
    Machine(#[serde(with = "BoundedBytes::<COMMAND_BYTES_MAX>")] Vec<u8>),
    /// Records that messages between live members were lost. Increments `View::departures` if it still equals
    /// `departures_seen`.
    MessageLoss { departures_seen: u64 },
    /// Gives the cluster a new ID in a forced recovery. Only the leader of the recovery appends this.
    /// `committed` becomes `Predecessor::index`.
    Recover { cluster: u64, committed: u64 },
    /// Marks the proposer as ready. It has the memory of its incarnations from member number `first` on.
    Ready { first: u32 },
    /// Updates the fields of the same names in the proposer's `Member`.
    Describe { memory: u64, is_persistent: bool },
    /// Changes `View::phase`. See `ClusterNode::set_phase`.
    SetPhase { phase: ClusterPhase, newest: u32 },
}

/// Why a member is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Cause {
    Dead,
    Left,
}

/// The result of applying a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The state machine's result.
    Value(#[serde(with = "BoundedBytes::<RESULT_BYTES_MAX>")] Vec<u8>),
    /// The node was admitted with this member number.
    Added(u32),
    /// The membership change is in effect.
    Changed,
    Rejected(Rejection),
}

/// Why a command or join request was rejected.
#[derive(Clone, Debug, Error, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejection {
    #[error("duplicate node name: {name:?} is already a member at {address}; choose another name=")]
    NameTaken {
        #[serde(with = "Bounded::<NODE_NAME_BYTES_MAX>")]
        name: String,
        #[serde(with = "Bounded::<ADDRESS_BYTES_MAX>")]
        address: String,
    },
    #[error("the cluster has reached its limit of {max} members; remove one first")]
    ClusterFull { max: u64 },
    #[error(
        "the cluster's failure timeout is {cluster_ms} ms, but this node's is {own_ms} ms; use the same \
         failure_timeout_ms= on all nodes"
    )]
    TimeoutMismatch { cluster_ms: u64, own_ms: u64 },
    #[error("this node was removed from the cluster and must rejoin")]
    NotMember,
    #[error("the command expired before it was applied")]
    Stale,
    #[error("a result of {bytes} bytes exceeds the limit of {max}")]
    ResultTooLong { bytes: u64, max: u64 },
    #[error("the cluster is shutting down")]
    Stopping,
}
