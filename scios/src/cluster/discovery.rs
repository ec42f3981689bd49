//! What a node that is in no cluster knows about the others, and what it tells them. `FOUNDING.md` describes
//! the protocol. Field and variant order is part of the wire format.

use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::limits::{ADDRESS_BYTES_MAX, RESOLVED_ADDRESSES_MAX, SEEDS_MAX};
use crate::rpc::codec::Bounded;

/// The settings with which a node looks for its cluster.
#[derive(Clone, Debug, Default)]
pub struct Discovery {
    /// The members in `join=`.
    pub listed: Vec<Address>,
    /// The other members of the last cluster that this node saw.
    pub remembered: Vec<Address>,
    /// The machines that the operator has declared dead.
    pub dead: Vec<Address>,
    /// The data from which this node would start a cluster.
    pub data: DataVersion,
    /// Where that data was saved, if it is known.
    pub saved: Option<SavePoint>,
    /// The cluster that has expelled this node. The node joins no other, because its programs still refer to
    /// that cluster's state.
    pub former_cluster: Option<u64>,
}

/// Orders the saved data of different nodes. A descendant is greater than its ancestors, and no data is
/// least.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DataVersion {
    /// The number of clusters through which the data has passed.
    pub generation: u64,
    /// The log index at which the last of them saved it.
    pub index: u64,
}

/// The point in a cluster's history at which a node saved its data. It tells a member that was cut off from
/// that cluster what it has missed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavePoint {
    pub cluster: u64,
    /// A committed index of the cluster's log.
    pub index: u64,
    /// The cluster then ended, so the data is complete.
    pub is_final: bool,
}

/// A listen address. Nodes may spell the same address differently, so it comes with its resolution.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    /// `HOST:PORT`.
    #[serde(with = "Bounded::<ADDRESS_BYTES_MAX>")]
    pub text: String,
    /// Empty if the name did not resolve.
    #[serde(with = "Bounded::<RESOLVED_ADDRESSES_MAX>")]
    pub resolved: Vec<SocketAddr>,
}

impl Address {
    /// Creates an address without a name lookup.
    pub fn new(text: &str) -> Self {
        Self { text: text.into(), resolved: text.parse().into_iter().collect() }
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.text == other.text || self.resolved.iter().any(|socket| other.resolved.contains(socket))
    }

    pub fn is_loopback(&self) -> bool {
        self.resolved.iter().any(|socket| socket.ip().is_loopback())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// An address at which a member of an existing cluster could be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Seed {
    pub(super) address: Address,
    pub(super) kind: SeedKind,
}

/// What a founder needs to hear from a seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum SeedKind {
    /// An answer from the node, or from its machine that no node is running.
    Optional,
    /// An answer from the node.
    Required,
    /// Nothing, once an attempt to connect has failed. This overrides other seeds with the same address.
    Dead,
}

/// Asks a peer whether it is in a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Inquiry {
    /// Echoed in the answer.
    pub(super) round: u64,
    /// The sender's address, if it may found a cluster.
    pub(super) candidate: Option<Address>,
    /// See [`Discovery::former_cluster`].
    pub(super) former_cluster: Option<u64>,
    /// See [`Discovery::saved`].
    pub(super) saved: Option<SavePoint>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Answer {
    pub(super) round: u64,
    pub(super) address: Address,
    pub(super) affiliation: Affiliation,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Affiliation {
    /// The sender is in no cluster.
    Free {
        /// Present if it may found one.
        rank: Option<Rank>,
        #[serde(with = "Bounded::<SEEDS_MAX>")]
        seeds: Vec<Seed>,
    },
    /// The sender is a member of this cluster, and would propose the receiver's admission.
    Open { cluster: u64 },
    /// The sender knows of a cluster, but cannot admit the receiver to it.
    Closed(Obstacle),
}

/// The candidate with the greatest rank founds the cluster. The least address breaks a tie.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Rank {
    pub(super) data: DataVersion,
    /// The node has no `join=`, or is the first in it.
    pub(super) is_first: bool,
}

/// Why a node cannot admit another. The text follows the node's address.
#[derive(Clone, Copy, Debug, thiserror::Error, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Obstacle {
    #[error("is still joining a cluster")]
    Joining,
    #[error(
        "is in a cluster that has no quorum; restore the connection to its voters, or run scifs recover \
         there if they are gone"
    )]
    NoQuorum,
    #[error("is in a cluster that is shutting down")]
    Stopping,
    #[error(
        "is in another cluster than the one that expelled this node; to discard this node's data and join \
         that cluster, stop it with scifs leave --force and start it again"
    )]
    OtherCluster,
    #[error(
        "was cut off from its cluster, and lacks changes that this node's checkpoint has; restore its \
         connection to the voters, or, if they are gone, stop it with scifs leave --force and start it \
         again, so that the cluster continues from the checkpoint"
    )]
    Outdated,
}
