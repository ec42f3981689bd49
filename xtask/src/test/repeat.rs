//! Runs a test again and again, to measure how often it fails. No repeat ever turns a failure into a pass.

use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::error::Error;

const REPEATS: usize = 10;

/// The time for the repeats of one test.
pub(super) const TEST_TIME: Duration = Duration::from_secs(5 * 60);

/// The time for the repeats of all failed tests. `.ci/run` starts xtask twice, takes about 47 minutes without
/// repeats, and must end within 90.
pub(super) static FAILURE_BUDGET: Budget = Budget::new(Duration::from_secs(12 * 60));

/// The time that is left for repeats.
pub(super) struct Budget(Mutex<Duration>);

impl Budget {
    pub(super) const fn new(time: Duration) -> Self {
        Self(Mutex::new(time))
    }

    fn left(&self) -> Duration {
        *self.0.lock().expect("no holder panics")
    }

    fn spend(&self, time: Duration) {
        let mut left = self.0.lock().expect("no holder panics");
        *left = left.saturating_sub(time);
    }
}

/// The result of running a test once.
pub(super) enum Attempt {
    Passed,
    /// It has this report.
    Failed(String),
}

/// The results of the repeats of one test.
#[derive(Default)]
pub(super) struct Rate {
    pub(super) repeats: usize,
    /// The report of each repeat that has failed.
    pub(super) failures: Vec<String>,
    /// Why there were fewer repeats than planned.
    shortfall: Option<String>,
}

impl Rate {
    /// Repeats a test. `attempt` must end within the time that it gets. A repeat does not start if the
    /// previous one would not fit into the remaining time; `expected` stands in for that at first.
    pub(super) fn measure(
        budget: &Budget,
        mut expected: Duration,
        mut attempt: impl FnMut(Duration) -> Result<Attempt, Error>,
    ) -> Self {
        let mut rate = Self::default();
        let own = Budget::new(TEST_TIME);
        while rate.repeats < REPEATS && rate.shortfall.is_none() {
            let limit = own.left().min(budget.left());
            if limit <= expected {
                rate.shortfall =
                    Some(format!("the time for repeats allows no more than these, of {REPEATS}"));
                break;
            }
            let start = Instant::now();
            let result = attempt(limit);
            expected = start.elapsed();
            own.spend(expected);
            budget.spend(expected);
            match result {
                Ok(Attempt::Passed) => rate.repeats += 1,
                Ok(Attempt::Failed(_)) if expected >= limit => {
                    let seconds = limit.as_secs();
                    rate.shortfall =
                        Some(format!("the time for repeats ended the next one after {seconds} s"));
                }
                Ok(Attempt::Failed(report)) => {
                    rate.repeats += 1;
                    rate.failures.push(report);
                }
                Err(error) => {
                    rate.shortfall = Some(format!("the next one could not run: {}", error.describe()))
                }
            }
        }
        rate
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} repeats failed", self.failures.len(), self.repeats)?;
        match &self.shortfall {
            Some(reason) => write!(f, " ({reason})"),
            None => Ok(()),
        }
    }
}

/// Calls a function while a thread spins on each CPU.
pub(super) fn under_load<T>(work: impl FnOnce() -> T) -> T {
    /// Ends the spinning even if the function panics.
    struct Stop<'a>(&'a AtomicBool);

    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = Stop(&is_over);
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        work()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_counts_the_failures_of_ten_repeats() {
        let mut count = 0;
        let rate = Rate::measure(&Budget::new(TEST_TIME), Duration::ZERO, |_| {
            count += 1;
            Ok(if count % 3 == 0 { Attempt::Failed(String::new()) } else { Attempt::Passed })
        });
        assert_eq!(rate.to_string(), "3 of 10 repeats failed");
    }

    #[test]
    fn a_test_that_is_too_long_for_the_remaining_time_is_not_started() {
        let rate = Rate::measure(&Budget::new(TEST_TIME), 2 * TEST_TIME, |_| unreachable!());
        assert!(rate.to_string().starts_with("0 of 0 repeats failed (the time for repeats allows"), "{rate}");
    }

    #[test]
    fn a_repeat_that_the_limit_ends_is_no_failure_and_uses_up_the_budget() {
        let budget = Budget::new(Duration::from_millis(10));
        let rate = Rate::measure(&budget, Duration::ZERO, |limit| {
            thread::sleep(limit);
            Ok(Attempt::Failed("terminated".into()))
        });
        assert!(rate.to_string().starts_with("0 of 0 repeats failed (the time for repeats ended"), "{rate}");
        assert_eq!(budget.left(), Duration::ZERO);
    }
}
