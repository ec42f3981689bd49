//! The frames of tunnels. See "Tunnels" in `../WIRE.md`.

use serde::{Deserialize, Serialize};

use crate::NodeId;
use crate::limits::MESSAGE_BYTES_MAX;
use crate::rpc::codec::{DecodeError, Reader, to_bytes};

/// The first byte of every frame of a tunnel. No RPC frame has this type.
pub(super) const MARKER: u8 = 0xff;

pub(super) const HEADER_BYTES_MAX: usize = 48;
pub(super) const PAYLOAD_BYTES_MAX: usize = MESSAGE_BYTES_MAX - HEADER_BYTES_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) lane: u8,
    /// Distinguishes all tunnels that two nodes ever have between them.
    pub(super) serial: u64,
    pub(super) kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    Open,
    Accept,
    /// The payload is a part of a message.
    Data {
        is_last: bool,
    },
    /// Returns a part of the window.
    Credit {
        bytes: u32,
    },
    Close,
    /// The relay has no connection to `from`, which ends all tunnels to it through this relay.
    Lost,
}

impl Header {
    pub(super) fn encode(&self, payload: &[u8]) -> Vec<u8> {
        // Cannot fail: a header has no length-limited fields.
        let mut frame = to_bytes(&(MARKER, self)).unwrap_or_default();
        debug_assert!(frame.len() <= HEADER_BYTES_MAX);
        frame.extend_from_slice(payload);
        frame
    }

    /// Returns the header and the payload of a frame.
    pub(super) fn decode(frame: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        let mut reader = Reader::new(frame);
        let (_marker, header): (u8, Self) = reader.deserialize()?;
        Ok((header, reader.rest()))
    }
}
