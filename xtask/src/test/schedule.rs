//! Divides suites into shards, and overlaps those that leave CPUs idle.

use std::cmp::Reverse;
use std::str::FromStr;
use std::thread;
use std::time::{Duration, Instant};

use super::runner::{Outcome, Runner};
use super::scale::Scale;
use super::suites::{Group, Load, Suite};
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
        let cost = |suite: &Suite| suite.seconds * suite.load.slots().max(1);
        suites.sort_by_key(|suite| Reverse(cost(suite)));
        let mut work = vec![0; self.count];
        let mut own = Vec::new();
        for suite in suites {
            let lightest = (0..self.count).min_by_key(|&index| work[index]).expect("there is a shard");
            work[lightest] += cost(suite);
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

/// What has become of the suites of a run.
#[derive(Default)]
pub(super) struct Results<'a> {
    /// Sorted by name.
    pub(super) outcomes: Vec<(&'a Suite, Outcome)>,
    /// The names of the suites for which no time was left.
    pub(super) omitted: Vec<&'static str>,
}

/// Runs the suites, but starts none of the remainder that would usually end after the deadline.
///
/// A suite that has started always runs to its end. Test runners report their failures only then, and an
/// interrupted one cannot be told from one that has failed.
pub(super) fn run(mut pending: Vec<&Suite>, scale: Scale, deadline: Option<Instant>) -> Results<'_> {
    // A full run checks fairness, which needs an idle machine.
    let load = |suite: &Suite| scale.pick(suite.load, Load::Alone);
    let slots = |suite: &Suite| load(suite).slots();
    let deadline_of = |suite: &Suite| if suite.group == Group::Remainder { deadline } else { None };
    // Suites that can be omitted come last. Large ones come first, so that small ones fill the gaps.
    pending.sort_by_key(|suite| (deadline_of(suite), Reverse((slots(suite), suite.seconds))));

    let is_too_late = |suite: &Suite, other_seconds: u32| {
        let end = Instant::now() + Duration::from_secs((other_seconds + suite.seconds).into());
        deadline_of(suite).is_some_and(|deadline| end > deadline)
    };

    let spinner = &progress::spinner(String::new());
    let (sender, finished) = &crossbeam_channel::unbounded();
    let mut running: Vec<&Suite> = Vec::new();
    let mut results = Results::default();
    thread::scope(|scope| {
        loop {
            let late = pending.extract_if(.., |suite| is_too_late(suite, 0));
            results.omitted.extend(late.map(|suite| suite.name));
            let free = Load::Alone.slots() - running.iter().copied().map(slots).sum::<u32>();
            // A suite that can be omitted must not take CPU time that the others need to meet the deadline.
            let required = pending.iter().chain(&running).filter(|suite| deadline_of(suite).is_none());
            let required_seconds =
                required.filter(|suite| load(suite) != Load::Light).map(|suite| suite.seconds).sum();
            let may_start = |suite: &&Suite| {
                let is_alone = |suite: &&Suite| load(suite) == Load::Alone;
                let may_overlap = !is_alone(suite) && !running.iter().any(is_alone) && slots(suite) <= free;
                running.is_empty() || (may_overlap && !is_too_late(suite, required_seconds))
            };
            if let Some(position) = pending.iter().position(may_start) {
                let suite = pending.remove(position);
                running.push(suite);
                let runner = Runner::new(suite.name, scale, load(suite), spinner.clone());
                scope.spawn(move || sender.send((suite, runner.execute(|runner| suite.run(runner)))));
                continue;
            }
            if running.is_empty() {
                break;
            }
            let names: Vec<_> = running.iter().map(|suite| suite.name).collect();
            let done = results.outcomes.len();
            let total = done + running.len() + pending.len();
            let status = format!("{done} of {total} suites done; running {}", names.join(", "));
            spinner.suspend(|| println!("=== {status}"));
            spinner.set_message(status);
            let (suite, outcome) = finished.recv().expect("this function holds the sender");
            running.retain(|other| other.name != suite.name);
            results.outcomes.push((suite, outcome));
        }
    });
    results.outcomes.sort_by_key(|(suite, _)| suite.name);
    results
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
    fn the_deadline_omits_only_suites_of_the_remainder_and_hides_no_failure() {
        let suites = [
            Suite::for_test("xtask/required", Group::EveryCommit, 7200, fails),
            Suite::for_test("xtask/long", Group::Remainder, 7200, fails),
            Suite::for_test("xtask/short", Group::Remainder, 1, fails),
        ];
        let deadline = Instant::now() + Duration::from_secs(3600);
        let results = run(suites.iter().collect(), Scale::Small, Some(deadline));
        assert_eq!(results.omitted, ["xtask/long"]);
        let failures: Vec<_> =
            results.outcomes.iter().map(|(suite, outcome)| (suite.name, outcome.tally.failed)).collect();
        assert_eq!(failures, [("xtask/required", 1), ("xtask/short", 1)]);
    }
}
