//! Cluster protocol messages. Field and variant order is part of the wire format; see `WIRE.md`.

use serde::{Deserialize, Serialize};

use super::discovery::{Affiliation, Answer, Inquiry};
use super::raft::{LogPosition, Outgoing, RaftNode};
use super::state::{ENTRY_BYTES_MAX, Member, Rejection, View};
use crate::limits::{
    ADDRESS_BYTES_MAX, ANNOUNCEMENTS_PER_REPLY_MAX, MEMBERS_MAX, NODE_NAME_BYTES_MAX,
    SNAPSHOT_PART_BYTES_MAX, UNREACHABLE_REPORTED_MAX, VOTERS_MAX,
};
use crate::memory::SpillStatus;
use crate::rpc::codec::{Bounded, BoundedBytes, DecodeError, Message, Reader, Writer};
use crate::{Epoch, Nanos, NodeId};

const CONTACTS_MAX: usize = 2 * VOTERS_MAX;

/// A one-way message between members, or between a member and a joining node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClusterMessage {
    /// The sender's cluster ID, or zero if it has not joined one. In a join request, the cluster to join.
    pub(super) cluster: u64,
    pub(super) payload: Payload,
}

impl Message for ClusterMessage {
    const KIND: u16 = 16;
    /// These messages establish epochs, so they must be deliverable across epochs.
    const EPOCH_BOUND: bool = false;

    fn encode(&self, to: &mut Writer) {
        to.serialize(self);
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let message: Self = from.deserialize()?;
        // Control characters could forge lines in logs and tables.
        if message.payload.texts().iter().any(|text| text.chars().any(char::is_control)) {
            return Err(DecodeError::Text { what: "node name or address" });
        }
        Ok(message)
    }
}

/// The content of a message. `sent_at` is always the requester's local time, which the reply echoes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Payload {
    Join(JoinRequest),
    JoinReply(JoinReply),
    /// Forwards an encoded log entry to the leader.
    Propose {
        #[serde(with = "BoundedBytes::<ENTRY_BYTES_MAX>")]
        entry: Vec<u8>,
    },
    Renew(RenewRequest),
    Granted(LeaseGrant),
    /// Redirects a renewal to the leader, if the sender knows it.
    NotLeader {
        leader: Option<Contact>,
    },
    /// The receiver is not a member as of `epoch`.
    Expelled {
        epoch: Epoch,
    },
    Raft(#[serde(with = "super::raft::wire")] Box<raft::eraftpb::Message>),
    /// Asks a voter to confirm the sender's leadership.
    Confirm {
        term: u64,
        sent_at: Nanos,
    },
    ConfirmAck {
        term: u64,
        sent_at: Nanos,
    },
    /// Part of the data for the sender's next Raft snapshot message.
    SnapshotChunk {
        offset: u64,
        #[serde(with = "BoundedBytes::<SNAPSHOT_PART_BYTES_MAX>")]
        bytes: Vec<u8>,
    },
    /// The number of snapshot bytes received so far.
    SnapshotAck {
        bytes: u64,
    },
    ReadLeaseRequest {
        sent_at: Nanos,
    },
    /// Allows local reads until `sent_at + duration_ns`, once `index` is applied. A zero duration is a
    /// denial.
    ReadLeaseGrant {
        sent_at: Nanos,
        index: u64,
        duration_ns: u64,
    },
    ReadLeaseRevoke,
    ReadLeaseRevokeAck,
    Recovery(RecoveryMessage),
    Inquiry(Inquiry),
    Answer(Answer),
}

impl Payload {
    /// Returns the names and addresses with which a node that may not be a member describes itself or others.
    fn texts(&self) -> Vec<&str> {
        match self {
            Self::Join(request) => vec![&request.name, &request.address],
            Self::Inquiry(Inquiry { candidate: Some(address), .. }) => vec![&address.text],
            Self::Answer(answer) => {
                let mut texts = vec![answer.address.text.as_str()];
                if let Affiliation::Free { seeds, .. } = &answer.affiliation {
                    texts.extend(seeds.iter().map(|seed| seed.address.text.as_str()));
                }
                texts
            }
            _ => Vec::new(),
        }
    }
}

/// The messages of a forced recovery. All carry the ID of the cluster that is being replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum RecoveryMessage {
    Probe,
    ProbeReply {
        position: LogPosition,
        applied: u64,
        has_lease: bool,
        #[serde(with = "Bounded::<ADDRESS_BYTES_MAX>")]
        address: String,
    },
    /// Tells the survivor with the most advanced log to carry out the plan.
    Lead(RecoveryPlan),
    /// The plan was carried out. Survivors follow it, and all other members stop.
    Recovered(RecoveryPlan),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RecoveryPlan {
    /// The new cluster ID.
    pub(super) cluster: u64,
    /// The end of the log that the new cluster continues.
    pub(super) position: LogPosition,
    /// The highest index that a survivor has applied. See `Predecessor::index`.
    pub(super) committed: u64,
    #[serde(with = "Bounded::<MEMBERS_MAX>")]
    pub(super) survivors: Vec<Contact>,
}

impl RecoveryPlan {
    pub(super) fn includes(&self, id: NodeId) -> bool {
        self.survivors.iter().any(|survivor| survivor.id == id)
    }
}

impl From<Outgoing> for Payload {
    fn from(outgoing: Outgoing) -> Self {
        match outgoing {
            Outgoing::Raft(message) => Self::Raft(message),
            Outgoing::Chunk { offset, bytes } => Self::SnapshotChunk { offset, bytes },
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JoinRequest {
    #[serde(with = "Bounded::<NODE_NAME_BYTES_MAX>")]
    pub(super) name: String,
    #[serde(with = "Bounded::<ADDRESS_BYTES_MAX>")]
    pub(super) address: String,
    pub(super) memory: u64,
    pub(super) lanes: u8,
    pub(super) is_client: bool,
    /// The node's failure timeout. Leases are safe only if all members use the same one.
    pub(super) failure_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum JoinReply {
    Accepted {
        number: u32,
        /// The voters. The new member connects to them, since one of them is the leader.
        #[serde(with = "Bounded::<CONTACTS_MAX>")]
        contacts: Vec<Contact>,
    },
    Retry(RetryReason),
    Rejected(Rejection),
}

impl JoinReply {
    pub(super) fn accepted(number: u32, raft: &RaftNode, view: &View) -> Self {
        let contacts = raft.voters().filter_map(|id| view.member(id)).map(Contact::from).collect();
        Self::Accepted { number, contacts }
    }
}

/// Why a join request failed temporarily.
#[derive(Clone, Copy, Debug, thiserror::Error, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum RetryReason {
    #[error("the contacted node is not a member of a cluster itself; start one node without join= first")]
    NotMember,
    #[error("the cluster has no quorum: a majority of its voters is not responding")]
    NoQuorum,
    #[error("too many nodes are joining through this member at once")]
    Busy,
    #[error("a previous incarnation of this node remains a member until its lease expires")]
    PreviousIncarnation,
    #[error("the cluster is shutting down")]
    Stopping,
}

/// A member's lease renewal, with piggybacked load and connectivity reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RenewRequest {
    pub(super) sent_at: Nanos,
    pub(super) free: u64,
    pub(super) load: u32,
    pub(super) spill: SpillStatus,
    pub(super) cursor: Cursor,
    /// Members that the sender needs but cannot connect to.
    #[serde(with = "Bounded::<UNREACHABLE_REPORTED_MAX>")]
    pub(super) unreachable: Vec<NodeId>,
}

/// The leader's reply to a renewal, with the announcements that follow the request's cursor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LeaseGrant {
    pub(super) sent_at: Nanos,
    pub(super) cursor: Cursor,
    #[serde(with = "Bounded::<ANNOUNCEMENTS_PER_REPLY_MAX>")]
    pub(super) announcements: Vec<Announcement>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Contact {
    pub(super) id: NodeId,
    #[serde(with = "Bounded::<ADDRESS_BYTES_MAX>")]
    pub(super) address: String,
}

impl From<&Member> for Contact {
    fn from(member: &Member) -> Self {
        Self { id: member.id, address: member.address.clone() }
    }
}

/// A position in one leader's sequence of announcements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    pub(super) term: u64,
    pub(super) version: u64,
}

/// A member's most recently reported free memory and load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    pub member: NodeId,
    /// Unused donated memory in bytes.
    pub free: u64,
    /// Load average per CPU, in thousandths.
    pub load: u32,
    pub spill: SpillStatus,
}

#[cfg(test)]
mod tests;
