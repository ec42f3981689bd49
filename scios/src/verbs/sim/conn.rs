//! Simulated connections. Each of the two endpoints has its own state and two outgoing frame channels.
//!
//! ```text
//!  dialer:    Dialing ──Accept──► Up ──► Closing ──► Closed
//!  listener:  Listening ──Hello──► Accepted ──Confirm──► Up ──► Closing ──► Closed
//! ```
//!
//! `Closing` lasts from the start of a close until `Down` is delivered. An endpoint that was never up goes
//! directly to `Closed`. Connections can be half-open: one side may stay up long after the other has closed.

use std::collections::{BTreeMap, VecDeque};

use crate::memory::RegionSlice;
use crate::verbs::{ConnectError, DownReason, OpId, RemoteSlice};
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

/// As on an RDMA NIC, responses to one-sided operations use their own channel and are not ordered with
/// messages from the same peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Channel {
    Requests,
    Responses,
}

pub(super) const CHANNELS: [(Side, Channel); 4] = [
    (Side::Dialer, Channel::Requests),
    (Side::Dialer, Channel::Responses),
    (Side::Listener, Channel::Requests),
    (Side::Listener, Channel::Responses),
];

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
    Request {
        number: u64,
        request: Request,
    },
    Response {
        number: u64,
        value: u64,
        bytes: Vec<u8>,
    },
    /// The operation had no valid grant, and the connection has been closed.
    Denied {
        number: u64,
    },
    Close(DownReason),
}

/// A one-sided operation in flight.
#[derive(Debug)]
pub(super) enum Request {
    Read { from: RemoteSlice },
    Write { from: Source, into: RemoteSlice, notify: Notification },
    CompareAndSwap { at: RemoteSlice, expected: u64, new: u64 },
    FetchAdd { at: RemoteSlice, add: u64 },
}

/// Source data of a write, read either on arrival or when posted. The contract allows any time before `Done`.
#[derive(Debug)]
pub(super) enum Source {
    Memory(Vec<RegionSlice>),
    Copied(Vec<u8>),
}

/// The event delivered to the target after a write.
#[derive(Debug)]
pub(super) enum Notification {
    Nothing,
    Imm(u32),
    Message(Vec<u8>),
}

/// The frames in flight on one channel, as (arrival time, size, frame). Unless the path is blocked, one
/// `SimEvent::Arrive` is scheduled for the first frame.
#[derive(Debug, Default)]
pub(super) struct FrameQueue {
    pub(super) frames: VecDeque<(Nanos, usize, Frame)>,
    pub(super) scheduled: bool,
    pub(super) last_arrival: Nanos,
    pub(super) busy_until: Nanos,
}

/// An outstanding one-sided operation.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) op: OpId,
    pub(super) into: Option<RegionSlice>,
    /// `Done` has already been delivered, because the source buffer was copied early.
    pub(super) completed: bool,
}

#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) node: usize,
    pub(super) host: usize,
    pub(super) id: NodeId,
    pub(super) state: State,
    pub(super) reason: Option<DownReason>,
    requests: FrameQueue,
    responses: FrameQueue,
    pub(super) queued_bytes: usize,
    /// Total length of the outstanding reads.
    pub(super) read_bytes: usize,
    pub(super) wants_writable: bool,
    pub(super) ops: BTreeMap<u64, Pending>,
    pub(super) next_op: u64,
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
            requests: FrameQueue::default(),
            responses: FrameQueue::default(),
            queued_bytes: 0,
            read_bytes: 0,
            wants_writable: false,
            ops: BTreeMap::new(),
            next_op: 0,
            generation: 0,
            timer_armed: false,
        }
    }

    pub(super) fn queue_mut(&mut self, channel: Channel) -> &mut FrameQueue {
        match channel {
            Channel::Requests => &mut self.requests,
            Channel::Responses => &mut self.responses,
        }
    }

    /// Drops the first write that still references the caller's memory, which is handed back on close. All
    /// later frames are dropped too, to preserve ordering.
    pub(super) fn drop_uncopied_writes(&mut self) {
        let lazy = |frame: &Frame| {
            matches!(frame, Frame::Request { request: Request::Write { from: Source::Memory(_), .. }, .. })
        };
        if let Some(at) = self.requests.frames.iter().position(|(_, _, frame)| lazy(frame)) {
            self.requests.frames.truncate(at);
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
