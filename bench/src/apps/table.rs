//! The results, as a table or as JSON.

use std::fmt;

use serde::Serialize;

use super::counters::Counters;
use super::programs::{Problem, Target};
use crate::report::Findings;

/// The name of a line that repeats the previous one while the cluster is being watched.
pub(super) const WATCHED: &str = "+ watched";
const WATCHING_RATIO_MAX: f64 = 1.05;

/// One way to run a program.
#[derive(Debug, Serialize)]
pub(super) struct Line {
    pub(super) name: &'static str,
    pub(super) milliseconds: Option<f64>,
    /// The time divided by that of the baseline.
    pub(super) ratio: Option<f64>,
    /// The shortest and longest time of a round.
    pub(super) range: Option<(f64, f64)>,
    /// Present for runs on SciFS.
    pub(super) counters: Option<Counters>,
}

/// One program on one number of nodes.
#[derive(Debug, Serialize)]
pub(super) struct Comparison {
    pub(super) program: &'static str,
    pub(super) nodes: usize,
    #[serde(flatten)]
    pub(super) problem: Problem,
    pub(super) target: Option<Target>,
    pub(super) lines: Vec<Line>,
}

impl Comparison {
    /// Computes the ratios, if the baseline was measured.
    pub(super) fn divide_by(&mut self, baseline: &str) {
        let baseline =
            self.lines.iter().find(|line| line.name == baseline).and_then(|line| line.milliseconds);
        for line in &mut self.lines {
            line.ratio = line.milliseconds.zip(baseline).map(|(time, baseline)| time / baseline);
        }
    }

    fn misses_target(&self) -> bool {
        let on_scifs = self.lines.iter().filter(|line| line.counters.is_some());
        let best = on_scifs.filter_map(|line| line.ratio).min_by(f64::total_cmp);
        best.zip(self.target).is_some_and(|(best, target)| best > target.required)
    }
}

/// Returns the geometric mean of the watched times divided by the unwatched ones, if there are any.
pub(super) fn watching_ratio(comparisons: &[Comparison]) -> Option<f64> {
    let pairs = comparisons.iter().flat_map(|comparison| comparison.lines.windows(2));
    let pairs = pairs.filter(|pair| pair[1].name == WATCHED);
    let logs: Vec<_> =
        pairs.filter_map(|pair| Some((pair[1].milliseconds? / pair[0].milliseconds?).ln())).collect();
    (!logs.is_empty()).then(|| (logs.iter().sum::<f64>() / logs.len() as f64).exp())
}

#[derive(Debug, Serialize)]
pub(super) struct Table {
    pub(super) path: String,
    pub(super) rounds: u32,
    pub(super) comparisons: Vec<Comparison>,
    pub(super) watching_ratio: Option<f64>,
}

impl Findings for Table {
    fn is_empty(&self) -> bool {
        self.comparisons.is_empty()
    }

    fn misses_targets(&self) -> bool {
        self.comparisons.iter().any(Comparison::misses_target)
            || self.watching_ratio.is_some_and(|ratio| ratio >= WATCHING_RATIO_MAX)
    }
}

const TIME_COLUMNS: [(&str, usize); 5] =
    [("ms", 10), ("range", 18), ("ratio", 8), ("required", 9), ("goal", 6)];
const COUNTER_COLUMNS: [(&str, usize); 4] = [("faults", 9), ("remote", 9), ("messages", 9), ("MiB", 8)];

/// Formats a number with at least three significant digits, if it is 1 or more.
fn number(value: f64) -> String {
    let decimals = usize::from(value < 100.0) + usize::from(value < 10.0);
    format!("{value:.decimals$}")
}

fn time_cells(line: &Line, target: Option<Target>) -> [String; 5] {
    let target = target.filter(|_| line.counters.is_some() && line.ratio.is_some());
    [
        line.milliseconds.map(number),
        line.range.map(|(min, max)| format!("{}-{}", number(min), number(max))),
        line.ratio.map(number),
        target.map(|target| target.required.to_string()),
        target.map(|target| target.goal.to_string()),
    ]
    .map(Option::unwrap_or_default)
}

fn counter_cells(line: &Line) -> [String; 4] {
    let Some(Counters { faults, remote_faults, messages, bytes, .. }) = line.counters else {
        return Default::default();
    };
    let mebibytes = number(bytes as f64 / f64::from(1 << 20));
    [faults.to_string(), remote_faults.to_string(), messages.to_string(), mebibytes]
}

fn write_row(
    f: &mut fmt::Formatter<'_>,
    label: &str,
    columns: &[(&str, usize)],
    cells: impl IntoIterator<Item = String>,
) -> fmt::Result {
    let cells = columns.iter().zip(cells).map(|((_, width), cell)| format!(" {cell:>0$}", width - 1));
    writeln!(f, "{}", format!("{label:<32}{}", cells.collect::<String>()).trim_end())
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, group) in self.comparisons.chunk_by(|a, b| a.nodes == b.nodes).enumerate() {
            let is_timed = group[0].lines[0].milliseconds.is_some();
            let (time_columns, method) = if is_timed {
                (&TIME_COLUMNS[..], format!("medians of {} alternating rounds", self.rounds))
            } else {
                (&[][..], "one round".into())
            };
            let (columns, gap) = ([time_columns, &COUNTER_COLUMNS].concat(), "\n".repeat(index.min(1)));
            writeln!(f, "{gap}{} nodes, access path {}, {method}", group[0].nodes, self.path)?;
            write_row(f, "program, size x steps", &columns, columns.iter().map(|(name, _)| (*name).into()))?;
            for Comparison { program, problem, target, lines, .. } in group {
                let mut title = match problem {
                    Problem { size, steps: 0 } => format!("{program} {size}"),
                    Problem { size, steps } => format!("{program} {size} x {steps}"),
                };
                for line in lines {
                    let label = format!("{:<21} {}", std::mem::take(&mut title), line.name);
                    let times = time_cells(line, *target).into_iter().take(time_columns.len());
                    write_row(f, &label, &columns, times.chain(counter_cells(line)))?;
                }
            }
        }
        self.watching_ratio.map_or(Ok(()), |ratio| {
            writeln!(
                f,
                "\nwatched / unwatched: {ratio:.3} (geometric mean; required: below {WATCHING_RATIO_MAX})"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requirement_applies_to_the_better_protocol_and_not_to_references() {
        let misses = |strict, lazy| {
            let line = |name, time, counters| Line {
                name,
                milliseconds: Some(time),
                ratio: None,
                range: None,
                counters,
            };
            let on_scifs = Some(Counters::default());
            let mut comparison = Comparison {
                program: "sor",
                nodes: 2,
                problem: Problem { size: 1, steps: 1 },
                target: Some(Target { required: 1.5, goal: 1.1 }),
                lines: vec![
                    line("tmpfs", 10.0, None),
                    line("strict", strict, on_scifs),
                    line("lazy", lazy, on_scifs),
                ],
            };
            comparison.divide_by("tmpfs");
            comparison.misses_target()
        };
        assert_eq!([misses(15.0, 90.0), misses(90.0, 15.0), misses(16.0, 16.0)], [false, false, true]);
    }
}
