//! Receive buffers: fragment reassembly, and messages deferred until this node reaches their epoch.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::time::Duration;

use crate::limits::{RPC_HELD_BYTES_MAX, RPC_HELD_MESSAGES_MAX, RPC_HELD_MS_MAX, RPC_MESSAGE_BYTES_MAX};
use crate::rpc::codec::Reader;
use crate::rpc::error::Violation;
use crate::rpc::frame::{Flags, FrameType, Header};
use crate::{Epoch, Nanos};

/// Reassembles one message at a time. Frames arrive in order, and fragmented messages never interleave.
#[derive(Debug, Default)]
pub(super) struct Reassembly {
    partial: Option<Partial>,
}

#[derive(Debug)]
struct Partial {
    header: Header,
    total: usize,
    bytes: Vec<u8>,
}

impl Reassembly {
    /// Adds a frame and returns the payload if the message is now complete.
    pub(super) fn add<'a>(
        &mut self,
        header: &Header,
        payload: &'a [u8],
    ) -> Result<Option<Cow<'a, [u8]>>, Violation> {
        match (header.flags.has(Flags::CONTINUED), header.flags.has(Flags::MORE)) {
            (false, false) => Ok(Some(Cow::Borrowed(payload))),
            (false, true) => self.begin(header, payload).map(|()| None),
            (true, more) => self.append(header, payload, more),
        }
    }

    fn begin(&mut self, header: &Header, payload: &[u8]) -> Result<(), Violation> {
        let mut reader = Reader::new(payload);
        let total = reader.u32()? as usize;
        let first = reader.rest();
        if total > RPC_MESSAGE_BYTES_MAX {
            return Err(Violation::MessageTooLong { bytes: total });
        }
        if first.is_empty() || first.len() >= total {
            return Err(Violation::Fragment { bytes: first.len(), left: total });
        }
        let mut bytes = Vec::with_capacity(total);
        bytes.extend_from_slice(first);
        self.partial = Some(Partial { header: *header, total, bytes });
        Ok(())
    }

    fn append<'a>(
        &mut self,
        header: &Header,
        payload: &[u8],
        more: bool,
    ) -> Result<Option<Cow<'a, [u8]>>, Violation> {
        // A fragment that does not match the current message is left over from a lost connection.
        let Some(mut partial) = self.partial.take_if(|partial| {
            (partial.header.frame_type, partial.header.id) == (header.frame_type, header.id)
        }) else {
            return Ok(None);
        };
        let left = partial.total - partial.bytes.len();
        let fits = if more { payload.len() < left } else { payload.len() == left };
        if payload.is_empty() || !fits {
            return Err(Violation::Fragment { bytes: payload.len(), left });
        }
        partial.bytes.extend_from_slice(payload);
        if more {
            self.partial = Some(partial);
            return Ok(None);
        }
        Ok(Some(Cow::Owned(partial.bytes)))
    }

    pub(super) fn clear(&mut self) {
        self.partial = None;
    }

    pub(super) fn bytes(&self) -> usize {
        self.partial.as_ref().map_or(0, |partial| partial.bytes.capacity())
    }
}

#[derive(Debug)]
pub(super) struct DeferredMessage {
    pub header: Header,
    pub payload: Vec<u8>,
    /// The arrival time, from which a request's timeout is measured.
    pub arrived: Nanos,
}

impl DeferredMessage {
    fn expires_at(&self) -> Nanos {
        self.arrived + Duration::from_millis(RPC_HELD_MS_MAX)
    }
}

/// Messages of future epochs, in arrival order. Later epoch-bound messages must queue behind them.
#[derive(Debug, Default)]
pub(super) struct DeferredQueue {
    messages: VecDeque<DeferredMessage>,
    bytes: usize,
    /// A thread is draining the queue, so new messages must be appended rather than overtake it.
    pub(super) releasing: bool,
}

impl DeferredQueue {
    pub(super) fn must_defer(&self, header: &Header, epoch: Epoch) -> bool {
        match header.frame_type {
            FrameType::Error | FrameType::Cancel => false,
            FrameType::Reply if !header.epoch_bound() => false,
            _ if self.releasing => true,
            _ => header.epoch_bound() && (header.epoch > epoch || !self.messages.is_empty()),
        }
    }

    /// Queues a message and returns its expiry time, or `None` if the queue is full.
    pub(super) fn push(&mut self, now: Nanos, header: Header, payload: &[u8]) -> Option<Nanos> {
        let bytes = self.bytes + payload.len();
        if bytes > RPC_HELD_BYTES_MAX || self.messages.len() >= RPC_HELD_MESSAGES_MAX {
            return None;
        }
        self.bytes = bytes;
        let message = DeferredMessage { header, payload: payload.to_vec(), arrived: now };
        let expires_at = message.expires_at();
        self.messages.push_back(message);
        Some(expires_at)
    }

    pub(super) fn is_ready(&self, epoch: Epoch) -> bool {
        self.first_ready(epoch).is_some()
    }

    pub(super) fn pop_ready(&mut self, epoch: Epoch) -> Option<DeferredMessage> {
        self.first_ready(epoch).and_then(|at| self.remove(at))
    }

    /// Finds the first deliverable message. Those that are not epoch-bound are queued only during a drain,
    /// and may overtake those of future epochs, because they may carry the view change that the others are
    /// waiting for.
    fn first_ready(&self, epoch: Epoch) -> Option<usize> {
        match self.messages.front() {
            Some(first) if first.header.epoch <= epoch || !first.header.epoch_bound() => Some(0),
            _ => self.messages.iter().position(|message| !message.header.epoch_bound()),
        }
    }

    /// Removes the oldest message if it has expired.
    pub(super) fn pop_expired(&mut self, now: Nanos) -> Option<DeferredMessage> {
        let expired = !self.releasing && self.messages.front().is_some_and(|m| m.expires_at() <= now);
        if expired { self.remove(0) } else { None }
    }

    fn remove(&mut self, at: usize) -> Option<DeferredMessage> {
        let message = self.messages.remove(at)?;
        self.bytes -= message.payload.len();
        Some(message)
    }

    pub(super) fn next_timeout(&self) -> Nanos {
        self.messages.front().map_or(Nanos::MAX, DeferredMessage::expires_at)
    }

    /// Removes a cancelled request and returns whether it was queued.
    pub(super) fn cancel(&mut self, id: u64) -> bool {
        let is_target = |m: &DeferredMessage| m.header.frame_type == FrameType::Request && m.header.id == id;
        let at = self.messages.iter().position(is_target);
        at.and_then(|at| self.remove(at)).is_some()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn clear(&mut self) {
        self.messages.clear();
        self.bytes = 0;
    }
}
