//! Membership timeouts, all derived from the failure timeout. `LEASES.md` proves the ratios safe.

use std::time::Duration;

/// Raft's heartbeat interval, in ticks.
pub(super) const HEARTBEAT_TICKS: usize = 2;
/// Raft's minimum election timeout, in ticks.
pub(super) const ELECTION_TICKS: usize = 12;

/// The tolerated clock drift ρ: every clock must run within [1-ρ, 1+ρ] of real time.
pub const CLOCK_DRIFT_MAX_PERCENT: u32 = 10;

/// Caps the renewal interval. Renewals carry free-memory reports, and stale reports make members look full.
const RENEW_MAX: Duration = Duration::from_millis(500);

/// Caps a tick. Redials and retransmissions wait for one, and must not take minutes where members are awaited
/// for an hour.
const TICK_MAX: Duration = Duration::from_millis(1500);

/// The timeouts of a cluster. All members must use the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The leader declares a member dead after this much silence.
    pub failure: Duration,
    /// Lease duration, measured from when the renewal request was *sent*.
    pub lease: Duration,
    /// Lease renewal interval.
    pub renew: Duration,
    /// Length of a Raft tick.
    pub tick: Duration,
    /// How long a voter refuses other candidates after confirming a leader.
    pub promise: Duration,
    /// Leader lease duration, measured from when the confirmation request was *sent*.
    pub leader_lease: Duration,
    /// Grace period during which a new leader declares no member dead.
    pub leader_wait: Duration,
    /// Read lease duration, as a percentage of the time that the leader reserves for it.
    pub read_lease_percent: u32,
}

impl Timing {
    /// Derives all timeouts from the failure timeout.
    ///
    /// The ratios `lease / failure` and `leader_lease / promise` are 0.8, which is below (1-ρ)/(1+ρ) = 0.818
    /// for a drift ρ of 10 %.
    pub fn new(failure: Duration) -> Self {
        let tick = TICK_MAX.min(failure / 80);
        let promise = tick * ELECTION_TICKS as u32;
        Self {
            failure,
            lease: failure * 8 / 10,
            renew: RENEW_MAX.min(failure / 4),
            tick,
            promise,
            leader_lease: promise * 8 / 10,
            leader_wait: failure,
            read_lease_percent: 80,
        }
    }

    /// Returns the interval between a leader's confirmation requests.
    pub(super) fn confirm(&self) -> Duration {
        self.tick * HEARTBEAT_TICKS as u32
    }

    /// Returns Raft's minimum election timeout, which is also how long a leader waits for a voter's answer.
    pub(super) fn election(&self) -> Duration {
        self.tick * ELECTION_TICKS as u32
    }

    /// Returns the gap between ticks above which the node assumes that it was itself stalled.
    pub(super) fn stall_threshold(&self) -> Duration {
        self.election()
    }

    /// Returns the retry interval for connection attempts and unanswered renewals.
    pub(super) fn retry(&self) -> Duration {
        RENEW_MAX.min(self.failure / 8)
    }
}

/// A short failure timeout for simulations. Real nodes take theirs from `NodeConfig`.
impl Default for Timing {
    fn default() -> Self {
        Self::new(Duration::from_secs(2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_safe_under_maximum_clock_drift() {
        let slow = 100 - CLOCK_DRIFT_MAX_PERCENT;
        let fast = 100 + CLOCK_DRIFT_MAX_PERCENT;
        for ms in [400, 2_000, 600_000, 86_400_000] {
            let t = Timing::new(Duration::from_millis(ms));
            // A lease must expire at its holder first, even if that clock is slow and the grantor's is fast.
            assert!(t.lease * fast <= t.failure * slow);
            assert!(t.leader_lease * fast <= t.promise * slow);
            assert!(t.lease * fast <= t.leader_wait * slow);
            assert!(t.read_lease_percent * fast <= 100 * slow);
            assert!(t.renew * 3 < t.lease);
        }
    }
}
