//! Credit-based flow control for messages (no I/O).
//!
//! Without it, a fast sender could exhaust the shared receive queue of a node with a slow handler, and the
//! resulting receiver-not-ready (RNR) retransmissions would starve all connections. Each side therefore
//! advertises a window: the number of unhandled messages that the other may have outstanding.
//!
//! The immediate data of every SEND is a cumulative ack of the messages handled so far. A node that has
//! handled half a window and has no message to send posts an empty, ack-only SEND.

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

    pub(super) fn on_handled(&mut self) {
        self.handled = self.handled.wrapping_add(1) & COUNT_MASK;
    }

    /// Returns the ack to put in the next SEND's immediate data, and marks it as sent.
    pub(super) fn take_ack(&mut self) -> u32 {
        self.acked = self.handled;
        self.acked
    }

    /// Returns true if an ack must be sent even without a message to carry it.
    pub(super) fn ack_due(&self) -> bool {
        let unacked = distance(self.acked, self.handled);
        unacked > 0 && unacked >= self.own_window / 2
    }

    /// Processes a received ack. Returns false if it moves backwards or covers messages that were never sent.
    pub(super) fn on_ack(&mut self, immediate: u32) -> bool {
        let count = immediate & COUNT_MASK;
        let valid = distance(self.peer_handled, count) <= distance(self.peer_handled, self.sent);
        if valid {
            self.peer_handled = count;
        }
        valid
    }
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
                b.on_handled();
            }
            assert!(a.on_ack(b.take_ack() | ACK_ONLY));
            let free = (0..).take_while(|_| a.may_send().then(|| a.on_sent()).is_some()).count();
            assert_eq!(free, 4);
            for _ in 0..4 {
                b.on_handled();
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
