//! The client API: calls that complete through a callback, and one-way messages.

use std::cell::Cell;
use std::time::Duration;

use super::Rpc;
use super::metrics::{Completion, Waiter};
use super::peer::SendOrder;
use super::serve::decode_call;
use crate::limits::RPC_SPARE_BYTES_MAX;
use crate::memory::RegionSlice;
use crate::rpc::codec::{Message, Request, Writer};
use crate::rpc::error::CallError;
use crate::rpc::session::{CallSpec, Outgoing};
use crate::{Nanos, NodeId};

/// A handle for cancelling a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CallId {
    pub peer: NodeId,
    pub id: u64,
}

/// The decoded reply to a call, with its body.
#[derive(Debug)]
pub struct Response<'a, Reply> {
    pub message: Reply,
    /// Borrowed from the receive buffer.
    pub body: &'a [u8],
}

impl Rpc {
    /// Sends a request and calls `done` exactly once with the result.
    ///
    /// `done` runs on the thread that handles the reply or the timeout. If the call cannot be started, it
    /// runs before this function returns, so the caller must not hold a lock that `done` acquires.
    pub fn call<R: Request>(
        &self,
        peer: NodeId,
        request: &R,
        timeout: Duration,
        done: impl FnOnce(Result<R::Reply, CallError>) + Send + 'static,
    ) -> CallId {
        self.call_with_body(peer, request, &[], timeout, |result| {
            done(result.map(|response| response.message))
        })
    }

    /// Works like [`Rpc::call`], but appends a raw body to the request and lends that of the reply to `done`.
    pub fn call_with_body<R: Request>(
        &self,
        peer: NodeId,
        request: &R,
        body: &[RegionSlice],
        timeout: Duration,
        done: impl FnOnce(Result<Response<'_, R::Reply>, CallError>) + Send + 'static,
    ) -> CallId {
        let spec = CallSpec {
            kind: R::KIND,
            epoch_bound: R::EPOCH_BOUND,
            idempotent: R::IDEMPOTENT,
            deadline: timeout,
        };
        let done: Completion = Box::new(move |result| match result {
            Ok(reply) => match decode_call::<R, R::Reply>(&reply) {
                Ok((message, body)) => done(Ok(Response { message, body })),
                Err(error) => done(Err(CallError::InvalidReply(error))),
            },
            Err(error) => done(Err(error)),
        });
        with_writer(|writer| {
            writer.serialize(request);
            self.call_written(peer, &spec, writer, body, done)
        })
    }

    /// Cancels a call. If it is still pending, its callback runs on this thread with `Cancelled`.
    pub fn cancel(&self, call: CallId) {
        let Some(peer) = self.peer(call.peer) else { return };
        if let Some(ended) = peer.with(|session| session.cancel(call.id)) {
            peer.flush();
            ended.token.fail(&self.metrics, ended.error);
        }
    }

    /// Sends a one-way message, which is delivered in order and at most once. It is dropped if the connection
    /// fails or the peer rejects its epoch.
    pub fn one_way<M: Message>(
        &self,
        peer: NodeId,
        message: &M,
        body: &[RegionSlice],
    ) -> Result<(), CallError> {
        self.one_way_with_order(SendOrder::InOrder, peer, message, body)
    }

    /// Sends a one-way message with the given ordering.
    pub fn one_way_with_order<M: Message>(
        &self,
        order: SendOrder,
        peer: NodeId,
        message: &M,
        body: &[RegionSlice],
    ) -> Result<(), CallError> {
        with_writer(|writer| {
            message.encode(writer);
            self.one_way_written(order, peer, M::KIND, M::EPOCH_BOUND, writer, body)
        })
    }

    /// Sends an already encoded one-way message.
    pub fn one_way_bytes(
        &self,
        peer: NodeId,
        kind: u16,
        epoch_bound: bool,
        payload: &[u8],
    ) -> Result<(), CallError> {
        with_writer(|writer| {
            writer.raw(payload);
            self.one_way_written(SendOrder::InOrder, peer, kind, epoch_bound, writer, &[])
        })
    }

    fn call_written(
        &self,
        peer: NodeId,
        spec: &CallSpec,
        message: &mut Writer,
        body: &[RegionSlice],
        done: Completion,
    ) -> CallId {
        let none = CallId { peer, id: 0 };
        let Some(to) = self.peer(peer) else {
            let waiter = Waiter { started: Nanos::ZERO, done };
            waiter.fail(&self.metrics, CallError::PeerLost { may_have_run: false });
            return none;
        };
        let now = self.fabric.now();
        let waiter = Waiter { started: now, done };
        match to.with(|session| session.call(now, spec, message, body, waiter)) {
            Ok((id, Outgoing::Direct)) => {
                // Send errors are reported through the completion callback.
                let _ = to.send(SendOrder::InOrder, message, body);
                CallId { peer, id }
            }
            Ok((id, Outgoing::Queued)) => {
                to.flush();
                CallId { peer, id }
            }
            Err(rejected) => {
                rejected.token.fail(&self.metrics, rejected.error);
                none
            }
        }
    }

    fn one_way_written(
        &self,
        order: SendOrder,
        peer: NodeId,
        kind: u16,
        epoch_bound: bool,
        message: &mut Writer,
        body: &[RegionSlice],
    ) -> Result<(), CallError> {
        let peers = self.peers.load();
        let to = peers.get(&peer).ok_or(CallError::PeerLost { may_have_run: false })?;
        match to.with(|session| session.one_way(kind, epoch_bound, message, body))? {
            Outgoing::Direct => to.send(order, message, body),
            Outgoing::Queued => {
                to.flush();
                Ok(())
            }
        }
    }
}

thread_local! {
    /// This thread's cached encode buffer.
    static WRITER: Cell<Option<Writer>> = const { Cell::new(None) };
}

/// Runs `write` with this thread's cached buffer. A nested call gets a separate buffer.
pub(super) fn with_writer<T>(write: impl FnOnce(&mut Writer) -> T) -> T {
    let mut writer = WRITER.try_with(Cell::take).ok().flatten().unwrap_or_default();
    writer.clear();
    let result = write(&mut writer);
    if writer.capacity() <= RPC_SPARE_BYTES_MAX {
        // Thread-local storage is unavailable during thread exit.
        let _ = WRITER.try_with(|cached| cached.set(Some(writer)));
    }
    result
}
