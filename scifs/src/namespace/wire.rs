//! The namespace's RPC messages and the postcard encoding of its log entries. See `WIRE.md`.

use scios::rpc::codec::{DecodeError, EncodeError, Reader, Writer};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::attr::Inode;
use super::command::{Command, CommandResult};
use super::error::FsError;
use super::fields;
use super::query::{Query, QueryResult};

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
}

/// Asks the holder of a size delegation to report the size and return the delegation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RecallSize {
    #[serde(deserialize_with = "fields::inode")]
    pub(super) inode: Inode,
}

/// Sent once the holder's report is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RecallSizeAck;

/// Declares an idempotent, unfenced request and its reply.
macro_rules! rpc {
    ($request:ident = $request_kind:literal, $reply:ident = $reply_kind:literal) => {
        rpc!($request = $request_kind);
        rpc!($reply = $reply_kind);
        impl scios::rpc::codec::Request for $request {
            type Reply = $reply;
            const IDEMPOTENT: bool = true;
        }
    };
    ($message:ident = $kind:literal) => {
        impl scios::rpc::codec::Message for $message {
            const KIND: u16 = $kind;
            const FENCED: bool = false;
            fn encode(&self, to: &mut scios::rpc::codec::Writer) {
                to.serialize(self);
            }
            fn decode(
                from: &mut scios::rpc::codec::Reader<'_>,
            ) -> Result<Self, scios::rpc::codec::DecodeError> {
                from.deserialize()
            }
        }
    };
}
pub(crate) use rpc;

rpc!(QueryRequest = 272, QueryReply = 273);
rpc!(Barrier = 274, BarrierAck = 275);
rpc!(RecallSize = 276, RecallSizeAck = 277);

impl Command {
    /// Encodes the command for the log. Cannot fail if [`Self::check`] accepts it.
    pub fn encode(&self) -> Result<Vec<u8>, EncodeError> {
        to_bytes(self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        from_bytes(bytes)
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

fn to_bytes(value: &impl Serialize) -> Result<Vec<u8>, EncodeError> {
    let mut writer = Writer::new();
    writer.serialize(value);
    writer.finish().map(<[u8]>::to_vec)
}

fn from_bytes<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let mut reader = Reader::new(bytes);
    let value = reader.deserialize()?;
    reader.end()?;
    Ok(value)
}
