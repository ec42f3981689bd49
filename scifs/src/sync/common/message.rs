//! The message envelope and the wire types that both protocols use. See `../WIRE.md`.

use std::fmt::Debug;

use scios::rpc::{DecodeError, Message, Reader, Writer};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::peers::{Epoch, MemberNo};

/// A message body stamped with the sender's epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope<B> {
    pub epoch: Epoch,
    pub body: B,
}

/// The messages of one protocol.
pub trait MessageBody: Clone + Debug + Eq + Serialize + DeserializeOwned {
    /// The RPC message kind.
    const KIND: u16;
}

impl<B: MessageBody> Message for Envelope<B> {
    const KIND: u16 = B::KIND;
    /// The engine checks the epoch itself, because it must buffer messages from future epochs.
    const EPOCH_BOUND: bool = false;

    fn encode(&self, writer: &mut Writer) {
        writer.serialize(self);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.deserialize()
    }
}

/// Identifies a request on one node. The driver assigns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Token(pub u64);

/// Identifies a request within the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WaiterId {
    pub node: MemberNo,
    pub token: Token,
}
