//! Simulated connections. Each of the two endpoints has its own state and queue of outgoing frames.
//!
//! ```text
//!  dialer:    Dialing ──Accept──► Up ──► Closing ──► Closed
//!  listener:  Listening ──Hello──► Accepted ──Confirm──► Up ──► Closing ──► Closed
//! ```
//!
//! `Closing` lasts from the start of a close until `Down` is delivered. An endpoint that was never up goes
//! directly to `Closed`. Connections can be half-open: one side may stay up long after the other has closed.

use std::collections::VecDeque;

use crate::verbs::{ConnectError, DownReason};
use crate::{Nanos, NodeId};

pub(super) type ConnId = usize;

/// Per-frame overhead charged against the send queue limit, so that empty messages are bounded too.
pub(super) const FRAME_BYTES: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Side {
    Dialer,
    Listener,
}

impl Side {
    pub(super) fn other(self) -> Self {
        match self {
            Self::Dialer => Self::Listener,
            Self::Listener => Self::Dialer,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Dialing,
    Listening,
    Accepted,
    Up,
    Closing,
    Closed,
}

#[derive(Debug)]
pub(super) enum Frame {
    Hello,
    Accept,
    Confirm,
    /// `None` rejects a duplicate of an existing or pending connection.
    Reject(Option<ConnectError>),
    Message(Vec<u8>),
    Close(DownReason),
}

/// The frames in flight in one direction, as (arrival time, size, frame). Unless the path is blocked, one
/// `SimEvent::Arrive` is scheduled for the first frame.
#[derive(Debug, Default)]
pub(super) struct FrameQueue {
    pub(super) frames: VecDeque<(Nanos, usize, Frame)>,
    pub(super) scheduled: bool,
    pub(super) last_arrival: Nanos,
    pub(super) busy_until: Nanos,
}

#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) node: usize,
    pub(super) host: usize,
    pub(super) id: NodeId,
    pub(super) state: State,
    pub(super) reason: Option<DownReason>,
    pub(super) outgoing: FrameQueue,
    pub(super) queued_bytes: usize,
    pub(super) wants_writable: bool,
    /// Incremented when the liveness timer is re-armed or cancelled, which invalidates scheduled timeouts.
    pub(super) generation: u32,
    pub(super) timer_armed: bool,
}

impl Endpoint {
    pub(super) fn new(node: usize, host: usize, id: NodeId, state: State) -> Self {
        Self {
            node,
            host,
            id,
            state,
            reason: None,
            outgoing: FrameQueue::default(),
            queued_bytes: 0,
            wants_writable: false,
            generation: 0,
            timer_armed: false,
        }
    }
}

#[derive(Debug)]
pub(super) struct Conn {
    /// The address that was dialed.
    pub(super) address: String,
    dialer: Endpoint,
    listener: Endpoint,
}

impl Conn {
    pub(super) fn new(address: String, dialer: Endpoint, listener: Endpoint) -> Self {
        Self { address, dialer, listener }
    }

    pub(super) fn endpoint_mut(&mut self, side: Side) -> &mut Endpoint {
        match side {
            Side::Dialer => &mut self.dialer,
            Side::Listener => &mut self.listener,
        }
    }

    pub(super) fn endpoint(&self, side: Side) -> &Endpoint {
        match side {
            Side::Dialer => &self.dialer,
            Side::Listener => &self.listener,
        }
    }

    /// Returns the side that belongs to `node`.
    pub(super) fn side_of(&self, node: usize) -> Option<Side> {
        match node {
            n if n == self.dialer.node => Some(Side::Dialer),
            n if n == self.listener.node => Some(Side::Listener),
            _ => None,
        }
    }
}
