//! An oracle for concurrent counters. A read must include every increment that completed before it started,
//! and none that started after it ended.

use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Default)]
pub(super) struct CounterOracle {
    started: AtomicU64,
    completed: AtomicU64,
}

impl CounterOracle {
    /// Runs `change`, which must increment the counter by one.
    pub(super) fn increment(&self, change: impl FnOnce()) {
        self.started.fetch_add(1, Ordering::SeqCst);
        change();
        self.completed.fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn check_read(&self, what: &str, read: impl FnOnce() -> u64) -> u64 {
        let min = self.completed.load(Ordering::SeqCst);
        let seen = read();
        let max = self.started.load(Ordering::SeqCst);
        assert!((min..=max).contains(&seen), "{what}: saw {seen}, expected {min} to {max}");
        seen
    }
}
