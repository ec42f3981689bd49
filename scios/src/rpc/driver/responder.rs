//! The handle through which a service replies to a request.

use std::any::type_name;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use super::call::with_writer;
use super::peer::{Peer, SendOrder};
use crate::memory::RegionSlice;
use crate::rpc::codec::{Request, Writer};
use crate::rpc::error::CallError;
use crate::rpc::frame::ErrorCode;
use crate::rpc::session::Outgoing;
use crate::{NodeId, WorkerPool};

/// Replies to one request of type `R`, at any time and from any thread. Dropping it unused fails the call.
#[must_use = "dropping a responder fails the call"]
pub struct Responder<R> {
    request: OpenRequest,
    request_type: PhantomData<fn(R)>,
}

impl<R: Request> Responder<R> {
    pub(super) fn new(request: OpenRequest) -> Self {
        Self { request, request_type: PhantomData }
    }

    /// Returns the caller.
    pub fn peer(&self) -> NodeId {
        self.request.peer.id
    }

    /// Returns whether the caller is still waiting. It may have timed out or cancelled the call.
    pub fn is_pending(&self) -> bool {
        self.request.peer.with(|session| session.is_pending(self.request.id))
    }

    /// Sends the reply. If that fails, so does the call, and the service has nothing to recover.
    pub fn reply(self, reply: &R::Reply) {
        self.reply_with_body(reply, &[]);
    }

    /// Sends the reply and its body in one fabric operation.
    pub fn reply_with_body(self, reply: &R::Reply, body: &[RegionSlice]) {
        let peer = self.peer();
        let sent = with_writer(|writer| {
            writer.serialize(reply);
            self.request.reply(R::KIND, R::EPOCH_BOUND, writer, body)
        });
        if let Err(error) = sent {
            tracing::debug!(%peer, %error, request = type_name::<R>(), "failed to send a reply");
        }
    }

    /// Computes the reply in `pool`, where it may block. The call fails if the pool is full.
    pub fn reply_from(self, pool: &WorkerPool, compute: impl FnOnce() -> R::Reply + Send + 'static) {
        let peer = self.peer();
        if let Err(error) = pool.execute(move || self.reply(&compute())) {
            tracing::debug!(%peer, %error, request = type_name::<R>(), "rejected a request");
        }
    }

    /// Reports that the request was executed and failed. The caller gets `CallError::Failed(text)`.
    pub fn fail(self, text: &str) {
        self.request.refuse(ErrorCode::Failed, text);
    }

    /// Rejects a request with invalid fields. The caller gets `Refusal::Malformed`.
    pub fn malformed(self, text: &str) {
        self.request.refuse(ErrorCode::Malformed, text);
    }
}

impl<R> fmt::Debug for Responder<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Responder").field(&self.request).finish()
    }
}

/// An incoming request of any type that has not been answered yet.
#[derive(Debug)]
pub(super) struct OpenRequest {
    peer: Arc<Peer>,
    id: u64,
    is_answered: bool,
}

impl OpenRequest {
    pub(super) fn new(peer: Arc<Peer>, id: u64) -> Self {
        Self { peer, id, is_answered: false }
    }

    fn reply(
        mut self,
        kind: u16,
        epoch_bound: bool,
        message: &mut Writer,
        body: &[RegionSlice],
    ) -> Result<(), CallError> {
        self.is_answered = true;
        let outgoing = self.peer.with(|session| session.reply(self.id, kind, epoch_bound, message, body));
        match outgoing {
            Ok(Outgoing::Direct) => self.peer.send(SendOrder::InOrder, message, body),
            Ok(Outgoing::Queued) => {
                self.peer.flush();
                Ok(())
            }
            Err(error) => {
                // The session has queued an error frame instead.
                self.peer.flush();
                Err(error)
            }
        }
    }

    pub(super) fn refuse(mut self, code: ErrorCode, text: &str) {
        self.send_error(code, text);
    }

    fn send_error(&mut self, code: ErrorCode, text: &str) {
        self.is_answered = true;
        self.peer.with(|session| session.refuse(self.id, code, text));
        self.peer.flush();
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        if !self.is_answered {
            self.send_error(ErrorCode::ReplyLost, "the handler did not reply");
        }
    }
}
