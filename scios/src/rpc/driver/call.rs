//! The client API: calls and one-way messages.

use std::cell::Cell;
use std::time::Duration;

use super::Rpc;
use super::metrics::Waiter;
use super::peer::SendOrder;
use crate::limits::{RPC_DEADLINE_MAX_MS, RPC_SPARE_BYTES_MAX};
use crate::memory::RegionSlice;
use crate::rpc::codec::{DecodeError, Message, Request, Writer};
use crate::rpc::error::CallError;
use crate::rpc::service::{Completion, Incoming, Response};
use crate::rpc::session::{CallSpec, Outgoing};
use crate::{Nanos, NodeId};

/// A handle for cancelling a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CallId {
    pub peer: NodeId,
    pub id: u64,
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
        body: &[RegionSlice],
        deadline: Duration,
        done: impl FnOnce(Result<Response<'_, R::Reply>, CallError>) + Send + 'static,
    ) -> CallId {
        let spec = CallSpec { kind: R::KIND, fenced: R::FENCED, idempotent: R::IDEMPOTENT, deadline };
        let done: Completion = Box::new(move |result| match result {
            Ok(message) => done(decode_reply::<R::Reply>(&message).map_err(CallError::InvalidReply)),
            Err(error) => done(Err(error)),
        });
        with_writer(|writer| {
            request.encode(writer);
            self.call_written(peer, &spec, writer, body, done)
        })
    }

    /// Sends an already encoded request. See [`Rpc::call`].
    pub fn call_bytes(
        &self,
        peer: NodeId,
        spec: &CallSpec,
        payload: &[u8],
        body: &[RegionSlice],
        done: Completion,
    ) -> CallId {
        with_writer(|writer| {
            writer.raw(payload);
            self.call_written(peer, spec, writer, body, done)
        })
    }

    /// Sends a request and blocks for the reply. Must not run on a receive thread or the thread that drives a
    /// simulation, since that thread has to deliver the reply.
    pub fn call_wait<R: Request>(
        &self,
        peer: NodeId,
        request: &R,
        body: &[RegionSlice],
        deadline: Duration,
    ) -> Result<R::Reply, CallError>
    where
        R::Reply: Send + 'static,
    {
        self.call_wait_with(peer, request, body, deadline, |response| response.message)
    }

    /// Blocks like [`Rpc::call_wait`], but runs `take` on the receive thread, where it can borrow the body.
    pub fn call_wait_with<R: Request, T: Send + 'static>(
        &self,
        peer: NodeId,
        request: &R,
        body: &[RegionSlice],
        deadline: Duration,
        take: impl FnOnce(Response<'_, R::Reply>) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        let (sender, receiver) = crossbeam_channel::bounded(1);
        let id = self.call::<R>(peer, request, body, deadline, move |result| {
            // This fails only if the wait below has already timed out.
            let _ = sender.send(result.map(take));
        });
        let wait = deadline.min(Duration::from_millis(RPC_DEADLINE_MAX_MS));
        receiver.recv_timeout(wait + TICK_GRACE_PERIOD).unwrap_or_else(|_| {
            self.cancel(id);
            Err(CallError::TimedOut { may_have_run: true })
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
            self.one_way_written(order, peer, (M::KIND, M::FENCED), writer, body)
        })
    }

    /// Sends an already encoded one-way message.
    pub fn one_way_bytes(
        &self,
        peer: NodeId,
        kind: u16,
        fenced: bool,
        payload: &[u8],
        body: &[RegionSlice],
    ) -> Result<(), CallError> {
        with_writer(|writer| {
            writer.raw(payload);
            self.one_way_written(SendOrder::InOrder, peer, (kind, fenced), writer, body)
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
        (kind, fenced): (u16, bool),
        message: &mut Writer,
        body: &[RegionSlice],
    ) -> Result<(), CallError> {
        let peers = self.peers.load();
        let to = peers.get(&peer).ok_or(CallError::PeerLost { may_have_run: false })?;
        match to.with(|session| session.one_way(kind, fenced, message, body))? {
            Outgoing::Direct => to.send(order, message, body),
            Outgoing::Queued => {
                to.flush();
                Ok(())
            }
        }
    }
}

fn decode_reply<'a, M: Message>(message: &'a Incoming<'_>) -> Result<Response<'a, M>, DecodeError> {
    let (decoded, body) = message.decode_with_body()?;
    Ok(Response { message: decoded, body, epoch: message.epoch })
}

/// How long past its deadline a blocking call waits for a late tick before it cancels itself.
const TICK_GRACE_PERIOD: Duration = Duration::from_secs(1);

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
