//! Calls whose caller blocks for the replies.
//!
//! Nothing here may wait on a receive thread or on the thread that drives a simulation, since that thread has
//! to deliver the reply.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, bounded, unbounded};

use super::{CallId, Rpc};
use crate::NodeId;
use crate::limits::RPC_DEADLINE_MAX_MS;
use crate::rpc::codec::Request;
use crate::rpc::error::CallError;

/// How long past its deadline a blocking call waits for a late tick before it cancels itself.
const TICK_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// A call that has been sent. Dropping it discards the reply, but does not cancel the call.
#[derive(Debug)]
pub struct PendingCall<Reply> {
    rpc: Arc<Rpc>,
    id: CallId,
    result: Receiver<Result<Reply, CallError>>,
    give_up_at: Instant,
}

impl<Reply> PendingCall<Reply> {
    /// Blocks for the reply.
    pub fn wait(self) -> Result<Reply, CallError> {
        match self.result.recv_deadline(self.give_up_at) {
            Ok(result) => result,
            Err(_) => {
                self.rpc.cancel(self.id);
                Err(CallError::TimedOut { may_have_run: true })
            }
        }
    }
}

/// Tells [`Rpc::call_all`] how to treat peers that do not reply.
pub trait RetryPolicy {
    /// The pause before a failed call is repeated, and between checks of [`Self::is_awaited`].
    const DELAY: Duration;

    /// Returns whether to repeat a failed call. This is the place to reconnect to the peer.
    fn should_retry(&self, peer: NodeId, error: &CallError) -> bool;

    /// Returns whether the reply of `peer` is still of interest.
    fn is_awaited(&self, _peer: NodeId) -> bool {
        true
    }
}

impl Rpc {
    /// Sends a request and blocks for the reply.
    pub fn call_wait<R: Request>(
        self: &Arc<Self>,
        peer: NodeId,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Reply, CallError> {
        self.start_call(peer, request, timeout).wait()
    }

    /// Sends a request, so that the caller can do other work before it waits for the reply.
    pub fn start_call<R: Request>(
        self: &Arc<Self>,
        peer: NodeId,
        request: &R,
        timeout: Duration,
    ) -> PendingCall<R::Reply> {
        let (sender, result) = bounded(1);
        let id = self.call(peer, request, timeout, move |reply| {
            // The caller may have given up.
            let _ = sender.send(reply);
        });
        let timeout = timeout.min(Duration::from_millis(RPC_DEADLINE_MAX_MS));
        let give_up_at = Instant::now() + timeout + TICK_GRACE_PERIOD;
        PendingCall { rpc: Arc::clone(self), id, result, give_up_at }
    }

    /// Sends a request to all `peers` at once, and blocks for their replies for at most `timeout`.
    ///
    /// A peer maps to `None` if its call failed for good or timed out. It is omitted if `policy` stopped
    /// awaiting it. A request that is not idempotent is repeated only if it cannot have run.
    pub fn call_all<R: Request, P: RetryPolicy>(
        &self,
        peers: impl IntoIterator<Item = NodeId>,
        request: &R,
        timeout: Duration,
        policy: &P,
    ) -> BTreeMap<NodeId, Option<R::Reply>> {
        let deadline = Instant::now() + timeout;
        let (sender, results) = unbounded();
        let call = |peer: NodeId| {
            let sender = sender.clone();
            self.call(peer, request, deadline.saturating_duration_since(Instant::now()), move |result| {
                // The caller may have returned.
                let _ = sender.send((peer, result));
            });
        };
        let mut awaited: BTreeSet<NodeId> = peers.into_iter().collect();
        for &peer in &awaited {
            call(peer);
        }

        let mut replies = BTreeMap::new();
        let mut to_repeat = Vec::new();
        let mut next_round = Instant::now() + P::DELAY;
        while !awaited.is_empty() {
            match results.recv_deadline(next_round.min(deadline)) {
                Ok((peer, _)) if !awaited.contains(&peer) => {}
                Ok((peer, Ok(reply))) => {
                    awaited.remove(&peer);
                    replies.insert(peer, Some(reply));
                }
                Ok((peer, Err(error))) => {
                    if (R::IDEMPOTENT || !error.may_have_run()) && policy.should_retry(peer, &error) {
                        to_repeat.push(peer);
                    } else {
                        tracing::debug!(%peer, %error, kind = R::KIND, "a call failed");
                        awaited.remove(&peer);
                        replies.insert(peer, None);
                    }
                }
                // All results so far have been handled, and the next round or the deadline is due.
                Err(_) => {
                    awaited.retain(|peer| policy.is_awaited(*peer));
                    if Instant::now() >= deadline {
                        break;
                    }
                    for peer in to_repeat.drain(..) {
                        if awaited.contains(&peer) {
                            call(peer);
                        }
                    }
                    next_round = Instant::now() + P::DELAY;
                }
            }
        }
        for peer in awaited {
            replies.insert(peer, None);
        }
        replies
    }
}
