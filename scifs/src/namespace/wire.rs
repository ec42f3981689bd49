//! The namespace's RPC messages and the postcard encoding of its log entries. See `WIRE.md`.

use scios::limits::COMMAND_BYTES_MAX;
use scios::rpc::codec::{DecodeError, EncodeError, Request, from_bytes, to_bytes};
use serde::{Deserialize, Serialize};

use super::attr::Inode;
use super::command::{Command, CommandResult};
use super::error::FsError;
use super::fields;
use super::leases::{Fact, OwnLeases};
use super::limits::BATCH_COMMANDS_MAX;
use super::query::{Query, QueryResult};
use crate::peers::MessageKind;

/// A query sent to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct QueryRequest(pub(super) Query);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum QueryReply {
    /// The result, which reflects the log up to `index`.
    Found {
        index: u64,
        found: QueryResult,
    },
    Failed(FsError),
    /// The receiver cannot guarantee that its replica is up to date.
    NotLeader,
}

/// Asks a member to reply once it has applied the log up to `index` and completed that entry's events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Barrier {
    pub(super) index: u64,
    #[serde(deserialize_with = "fields::inode")]
    pub(super) inode: Inode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BarrierAck {
    /// Whether the member has the inode open.
    pub(super) is_open: bool,
    /// The member has completed the event of a truncation, although its mappings do not reach the new end.
    pub(super) has_short_mappings: bool,
}

/// Asks the holder of a size delegation to report the size and return the delegation. It replies once its
/// report is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RecallSize {
    #[serde(deserialize_with = "fields::inode")]
    pub(super) inode: Inode,
}

/// Asks a member to return its leases on some facts. It replies at once, and the log shows when it has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RecallLeases(#[serde(with = "fields::Facts")] pub(super) Vec<Fact>);

impl Request for QueryRequest {
    const KIND: u16 = MessageKind::NamespaceQuery as u16;
    const IDEMPOTENT: bool = true;
    type Reply = QueryReply;
}

impl Request for Barrier {
    const KIND: u16 = MessageKind::Barrier as u16;
    const IDEMPOTENT: bool = true;
    type Reply = BarrierAck;
}

impl Request for RecallSize {
    const KIND: u16 = MessageKind::RecallSize as u16;
    const IDEMPOTENT: bool = true;
    type Reply = ();
}

impl Request for RecallLeases {
    const KIND: u16 = MessageKind::RecallLeases as u16;
    const IDEMPOTENT: bool = true;
    type Reply = ();
}

impl Command {
    /// Encodes the command for the log. Cannot fail if [`Self::check`] accepts it.
    pub fn encode(&self) -> Result<Vec<u8>, EncodeError> {
        to_bytes(self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        from_bytes(bytes)
    }

    /// Decodes one part of a batch, unless it may not be one.
    pub(super) fn decode_batched(bytes: &[u8]) -> Option<Self> {
        match Self::decode(bytes).ok()? {
            // Nesting would let a sender choose the depth of the stack, and a claim needs its own log index.
            // Leases are checked only before the first part.
            Self::Batch(_) | Self::Cut { .. } | Self::UpdateLeases { .. } => None,
            command => Some(command),
        }
    }

    /// Exempts the command from some leases of its proposer. Returns `None` if that would exceed a log entry.
    pub fn despite(&self, leases: &OwnLeases) -> Option<Self> {
        let exempt = Self::Despite { leases: leases.clone(), command: self.encode().ok()? };
        (exempt.encode().ok()?.len() <= COMMAND_BYTES_MAX).then_some(exempt)
    }

    /// Combines as many leading commands as can be encoded in one log entry.
    pub fn batch<'a>(commands: impl IntoIterator<Item = &'a Self>) -> Self {
        /// Bounds the encoding of a variant or a length within a command.
        const PREFIX_BYTES: usize = 3;
        let mut total_bytes = 2 * PREFIX_BYTES;
        let mut encoded = Vec::new();
        for command in commands.into_iter().take(BATCH_COMMANDS_MAX) {
            let Ok(bytes) = command.encode() else { break };
            total_bytes += PREFIX_BYTES + bytes.len();
            if total_bytes > COMMAND_BYTES_MAX {
                break;
            }
            encoded.push(bytes);
        }
        Self::Batch(encoded)
    }
}

/// Encodes a command's log index and result for its proposer.
pub(super) fn encode_outcome(
    index: u64,
    result: &Result<CommandResult, FsError>,
) -> Result<Vec<u8>, EncodeError> {
    to_bytes(&(index, result))
}

pub(super) fn decode_outcome(bytes: &[u8]) -> Result<(u64, Result<CommandResult, FsError>), DecodeError> {
    from_bytes(bytes)
}
