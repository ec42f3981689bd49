//! Message encoding. `WIRE.md` specifies the format; changing it requires a new
//! [`crate::verbs::PROTOCOL_VERSION`].
//!
//! Requests and replies derive serde's traits and are encoded as postcard. Give every string and list a limit
//! with [`Bounded`] or [`BoundedBytes`]. A one-way [`Message`] normally does the same through
//! [`Writer::serialize`] and [`Reader::deserialize`]. Page messages, which are on the page-fault path, use
//! fixed-width fields ([`Writer::u64`] and so on) instead.
//!
//! - [`Writer`] appends to a reusable buffer. If a field exceeds its limit, [`Writer::finish`] fails and the
//!   message is not sent.
//! - [`Reader`] never panics. It checks a length against both its limit and the remaining input before it
//!   allocates.
//!
//! ```
//! use scios::rpc::codec::{decode, Bounded, DecodeError, Message, Reader, Writer};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Debug, PartialEq, Serialize, Deserialize)]
//! struct Load {
//!     frames_free: u64,
//!     #[serde(with = "Bounded::<64>")]
//!     name: String,
//! }
//!
//! impl Message for Load {
//!     const KIND: u16 = 300;
//!     const EPOCH_BOUND: bool = false;
//!     fn encode(&self, to: &mut Writer) {
//!         to.serialize(self);
//!     }
//!     fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
//!         from.deserialize()
//!     }
//! }
//!
//! let load = Load { frames_free: 7, name: "ant".into() };
//! let mut writer = Writer::new();
//! load.encode(&mut writer);
//! let bytes = writer.finish().unwrap();
//! assert_eq!(bytes, [7, 3, b'a', b'n', b't']);
//! assert_eq!(decode::<Load>(bytes).unwrap(), load);
//! ```

use ::serde::de::DeserializeOwned;
use ::serde::{Deserialize, Serialize};
use thiserror::Error;

mod reader;
mod serde;
mod writer;

pub use self::serde::{Bounded, BoundedBytes, DeserializeBounded, Length};
pub use reader::Reader;
pub use writer::Writer;

/// The size of a frame header, for which a [`Writer`] reserves space ahead of the message.
pub const HEADER_BYTES: usize = 24;

/// A one-way message: encoded fields followed by an optional raw body.
pub trait Message: Sized {
    /// The unique number of this message type. SciOS reserves 0..=255.
    const KIND: u16;
    /// Whether the message is delivered only in the sender's membership epoch. Messages that depend on the
    /// view must be epoch-bound; those that establish it (consensus, join, status) are not.
    const EPOCH_BOUND: bool;
    /// The maximum length of the raw body, which usually holds page data.
    const BODY_BYTES_MAX: usize = 0;

    fn encode(&self, to: &mut Writer);
    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError>;

    /// Checks that the body agrees with the decoded fields.
    fn check_body(&self, _body: &[u8]) -> Result<(), DecodeError> {
        Ok(())
    }
}

/// The request of a call, which names the call and the type of its reply. Both are encoded as postcard.
pub trait Request: Serialize + DeserializeOwned + 'static {
    /// The unique number of the call, which the reply carries too. SciOS reserves 0..=255.
    const KIND: u16;
    /// Whether repeated execution is harmless. Other requests are never retried if they may have run.
    const IDEMPOTENT: bool;
    /// Whether the request and the reply are delivered only in their sender's membership epoch.
    const EPOCH_BOUND: bool = false;
    /// The maximum length of the raw body that may follow the request or the reply.
    const BODY_BYTES_MAX: usize = 0;

    type Reply: Serialize + DeserializeOwned + Send + 'static;
}

/// A failure to decode a message.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum DecodeError {
    #[error("truncated message: need {needed} bytes at offset {at}, but only {left} remain")]
    Truncated { at: usize, needed: usize, left: usize },
    #[error("{what} has length {length}, which exceeds the limit of {max}")]
    TooLong { what: &'static str, length: usize, max: usize },
    #[error("{value} is not a valid {what}")]
    Invalid { what: &'static str, value: u64 },
    #[error("{what} is not UTF-8")]
    Text { what: &'static str },
    #[error("{bytes} trailing bytes after the message, at most {max} allowed")]
    Trailing { bytes: usize, max: usize },
    #[error("expected message kind {expected}, got {got}")]
    Kind { expected: u16, got: u16 },
    #[error("malformed message: {0}")]
    Malformed(PostcardError),
}

/// The reason why postcard could not decode a slice.
pub type PostcardError = postcard::DeserializerError<postcard::UnexpectedEnd, std::convert::Infallible>;

/// A field that is too long to encode.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("{what} has length {length}, which exceeds the protocol limit of {max}; send less at a time")]
pub struct EncodeError {
    pub what: &'static str,
    pub length: usize,
    pub max: usize,
}

/// Decodes a message and rejects trailing bytes.
pub fn decode<M: Message>(bytes: &[u8]) -> Result<M, DecodeError> {
    let mut reader = Reader::new(bytes);
    let message = M::decode(&mut reader)?;
    reader.end()?;
    Ok(message)
}

/// Decodes a message and returns it with its body of at most `M::BODY_BYTES_MAX` bytes.
pub fn decode_with_body<M: Message>(bytes: &[u8]) -> Result<(M, &[u8]), DecodeError> {
    let mut reader = Reader::new(bytes);
    let message = M::decode(&mut reader)?;
    let body = reader.body(M::BODY_BYTES_MAX)?;
    message.check_body(body)?;
    Ok((message, body))
}

/// Encodes a value as postcard, like a request or a reply.
pub fn to_bytes(value: &impl Serialize) -> Result<Vec<u8>, EncodeError> {
    let mut writer = Writer::new();
    writer.serialize(value);
    writer.finish().map(<[u8]>::to_vec)
}

/// Decodes a postcard value and rejects trailing bytes.
pub fn from_bytes<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    let mut reader = Reader::new(bytes);
    let value = reader.deserialize()?;
    reader.end()?;
    Ok(value)
}

#[cfg(test)]
mod tests;
