//! Configuration, inputs and effects of a [`Cluster`](super::Cluster).

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::discovery::{Address, Discovery};
use super::message::ClusterMessage;
use super::state::{ClusterPhase, Outcome, Rejection, View};
use super::timing::Timing;
use crate::memory::SpillStatus;
use crate::verbs::ConnectError;
use crate::{Nanos, NodeId};

/// The membership settings of one node.
#[derive(Clone, Debug)]
pub struct Config {
    /// Identifies this incarnation of the node. Never reused.
    pub id: NodeId,
    pub name: String,
    /// The address at which peers reach the node.
    pub address: Address,
    /// Donated memory in bytes.
    pub memory: u64,
    /// See `Member::lanes`.
    pub lanes: u8,
    /// See `Member::is_client`.
    pub is_client: bool,
    /// Where to look for the cluster. With the default, the node founds one at once.
    pub discovery: Discovery,
    /// Maximum number of voters: 1, 3 or 5. The first node's value applies to the whole cluster.
    pub voters_max: u8,
    pub timing: Timing,
    pub join_timeout: Duration,
    pub leave_timeout: Duration,
    /// Seeds the randomized election timeouts.
    pub seed: u64,
}

impl Config {
    pub fn new(id: NodeId, name: &str, address: &str) -> Self {
        let timing = Timing::default();
        Self {
            id,
            name: name.into(),
            address: Address::new(address),
            memory: 0,
            lanes: 0,
            is_client: false,
            discovery: Discovery::default(),
            voters_max: 3,
            timing,
            join_timeout: timing.failure * 5,
            leave_timeout: timing.failure * 3,
            seed: id.get(),
        }
    }
}

/// An event that drives the state machine.
#[derive(Debug)]
pub enum Input {
    /// Starts the node. `cluster` is a random number that becomes the cluster ID if the node bootstraps.
    Start {
        cluster: u64,
    },
    /// Advances timers. Must arrive at least once per `Timing::tick`.
    Tick,
    Up {
        peer: NodeId,
    },
    Down {
        peer: NodeId,
    },
    ConnectFailed {
        address: String,
        reason: ConnectError,
    },
    /// A message to this peer could not be sent.
    SendFailed {
        peer: NodeId,
    },
    Message {
        from: NodeId,
        message: ClusterMessage,
    },
    /// Proposes a state machine command. Yields exactly one `Decided` with the caller's token.
    Propose {
        token: u64,
        command: Vec<u8>,
        timeout: Duration,
    },
    /// Requests a read lease, which allows reads from the local replica.
    RequestReadLease,
    /// Sets the free memory and load that this node reports.
    Announce {
        free: u64,
        load: u32,
        spill: SpillStatus,
    },
    /// Messages to or from a live member were lost while `View::departures` had this value.
    MessageLoss {
        departures_seen: u64,
    },
    /// Proposes to mark this node as ready. See `ClusterNode::announce_ready`.
    Ready {
        first: u32,
    },
    /// Proposes new values for these fields of this node's `Member`.
    Describe {
        memory: u64,
        is_persistent: bool,
    },
    /// Proposes a change of `View::phase`. See `ClusterNode::set_phase`.
    SetPhase {
        phase: ClusterPhase,
        newest: u32,
    },
    /// Keeps a connection to this member open for the upper layers.
    KeepConnected {
        peer: NodeId,
    },
    /// Starts a graceful leave. See `Member::handed_over_at`.
    Leave {
        handed_over_at: Option<u64>,
    },
    /// Searches for the survivors of a lost quorum. Given a random ID, re-forms the cluster under that ID.
    Recover {
        cluster: Option<u64>,
    },
    /// Makes a leader treat a member as timed out. Its lease must have ended, because it has exited or
    /// through the [failpoint](crate::failpoint).
    TimeOut {
        member: NodeId,
    },
    /// Ends the membership immediately, because the node's state can no longer be trusted.
    Abandon {
        why: String,
    },
}

/// An action for the driver to perform.
#[derive(Debug)]
pub enum Effect {
    Send {
        to: NodeId,
        message: ClusterMessage,
    },
    Connect {
        address: String,
    },
    /// The node was admitted. It may serve only after it has also received a view and a lease.
    Joined {
        cluster: u64,
        number: u32,
    },
    /// A new view is in force. Epoch-bound messages from older epochs must be rejected.
    View(Arc<View>),
    /// The node may serve until this local time. It must check the clock before every operation.
    Lease {
        until: Nanos,
    },
    Standing(Standing),
    /// A proposal completed or failed.
    Decided {
        token: u64,
        outcome: Result<Outcome, ProposeError>,
    },
    /// The membership is over. Rejoining requires a new `NodeId`.
    Ended(Termination),
}

/// The progress of the latest [`Input::Recover`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryState {
    #[default]
    Idle,
    /// Waiting for the survivors to answer and for their leases to expire.
    Searching,
    /// Refused, because the cluster does not need it.
    HasQuorum,
    /// The search found these members, by name. The recovery is complete when `View::cluster` has changed.
    Planned { survivors: Vec<String>, missing: Vec<String> },
}

/// How a membership ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Termination {
    JoinFailed(JoinError),
    /// The node left on request. If not `orderly`, the other members have to detect its absence.
    Left {
        orderly: bool,
    },
    /// The node was declared dead or abandoned its membership.
    Expelled {
        why: String,
    },
}

/// A node's membership state, which determines whether it may serve requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Standing {
    /// Not yet admitted, or waiting for the first lease.
    Joining,
    /// Holds a valid lease.
    Serving,
    /// The lease expired because no leader renewed it. The node must not serve until it is renewed.
    Isolated,
    /// Has stopped serving and is waiting to be removed.
    Leaving,
    Left,
    Expelled,
}

/// Why a node failed to join.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum JoinError {
    #[error("the cluster rejected this node: {0}")]
    Rejected(#[from] Rejection),
    #[error("cannot join: {0}")]
    Connect(ConnectError),
    #[error("did not become a member within {waited_ms} ms: {why}")]
    TimedOut { waited_ms: u64, why: String },
}

/// Why a proposal returned no outcome.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ProposeError {
    #[error(
        "no quorum: the command was not committed within {waited_ms} ms ({detail}); it may still take \
         effect if a majority of the voters returns"
    )]
    NoQuorum { waited_ms: u64, detail: String },
    #[error("the command timed out after {waited_ms} ms; it may still take effect, so check before retrying")]
    TimedOut { waited_ms: u64 },
    #[error("this node already has {max} commands in flight; wait for one to complete")]
    TooMany { max: usize },
    #[error("a command of {bytes} bytes exceeds the limit of {max}")]
    TooLong { bytes: usize, max: usize },
    #[error("this node is not a cluster member")]
    NotMember,
}
