//! The queue owner's part in breaking barriers: introduces queued participants to each other and broadcasts
//! departures.

use std::collections::VecDeque;

use super::ids::{Key, WaiterId};
use super::limits::LIST_ITEMS_MAX;
use super::message::{Body, WaiterReport};
use super::protocol::{Context, FutexProtocol};
use crate::peers::MemberNo;
use crate::sync::common::mutant;

/// A barrier at which a death or the end of a tree has not been acknowledged by all nodes. New arrivals are
/// deferred meanwhile, so that they neither meet those of a broken group nor overtake those in the tree.
#[derive(Debug, Default)]
pub(super) struct Pause {
    /// The number of deaths and trees with outstanding acks.
    unacked: usize,
    pub(super) deferred: VecDeque<(MemberNo, WaiterReport)>,
}

impl FutexProtocol {
    /// Tells the nodes in a queue which participants are in it, unless they all know each other from their
    /// last round. `newest` has just been inserted, and `was_mixed` describes the queue before that.
    pub(super) fn introduce(&self, cx: &mut Context, key: Key, newest: WaiterId, was_mixed: bool) {
        let Some(queue) = self.queues.get(&key) else { return };
        if !queue.is_mixed() || mutant!(cx, SkipIntroductions) {
            return;
        }
        for node in queue.nodes() {
            // A node that has been told about the earlier waiters needs to learn only of the newest.
            let is_informed = was_mixed && queue.waiters_on(node).any(|waiter| waiter != newest);
            let peers: Vec<_> = if is_informed {
                queue.party(newest).participant_id().into_iter().collect()
            } else {
                queue.parties().filter_map(|party| party.participant_id()).collect()
            };
            for chunk in peers.chunks(LIST_ITEMS_MAX) {
                cx.send(node, Body::Peers { key, participants: chunk.to_vec() });
            }
        }
    }

    pub(super) fn on_depart(&mut self, cx: &mut Context, key: Key, participant: WaiterId, died: bool) {
        self.dissolve_tree_of(cx, key);
        let nodes = cx.members().chain(self.barrier_clients.iter().copied()).collect();
        if died && !mutant!(cx, AdmitDuringBreak) {
            self.defer_arrivals(key);
        }
        self.send_departure(cx, key, participant, died, nodes);
    }

    /// Defers the arrivals at a barrier until a matching call of [`Self::resume_arrivals`].
    pub(super) fn defer_arrivals(&mut self, key: Key) {
        self.pauses.entry(key).or_default().unacked += 1;
    }

    /// Admits the deferred arrivals, unless there is another reason to defer them.
    pub(super) fn resume_arrivals(&mut self, cx: &mut Context, key: Key) {
        let Some(pause) = self.pauses.get_mut(&key) else { return };
        pause.unacked -= 1;
        if pause.unacked == 0 {
            for (node, waiter) in self.pauses.remove(&key).unwrap_or_default().deferred {
                self.enqueue(cx, node, waiter);
            }
        }
    }
}
