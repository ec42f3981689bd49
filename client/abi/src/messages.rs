//! The ioctls for messages on shared data, and for finding the nodes that hold it.
//!
//! A subscription is an open file description of the control file. It is readable for poll(2) while
//! [`RECEIVE`] would not block, and ends when it is released.

use nix::{request_code_read, request_code_readwrite, request_code_write};
use zerocopy::{FromBytes, Immutable, IntoBytes};

use crate::{FileKey, IOC_TYPE, Malformed};

/// Takes a [`Span`] and returns once later messages reach the subscription. Fails with ENOSPC if there are
/// too many. Control file only, like the following.
pub const SUBSCRIBE: u32 = request_code_write!(IOC_TYPE, 38, Span::BYTES) as u32;
/// Waits for a [`Received`], and returns as much of it as is in use. Fails with EINTR after a signal, and
/// with EIO if the node has been expelled since the subscription began.
pub const RECEIVE: u32 = request_code_read!(IOC_TYPE, 39, Received::BYTES) as u32;
/// Behaves like [`RECEIVE`], but fails with EAGAIN instead of waiting.
pub const TRY_RECEIVE: u32 = request_code_read!(IOC_TYPE, 40, Received::BYTES) as u32;
/// Takes a [`Destination`] and returns the positive number of a *promise* to send there. If the descriptor,
/// which must have O_SYNC, is closed before [`SEND`] or [`WITHDRAW`] names it, the subscribers get a gap.
pub const PROMISE: u32 = request_code_write!(IOC_TYPE, 41, Destination::BYTES) as u32;
/// Takes the number of a promise as a `u32`.
pub const WITHDRAW: u32 = request_code_write!(IOC_TYPE, 42, size_of::<u32>()) as u32;
/// Takes an [`Outgoing`], performs a release and returns the number of subscriptions reached. Any file.
pub const SEND: u32 = request_code_write!(IOC_TYPE, 43, Outgoing::BYTES) as u32;
/// Completes a [`Location`]. Any file.
pub const LOCATE: u32 = request_code_readwrite!(IOC_TYPE, 44, Location::BYTES) as u32;

pub const ALL: [u32; 7] = [SUBSCRIBE, RECEIVE, TRY_RECEIVE, PROMISE, WITHDRAW, SEND, LOCATE];

pub const PAYLOAD_BYTES_MAX: usize = 1024;
/// The subscriptions of one user on one node, and those of all its users.
pub const SUBSCRIPTIONS_PER_USER_MAX: usize = 512;
pub const SUBSCRIPTIONS_MAX: usize = 2048;
/// The open promises of one open file description. Further ones fail with E2BIG.
pub const PROMISES_MAX: usize = 1024;
pub const HOLDERS_MAX: usize = 64;

byte_conversions! { Span, Destination, Outgoing, Received, Location }

/// A non-empty range of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Span {
    pub key: FileKey,
    pub offset: u64,
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Destination {
    pub span: Span,
    /// The secret of the result of [`WRITE_KEY`](crate::WRITE_KEY).
    pub write_secret: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Outgoing {
    pub destination: Destination,
    /// 1 for one subscription, 0 for all.
    pub is_for_one: u32,
    /// The promise that this fulfils, or 0.
    pub promise: u32,
    pub payload_bytes: u64,
    pub payload: [u8; PAYLOAD_BYTES_MAX],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Received {
    /// 1 if messages may be missing here. The other fields are zero then.
    pub is_gap: u32,
    /// The sender's node, and the range that it has named.
    pub node: u32,
    pub offset: u64,
    pub bytes: u64,
    pub payload_bytes: u64,
    pub payload: [u8; PAYLOAD_BYTES_MAX],
}

/// A node that holds pages of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Holder {
    pub node: u32,
    pub pages: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Location {
    pub span: Span,
    /// The number of `holders` in use.
    pub count: u64,
    /// In descending order of their pages. Among equals, the caller's node is first.
    pub holders: [Holder; HOLDERS_MAX],
}
