//! Read-only access to the protocol state, for the simulator.

use super::ids::{Key, Token};
use super::protocol::FutexProtocol;
use super::queue::Queue;

impl FutexProtocol {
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

    /// Returns whether no recovery, barrier release, participant or ack is left.
    pub fn is_quiescent(&self) -> bool {
        self.recovery.is_none()
            && self.partial_releases.is_empty()
            && self.released.is_empty()
            && self.unacked.is_empty()
            && self.participants.is_empty()
            && self.breaks.is_empty()
    }
}
