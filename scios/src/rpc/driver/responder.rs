//! The handle through which a service replies to a request.

use std::sync::Arc;

use super::call::with_writer;
use super::peer::{Peer, SendOrder};
use crate::NodeId;
use crate::memory::RegionSlice;
use crate::rpc::codec::{Message, Writer};
use crate::rpc::error::CallError;
use crate::rpc::frame::ErrorCode;
use crate::rpc::session::Outgoing;

/// Replies to one request, at any time and from any thread. Dropping it unused fails the call.
#[derive(Debug)]
#[must_use = "dropping a responder fails the call"]
pub struct Responder {
    peer: Arc<Peer>,
    id: u64,
    kind: u16,
    replied: bool,
}

impl Responder {
    pub(super) fn new(peer: Arc<Peer>, id: u64, kind: u16) -> Self {
        Self { peer, id, kind, replied: false }
    }

    pub fn peer(&self) -> NodeId {
        self.peer.id
    }

    /// Returns the request id, as passed to `Service::cancelled`.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the message kind of the request.
    pub fn kind(&self) -> u16 {
        self.kind
    }

    /// Returns whether the caller is still waiting for the reply.
    pub fn is_pending(&self) -> bool {
        self.peer.with(|session| session.is_pending(self.id))
    }

    /// Sends a reply and its body in one fabric operation. On error the remote call fails too, so the service
    /// does not need to recover.
    pub fn reply<M: Message>(self, message: &M, body: &[RegionSlice]) -> Result<(), CallError> {
        with_writer(|writer| {
            message.encode(writer);
            self.reply_written(M::KIND, M::FENCED, writer, body)
        })
    }

    /// Sends an already encoded reply.
    pub fn reply_bytes(
        self,
        kind: u16,
        fenced: bool,
        payload: &[u8],
        body: &[RegionSlice],
    ) -> Result<(), CallError> {
        with_writer(|writer| {
            writer.raw(payload);
            self.reply_written(kind, fenced, writer, body)
        })
    }

    fn reply_written(
        mut self,
        kind: u16,
        fenced: bool,
        message: &mut Writer,
        body: &[RegionSlice],
    ) -> Result<(), CallError> {
        self.replied = true;
        let outgoing = self.peer.with(|session| session.reply(self.id, kind, fenced, message, body));
        match outgoing {
            Ok(Outgoing::Direct) => self.peer.send(SendOrder::InOrder, message, body),
            Ok(Outgoing::Queued) => {
                self.peer.flush();
                Ok(())
            }
            Err(error) => {
                self.peer.flush();
                Err(error)
            }
        }
    }

    /// Reports that the request was executed and failed. The caller gets `CallError::Failed(text)`.
    pub fn fail(self, text: &str) {
        self.refuse(ErrorCode::Failed, text);
    }

    /// Rejects a request that cannot be decoded. The caller gets `Refusal::Malformed`.
    pub fn malformed(self, text: &str) {
        self.refuse(ErrorCode::Malformed, text);
    }

    pub(super) fn refuse(mut self, code: ErrorCode, text: &str) {
        self.send_error(code, text);
    }

    fn send_error(&mut self, code: ErrorCode, text: &str) {
        self.replied = true;
        self.peer.with(|session| session.refuse(self.id, code, text));
        self.peer.flush();
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if !self.replied {
            self.send_error(ErrorCode::ReplyLost, "the handler did not reply");
        }
    }
}
