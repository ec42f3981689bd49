//! Recognizes a fabric that carries nothing but heartbeats. It neither polls nor ticks at the full rate, which
//! would be most of an idle node's CPU time.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::Lane;

/// The period over which messages are counted.
pub(super) const PERIOD: Duration = Duration::from_secs(1);

/// Raft's heartbeats and the renewals of leases stay below this many messages for each period and peer.
const HEARTBEATS_MAX: usize = 16;

/// Concurrent calls may miscount by a few messages, which does no harm.
#[derive(Debug, Default)]
pub(super) struct Activity {
    /// The messages that may still arrive in this period before the fabric counts as active.
    allowance: AtomicUsize,
    /// What was left of the previous period's allowance.
    unused: AtomicUsize,
}

impl Activity {
    pub(super) fn on_message(&self, lane: Lane) {
        // An active fabric only loads, so that its threads share the cache line.
        if let Some(left) = self.allowance.load(Ordering::Relaxed).checked_sub(1) {
            self.allowance.store(if lane == Lane::MAIN { left } else { 0 }, Ordering::Relaxed);
        }
    }

    /// Records that a connection has come up or gone down. The change of membership that follows needs ticks.
    pub(super) fn on_change(&self) {
        self.allowance.store(0, Ordering::Relaxed);
    }

    pub(super) fn start_period(&self, peers: usize) {
        let unused = self.allowance.swap(HEARTBEATS_MAX * peers.max(1), Ordering::Relaxed);
        self.unused.store(unused, Ordering::Relaxed);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.unused.load(Ordering::Relaxed) > 0 && self.allowance.load(Ordering::Relaxed) > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_or_a_burst_ends_idleness_until_a_whole_period_has_been_quiet() {
        let activity = Activity::default();
        for (lane, messages) in [(Lane(1), 1), (Lane::MAIN, 2 * HEARTBEATS_MAX)] {
            activity.start_period(2);
            assert!(!activity.is_idle());
            activity.start_period(2);
            for _ in 0..messages {
                assert!(activity.is_idle());
                activity.on_message(lane);
            }
            assert!(!activity.is_idle());
        }
    }
}
