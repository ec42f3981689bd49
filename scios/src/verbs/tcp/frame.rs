//! Encoding and decoding of frame headers, as specified in `WIRE.md`. Decoding never panics or allocates,
//! whatever the input.

use thiserror::Error;

use crate::limits::MESSAGE_BYTES_MAX;

/// Size of a header without padding: kind, flags, padding length, a reserved byte and the length.
pub const PREFIX_BYTES: usize = 8;

/// Maximum padding after a header.
pub const PADDING_BYTES_MAX: usize = 56;

/// Offset within a frame to which page data is padded (see `Header::encode_padded`). The receive buffer
/// starts this far before a page boundary, so that the data arrives page-aligned.
pub(super) const LEAD_BYTES: usize = 80;

/// Maximum header size, including padding.
pub const HEADER_BYTES_MAX: usize = PREFIX_BYTES + PADDING_BYTES_MAX;

/// Frame kinds. Changing these or their layouts requires a new `PROTOCOL_VERSION`.
mod kind {
    pub(super) const MESSAGE: u8 = 1;
    pub(super) const PING: u8 = 2;
    pub(super) const BYE: u8 = 3;
}

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum FrameError {
    #[error("unknown frame kind {0}")]
    Kind(u8),
    #[error("frame of kind {kind} has {bytes} bytes, more than the {max} allowed")]
    Oversized { kind: u8, bytes: usize, max: usize },
    #[error("frame of kind {0} has reserved bits set")]
    Reserved(u8),
}

/// The close reason carried by a `Bye` frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bye {
    Closed,
    /// The recipient violated the protocol.
    Protocol,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Header {
    Message { bytes: u32 },
    Ping,
    Bye(Bye),
}

impl Header {
    /// Returns the number of bytes that follow the header.
    pub fn body_bytes(&self) -> usize {
        match *self {
            Self::Message { bytes } => bytes as usize,
            Self::Ping | Self::Bye(_) => 0,
        }
    }

    pub fn encode(&self) -> Encoded {
        self.encode_padded(0)
    }

    /// Encodes the header with up to `PADDING_BYTES_MAX` bytes of padding, if the frame has a body.
    ///
    /// Padding avoids 4K aliasing. After a short header, a page's copy destination lies slightly above its
    /// source, modulo 4096, which makes `rep movsb` ten times slower (1900 cycles instead of 200 on AMD Zen
    /// 4).
    pub fn encode_padded(&self, padding_bytes: usize) -> Encoded {
        let (kind, flags, padding) = match *self {
            Self::Message { .. } => (kind::MESSAGE, 0, padding_bytes.min(PADDING_BYTES_MAX)),
            Self::Ping => (kind::PING, 0, 0),
            Self::Bye(reason) => (kind::BYE, u8::from(reason == Bye::Protocol), 0),
        };
        let [a, b, c, d] = (self.body_bytes() as u32).to_le_bytes();
        let mut bytes = [0; HEADER_BYTES_MAX];
        bytes[..PREFIX_BYTES].copy_from_slice(&[kind, flags, padding as u8, 0, a, b, c, d]);
        Encoded { bytes, used: PREFIX_BYTES + padding }
    }

    /// Decodes the header at the start of `bytes` and returns it with its size, or `None` if it is
    /// incomplete.
    pub fn decode(bytes: &[u8]) -> Result<Option<(Self, usize)>, FrameError> {
        let Some(&[kind, flags, padding, zero, length @ ..]) = bytes.first_chunk::<PREFIX_BYTES>() else {
            return Ok(None);
        };
        let length = u32::from_le_bytes(length);
        let (header, max, padding_max) = match (kind, flags) {
            (kind::MESSAGE, 0) => (Self::Message { bytes: length }, MESSAGE_BYTES_MAX, PADDING_BYTES_MAX),
            (kind::PING, 0) => (Self::Ping, 0, 0),
            (kind::BYE, 0) => (Self::Bye(Bye::Closed), 0, 0),
            (kind::BYE, 1) => (Self::Bye(Bye::Protocol), 0, 0),
            (kind::MESSAGE | kind::PING | kind::BYE, _) => return Err(FrameError::Reserved(kind)),
            _ => return Err(FrameError::Kind(kind)),
        };
        if zero != 0 || usize::from(padding) > padding_max {
            return Err(FrameError::Reserved(kind));
        }
        if length as usize > max {
            return Err(FrameError::Oversized { kind, bytes: length as usize, max });
        }
        let header_bytes = PREFIX_BYTES + usize::from(padding);
        Ok((bytes.len() >= header_bytes).then_some((header, header_bytes)))
    }
}

/// An encoded header.
#[derive(Clone, Copy, Debug)]
pub struct Encoded {
    bytes: [u8; HEADER_BYTES_MAX],
    used: usize,
}

impl Encoded {
    pub fn bytes(&self) -> &[u8] {
        self.bytes.get(..self.used).unwrap_or(&self.bytes)
    }
}

#[cfg(test)]
#[path = "frame_tests.rs"]
mod tests;
