//! Callback traits for higher layers: services handle messages, and listeners handle other events.
//!
//! Callbacks run on the receive thread with no RPC lock held. They may send, call and reply, but must not
//! block.

use std::sync::Arc;

use super::codec::{DecodeError, Message, decode, decode_with_body};
use super::driver::Responder;
use super::error::CallError;
use super::frame::ErrorCode;
pub use super::session::Incoming;
use crate::verbs::{ConnectError, DownReason};
use crate::{Epoch, Nanos, NodeId};

/// Serves a range of message kinds.
pub trait Service: Send + Sync + 'static {
    /// Handles a request. The responder may be used immediately, or later from any thread.
    fn request(&self, peer: NodeId, message: Incoming<'_>, responder: Responder);

    /// Handles a one-way message.
    fn one_way(&self, peer: NodeId, message: Incoming<'_>);

    /// Reports that a delivered request was cancelled or has timed out. Any later reply is discarded.
    fn cancelled(&self, peer: NodeId, kind: u16, id: u64) {
        let _ = (peer, kind, id);
    }
}

/// Receives connection events and timer ticks.
pub trait Listener: Send + Sync + 'static {
    fn up(&self, _peer: NodeId, _address: &str) {}
    /// Reports a lost connection, after the calls that fail because of it have completed.
    fn down(&self, _peer: NodeId, _reason: &DownReason) {}
    fn connect_failed(&self, _address: &str, _reason: &ConnectError) {}
    fn writable(&self, _peer: NodeId) {}
    fn tick(&self, _now: Nanos) {}
    /// Reports that the peer rejected a one-way message, because of an epoch mismatch or overload.
    fn one_way_refused(&self, _peer: NodeId, _kind: u16, _peer_epoch: Epoch, _code: ErrorCode) {}
}

/// The decoded reply to a call.
#[derive(Debug)]
pub struct Response<'a, M> {
    pub message: M,
    /// The raw body, borrowed from the receive buffer.
    pub body: &'a [u8],
    /// The peer's epoch when it replied.
    pub epoch: Epoch,
}

/// The callback that receives the result of a call.
pub type Completion = Box<dyn FnOnce(Result<Incoming<'_>, CallError>) + Send>;

impl Incoming<'_> {
    /// Decodes the message as `M`. Fails on a kind mismatch or trailing bytes.
    pub fn decode<M: Message>(&self) -> Result<M, DecodeError> {
        self.check::<M>()?;
        decode(&self.payload)
    }

    /// Decodes the message as `M` and borrows its body.
    pub fn decode_with_body<M: Message>(&self) -> Result<(M, &[u8]), DecodeError> {
        self.check::<M>()?;
        decode_with_body(&self.payload)
    }

    /// Checks the kind and the fenced flag, so that a peer cannot bypass fencing by clearing the flag.
    fn check<M: Message>(&self) -> Result<(), DecodeError> {
        if self.kind != M::KIND {
            return Err(DecodeError::Kind { expected: M::KIND, got: self.kind });
        }
        if self.fenced != M::FENCED {
            return Err(DecodeError::Invalid { what: "fence", value: u64::from(self.fenced) });
        }
        Ok(())
    }
}

/// A service and the inclusive range of kinds it handles.
#[derive(Clone)]
pub(super) struct Registered {
    pub first: u16,
    pub last: u16,
    pub service: Arc<dyn Service>,
}
