//! The per-peer RPC protocol, as a state machine without I/O, clocks or threads.
//!
//! # Driver contract
//!
//! - **Lifetime.** Keep one session per peer across reconnects. Request ids then remain valid, and
//!   retransmissions can be deduplicated.
//! - **Sending.** The session writes the header into the message's [`Writer`](super::codec::Writer). On
//!   [`Outgoing::Direct`], release the session lock, pass the frame and body to the fabric, and report a
//!   failure to [`Session::not_sent`]. On [`Outgoing::Queued`], the session has made a copy.
//! - **Flushing.** After every operation, drain the send queue with [`Session::start_sending`] and
//!   [`Session::sent`]. Release the session lock while sending each frame.
//! - **Receiving.** Pass every frame to [`Session::receive`], from one thread at a time. After that and after
//!   every tick, deliver deferred messages with [`Session::start_release`] and [`Session::next_released`].
//! - **Timers.** Call [`Session::tick`] once [`Session::next_timeout`] has passed. The tick interval
//!   determines the precision of deadlines.
//! - **Errors.** Close the connection on a [`Violation`](super::error::Violation).
//!
//! # Guarantees
//!
//! - Every call completes exactly once, with a reply or an error, no later than its deadline.
//! - A request is retransmitted only if it is idempotent and the connection was lost, or if the peer rejected
//!   it unexecuted because it has not reached the request's epoch. A retransmission keeps the original epoch.
//! - An epoch-bound message is delivered only in its own epoch. Older messages are rejected and newer ones
//!   deferred.
//! - Send order is preserved among epoch-bound messages, and among the others.

use std::borrow::Cow;
use std::time::Duration;

mod calls;
mod inbox;
mod outbox;
mod receive;
mod send;
mod served;
mod timers;

pub use calls::CallSpec;
pub use outbox::QueuedFrame;

use calls::Calls;
use inbox::{DeferredQueue, Reassembly};
use outbox::Outbox;
use served::Served;

use super::error::CallError;
use super::frame::ErrorCode;
use crate::limits::RPC_RETRY_MS;
use crate::{Epoch, Nanos};

/// The protocol state for one peer. `C` is a per-call token that is returned on completion.
#[derive(Debug)]
pub struct Session<C> {
    up: bool,
    epoch: Epoch,
    calls: Calls<C>,
    served: Served,
    outbox: Outbox,
    reassembly: Reassembly,
    deferred: DeferredQueue,
    one_ways: u64,
    next_timeout: Nanos,
}

/// How an accepted message is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outgoing {
    /// The caller must pass it to the fabric now.
    Direct,
    /// The session has queued a copy.
    Queued,
}

/// The outcome for a message that the fabric rejected.
#[derive(Debug)]
pub enum Unsent<C> {
    /// The message will be sent later or is no longer needed.
    Handled,
    /// The message was a request, and its call has failed.
    Completed { token: C, error: CallError },
    /// The message was one-way and has been dropped.
    Lost(CallError),
}

/// The token and error of a call that could not be started or was cancelled.
#[derive(Debug)]
pub struct Rejected<C> {
    pub token: C,
    pub error: CallError,
}

/// An event produced by a frame or a tick.
#[derive(Debug, PartialEq, Eq)]
pub enum Received<'a, C> {
    Nothing,
    /// A request. Pass its id to [`Session::reply`] or [`Session::refuse`].
    Request {
        id: u64,
        message: Incoming<'a>,
    },
    OneWay(Incoming<'a>),
    /// An outgoing call has completed.
    Completed {
        token: C,
        result: Result<Incoming<'a>, CallError>,
    },
    /// A previously delivered request was cancelled or has timed out.
    Cancelled {
        id: u64,
        kind: u16,
    },
    /// The peer rejected a one-way message, usually because of an epoch mismatch.
    OneWayRefused {
        kind: u16,
        peer_epoch: Epoch,
        code: ErrorCode,
    },
}

/// A complete message. The payload is borrowed from the frame unless it was reassembled or deferred.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incoming<'a> {
    pub kind: u16,
    pub epoch_bound: bool,
    /// The sender's epoch at the time of sending.
    pub epoch: Epoch,
    pub payload: Cow<'a, [u8]>,
}

impl<C> Session<C> {
    /// Creates a session in the disconnected state.
    pub fn new(epoch: Epoch) -> Self {
        Self {
            up: false,
            epoch,
            calls: Calls::new(),
            served: Served::default(),
            outbox: Outbox::new(),
            reassembly: Reassembly::default(),
            deferred: DeferredQueue::default(),
            one_ways: 0,
            next_timeout: Nanos::MAX,
        }
    }

    pub fn is_up(&self) -> bool {
        self.up
    }

    #[cfg(test)]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub fn calls_in_flight(&self) -> usize {
        self.calls.len()
    }

    /// Returns the number of buffered bytes, excluding requests retained for retransmission.
    pub fn buffered_bytes(&self) -> usize {
        self.outbox.bytes() + self.reassembly.bytes() + self.deferred.bytes()
    }

    pub fn requests_served(&self) -> usize {
        self.served.len()
    }
}

const RETRY_INTERVAL: Duration = Duration::from_millis(RPC_RETRY_MS);

#[cfg(test)]
mod tests;
