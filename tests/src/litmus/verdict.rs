//! Counts the observed outcomes of one test and checks them against the memory model.

use std::collections::{BTreeMap, BTreeSet};

use super::program::{Program, VARIABLES, register_name};
use super::tso::{Outcome, allowed, serial};

/// A test is conclusive only if its threads communicate in at least one in this many requested iterations.
const COMMUNICATED_SHARE_MIN: u64 = 10;

#[derive(Debug)]
pub struct Verdict {
    program: Program,
    allowed: BTreeMap<Outcome, bool>,
    serial: BTreeSet<Outcome>,
    seen: BTreeMap<Outcome, u64>,
    requested_iterations: u64,
    /// The first forbidden outcomes and hangs, with enough detail to reproduce them.
    pub failures: Vec<String>,
}

impl Verdict {
    pub fn new(program: &Program, iterations: u64) -> Self {
        Self {
            allowed: allowed(program),
            serial: serial(program),
            seen: BTreeMap::new(),
            requested_iterations: iterations,
            failures: Vec::new(),
            program: program.clone(),
        }
    }

    pub fn name(&self) -> &str {
        &self.program.name
    }

    pub fn program(&self) -> &Program {
        &self.program
    }

    /// Records an outcome. Returns `false` if it is forbidden.
    pub fn count(&mut self, outcome: Outcome) -> bool {
        let allowed = self.allowed.contains_key(&outcome);
        *self.seen.entry(outcome).or_default() += 1;
        allowed
    }

    pub fn iterations(&self) -> u64 {
        self.seen.values().sum()
    }

    pub fn forbidden(&self) -> u64 {
        self.sum(|outcome| !self.allowed.contains_key(outcome))
    }

    /// Counts the iterations in which a load must have read another thread's store. For a test without loads,
    /// counts those that differ from the most frequent outcome, which shows that the store order varies.
    fn communicated(&self) -> u64 {
        if self.program.registers() == 0 {
            let most = self.seen.values().max().copied().unwrap_or(0);
            return self.iterations() - most;
        }
        self.sum(|outcome| self.allowed.get(outcome).copied().unwrap_or(true))
    }

    pub fn communicated_percent(&self) -> f64 {
        self.percent(self.communicated())
    }

    /// Returns whether the threads communicated often enough for the result to be meaningful.
    pub fn is_conclusive(&self) -> bool {
        self.communicated() >= self.requested_iterations.div_ceil(COMMUNICATED_SHARE_MIN)
    }

    /// Returns the percentage of iterations with an outcome that no serial execution produces.
    pub fn overlapped_percent(&self) -> f64 {
        self.percent(self.sum(|outcome| !self.serial.contains(outcome)))
    }

    pub fn passed(&self) -> bool {
        self.failures.is_empty() && self.forbidden() == 0 && self.is_conclusive()
    }

    /// Returns `(outcome, count, allowed)` rows, most frequent first.
    pub fn histogram(&self) -> Vec<(String, u64, bool)> {
        let mut rows: Vec<_> = self.seen.iter().collect();
        rows.sort_by_key(|(_, times)| std::cmp::Reverse(**times));
        let row = |(outcome, times): (&Outcome, &u64)| {
            (self.describe(outcome), *times, self.allowed.contains_key(outcome))
        };
        rows.into_iter().map(row).collect()
    }

    /// Formats an outcome as `a=1 b=0 x=2`. Omits variables with only one possible final value, unless the
    /// outcome is forbidden.
    pub fn describe(&self, outcome: &Outcome) -> String {
        let registers = self.program.registers();
        let allowed = self.allowed.contains_key(outcome);
        let varies = |index: usize| {
            let values: BTreeSet<_> = self.allowed.keys().map(|outcome| outcome[index]).collect();
            values.len() > 1
        };
        let part = |(index, value): (usize, &u64)| {
            let name = match index.checked_sub(registers) {
                None => register_name(index),
                Some(variable) => VARIABLES[variable],
            };
            (index < registers || !allowed || varies(index)).then(|| format!("{name}={value:x}"))
        };
        outcome.iter().enumerate().filter_map(part).collect::<Vec<_>>().join(" ")
    }

    fn sum(&self, counts: impl Fn(&Outcome) -> bool) -> u64 {
        self.seen.iter().filter(|(outcome, _)| counts(outcome)).map(|(_, times)| times).sum()
    }

    fn percent(&self, part: u64) -> f64 {
        100.0 * part as f64 / self.iterations().max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(text: &str, outcomes: &[(&[u64], u64)]) -> Verdict {
        let iterations = outcomes.iter().map(|(_, times)| times).sum();
        let mut verdict = Verdict::new(&Program::parse("", text).unwrap(), iterations);
        for (outcome, times) in outcomes {
            for _ in 0..*times {
                let _ = verdict.count(outcome.to_vec());
            }
        }
        verdict
    }

    #[test]
    fn outcomes_outside_the_model_are_forbidden() {
        let message_passing = "x=1 y=1 | a=y b=x";
        assert!(seen(message_passing, &[(&[1, 1, 1, 1], 9), (&[0, 1, 1, 1], 1)]).passed());
        let bad = seen(message_passing, &[(&[1, 1, 1, 1], 9), (&[1, 0, 1, 1], 1)]);
        assert_eq!((bad.forbidden(), bad.passed()), (1, false));
        assert_eq!(bad.histogram()[1], ("a=1 b=0 x=1 y=1".into(), 1, false));
        // A lost store is also forbidden.
        assert_eq!(seen(message_passing, &[(&[0, 0, 1, 0], 1)]).forbidden(), 1);
    }

    #[test]
    fn too_little_communication_fails_the_test() {
        assert!(!seen("x=1 y=1 | a=y b=x", &[(&[0, 0, 1, 1], 95), (&[1, 1, 1, 1], 5)]).passed());
        // Without loads the order in which stores arrive must vary.
        assert!(!seen("x=1 y=2 | y=1 x=2", &[(&[2, 1], 100)]).passed());
        assert!(seen("x=1 y=2 | y=1 x=2", &[(&[2, 1], 80), (&[1, 2], 20)]).passed());
    }
}
