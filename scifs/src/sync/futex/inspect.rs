//! Read-only access to the protocol state, for the simulator.

use super::ids::{Key, Round, Token};
use super::protocol::FutexProtocol;
use super::queue::Queue;

/// One node's part of a barrier's tree.
#[derive(Clone, Debug)]
pub struct TreeStatus {
    pub key: Key,
    /// The round whose release has planted the tree.
    pub planted: Round,
    /// The number of the tree's rounds that the node has released.
    pub passed: u64,
    /// The local arrivals for the next round.
    pub held: Vec<Token>,
    /// Whether the node has both a parent and children.
    pub is_inner: bool,
}

impl FutexProtocol {
    /// Returns the trees that this node is part of, including those that are being dissolved.
    pub fn trees(&self) -> impl Iterator<Item = TreeStatus> {
        self.trees.iter().map(|(id, branch)| TreeStatus {
            key: id.key,
            planted: id.round,
            passed: branch.passed,
            held: branch.held().to_vec(),
            is_inner: branch.position.parent.is_some() && !branch.position.children.is_empty(),
        })
    }

    /// Returns the wait queues that this node owns.
    pub fn queues(&self) -> impl Iterator<Item = (&Key, &Queue)> {
        self.queues.iter()
    }

    /// Returns the local waiters that have received `SleepAck`.
    pub fn asleep(&self) -> impl Iterator<Item = (Key, Token)> {
        self.pending
            .iter()
            .filter(|(_, pending)| pending.asleep)
            .map(|(token, pending)| (pending.key, *token))
    }

    /// Counts the pending local requests, including completed notifications that still await `NotifyAcked`.
    pub fn requests(&self) -> usize {
        self.pending.len()
    }

    /// Returns whether no recovery, barrier release, participant or ack is left. Idle trees may remain.
    pub fn is_quiescent(&self) -> bool {
        self.recovery.is_none()
            && self.partial_releases.is_empty()
            && self.released.is_empty()
            && self.unacked.is_empty()
            && self.participants.is_empty()
            && self.pauses.is_empty()
            && !self.trees.is_busy()
    }
}
