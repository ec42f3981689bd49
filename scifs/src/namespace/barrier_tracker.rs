//! The responder side of a barrier: tracks the applied index and the incomplete events of this node.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use scios::rpc::Responder;

use super::attr::Inode;
use super::event::Event;
use super::wire::{Barrier, BarrierAck};

/// Holds other members' barrier requests until their log index is complete.
#[derive(Debug, Default)]
pub(super) struct BarrierTracker {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    applied: u64,
    /// The incomplete events per log index.
    pending: BTreeMap<u64, PendingEvents>,
    waiting: Vec<(Barrier, Responder<Barrier>)>,
}

#[derive(Debug, Default)]
struct PendingEvents {
    count: u32,
    /// The files whose size or layout the log entry has changed.
    resized: Vec<Inode>,
}

impl State {
    /// Returns whether `index` is applied and its events are complete. Events of earlier entries are left to
    /// their own barriers: they may depend on this requester, so waiting for them could deadlock.
    fn is_complete(&self, index: u64) -> bool {
        self.applied >= index && !self.pending.contains_key(&index)
    }
}

impl BarrierTracker {
    /// Registers an event before it is delivered.
    pub(super) fn begin(&self, index: u64, event: &Event) {
        let mut state = self.state.lock();
        let pending = state.pending.entry(index).or_default();
        pending.count += 1;
        if let Event::Grown { inode, .. } | Event::LayoutChanged { inode, .. } = event {
            pending.resized.push(*inode);
        }
    }

    /// Returns whether a change of a file's size or layout up to `index` has an incomplete event.
    pub(super) fn is_resizing(&self, inode: Inode, index: u64) -> bool {
        self.state.lock().pending.range(..=index).any(|(_, pending)| pending.resized.contains(&inode))
    }

    /// Records that all events up to `index` have been registered.
    pub(super) fn applied(&self, index: u64) {
        let mut state = self.state.lock();
        state.applied = state.applied.max(index);
    }

    /// Completes one event of `index`. Sends no reply, so it is safe to call under the cluster lock.
    pub(super) fn done(&self, index: u64) {
        let mut state = self.state.lock();
        if let Some(pending) = state.pending.get_mut(&index) {
            pending.count -= 1;
            if pending.count == 0 {
                state.pending.remove(&index);
            }
        }
    }

    /// Replies to completed and abandoned barriers. Must not be called under the cluster lock.
    pub(super) fn reply_ready(&self, ack_for: impl Fn(Inode) -> BarrierAck) {
        let mut state = self.state.lock();
        if state.waiting.is_empty() {
            return;
        }
        let mut ready = Vec::new();
        for (barrier, responder) in std::mem::take(&mut state.waiting) {
            if state.is_complete(barrier.index) || !responder.is_pending() {
                ready.push((barrier, responder));
            } else {
                state.waiting.push((barrier, responder));
            }
        }
        drop(state);
        for (barrier, responder) in ready {
            responder.reply(&ack_for(barrier.inode));
        }
    }

    /// Queues a request until `reply_ready` finds it complete.
    pub(super) fn enqueue(&self, barrier: Barrier, responder: Responder<Barrier>) {
        self.state.lock().waiting.push((barrier, responder));
    }

    /// Fails all queued requests at shutdown.
    pub(super) fn end(&self) {
        let waiting = std::mem::take(&mut self.state.lock().waiting);
        // Dropping a responder notifies its requester, so do it outside the lock.
        drop(waiting);
    }
}
