//! Per-peer driver state: the locked session and the send path to the fabric.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::IDLE_SESSION_TIMEOUT;
use super::metrics::{Metrics, Waiter};
use crate::memory::RegionSlice;
use crate::rpc::codec::Writer;
use crate::rpc::error::CallError;
use crate::rpc::session::{Session, Unsent};
use crate::sync::Mutex;
use crate::verbs::Fabric;
use crate::{Epoch, Nanos, NodeId};

/// The ordering of a message relative to others for the same peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendOrder {
    /// Sent after all earlier messages.
    InOrder,
    /// May be delayed and sent with the next message, unless it has a body. See `Fabric::send_piggybacked`.
    Piggybacked,
    /// Sent ahead of messages that are waiting to be piggybacked.
    Urgent,
}

pub(super) struct Peer {
    pub id: NodeId,
    pub fabric: Arc<dyn Fabric>,
    pub metrics: Arc<Metrics>,
    pub received_bytes: AtomicU64,
    session: Mutex<Session<Waiter>>,
    /// A copy of the session's next timeout, so that a tick can scan peers without locking them.
    next_timeout: AtomicU64,
    down_since: AtomicU64,
}

impl Peer {
    pub(super) fn new(id: NodeId, fabric: Arc<dyn Fabric>, metrics: Arc<Metrics>, epoch: Epoch) -> Self {
        let session = Mutex::new(Session::new(epoch));
        let next_timeout = AtomicU64::new(u64::MAX);
        let down_since = AtomicU64::new(u64::MAX);
        Self { id, fabric, metrics, received_bytes: AtomicU64::new(0), session, next_timeout, down_since }
    }

    /// Runs `f` under the session lock and refreshes the cached timeout. `f` must not call other components.
    #[inline]
    pub(super) fn with<T>(&self, f: impl FnOnce(&mut Session<Waiter>) -> T) -> T {
        let mut session = self.session.lock();
        let result = f(&mut session);
        self.next_timeout.store(session.next_timeout().0, Ordering::Relaxed);
        result
    }

    pub(super) fn next_timeout(&self) -> Nanos {
        Nanos(self.next_timeout.load(Ordering::Relaxed))
    }

    pub(super) fn set_epoch(&self, epoch: Epoch) {
        self.with(|session| session.set_epoch(epoch));
    }

    pub(super) fn mark_down(&self, now: Nanos) {
        self.down_since.store(now.0, Ordering::Relaxed);
    }

    pub(super) fn is_unused(&self, now: Nanos) -> bool {
        let since = Nanos(self.down_since.load(Ordering::Relaxed));
        now.since(since) > IDLE_SESSION_TIMEOUT && self.session.lock().is_unused()
    }

    /// Sends a message for which the session returned `Outgoing::Direct`. Returns an error only for one-way
    /// messages; calls fail through their callback.
    pub(super) fn send(
        &self,
        order: SendOrder,
        message: &Writer,
        body: &[RegionSlice],
    ) -> Result<(), CallError> {
        let id = self.id;
        let frame = message.frame();
        let result = match order {
            SendOrder::Urgent => self.fabric.send_urgent(id, frame, body),
            SendOrder::Piggybacked if body.is_empty() => self.fabric.send_piggybacked(id, frame),
            SendOrder::Piggybacked | SendOrder::InOrder => self.fabric.send(id, frame, body),
        };
        let Err(why) = result else { return Ok(()) };
        let now = self.fabric.now();
        match self.with(|session| session.not_sent(now, message, body, why)) {
            Unsent::Handled => {
                self.flush();
                Ok(())
            }
            Unsent::Completed { token, error } => {
                token.fail(&self.metrics, error);
                Ok(())
            }
            Unsent::Lost(error) => Err(error),
        }
    }

    /// Sends queued frames until the queue is empty or the fabric is full.
    pub(super) fn flush(&self) {
        let mut next = self.with(Session::start_sending);
        while let Some(frame) = next {
            let result = self.fabric.send(self.id, &frame.bytes, &[]);
            next = self.with(|session| session.sent(frame, result));
        }
    }
}

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peer").field("id", &self.id).finish_non_exhaustive()
    }
}
