//! Counts of passed and failed tests.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::AddAssign;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) passed: u64,
    pub(crate) failed: u64,
    /// A report for each failed command.
    pub(crate) failures: Vec<String>,
    /// For each test that was repeated, how often it has failed. The counts above do not include repeats.
    pub(crate) rates: Vec<String>,
    /// The test functions that were repeated because they have changed.
    pub(crate) repeated_changes: BTreeSet<String>,
}

impl Tally {
    pub(crate) fn success() -> Self {
        Self { passed: 1, ..Self::default() }
    }

    pub(crate) fn failure(report: String) -> Self {
        Self { failed: 1, failures: vec![report], ..Self::default() }
    }

    /// Parses the summary line of nextest, libtest, pjdfstest, pytest, Maven Surefire or our own runners.
    ///
    /// A test that pytest or JUnit skips would run in no tier, so it counts as failed.
    pub(crate) fn from_summary(line: &str) -> Self {
        // nextest indents the output of a failed test, and counts that test in its own summary.
        if line.starts_with("    test result:") {
            return Self::default();
        }
        // The output of several guests has the number of one before each line.
        let line = match line.split_once("| ") {
            Some((guest, rest)) if guest.parse::<u8>().is_ok() => rest,
            _ => line,
        };
        let words: Vec<_> = line.split([' ', ',', ';']).filter(|word| !word.is_empty()).collect();
        let number = |label| words.windows(2).find(|pair| pair[1] == label)?[0].parse().ok();
        let [passed, failed] = ["passed", "failed"].map(|label| number(label).unwrap_or(0));
        match words[..] {
            ["Summary" | "Summary:", ..] | ["test", "result:", ..] | [_, "passed", _, "failed", ..] => {
                Self { passed, failed, ..Self::default() }
            }
            // pytest frames its summary with equals signs.
            [first, .., "in", _, _] | [first, .., "in", _, _, _] if first.starts_with("==") => {
                Self { passed, failed: failed + number("skipped").unwrap_or(0), ..Self::default() }
            }
            // The line for a single class continues with the elapsed time.
            [_, "Tests", "run:", run, "Failures:", failures, "Errors:", errors, "Skipped:", skipped] => {
                let [run, failures, errors, skipped] =
                    [run, failures, errors, skipped].map(|count| count.parse::<u64>().unwrap_or(0));
                let failed = failures + errors + skipped;
                Self { passed: run.saturating_sub(failed), failed, ..Self::default() }
            }
            _ => Self::default(),
        }
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.failures.extend(other.failures);
        self.rates.extend(other.rates);
        self.repeated_changes.extend(other.repeated_changes);
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} passed, {} failed", self.passed, self.failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(tally: &Tally) -> (u64, u64) {
        (tally.passed, tally.failed)
    }

    #[test]
    fn only_summary_lines_are_counted() {
        let parse = |line| counts(&Tally::from_summary(line));
        assert_eq!(parse("test result: FAILED. 5 passed; 2 failed; 0 ignored"), (5, 2));
        assert_eq!(parse("   Summary [ 1.2s] 9 tests run: 9 passed (1 slow), 3 skipped"), (9, 0));
        assert_eq!(parse("Summary: 1 failed, 2 skipped, 3 passed"), (3, 1));
        assert_eq!(parse("7 passed, 1 failed"), (7, 1));
        assert_eq!(parse("0| 7 passed, 1 failed"), (7, 1));
        assert_eq!(parse("==== 1 failed, 7 passed in 61.20s (0:01:01) ===="), (7, 1));
        assert_eq!(parse("[ERROR] Tests run: 9, Failures: 1, Errors: 2, Skipped: 0"), (6, 3));
        assert_eq!(
            parse("[INFO] Tests run: 9, Failures: 0, Errors: 0, Skipped: 0, Time elapsed: 1 s"),
            (0, 0)
        );
        assert_eq!(parse("7 passed the exam, 1 failed"), (0, 0));
        assert_eq!(parse("test a_thing ... ok"), (0, 0));
    }

    #[test]
    fn a_test_that_pytest_or_junit_skips_counts_as_failed() {
        let parse = |line| counts(&Tally::from_summary(line));
        assert_eq!(parse("==== 7 passed, 2 skipped, 1 deselected in 1.20s ===="), (7, 2));
        assert_eq!(parse("[WARNING] Tests run: 9, Failures: 0, Errors: 0, Skipped: 1"), (8, 1));
    }
}
