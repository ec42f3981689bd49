//! Adaptive receive coalescing, similar to interrupt moderation on a NIC.
//!
//! Reading each message of a fast one-way stream separately costs the sender up to a third of its throughput
//! in wakeups and TCP acks. On such a stream, the receiver delays briefly before each read. Request/response
//! traffic is never delayed.

use std::time::Duration;

use crate::Nanos;
use crate::verbs::tcp::link::Link;

/// Receives less than this far apart count as a stream.
const STREAM_GAP: Duration = Duration::from_micros(25);
/// Coalescing starts after this many stream receives with no send in between.
const STREAK: u32 = 16;
/// Subtracted from the streak for each receive that comes too late.
const LATE_PENALTY: u32 = 4;

/// Delay before each read. On a reader thread, wakeup latency roughly doubles it.
pub(super) const DELAY: Duration = Duration::from_micros(20);
/// Coalescing stops when receives are this far apart.
const IDLE_GAP: Duration = Duration::from_micros(80);

#[derive(Debug, Default)]
pub(super) struct Coalescer {
    last: Nanos,
    streak: u32,
}

impl Coalescer {
    /// Records a receive. Reads the clock only for one-way traffic.
    pub(super) fn on_receive(&mut self, link: &Link) {
        if link.take_expects_reply() {
            self.on_two_way_traffic();
        } else {
            self.on_one_way_traffic(Nanos::monotonic());
        }
    }

    fn on_two_way_traffic(&mut self) {
        self.streak = 0;
    }

    fn on_one_way_traffic(&mut self, now: Nanos) {
        let gap = now.since(self.last);
        self.last = now;
        self.streak = match self.should_delay() {
            true if gap < IDLE_GAP => STREAK,
            false if gap < STREAM_GAP => self.streak + 1,
            _ => self.streak.saturating_sub(LATE_PENALTY),
        };
    }

    pub(super) fn should_delay(&self) -> bool {
        self.streak >= STREAK
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a receive every `gap` and returns how many it takes to start coalescing.
    fn receives_until_active(coalescer: &mut Coalescer, now: &mut Nanos, gap: Duration) -> Option<usize> {
        (1..100).find(|_| {
            *now = *now + gap;
            coalescer.on_one_way_traffic(*now);
            coalescer.should_delay()
        })
    }

    #[test]
    fn only_a_fast_stream_is_coalesced() {
        let mut coalescer = Coalescer::default();
        let mut now = Nanos(1 << 40);
        assert_eq!(receives_until_active(&mut coalescer, &mut now, STREAM_GAP), None);
        assert_eq!(receives_until_active(&mut coalescer, &mut now, STREAM_GAP / 2), Some(STREAK as usize));
    }

    #[test]
    fn request_response_traffic_is_not_coalesced() {
        let mut coalescer = Coalescer::default();
        let mut now = Nanos(1 << 40);
        for _ in 0..100 {
            now = now + STREAM_GAP / 2;
            coalescer.on_one_way_traffic(now);
            coalescer.on_two_way_traffic();
            assert!(!coalescer.should_delay());
        }
    }

    #[test]
    fn coalescing_stops_when_the_stream_slows_down() {
        let mut coalescer = Coalescer::default();
        let mut now = Nanos(1 << 40);
        assert!(receives_until_active(&mut coalescer, &mut now, STREAM_GAP / 2).is_some());
        coalescer.on_one_way_traffic(now + 2 * DELAY);
        assert!(coalescer.should_delay());
        coalescer.on_one_way_traffic(now + 2 * DELAY + IDLE_GAP);
        assert!(!coalescer.should_delay());
    }
}
