//! Suspends busy polling when the CPU is contended.
//!
//! A message often wakes a thread that needs the polling thread's CPU, so the poller yields after every empty
//! poll. It blocks instead, with exponential backoff, in two cases:
//!
//! - A yield takes very long. With all CPUs busy, a yielding thread loses a whole time slice, whereas a
//!   sleeping thread is scheduled as soon as data arrives.
//! - Other threads run on most yields without producing work for the poller, so polling only slows them down.

use std::time::Duration;

use crate::{Nanos, priority};

/// A yield longer than this indicates a CPU-bound thread rather than one that reacts to a message.
const LONG_YIELD: Duration = Duration::from_micros(250);

/// A yield longer than this means that another thread ran.
const CONTENDED_YIELD: Duration = Duration::from_micros(2);

/// Polling pauses after this many consecutive contended yields that produce no work.
const CONTENDED_YIELDS_MAX: u32 = 32;

/// The number of uncontended yields that cancel out one contended yield.
const CONTENTION_WEIGHT: u32 = 4;

/// The initial pause, as a multiple of the yield's duration.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// Decides whether one thread may keep polling.
#[derive(Debug, Default)]
pub struct SpinBackoff {
    paused: bool,
    /// Another thread ran during the last yield.
    contended: bool,
    contention: u32,
    /// Length and end time of the latest pause.
    pause: Duration,
    until: Nanos,
}

impl SpinBackoff {
    /// Yields the CPU. Returns false if polling should pause.
    pub fn yield_cpu(&mut self) -> bool {
        self.update_contention();
        let yielded = Nanos::monotonic();
        // If this loses the CPU, it counts as a long yield.
        priority::lower();
        std::thread::yield_now();
        self.record_yield(yielded, Nanos::monotonic())
    }

    /// Records that a poll found work, so the last yield does not count as contention.
    pub fn on_work(&mut self) {
        self.contended = false;
    }

    /// Updates the contention score after an empty poll.
    fn update_contention(&mut self) {
        self.contention = if self.contended {
            self.contention + CONTENTION_WEIGHT
        } else {
            self.contention.saturating_sub(1)
        };
    }

    fn record_yield(&mut self, yielded: Nanos, resumed: Nanos) -> bool {
        let elapsed = resumed.since(yielded);
        self.contended = elapsed > CONTENDED_YIELD;
        if elapsed > LONG_YIELD || self.contention > CONTENDED_YIELDS_MAX * CONTENTION_WEIGHT {
            self.contention = 0;
            let resumed_too_early = yielded.since(self.until) < self.pause;
            self.pause = if resumed_too_early { self.pause * 2 } else { elapsed * PAUSE_FACTOR }
                .clamp(PAUSE_MIN, PAUSE_MAX);
            self.until = resumed + self.pause;
            self.paused = true;
            if self.pause == PAUSE_MAX {
                priority::on_starved();
            }
        }
        !self.paused
    }

    /// Returns true if the thread should block instead of polling.
    pub fn is_paused(&mut self) -> bool {
        self.paused && self.is_paused_at(Nanos::monotonic())
    }

    fn is_paused_at(&mut self, now: Nanos) -> bool {
        self.paused = now < self.until;
        self.paused
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLICE: Duration = Duration::from_millis(3);

    /// Simulates a yield that loses a time slice and returns the length of the resulting pause.
    fn pause_after_slice(backoff: &mut SpinBackoff, now: &mut Nanos) -> Duration {
        let resumed = *now + SLICE;
        assert!(!backoff.record_yield(*now, resumed));
        *now = resumed;
        while backoff.is_paused_at(*now) {
            *now = *now + Duration::from_millis(1);
        }
        now.since(resumed)
    }

    #[test]
    fn short_yields_do_not_pause_polling() {
        let mut backoff = SpinBackoff::default();
        let now = Nanos(1 << 40);
        assert!(backoff.record_yield(now, now + LONG_YIELD));
        assert!(!backoff.is_paused_at(now + LONG_YIELD));
    }

    #[test]
    fn pauses_double_under_sustained_load() {
        let mut backoff = SpinBackoff::default();
        let mut now = Nanos(1 << 40);
        for doubled in 0..4 {
            assert_eq!(pause_after_slice(&mut backoff, &mut now), SLICE * PAUSE_FACTOR * (1 << doubled));
        }
        for _ in 0..100 {
            assert!(pause_after_slice(&mut backoff, &mut now) <= PAUSE_MAX);
        }
    }

    /// Returns the number of contended yields after which polling pauses.
    fn yields_until_pause(finds_work: bool) -> Option<u32> {
        let mut backoff = SpinBackoff::default();
        let now = Nanos(1 << 40);
        (0..1000).find(|_| {
            backoff.update_contention();
            let pauses = !backoff.record_yield(now, now + CONTENDED_YIELD * 2);
            if finds_work {
                backoff.on_work();
            }
            pauses
        })
    }

    #[test]
    fn contended_yields_pause_polling_only_if_they_produce_no_work() {
        assert_eq!(yields_until_pause(false), Some(CONTENDED_YIELDS_MAX + 1));
        assert_eq!(yields_until_pause(true), None);
    }

    #[test]
    fn backoff_resets_after_an_uncontended_period() {
        let mut backoff = SpinBackoff::default();
        let mut now = Nanos(1 << 40);
        let first = pause_after_slice(&mut backoff, &mut now);
        let second = pause_after_slice(&mut backoff, &mut now);
        assert!(second > first);
        now = now + second;
        assert_eq!(pause_after_slice(&mut backoff, &mut now), first);
    }
}
