//! Divides suites into shards, and overlaps those that leave CPUs idle.

use std::cmp::Reverse;
use std::str::FromStr;
use std::thread;
use std::time::Instant;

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
        let cost = |suite: &Suite| suite.seconds * suite.load.slots();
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

/// Runs the suites, and returns their outcomes by name. The deadline applies only to the remainder.
pub(super) fn run(
    mut pending: Vec<&Suite>,
    scale: Scale,
    deadline: Option<Instant>,
) -> Vec<(&Suite, Outcome)> {
    // A full run checks fairness, which needs an idle machine.
    let slots = |suite: &Suite| scale.pick(suite.load, Load::Alone).slots();
    let deadline_of = |suite: &Suite| if suite.group == Group::Remainder { deadline } else { None };
    // Suites that can be stopped come last. Large ones come first, so that small ones fill the gaps.
    pending.sort_by_key(|suite| (deadline_of(suite), Reverse((slots(suite), suite.seconds))));

    let total = pending.len();
    let spinner = &progress::spinner(String::new());
    let (sender, finished) = &crossbeam_channel::unbounded();
    let mut running: Vec<&Suite> = Vec::new();
    let mut outcomes = Vec::new();
    thread::scope(|scope| {
        while outcomes.len() < total {
            let free = Load::Alone.slots() - running.iter().copied().map(slots).sum::<u32>();
            if let Some(position) = pending.iter().position(|suite| slots(suite) <= free) {
                let suite = pending.remove(position);
                running.push(suite);
                let runner = Runner::new(suite.name, scale, deadline_of(suite), spinner.clone());
                scope.spawn(move || sender.send((suite, runner.execute(|runner| suite.run(runner)))));
                continue;
            }
            let names: Vec<_> = running.iter().map(|suite| suite.name).collect();
            let status = format!("{} of {total} suites done; running {}", outcomes.len(), names.join(", "));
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
