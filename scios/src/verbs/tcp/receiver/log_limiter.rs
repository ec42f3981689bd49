//! Rate limiting for warnings that unauthenticated clients can trigger, to prevent log flooding.

use std::time::Duration;

use crate::Nanos;

const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct LogLimiter {
    last: Option<Nanos>,
    suppressed: u64,
}

impl LogLimiter {
    /// Returns the number of warnings suppressed since the last one, or `None` if this one must be
    /// suppressed.
    pub(super) fn allow(&mut self, now: Nanos) -> Option<u64> {
        if self.last.is_some_and(|last| now.since(last) < INTERVAL) {
            self.suppressed += 1;
            return None;
        }
        self.last = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_one_warning_per_second_and_counts_the_rest() {
        let mut log_limiter = LogLimiter::default();
        let results: Vec<_> =
            [0, 10, 999, 1000, 1500, 2500].map(Nanos::from_millis).map(|at| log_limiter.allow(at)).into();
        assert_eq!(results, [Some(0), None, None, Some(2), None, Some(1)]);
    }
}
