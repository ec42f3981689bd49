//! Per-node monotonic clock, derived from global simulation time by an offset and a drift rate.

use crate::Nanos;

const MILLION: i128 = 1_000_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    /// The clock's reading at global time `from`.
    reading: u64,
    from: Nanos,
    drift_ppm: i64,
}

impl Clock {
    pub(super) fn new(reading: Nanos, from: Nanos, drift_ppm: i64) -> Self {
        Self { reading: reading.0, from, drift_ppm }
    }

    pub(super) fn at(&self, global: Nanos) -> Nanos {
        let elapsed = global.0.saturating_sub(self.from.0);
        if self.drift_ppm == 0 {
            return Nanos(self.reading.saturating_add(elapsed));
        }
        let reading = i128::from(elapsed) * (MILLION + i128::from(self.drift_ppm)) / MILLION;
        Nanos(self.reading.saturating_add(u64::try_from(reading).unwrap_or(u64::MAX)))
    }

    /// Converts a duration on this clock to global time.
    pub(super) fn to_global(self, ns: u64) -> u64 {
        if self.drift_ppm == 0 {
            return ns;
        }
        u64::try_from(i128::from(ns) * MILLION / (MILLION + i128::from(self.drift_ppm))).unwrap_or(u64::MAX)
    }

    /// Changes the drift rate at time `global` without a discontinuity.
    pub(super) fn set_drift(&mut self, global: Nanos, drift_ppm: i64) {
        *self = Self::new(self.at(global), global, drift_ppm);
    }

    pub(super) fn jump(&mut self, ns: u64) {
        self.reading = self.reading.saturating_add(ns);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_drifts_and_stays_continuous_across_rate_changes() {
        let mut clock = Clock::new(Nanos(500), Nanos(0), 100);
        assert_eq!(clock.at(Nanos(1_000_000)), Nanos(1_000_600));
        clock.set_drift(Nanos(1_000_000), -100);
        assert_eq!(clock.at(Nanos(1_000_000)), Nanos(1_000_600));
        assert_eq!(clock.at(Nanos(2_000_000)), Nanos(2_000_500));
        assert_eq!(clock.to_global(999_900), 1_000_000);
    }
}
