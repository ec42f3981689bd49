//! Heartbeat-based failure detection for one connection (no I/O). TCP and RDMA detect a dead peer late or
//! never, so the real backends rely on this instead.
//!
//! Each side sends a ping after a quarter of the timeout without outgoing traffic. Pings are not
//! acknowledged. An idle connection thus carries two small messages per interval and tolerates three
//! consecutive late or lost pings.

use std::time::Duration;

use crate::Nanos;

const PINGS_PER_TIMEOUT: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Alive,
    /// The connection is idle: send a ping and call `on_send`.
    Ping,
    /// Nothing was received within the timeout.
    TimedOut,
}

#[derive(Clone, Copy, Debug)]
pub struct Liveness {
    timeout: Duration,
    last_received: Nanos,
    last_sent: Nanos,
}

impl Liveness {
    pub fn new(timeout_ms: u64, now: Nanos) -> Self {
        Self { timeout: Duration::from_millis(timeout_ms), last_received: now, last_sent: now }
    }

    /// Records incoming traffic.
    pub fn on_receive(&mut self, now: Nanos) {
        self.last_received = self.last_received.max(now);
    }

    /// Records outgoing traffic.
    pub fn on_send(&mut self, now: Nanos) {
        self.last_sent = self.last_sent.max(now);
    }

    pub fn check(&self, now: Nanos) -> Verdict {
        if now.since(self.last_received) >= self.timeout {
            Verdict::TimedOut
        } else if now.since(self.last_sent) >= self.timeout / PINGS_PER_TIMEOUT {
            Verdict::Ping
        } else {
            Verdict::Alive
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Nanos {
        Nanos::from_millis(ms)
    }

    #[test]
    fn an_idle_side_pings_four_times_per_timeout() {
        let mut liveness = Liveness::new(1000, ms(0));
        let mut pings = 0;
        for now in 0..1000 {
            liveness.on_receive(ms(now));
            if liveness.check(ms(now)) == Verdict::Ping {
                pings += 1;
                liveness.on_send(ms(now));
            }
        }
        assert_eq!(pings, 3, "at 250, 500 and 750 ms");
    }

    #[test]
    fn sending_does_not_reset_the_timeout() {
        let mut liveness = Liveness::new(1000, ms(0));
        liveness.on_receive(ms(10));
        liveness.on_send(ms(1009));
        assert_eq!(liveness.check(ms(1009)), Verdict::Alive);
        assert_eq!(liveness.check(ms(1010)), Verdict::TimedOut);
    }

    #[test]
    fn pings_keep_two_idle_peers_alive() {
        let mut sides = [Liveness::new(400, ms(0)), Liveness::new(400, ms(0))];
        for now in 0..4000 {
            for from in 0..2 {
                assert_ne!(sides[from].check(ms(now)), Verdict::TimedOut);
                if sides[from].check(ms(now)) == Verdict::Ping {
                    sides[from].on_send(ms(now));
                    sides[1 - from].on_receive(ms(now + 1));
                }
            }
        }
    }
}
