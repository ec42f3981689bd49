//! Divides suites into shards, and overlaps those that leave CPUs idle.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::str::FromStr;
use std::thread;

use super::runner::{Outcome, Runner};
use super::scale::Scale;
use super::suites::{Load, Suite};
use crate::progress;

/// One of several parts of a run.
#[derive(Clone, Copy)]
pub(super) struct Shard {
    /// Counts from 0, although users count from 1.
    index: usize,
    count: usize,
}

impl Shard {
    pub(super) const WHOLE: Self = Self { index: 0, count: 1 };

    /// Returns the suites of this shard. Each suite, from the most expensive down, goes to the shard that has
    /// the least work so far.
    pub(super) fn of(self, mut suites: Vec<&Suite>) -> Vec<&Suite> {
        suites.sort_by_key(|suite| Reverse(suite.cost()));
        let mut work = vec![0; self.count];
        let mut own = Vec::new();
        for suite in suites {
            let lightest = (0..self.count).min_by_key(|&index| work[index]).expect("there is a shard");
            work[lightest] += suite.cost();
            if lightest == self.index {
                own.push(suite);
            }
        }
        own.sort_by_key(|suite| suite.name);
        own
    }
}

impl FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (part, count) = text.split_once('/').unwrap_or_default();
        match (part.parse::<u8>(), count.parse::<u8>()) {
            (Ok(part), Ok(count)) if (1..=count).contains(&part) => {
                Ok(Self { index: usize::from(part - 1), count: count.into() })
            }
            _ => Err("expected K/N with K from 1 to N, such as 2/4"),
        }
    }
}

/// Runs all the suites, and returns their outcomes sorted by name. They repeat the `changed_tests` under
/// load.
pub(super) fn run<'a>(
    mut pending: Vec<&'a Suite>,
    scale: Scale,
    changed_tests: &BTreeSet<String>,
) -> Vec<(&'a Suite, Outcome)> {
    // A full run checks fairness, which needs an idle machine.
    let load = |suite: &Suite| scale.pick(suite.load, Load::Alone);
    let slots = |suite: &Suite| load(suite).slots();
    // Large suites come first, so that small ones fill the gaps.
    pending.sort_by_key(|suite| Reverse((slots(suite), suite.seconds)));

    let spinner = &progress::spinner(String::new());
    let (sender, finished) = &crossbeam_channel::unbounded();
    let mut running: Vec<&Suite> = Vec::new();
    let mut outcomes = Vec::new();
    thread::scope(|scope| {
        loop {
            let free = Load::Alone.slots() - running.iter().copied().map(slots).sum::<u32>();
            let may_start = |suite: &&Suite| {
                let is_alone = |suite: &&Suite| load(suite) == Load::Alone;
                let may_overlap = !is_alone(suite) && !running.iter().any(is_alone) && slots(suite) <= free;
                running.is_empty() || may_overlap
            };
            if let Some(position) = pending.iter().position(may_start) {
                let suite = pending.remove(position);
                running.push(suite);
                let runner = Runner::new(suite.name, scale, load(suite), spinner.clone());
                let runner = runner.with_changed_tests(changed_tests.clone());
                scope.spawn(move || sender.send((suite, runner.execute(|runner| suite.run(runner)))));
                continue;
            }
            if running.is_empty() {
                break;
            }
            let names: Vec<_> = running.iter().map(|suite| suite.name).collect();
            let done = outcomes.len();
            let total = done + running.len() + pending.len();
            let status = format!("{done} of {total} suites done; running {}", names.join(", "));
            spinner.suspend(|| println!("=== {status}"));
            spinner.set_message(status);
            let (suite, outcome) = finished.recv().expect("this function holds the sender");
            running.retain(|other| other.name != suite.name);
            outcomes.push((suite, outcome));
        }
    });
    outcomes.sort_by_key(|(suite, _)| suite.name);
    outcomes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;

    fn fails(runner: &Runner) -> Result<(), Error> {
        runner.fail("expected by the test");
        Ok(())
    }

    #[test]
    fn every_suite_runs_although_others_fail() {
        let names = ["xtask/a", "xtask/b", "xtask/c", "xtask/d"];
        let suites = names.map(|name| Suite::for_test(name, fails));
        let outcomes = run(suites.iter().collect(), Scale::Small, &BTreeSet::new());
        let failures: Vec<_> =
            outcomes.iter().map(|(suite, outcome)| (suite.name, outcome.tally.failed)).collect();
        assert_eq!(failures, names.map(|name| (name, 1)));
    }
}
