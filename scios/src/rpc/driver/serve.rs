//! The server API: registers typed handlers, and dispatches incoming messages to them.

use std::sync::Arc;

use rustc_hash::FxHashMap;

use super::Rpc;
use super::responder::{OpenRequest, Responder};
use crate::NodeId;
use crate::rpc::codec::{self, DecodeError, Message, Request};
use crate::rpc::frame::ErrorCode;
use crate::rpc::session::Incoming;

type RequestHandler = dyn Fn(&Incoming<'_>, OpenRequest) + Send + Sync;
type MessageHandler = dyn Fn(NodeId, &Incoming<'_>) -> Result<(), DecodeError> + Send + Sync;

/// The handlers by message kind. Each decodes its message and passes it on.
#[derive(Clone, Default)]
pub(super) struct Handlers {
    requests: FxHashMap<u16, Arc<RequestHandler>>,
    messages: FxHashMap<u16, Arc<MessageHandler>>,
}

impl Rpc {
    /// Registers the handler for requests of type `R`. The endpoint keeps `service` until it stops.
    ///
    /// The handler may use the responder at once, or later from any thread. It never sees a request that cannot
    /// be decoded: the caller gets `Refusal::Malformed`.
    pub fn serve<S: Send + Sync + 'static, R: Request>(
        &self,
        service: &Arc<S>,
        handle: impl Fn(&Arc<S>, R, Responder<R>) + Send + Sync + 'static,
    ) {
        self.serve_with_body(service, move |service, request, _, responder| {
            handle(service, request, responder)
        });
    }

    /// Works like [`Rpc::serve`], and lends the request's body to the handler.
    pub fn serve_with_body<S: Send + Sync + 'static, R: Request>(
        &self,
        service: &Arc<S>,
        handle: impl Fn(&Arc<S>, R, &[u8], Responder<R>) + Send + Sync + 'static,
    ) {
        let service = Arc::clone(service);
        let handler: Arc<RequestHandler> =
            Arc::new(move |incoming: &Incoming<'_>, open| match decode_call::<R, R>(incoming) {
                Ok((request, body)) => handle(&service, request, body, Responder::new(open)),
                Err(error) => open.refuse(ErrorCode::Malformed, &error.to_string()),
            });
        self.handlers.rcu(|handlers| {
            let mut handlers = Handlers::clone(handlers);
            let previous = handlers.requests.insert(R::KIND, Arc::clone(&handler));
            debug_assert!(previous.is_none(), "two handlers for request kind {}", R::KIND);
            handlers
        });
    }

    /// Registers the handler for one-way messages of type `M`, which gets their sender and body too. The
    /// endpoint keeps `service` until it stops.
    ///
    /// A message that cannot be decoded closes the connection, so that both nodes notice the loss.
    pub fn receive<S: Send + Sync + 'static, M: Message>(
        &self,
        service: &Arc<S>,
        handle: impl Fn(&S, NodeId, M, &[u8]) + Send + Sync + 'static,
    ) {
        let service = Arc::clone(service);
        let handler: Arc<MessageHandler> = Arc::new(move |from, incoming: &Incoming<'_>| {
            check_header(incoming, M::KIND, M::EPOCH_BOUND)?;
            let (message, body) = codec::decode_with_body(&incoming.payload)?;
            handle(&service, from, message, body);
            Ok(())
        });
        self.handlers.rcu(|handlers| {
            let mut handlers = Handlers::clone(handlers);
            let previous = handlers.messages.insert(M::KIND, Arc::clone(&handler));
            debug_assert!(previous.is_none(), "two handlers for message kind {}", M::KIND);
            handlers
        });
    }

    pub(super) fn dispatch_request(&self, request: &Incoming<'_>, open: OpenRequest) {
        match self.handlers.load().requests.get(&request.kind) {
            Some(handler) => handler(request, open),
            None => open.refuse(ErrorCode::UnknownKind, ""),
        }
    }

    pub(super) fn dispatch_message(&self, peer: NodeId, message: &Incoming<'_>) {
        let handlers = self.handlers.load();
        let Some(handler) = handlers.messages.get(&message.kind) else {
            tracing::warn!(%peer, kind = message.kind, "no handler for a one-way message");
            return;
        };
        if let Err(error) = handler(peer, message) {
            tracing::warn!(%peer, kind = message.kind, %error, "malformed message; disconnecting");
            self.fabric.disconnect(peer);
        }
    }
}

/// Decodes the request or the reply of a call of type `R`, and borrows its body.
pub(super) fn decode_call<'a, R: Request, T: serde::de::DeserializeOwned>(
    incoming: &'a Incoming<'_>,
) -> Result<(T, &'a [u8]), DecodeError> {
    check_header(incoming, R::KIND, R::EPOCH_BOUND)?;
    let mut reader = codec::Reader::new(&incoming.payload);
    let value = reader.deserialize()?;
    Ok((value, reader.body(R::BODY_BYTES_MAX)?))
}

/// Checks the kind and the epoch-bound flag, so that a peer cannot bypass the epoch check by clearing it.
fn check_header(incoming: &Incoming<'_>, kind: u16, epoch_bound: bool) -> Result<(), DecodeError> {
    if incoming.kind != kind {
        return Err(DecodeError::Kind { expected: kind, got: incoming.kind });
    }
    if incoming.epoch_bound != epoch_bound {
        return Err(DecodeError::Invalid {
            what: "epoch-bound flag",
            value: u64::from(incoming.epoch_bound),
        });
    }
    Ok(())
}
