//! Decides whether the history of one file is linearizable. All times count from the start of the trial.

use std::time::Duration;

use super::life_cycle::{Finding, STEP_COUNT, STEPS, State};

/// A way to observe the file. Each has its own thread, so that the calls which wait for a stopped daemon do
/// not hold up those which the kernel answers.
#[derive(Clone, Copy, Debug)]
pub(super) enum Probe {
    Stat,
    Descriptor,
    ListAndOpen,
}

#[derive(Debug)]
pub(super) struct Observation {
    pub(super) node: usize,
    pub(super) probe: Probe,
    pub(super) start: Duration,
    pub(super) end: Duration,
    pub(super) finding: Finding,
}

#[derive(Debug)]
pub(super) struct Change {
    pub(super) node: usize,
    pub(super) start: Duration,
    /// `None` after an error. The change may then take effect at any later time, or never.
    pub(super) end: Option<Duration>,
}

/// Checks the observations of a file that began in the state `first` and then took one step for each change.
///
/// Each observation gets the earliest state that explains it and that nothing before it has ruled out. A
/// later state would only constrain the following observations further, so the verdict is exact.
pub(super) fn check(
    first: usize,
    changes: &[Change],
    observations: &mut [Observation],
) -> Result<(), String> {
    let states: Vec<_> = (0..=STEP_COUNT).map(State::numbered).collect();
    // For each state, this has the observation of it that has ended first.
    let mut witnesses: [Option<&Observation>; STEP_COUNT + 1] = [None; STEP_COUNT + 1];
    observations.sort_by_key(|observation| observation.start);
    for observation in observations.iter() {
        let Observation { node, probe, start, end, ref finding } = *observation;
        let finished = changes.iter().filter(|change| change.end.is_some_and(|at| at < start)).count();
        let witnessed = witnesses.iter().rposition(|witness| witness.is_some_and(|seen| seen.end < start));
        let earliest = witnessed.unwrap_or(first).max(first + finished);
        let latest = first + changes.iter().filter(|change| change.start <= end).count();
        let Some(state) = (earliest..=latest).find(|&state| states[state].explains(finding)) else {
            let mut reason = format!(
                "{probe:?} on node {node} found {finding:?} during {start:?}..{end:?}, but only {:?} were \
                 possible\n  the first of these was seen by {:?}",
                &states[earliest..=latest],
                witnesses[earliest],
            );
            for (step, Change { node, start, end }) in STEPS[first..].iter().zip(changes) {
                reason += &format!("\n  {step:?} ran on node {node} during {start:?}..{end:?}");
            }
            return Err(reason);
        };
        if witnesses[state].is_none_or(|witness| end < witness.end) {
            witnesses[state] = Some(observation);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: Finding = Finding::Absent("old");
    const AFTER: Finding = Finding::Present("old");

    /// Checks observations that take 2 s each, around a creation that starts at 10 s.
    fn is_accepted(creation_end: Option<u64>, findings: &[(u64, Finding)]) -> bool {
        let time = Duration::from_secs;
        let mut observations = Vec::new();
        for (at, finding) in findings.iter().cloned() {
            observations.push(Observation {
                node: 1,
                probe: Probe::Stat,
                start: time(at),
                end: time(at + 2),
                finding,
            });
        }
        check(0, &[Change { node: 0, start: time(10), end: creation_end.map(time) }], &mut observations)
            .is_ok()
    }

    #[test]
    fn a_change_takes_effect_at_one_instant_within_its_call() {
        assert!(is_accepted(Some(20), &[(0, BEFORE), (12, AFTER), (13, BEFORE), (21, AFTER)]));
        assert!(!is_accepted(Some(20), &[(0, AFTER)]));
        assert!(!is_accepted(Some(20), &[(21, BEFORE)]));
        assert!(!is_accepted(Some(20), &[(12, AFTER), (15, BEFORE)]));
        assert!(!is_accepted(Some(20), &[(12, Finding::Contents(vec![0]))]));
    }

    #[test]
    fn a_failed_change_may_take_effect_late_but_is_never_undone() {
        assert!(is_accepted(None, &[(30, BEFORE), (40, AFTER)]));
        assert!(!is_accepted(None, &[(30, AFTER), (40, BEFORE)]));
    }
}
