//! The 24-byte RPC frame header and the error payload. Each fabric message holds one frame.
//!
//! When changing the format, increment `PROTOCOL_VERSION` and update `WIRE.md` and the golden tests.

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, IntoBytes};

pub use super::codec::HEADER_BYTES;
use super::codec::{DecodeError, Reader};
use super::error::Violation;
use crate::Epoch;
use crate::limits::{MESSAGE_BYTES_MAX, RPC_DEADLINE_MAX_MS, RPC_ERROR_TEXT_BYTES_MAX};

/// The maximum payload of one frame. Longer messages are fragmented.
pub const FRAME_PAYLOAD_BYTES_MAX: usize = MESSAGE_BYTES_MAX - HEADER_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameType {
    Request = 1,
    OneWay = 2,
    Reply = 3,
    Error = 4,
    Cancel = 5,
}

impl FrameType {
    fn from_wire(value: u8) -> Option<Self> {
        Some(match value {
            1 => Self::Request,
            2 => Self::OneWay,
            3 => Self::Reply,
            4 => Self::Error,
            5 => Self::Cancel,
            _ => return None,
        })
    }

    /// Returns the mask of flags that are valid for this type.
    fn flags_allowed(self) -> u8 {
        match self {
            Self::Request | Self::OneWay | Self::Reply => Flags::MORE | Flags::CONTINUED | Flags::EPOCH_BOUND,
            Self::Error => Flags::ABOUT_ONE_WAY,
            Self::Cancel => 0,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(pub u8);

impl Flags {
    /// More fragments follow.
    pub const MORE: u8 = 1;
    /// The frame continues the message with the same type and id.
    pub const CONTINUED: u8 = 2;
    /// The message is delivered only if the receiver has the same epoch.
    pub const EPOCH_BOUND: u8 = 4;
    /// The error refers to a one-way message rather than a request.
    pub const ABOUT_ONE_WAY: u8 = 8;

    pub fn has(self, flag: u8) -> bool {
        self.0 & flag != 0
    }

    pub fn epoch_bound(epoch_bound: bool) -> Self {
        Self(if epoch_bound { Self::EPOCH_BOUND } else { 0 })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub frame_type: FrameType,
    pub flags: Flags,
    /// The message kind. Error and cancel frames carry the kind of the original message.
    pub kind: u16,
    /// The caller's remaining timeout. Nonzero for requests and zero for all other types.
    pub deadline_us: u32,
    /// The request id, echoed by replies, errors and cancels. One-way messages have a separate sequence.
    pub id: u64,
    /// The sender's epoch when it created the message or, for an error, when it rejected the original.
    pub epoch: Epoch,
}

/// The layout of a [`Header`] on the wire.
#[derive(FromBytes, IntoBytes)]
#[repr(C)]
struct RawHeader {
    frame_type: u8,
    flags: u8,
    kind: U16,
    deadline_us: U32,
    id: U64,
    epoch: U64,
}

impl Header {
    pub fn epoch_bound(&self) -> bool {
        self.flags.has(Flags::EPOCH_BOUND)
    }

    #[inline]
    pub fn to_bytes(self) -> [u8; HEADER_BYTES] {
        zerocopy::transmute!(RawHeader {
            frame_type: self.frame_type as u8,
            flags: self.flags.0,
            kind: self.kind.into(),
            deadline_us: self.deadline_us.into(),
            id: self.id.into(),
            epoch: self.epoch.0.into(),
        })
    }

    /// Parses and validates the header, and returns it with the payload.
    #[inline]
    pub fn split(frame: &[u8]) -> Result<(Self, &[u8]), Violation> {
        let Ok((raw, payload)) = RawHeader::read_from_prefix(frame) else {
            return Err(DecodeError::Truncated { at: 0, needed: HEADER_BYTES, left: frame.len() }.into());
        };
        let Some(frame_type) = FrameType::from_wire(raw.frame_type) else {
            return Err(Violation::FrameType { value: raw.frame_type });
        };
        let header = Self {
            frame_type,
            flags: Flags(raw.flags),
            kind: raw.kind.get(),
            deadline_us: raw.deadline_us.get(),
            id: raw.id.get(),
            epoch: Epoch(raw.epoch.get()),
        };
        header.check()?;
        Ok((header, payload))
    }

    fn check(&self) -> Result<(), Violation> {
        if self.flags.0 & !self.frame_type.flags_allowed() != 0 {
            return Err(Violation::Flags { flags: self.flags.0, frame_type: self.frame_type });
        }
        let deadline_ms = u64::from(self.deadline_us) / 1000;
        let has_deadline = self.deadline_us != 0;
        if has_deadline != (self.frame_type == FrameType::Request) || deadline_ms > RPC_DEADLINE_MAX_MS {
            return Err(Violation::Deadline { deadline_us: self.deadline_us, frame_type: self.frame_type });
        }
        Ok(())
    }
}

/// The status code of an error frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ErrorCode {
    /// Not executed: the message's epoch is older than the receiver's.
    StaleEpoch = 1,
    /// Not executed: the message's epoch is newer than the receiver's, and it cannot be deferred any longer.
    FutureEpoch = 2,
    /// Not executed: the receiver has reached its limit of pending requests from this peer.
    Busy = 3,
    /// Not executed: no service is registered for this kind.
    UnknownKind = 4,
    /// Not executed: the message could not be decoded.
    Malformed = 5,
    /// Executed and failed. The text gives the reason.
    Failed = 6,
    /// Executed, but the reply could not be queued or the handler did not send one.
    ReplyLost = 7,
}

impl ErrorCode {
    fn from_wire(value: u8) -> Option<Self> {
        Some(match value {
            1 => Self::StaleEpoch,
            2 => Self::FutureEpoch,
            3 => Self::Busy,
            4 => Self::UnknownKind,
            5 => Self::Malformed,
            6 => Self::Failed,
            7 => Self::ReplyLost,
            _ => return None,
        })
    }

    /// Encodes the payload of an error frame, truncating the text if necessary.
    pub(super) fn to_payload(self, text: &str) -> Vec<u8> {
        let mut length = text.len().min(RPC_ERROR_TEXT_BYTES_MAX);
        while !text.is_char_boundary(length) {
            length -= 1;
        }
        let mut bytes = Vec::with_capacity(5 + length);
        bytes.push(self as u8);
        bytes.extend_from_slice(&(length as u32).to_le_bytes());
        bytes.extend_from_slice(text.as_bytes().get(..length).unwrap_or_default());
        bytes
    }

    pub(super) fn from_payload(payload: &[u8]) -> Result<(Self, &str), DecodeError> {
        let mut reader = Reader::new(payload);
        let value = reader.u8()?;
        let code = Self::from_wire(value)
            .ok_or(DecodeError::Invalid { what: "error code", value: u64::from(value) })?;
        let text = reader.text("error text", RPC_ERROR_TEXT_BYTES_MAX)?;
        reader.end()?;
        Ok((code, text))
    }
}

#[cfg(test)]
mod tests;
