//! The ways to do something later.
//!
//! | To | Use |
//! |---|---|
//! | act on many deadlines, each without blocking | [`Timers`] |
//! | run a job that may block, periodically or on request | [`Task`] |
//! | do a little work at every tick of the fabric | [`Listener::tick`](crate::rpc::Listener::tick) |
//! | block until a condition holds that nobody signals | [`poll_until`] |
//! | give a `poll` loop a deadline | [`Alarm`] |
//!
//! Every `Timers` and every `Task` has a thread of its own, so one that blocks delays no other. Leases and
//! heartbeats use neither: the receive thread drives them.

mod alarm;
mod task;
mod timers;

use std::time::Duration;

use crate::Nanos;

pub use alarm::Alarm;
pub use task::Task;
pub use timers::Timers;

/// Checks `condition` at once and then every `interval`, until it holds or `timeout` has passed. Returns
/// whether it held.
pub fn poll_until(interval: Duration, timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let start = Nanos::monotonic();
    while !condition() {
        if start.elapsed() >= timeout {
            return false;
        }
        crate::sync::sleep(interval);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polling_ends_with_the_condition_or_the_timeout() {
        let mut checks = 0;
        assert!(poll_until(Duration::ZERO, Duration::MAX, || {
            checks += 1;
            checks == 3
        }));
        assert!(poll_until(Duration::MAX, Duration::ZERO, || true));
        assert!(!poll_until(Duration::MAX, Duration::ZERO, || false));
    }
}
