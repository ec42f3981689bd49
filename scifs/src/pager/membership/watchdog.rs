//! Detects a thread that is stuck while holding a shard lock.
//!
//! Changing a process's page tables can block in the kernel, and the process can make that last forever.
//! Every member that needs the shard would then hang. The node therefore ends its membership, which lets the
//! others continue, and rejoins when the thread returns.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use scios::limits::TICK_MS;

use crate::pager::limits::{SHARDS, STALL_TIMEOUT_DIVISOR};
use crate::pager::shard::Shards;

pub(crate) struct StallWatchdog {
    /// The index of the shard being sampled.
    shard: AtomicUsize,
    /// Consecutive ticks that found it locked. Counting ticks excludes time in which the daemon was
    /// suspended.
    ticks: AtomicU64,
    ticks_max: u64,
}

impl StallWatchdog {
    pub(crate) fn new(isolation_timeout: Duration) -> Self {
        let ticks_max = (isolation_timeout / STALL_TIMEOUT_DIVISOR).as_millis() as u64 / TICK_MS;
        Self { shard: AtomicUsize::new(0), ticks: AtomicU64::new(0), ticks_max }
    }

    /// Samples one shard and returns true once per stall. It only moves to the next shard after finding this
    /// one unlocked or newly entered, so that load alone never counts as a stall.
    pub(crate) fn tick(&self, shards: &Shards) -> bool {
        let index = self.shard.load(Ordering::Relaxed);
        if !shards.take_entered(index) && shards.is_locked(index) {
            return self.ticks.fetch_add(1, Ordering::Relaxed) == self.ticks_max;
        }
        let next = (index + 1) % SHARDS;
        shards.take_entered(next);
        self.shard.store(next, Ordering::Relaxed);
        self.ticks.store(0, Ordering::Relaxed);
        false
    }
}
