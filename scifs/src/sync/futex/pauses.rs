//! The barriers at which the queue owner defers new arrivals.
//!
//! A barrier is paused while a death or the end of a tree has not been acknowledged by all nodes. New arrivals
//! thus neither meet those of a broken group nor overtake those in the tree.

use std::collections::{BTreeMap, VecDeque};

use super::ids::{Key, WaiterId};
use super::message::WaiterReport;
use crate::peers::MemberNo;

#[derive(Debug, Default)]
pub(super) struct Pauses(BTreeMap<Key, Pause>);

#[derive(Debug, Default)]
struct Pause {
    /// The number of deaths and trees with outstanding acks.
    unacked: usize,
    deferred: VecDeque<(MemberNo, WaiterReport)>,
}

impl Pauses {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Pauses a barrier until a matching call of [`Self::end`].
    pub(super) fn begin(&mut self, key: Key) {
        self.0.entry(key).or_default().unacked += 1;
    }

    /// Returns the deferred arrivals, unless there is another reason to defer them.
    pub(super) fn end(&mut self, key: Key) -> Option<VecDeque<(MemberNo, WaiterReport)>> {
        let pause = self.0.get_mut(&key)?;
        pause.unacked -= 1;
        if pause.unacked > 0 {
            return None;
        }
        self.0.remove(&key).map(|pause| pause.deferred)
    }

    /// Defers an arrival behind the others. Returns false if its barrier is not paused.
    pub(super) fn defer(&mut self, node: MemberNo, waiter: WaiterReport) -> bool {
        let Some(pause) = self.0.get_mut(&waiter.key) else { return false };
        pause.deferred.push_back((node, waiter));
        true
    }

    /// Defers an arrival ahead of the others. Returns false if its barrier is not paused.
    pub(super) fn defer_first(&mut self, node: MemberNo, waiter: WaiterReport) -> bool {
        let Some(pause) = self.0.get_mut(&waiter.key) else { return false };
        pause.deferred.push_front((node, waiter));
        true
    }

    /// Removes an arrival, and returns whether it was deferred.
    pub(super) fn remove(&mut self, key: Key, id: WaiterId) -> bool {
        let Some(pause) = self.0.get_mut(&key) else { return false };
        let before = pause.deferred.len();
        pause.deferred.retain(|(node, waiter)| WaiterId { node: *node, token: waiter.token } != id);
        pause.deferred.len() < before
    }
}
