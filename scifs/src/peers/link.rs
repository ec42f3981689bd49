//! An ordered message stream to one member. A message is sent directly, queued, or dropped if earlier
//! messages of its epoch may have been lost.
//!
//! ```text
//!   Closed ──up, queue sent──▶ Open ──full──▶ Closed (connected) ──writable, queue sent──▶ Open
//!      ▲                        │
//!      └────────down────────────┘   messages may be lost: `lost_below` = current epoch + 1
//! ```

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use scios::memory::RegionSlice;
use scios::rpc::codec::{Message, Writer};
use scios::rpc::{CallError, PeerLoad, Rpc, SendOrder};
use scios::sync::Mutex;
use scios::verbs::OneSided;
use scios::{Nanos, NodeId};

use super::limits::LINK_QUEUE_BYTES_MAX;

pub(crate) struct Link {
    pub(crate) node: NodeId,
    address: String,
    /// The endpoint of the main connections, or of one lane.
    rpc: Arc<Rpc>,
    /// Whether the link is connected and its queue is empty. Written under the `state` lock.
    open: AtomicBool,
    /// Messages of lower epochs are dropped, because their predecessors may have been lost.
    lost_below: AtomicU64,
    /// Whether the current connection has carried a message in either direction.
    used: AtomicBool,
    /// The bytes that the member has written to this node's frames, which the RPC layer does not see.
    written_bytes: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    connected: bool,
    queue: VecDeque<Queued>,
    bytes: usize,
    dialed_at: Option<Nanos>,
    /// When the attempts to connect began.
    dialing_since: Option<Nanos>,
    reported_at: Option<Nanos>,
}

pub(crate) struct OutgoingMessage<'a, M> {
    pub(crate) message: &'a M,
    pub(crate) body: &'a [RegionSlice],
    pub(crate) order: SendOrder,
    /// The message does not count towards the queue limit, because a flush limits the diffs in flight.
    pub(crate) is_paced: bool,
}

#[derive(Debug)]
struct Queued {
    epoch: u64,
    kind: u16,
    bytes: Vec<u8>,
    /// The bytes that count towards the queue limit.
    charged: usize,
}

impl Link {
    pub(crate) fn new(node: NodeId, address: &str, rpc: &Arc<Rpc>) -> Self {
        Self {
            node,
            address: address.into(),
            rpc: Arc::clone(rpc),
            open: AtomicBool::new(false),
            lost_below: AtomicU64::new(0),
            used: AtomicBool::new(false),
            written_bytes: AtomicU64::new(0),
            state: Mutex::default(),
        }
    }

    pub(crate) fn has_lost(&self, epoch: u64) -> bool {
        epoch < self.lost_below.load(Ordering::Acquire)
    }

    /// Records an incoming message of `epoch`. Returns false if it must be discarded because earlier ones may
    /// have been lost.
    pub(crate) fn accept(&self, epoch: u64) -> bool {
        self.mark_used();
        !self.has_lost(epoch)
    }

    fn mark_used(&self) {
        if !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Release);
        }
    }

    /// Sends or queues a one-way message. `epoch` is the newest epoch known to this node. Returns whether
    /// the caller must dial the member.
    pub(crate) fn send<M: Message>(
        &self,
        message_epoch: u64,
        outgoing: OutgoingMessage<'_, M>,
        epoch: u64,
    ) -> bool {
        let OutgoingMessage { message, body, order, .. } = outgoing;
        if self.has_lost(message_epoch) {
            return false;
        }
        if self.open.load(Ordering::Acquire) {
            self.mark_used();
            match self.rpc.one_way_with_order(order, self.node, message, body) {
                Ok(()) => return false,
                Err(CallError::Full) => {}
                Err(error) => {
                    self.mark_lost(&error, epoch);
                    return false;
                }
            }
        }
        self.send_or_queue(message_epoch, outgoing, epoch)
    }

    fn send_or_queue<M: Message>(
        &self,
        message_epoch: u64,
        outgoing: OutgoingMessage<'_, M>,
        epoch: u64,
    ) -> bool {
        let OutgoingMessage { message, body, is_paced, .. } = outgoing;
        let mut writer = Writer::new();
        message.encode(&mut writer);
        let Ok(head) = writer.finish() else {
            tracing::error!(kind = M::KIND, "dropped a message that exceeds its size limit");
            return false;
        };
        let mut bytes = head.to_vec();
        for slice in body {
            bytes.extend(slice.to_vec());
        }
        let charged = if is_paced { 0 } else { bytes.len() };
        let queued = Queued { epoch: message_epoch, kind: M::KIND, bytes, charged };
        let mut state = self.state.lock();
        if state.bytes + charged > LINK_QUEUE_BYTES_MAX {
            drop(state);
            self.mark_lost(&CallError::Full, epoch);
            return false;
        }
        state.bytes += charged;
        state.queue.push_back(queued);
        self.open.store(false, Ordering::Release);
        if state.connected {
            self.drain_locked(&mut state, epoch);
        }
        !state.connected && state.dialed_at.is_none()
    }

    pub(crate) fn up(&self) {
        let mut state = self.state.lock();
        state.connected = true;
        state.dialed_at = None;
        state.dialing_since = None;
        self.drain_locked(&mut state, 0);
    }

    /// Handles a disconnect. If the connection was used, the messages of `epoch` count as lost.
    pub(crate) fn down(&self, epoch: u64) {
        let mut state = self.state.lock();
        state.connected = false;
        self.open.store(false, Ordering::Release);
        if self.used.swap(false, Ordering::AcqRel) {
            self.mark_lost_locked(&mut state, epoch);
        }
    }

    pub(crate) fn drain(&self, epoch: u64) {
        if self.open.load(Ordering::Acquire) {
            return;
        }
        let mut state = self.state.lock();
        if state.connected {
            self.drain_locked(&mut state, epoch);
        }
    }

    /// Sends the queued messages in order, and enables direct sends once the queue is empty.
    fn drain_locked(&self, state: &mut State, epoch: u64) {
        while let Some(queued) = state.queue.pop_front() {
            let result = self.send_queued(&queued);
            if !self.on_sent(state, queued, result, epoch) {
                return;
            }
        }
        self.open.store(true, Ordering::Release);
    }

    fn send_queued(&self, queued: &Queued) -> Result<(), CallError> {
        if self.has_lost(queued.epoch) {
            return Ok(());
        }
        self.mark_used();
        self.rpc.one_way_bytes(self.node, queued.kind, false, &queued.bytes)
    }

    /// Records the result of `send_queued`, and returns whether the next message may follow.
    fn on_sent(&self, state: &mut State, queued: Queued, result: Result<(), CallError>, epoch: u64) -> bool {
        match &result {
            Ok(()) => state.bytes = state.bytes.saturating_sub(queued.charged),
            Err(CallError::Full) => state.queue.push_front(queued),
            Err(error) => {
                tracing::debug!(node = %self.node, %error, "failed to send queued messages");
                self.mark_lost_locked(state, epoch.max(queued.epoch));
            }
        }
        result.is_ok()
    }

    pub(crate) fn mark_lost(&self, error: &dyn fmt::Display, epoch: u64) {
        tracing::warn!(node = %self.node, %error, "lost messages to a member; requesting a new epoch");
        self.mark_lost_locked(&mut self.state.lock(), epoch);
    }

    fn mark_lost_locked(&self, state: &mut State, epoch: u64) {
        state.queue.clear();
        state.bytes = 0;
        self.lost_below.fetch_max(epoch + 1, Ordering::AcqRel);
    }

    /// Returns whether to dial now, and if so records the attempt. `force` dials even an idle link.
    pub(crate) fn should_dial(&self, now: Nanos, interval: Duration, force: bool) -> bool {
        let mut state = self.state.lock();
        let wanted = force || !state.queue.is_empty() || self.lost_below.load(Ordering::Acquire) > 0;
        let due = state.dialed_at.is_none_or(|at| at + interval <= now);
        let dial = !state.connected && wanted && due;
        if dial {
            state.dialed_at = Some(now);
            state.dialing_since.get_or_insert(now);
        }
        dial
    }

    pub(crate) fn dial(&self) {
        self.rpc.dial(&self.address, |error| tracing::debug!(%error, "failed to connect to member"));
    }

    /// Returns true, once per `timeout`, while the attempts to connect keep failing.
    pub(crate) fn take_dial_timeout(&self, now: Nanos, timeout: Duration) -> bool {
        self.state.lock().dialing_since.take_if(|since| *since + timeout <= now).is_some()
    }

    pub(crate) fn disconnect(&self) {
        self.rpc.fabric().disconnect(self.node);
    }

    pub(crate) fn load(&self) -> Option<PeerLoad> {
        let mut load = self.rpc.load(self.node)?;
        load.received_bytes += self.written_bytes.load(Ordering::Relaxed);
        Some(load)
    }

    pub(crate) fn one_sided(&self) -> Option<Box<dyn OneSided>> {
        self.rpc.fabric().one_sided(self.node)
    }

    pub(crate) fn on_written(&self, bytes: usize) {
        self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns whether to report message loss in `epoch`. Only a connected member is known to be alive.
    pub(crate) fn should_report(&self, epoch: u64, now: Nanos, interval: Duration) -> bool {
        if !self.has_lost(epoch) {
            return false;
        }
        let mut state = self.state.lock();
        let report = state.connected && state.reported_at.is_none_or(|at| at + interval <= now);
        if report {
            state.reported_at = Some(now);
        }
        report
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link").field("node", &self.node).field("open", &self.open).finish_non_exhaustive()
    }
}
