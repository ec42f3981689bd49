//! State shared by the sending threads and the receive thread: the device, the connection table and the
//! completion backlog.
//!
//! Lock order: a connection's `link`, then `backlog`, then at most one other lock. No lock is held while the
//! handler runs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use rustc_hash::FxHashMap;

use super::adapter::Adapter;
use super::ffi::{Completion, CompletionKind, Outcome, VerbsError};
use super::inbox::Inbox;
use super::link::{LINK_NUMBER_MASK, Peer, parse_work_id};
use super::metrics::Metrics;
use super::pins::PinBudget;
use super::slots::SlotPool;
use crate::limits::RDMA_BACKLOG;
use crate::verbs::{Fabric, FabricConfig, PollHookSlot};
use crate::{Lane, Nanos, NodeId};

pub(super) struct Shared {
    pub(super) config: FabricConfig,
    pub(super) lane: Lane,
    pub(super) control: Arc<dyn Fabric>,
    pub(super) inbox: Arc<Inbox>,
    peers: RwLock<Peers>,
    pub(super) slots: Arc<SlotPool>,
    pub(super) pins: PinBudget,
    /// Outstanding work requests across all connections.
    pub(super) work_requests: AtomicU64,
    /// Set by `send` and cleared by the receive thread, to detect concurrent senders.
    pub(super) sending: AtomicBool,
    /// The receive thread may be sleeping with the queue armed for solicited completions only.
    solicited_only: AtomicBool,
    /// Numbers of the connections that may be waiting for a completion.
    awaiting: Mutex<BTreeSet<u32>>,
    /// Completions that have been polled but not yet processed by the receive thread, in order.
    backlog: Mutex<VecDeque<Polled>>,
    /// Addresses with a `connect` in progress, and the time until which another one joins that attempt.
    pub(super) connecting: Mutex<FxHashMap<String, Nanos>>,
    pub(super) hook: PollHookSlot,
    pub(super) metrics: Metrics,
    pub(super) adapter: Adapter,
}

/// A polled completion and its connection, if that still exists.
#[derive(Debug)]
pub(super) struct Polled {
    pub(super) completion: Completion,
    pub(super) peer: Option<Arc<Peer>>,
}

#[derive(Debug, Default)]
struct Peers {
    by_id: BTreeMap<NodeId, Arc<Peer>>,
    by_number: BTreeMap<u32, Arc<Peer>>,
    by_queue_pair: BTreeMap<u32, Arc<Peer>>,
    last_number: u32,
}

impl Shared {
    pub(super) fn new(
        config: FabricConfig,
        lane: Lane,
        control: Arc<dyn Fabric>,
        inbox: Arc<Inbox>,
        adapter: Adapter,
        metrics: Metrics,
    ) -> Result<Self, VerbsError> {
        Ok(Self {
            config,
            lane,
            control,
            inbox,
            peers: RwLock::default(),
            slots: SlotPool::new(&adapter.domain, adapter.long_send_buffers)?,
            pins: PinBudget::default(),
            work_requests: AtomicU64::new(0),
            sending: AtomicBool::new(false),
            solicited_only: AtomicBool::new(false),
            awaiting: Mutex::default(),
            backlog: Mutex::default(),
            connecting: Mutex::default(),
            hook: PollHookSlot::default(),
            metrics,
            adapter,
        })
    }

    pub(super) fn peer(&self, id: NodeId) -> Option<Arc<Peer>> {
        self.peers.read().by_id.get(&id).cloned()
    }

    pub(super) fn peer_by_number(&self, number: u32) -> Option<Arc<Peer>> {
        self.peers.read().by_number.get(&number).cloned()
    }

    pub(super) fn peer_by_queue_pair(&self, queue_pair: u32) -> Option<Arc<Peer>> {
        self.peers.read().by_queue_pair.get(&queue_pair).cloned()
    }

    pub(super) fn peers(&self) -> Vec<Arc<Peer>> {
        self.peers.read().by_id.values().cloned().collect()
    }

    /// Inserts a new connection under an unused number.
    pub(super) fn add(&self, make: impl FnOnce(u32) -> Peer) -> Arc<Peer> {
        let mut peers = self.peers.write();
        loop {
            peers.last_number = (peers.last_number + 1) & LINK_NUMBER_MASK;
            if !peers.by_number.contains_key(&peers.last_number) {
                break;
            }
        }
        let peer = Arc::new(make(peers.last_number));
        peers.by_id.insert(peer.id, Arc::clone(&peer));
        peers.by_number.insert(peer.number, Arc::clone(&peer));
        peers.by_queue_pair.insert(peer.queue_pair, Arc::clone(&peer));
        peer
    }

    pub(super) fn remove(&self, peer: &Peer) {
        let mut peers = self.peers.write();
        peers.by_id.remove(&peer.id);
        peers.by_number.remove(&peer.number);
        peers.by_queue_pair.remove(&peer.queue_pair);
        drop(peers);
        // Keep the completions themselves: their receive buffers must still be reposted.
        for polled in self.backlog.lock().iter_mut() {
            polled.peer.take_if(|owner| owner.number == peer.number);
        }
    }

    /// Polls the completion queue into the backlog and returns the backlog's length.
    ///
    /// Any thread may call this. Send progress and credit acks are recorded immediately, so that a sender
    /// short of resources does not depend on the receive thread. That thread does all other processing, in
    /// order.
    pub(super) fn poll_completions(&self) -> Result<usize, VerbsError> {
        let mut backlog = self.backlog.lock();
        self.poll_into(&mut backlog)?;
        Ok(backlog.len())
    }

    /// Moves the backlog to the receive thread's batch, polling first if it is empty.
    pub(super) fn take_completed(&self, into: &mut VecDeque<Polled>) -> Result<(), VerbsError> {
        let mut backlog = self.backlog.lock();
        if backlog.is_empty() {
            self.poll_into(&mut backlog)?;
        }
        into.append(&mut backlog);
        Ok(())
    }

    fn poll_into(&self, backlog: &mut VecDeque<Polled>) -> Result<(), VerbsError> {
        self.adapter.completions.poll(|completion| {
            let peer = match parse_work_id(completion.id) {
                Some((number, sequence)) => self.peer_by_number(number).inspect(|peer| {
                    if !matches!(completion.outcome, Outcome::Done(_)) {
                        peer.mark_failed();
                    }
                    let completed = peer.advance_completed(sequence);
                    self.work_requests.fetch_sub(completed, Ordering::AcqRel);
                }),
                None => self.peer_by_queue_pair(completion.queue_pair).inspect(|peer| {
                    if let Outcome::Done(CompletionKind::Received { imm, .. }) = completion.outcome {
                        peer.set_latest_ack(imm);
                    }
                }),
            };
            let polled = Polled { completion, peer };
            // Coalesce: a successful send completion implies all earlier ones on that queue pair.
            match backlog.back_mut() {
                Some(last) if completion.implies(&last.completion) => *last = polled,
                _ => backlog.push_back(polled),
            }
        })?;
        Ok(())
    }

    /// Returns true if the receive thread must be woken to repost the receive buffers held in the backlog.
    pub(super) fn backlog_is_long(&self) -> bool {
        self.backlog.lock().len() >= RDMA_BACKLOG
    }

    /// Makes the receive thread wake for all completions, because this connection depends on one.
    pub(super) fn watch_completions(&self, peer: &Peer) {
        self.awaiting.lock().insert(peer.number);
        self.wake_receiver();
    }

    /// Wakes the receive thread if it is sleeping in solicited-only mode.
    pub(super) fn wake_receiver(&self) {
        if self.solicited_only.swap(false, Ordering::SeqCst) {
            self.inbox.wake();
        }
    }

    /// Enters solicited-only mode and returns true, unless a connection is waiting for a completion. A
    /// connection that starts waiting later wakes the receive thread.
    pub(super) fn try_enter_solicited_only(&self) -> bool {
        self.solicited_only.store(true, Ordering::SeqCst);
        let mut awaiting = std::mem::take(&mut *self.awaiting.lock());
        // Treat a locked link as waiting, since the lock holder may be about to wait.
        let awaits = |peer: Arc<Peer>| peer.link.try_lock().is_none_or(|link| link.needs_completion());
        awaiting.retain(|number| self.peer_by_number(*number).is_some_and(awaits));
        let solicited_only = awaiting.is_empty();
        self.awaiting.lock().append(&mut awaiting);
        self.solicited_only.fetch_and(solicited_only, Ordering::SeqCst);
        solicited_only
    }
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("adapter", &self.adapter).finish_non_exhaustive()
    }
}
