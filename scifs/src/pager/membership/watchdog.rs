//! Detects a thread that is stuck while holding a shard lock.
//!
//! Changing a process's page tables can block in the kernel, and the process can make that last forever.
//! Every member that needs the shard would then hang. The node therefore ends its membership, which lets the
//! others continue, and rejoins when the thread returns.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use scios::Nanos;
use scios::limits::IDLE_TICK_MS;

use crate::pager::limits::{SHARDS, STALL_TIMEOUT_DIVISOR};
use crate::pager::shard::Shards;

/// What the watchdog can see of the shards.
pub(crate) trait Probe {
    /// Returns whether a thread has entered the shard since the previous call.
    fn take_entered(&self, index: usize) -> bool;

    fn is_locked(&self, index: usize) -> bool;
}

impl Probe for Shards {
    fn take_entered(&self, index: usize) -> bool {
        Self::take_entered(self, index)
    }

    fn is_locked(&self, index: usize) -> bool {
        Self::is_locked(self, index)
    }
}

pub(crate) struct StallWatchdog {
    /// The index of the shard being sampled.
    shard: AtomicUsize,
    last_tick: AtomicU64,
    /// For how many nanoseconds the ticks have found it locked.
    locked_ns: AtomicU64,
    locked_ns_max: u64,
}

impl StallWatchdog {
    pub(crate) fn new(isolation_timeout: Duration) -> Self {
        let locked_ns_max = (isolation_timeout / STALL_TIMEOUT_DIVISOR).as_nanos() as u64;
        Self {
            shard: AtomicUsize::new(0),
            last_tick: AtomicU64::new(0),
            locked_ns: AtomicU64::new(0),
            locked_ns_max,
        }
    }

    /// Samples one shard and returns true once per stall. It only moves to the next shard after finding this
    /// one unlocked or newly entered, so that load alone never counts as a stall.
    pub(crate) fn tick(&self, shards: &impl Probe, now: Nanos) -> bool {
        // The limit excludes time in which the daemon was suspended.
        let elapsed = now.since(Nanos(self.last_tick.swap(now.0, Ordering::Relaxed)));
        let elapsed_ns = elapsed.min(Duration::from_millis(IDLE_TICK_MS)).as_nanos() as u64;
        let index = self.shard.load(Ordering::Relaxed);
        if !shards.take_entered(index) && shards.is_locked(index) {
            let before = self.locked_ns.fetch_add(elapsed_ns, Ordering::Relaxed);
            return (before..before + elapsed_ns).contains(&self.locked_ns_max);
        }
        let next = (index + 1) % SHARDS;
        shards.take_entered(next);
        self.shard.store(next, Ordering::Relaxed);
        self.locked_ns.store(0, Ordering::Relaxed);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shards that are locked whenever the watchdog looks.
    struct Locked {
        is_entered_between_ticks: bool,
    }

    impl Probe for Locked {
        fn take_entered(&self, _: usize) -> bool {
            self.is_entered_between_ticks
        }

        fn is_locked(&self, _: usize) -> bool {
            true
        }
    }

    fn stalls_in_a_second(shards: &Locked) -> usize {
        let watchdog = StallWatchdog::new(Duration::from_secs(1));
        (0..100).filter(|tick| watchdog.tick(shards, Nanos(tick * 10_000_000))).count()
    }

    #[test]
    fn a_shard_that_is_busy_at_every_tick_is_not_stalled() {
        assert_eq!(stalls_in_a_second(&Locked { is_entered_between_ticks: true }), 0);
    }

    #[test]
    fn a_shard_that_stays_locked_is_reported_once() {
        assert_eq!(stalls_in_a_second(&Locked { is_entered_between_ticks: false }), 1);
    }
}
