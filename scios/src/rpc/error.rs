//! Call errors and protocol violations.

use thiserror::Error;

use super::codec::{DecodeError, EncodeError};
use super::frame::FrameType;
use crate::Epoch;
use crate::limits::RPC_MESSAGE_BYTES_MAX;

/// A failed call. Check [`may_have_run`](Self::may_have_run) before retrying a non-idempotent request.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum CallError {
    #[error("call timed out{}", execution_note(*may_have_run))]
    TimedOut { may_have_run: bool },
    #[error("peer is not connected{}", execution_note(*may_have_run))]
    PeerLost { may_have_run: bool },
    #[error("call was cancelled{}", execution_note(*may_have_run))]
    Cancelled { may_have_run: bool },
    #[error(
        "epoch mismatch: the peer is at {peer_epoch}; retry with the current membership{}",
        execution_note(*may_have_run)
    )]
    StaleEpoch { peer_epoch: Epoch, may_have_run: bool },
    #[error("request rejected: {why}{}", execution_note(*may_have_run))]
    Refused { why: Refusal, may_have_run: bool },
    #[error("request failed on the peer: {0}")]
    Failed(String),
    #[error("request was executed, but the reply was lost: {0}")]
    ReplyLost(String),
    #[error("invalid reply: {0}")]
    InvalidReply(DecodeError),
    #[error("too many calls in flight to this peer; wait for some to complete")]
    TooManyCalls,
    #[error("send queue for this peer is full; retry when it is writable")]
    Full,
    #[error("message of {bytes} bytes exceeds the limit of {RPC_MESSAGE_BYTES_MAX}; send it in parts")]
    TooLong { bytes: usize },
    #[error(transparent)]
    Encode(#[from] EncodeError),
    #[error("this node is stopping")]
    Stopped { may_have_run: bool },
}

impl CallError {
    /// All values that [`name`](Self::name) returns.
    pub const NAMES: [&str; 13] = [
        "timed_out",
        "peer_lost",
        "cancelled",
        "stale_epoch",
        "refused",
        "failed",
        "answer_lost",
        "answer",
        "too_many_calls",
        "full",
        "too_long",
        "encode",
        "stopped",
    ];

    /// Returns the label used in metrics and logs.
    pub fn name(&self) -> &'static str {
        match self {
            Self::TimedOut { .. } => "timed_out",
            Self::PeerLost { .. } => "peer_lost",
            Self::Cancelled { .. } => "cancelled",
            Self::StaleEpoch { .. } => "stale_epoch",
            Self::Refused { .. } => "refused",
            Self::Failed(_) => "failed",
            Self::ReplyLost(_) => "answer_lost",
            Self::InvalidReply(_) => "answer",
            Self::TooManyCalls => "too_many_calls",
            Self::Full => "full",
            Self::TooLong { .. } => "too_long",
            Self::Encode(_) => "encode",
            Self::Stopped { .. } => "stopped",
        }
    }

    /// Returns false only if the peer definitely did not execute the request.
    pub fn may_have_run(&self) -> bool {
        match self {
            Self::TimedOut { may_have_run }
            | Self::PeerLost { may_have_run }
            | Self::Cancelled { may_have_run }
            | Self::StaleEpoch { may_have_run, .. }
            | Self::Refused { may_have_run, .. }
            | Self::Stopped { may_have_run } => *may_have_run,
            Self::Failed(_) | Self::ReplyLost(_) | Self::InvalidReply(_) => true,
            Self::TooManyCalls | Self::Full | Self::TooLong { .. } | Self::Encode(_) => false,
        }
    }
}

fn execution_note(may_have_run: bool) -> &'static str {
    if may_have_run { " (the request may have been executed)" } else { "" }
}

/// The reason a peer rejected a request without executing it.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Refusal {
    #[error("the peer has too many pending requests from this node; retry later")]
    Busy,
    #[error("the peer has no service for message kind {kind}; check that it runs the same scifs version")]
    UnknownKind { kind: u16 },
    #[error("the peer failed to decode it: {0}")]
    Malformed(String),
}

/// A protocol violation by the peer, which closes the connection.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Violation {
    #[error("invalid frame header: {0}")]
    Header(#[from] DecodeError),
    #[error("unknown frame type {value}")]
    FrameType { value: u8 },
    #[error("invalid flags {flags:#04x} for frame type {frame_type:?}")]
    Flags { flags: u8, frame_type: FrameType },
    #[error("invalid deadline of {deadline_us} µs for frame type {frame_type:?}")]
    Deadline { deadline_us: u32, frame_type: FrameType },
    #[error("message of {bytes} bytes exceeds the limit of {RPC_MESSAGE_BYTES_MAX}")]
    MessageTooLong { bytes: usize },
    #[error("invalid fragment of {bytes} bytes with {left} bytes of the message remaining")]
    Fragment { bytes: usize, left: usize },
}
