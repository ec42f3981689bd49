//! Credit-based flow control for messages (no I/O).
//!
//! Without it, a fast sender could exhaust the shared receive queue of a node with a slow handler, and the
//! resulting receiver-not-ready (RNR) retransmissions would starve all connections. Each side therefore
//! advertises a window: the number of unhandled messages that the other may have outstanding.
//!
//! The immediate data of every SEND is a cumulative ack of the messages handled so far. A node that has
//! handled half a window and has no message to send posts an empty, ack-only SEND.
//!
//! A message that is sent with RDMA WRITE also occupies the next buffer of the peer's ring until it is acked.

use std::collections::VecDeque;

use crate::limits::{MESSAGE_BYTES_MAX, RDMA_RING_BUFFERS};

/// Counters are 31 bits wide. The top bit of the immediate data marks an ack-only SEND.
const COUNT_MASK: u32 = (1 << 31) - 1;
pub(super) const ACK_ONLY: u32 = 1 << 31;

#[derive(Debug, Default)]
pub(super) struct Credit {
    /// The peer's advertised window, or 0 while it is unknown.
    window: u32,
    sent: u32,
    /// Latest cumulative ack received.
    peer_handled: u32,
    own_window: u32,
    handled: u32,
    /// Latest cumulative ack sent.
    acked: u32,
    /// The counts that will ack the messages in the peer's ring, oldest first.
    writes: VecDeque<u32>,
    /// The next buffers of the peer's ring and of this node's.
    next_outgoing: usize,
    next_incoming: usize,
    /// Buffers of this node's ring that the next ack will free.
    unacked_writes: usize,
}

impl Credit {
    pub(super) fn new(own_window: u8) -> Self {
        Self { own_window: own_window.into(), ..Self::default() }
    }

    pub(super) fn open(&mut self, window: u8) {
        self.window = window.into();
    }

    pub(super) fn may_send(&self) -> bool {
        distance(self.peer_handled, self.sent) < self.window
    }

    pub(super) fn on_sent(&mut self) {
        self.sent = self.sent.wrapping_add(1) & COUNT_MASK;
    }

    pub(super) fn may_write(&self) -> bool {
        self.may_send() && self.writes.len() < RDMA_RING_BUFFERS
    }

    /// Records a message that is sent with RDMA WRITE, and returns its offset in the peer's ring.
    pub(super) fn on_written(&mut self) -> usize {
        self.on_sent();
        self.writes.push_back(self.sent);
        take_buffer(&mut self.next_outgoing)
    }

    /// Returns the offset of the peer's next message in this node's ring.
    pub(super) fn take_incoming(&mut self) -> usize {
        take_buffer(&mut self.next_incoming)
    }

    pub(super) fn on_handled(&mut self, was_written: bool) {
        self.unacked_writes += usize::from(was_written);
        self.handled = self.handled.wrapping_add(1) & COUNT_MASK;
    }

    /// Returns the ack to put in the next SEND's immediate data, and marks it as sent.
    pub(super) fn take_ack(&mut self) -> u32 {
        self.acked = self.handled;
        self.unacked_writes = 0;
        self.acked
    }

    /// Returns true if an ack must be sent even without a message to carry it.
    pub(super) fn ack_due(&self) -> bool {
        let unacked = distance(self.acked, self.handled);
        unacked > 0 && (unacked >= self.own_window / 2 || self.unacked_writes >= RDMA_RING_BUFFERS / 2)
    }

    /// Processes a received ack. Returns false if it moves backwards or covers messages that were never sent.
    pub(super) fn on_ack(&mut self, immediate: u32) -> bool {
        let count = immediate & COUNT_MASK;
        let valid = distance(self.peer_handled, count) <= distance(self.peer_handled, self.sent);
        if valid {
            let acked = self.peer_handled;
            self.writes.retain(|write| distance(acked, *write) > distance(acked, count));
            self.peer_handled = count;
        }
        valid
    }
}

fn take_buffer(next: &mut usize) -> usize {
    std::mem::replace(next, (*next + 1) % RDMA_RING_BUFFERS) * MESSAGE_BYTES_MAX
}

fn distance(from: u32, to: u32) -> u32 {
    to.wrapping_sub(from) & COUNT_MASK
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> (Credit, Credit) {
        let mut a = Credit::new(8);
        let mut b = Credit::new(8);
        a.open(8);
        b.open(8);
        (a, b)
    }

    #[test]
    fn sender_stalls_at_the_window_and_resumes_when_half_is_acked() {
        let (mut a, mut b) = pair();
        // Exercise counter wraparound.
        for counts in [&mut a.sent, &mut a.peer_handled, &mut b.handled, &mut b.acked] {
            *counts = COUNT_MASK - 3;
        }
        for _ in 0..10 {
            while a.may_send() {
                a.on_sent();
            }
            assert!(!b.ack_due());
            while !b.ack_due() {
                b.on_handled(false);
            }
            assert!(a.on_ack(b.take_ack() | ACK_ONLY));
            let free = (0..).take_while(|_| a.may_send().then(|| a.on_sent()).is_some()).count();
            assert_eq!(free, 4);
            for _ in 0..4 {
                b.on_handled(false);
            }
            assert!(a.on_ack(b.take_ack()));
        }
    }

    #[test]
    fn a_ring_buffer_is_reused_only_after_its_message_is_handled() {
        let mut a = Credit::new(64);
        let mut b = Credit::new(64);
        a.open(64);
        // Exercise counter wraparound.
        for counts in [&mut a.sent, &mut a.peer_handled, &mut b.handled, &mut b.acked] {
            *counts = COUNT_MASK - 20;
        }
        let mut unhandled = VecDeque::new();
        for _ in 0..10 {
            while a.may_write() {
                let offset = Some(a.on_written());
                assert!(!unhandled.contains(&offset));
                a.on_sent();
                unhandled.extend([offset, None]);
            }
            assert_eq!(unhandled.iter().flatten().count(), RDMA_RING_BUFFERS);
            while !b.ack_due() {
                let offset = unhandled.pop_front().expect("an ack must be due before the sender stalls");
                assert_eq!(offset, offset.map(|_| b.take_incoming()));
                b.on_handled(offset.is_some());
            }
            assert!(a.on_ack(b.take_ack()));
        }
    }

    #[test]
    fn nothing_is_sent_before_the_window_is_known() {
        assert!(!Credit::new(8).may_send());
    }

    #[test]
    fn out_of_range_acks_are_rejected() {
        let (mut a, _) = pair();
        for _ in 0..3 {
            a.on_sent();
        }
        assert!(!a.on_ack(4));
        assert!(a.on_ack(2));
        assert!(!a.on_ack(1));
        assert!(a.on_ack(2));
        assert!(a.on_ack(3));
    }
}
