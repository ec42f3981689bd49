//! The results, as a table or as JSON.

use serde::Serialize;

use super::counters::Counters;
use super::programs::{Problem, Target};
use crate::report::Findings;
use crate::report::table::{Table, number, optional, range};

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
pub(super) struct Results {
    pub(super) path: String,
    pub(super) rounds: u32,
    pub(super) comparisons: Vec<Comparison>,
    pub(super) watching_ratio: Option<f64>,
}

impl Findings for Results {
    fn tables(&self) -> Vec<Table> {
        let groups = self.comparisons.chunk_by(|a, b| a.nodes == b.nodes);
        let mut tables: Vec<_> = groups.map(|group| self.table(group)).collect();
        if let Some(ratio) = self.watching_ratio {
            let title = "cost of watching, geometric mean".into();
            let mut table = Table::new(title, &[""], &["ratio", "required"]);
            let required = format!("below {WATCHING_RATIO_MAX}");
            table.push(vec!["watched / unwatched".into(), format!("{ratio:.3}"), required]);
            tables.push(table);
        }
        tables
    }

    fn is_empty(&self) -> bool {
        self.comparisons.is_empty()
    }

    fn misses_targets(&self) -> bool {
        self.comparisons.iter().any(Comparison::misses_target)
            || self.watching_ratio.is_some_and(|ratio| ratio >= WATCHING_RATIO_MAX)
    }
}

const TIME_COLUMNS: [&str; 5] = ["ms", "range", "ratio", "required", "goal"];
const COUNTER_COLUMNS: [&str; 4] = ["faults", "remote", "messages", "MiB"];

impl Results {
    /// Lays out the comparisons of one cluster size.
    fn table(&self, group: &[Comparison]) -> Table {
        let is_timed = group[0].lines[0].milliseconds.is_some();
        let mut method = "one round".to_owned();
        let mut figures = Vec::new();
        if is_timed {
            method = format!("medians of {} alternating rounds", self.rounds);
            figures.extend(TIME_COLUMNS);
        }
        figures.extend(COUNTER_COLUMNS);
        let title = format!("{} nodes, access path {}, {method}", group[0].nodes, self.path);
        let mut table = Table::new(title, &["program, size x steps", ""], &figures);
        for Comparison { program, problem, target, lines, .. } in group {
            let mut label = format!("{program} {problem}");
            for line in lines {
                // Only the first line of a program is labelled.
                let mut cells = vec![std::mem::take(&mut label), line.name.into()];
                if is_timed {
                    cells.extend(time_cells(line, *target));
                }
                if let Some(counters) = line.counters {
                    cells.extend(counter_cells(counters));
                }
                table.push(cells);
            }
        }
        table
    }
}

fn time_cells(line: &Line, target: Option<Target>) -> [String; 5] {
    // The target is a ratio, and applies only to runs on SciFS.
    let target = if line.counters.is_some() && line.ratio.is_some() { target } else { None };
    [
        optional(line.milliseconds),
        line.range.map(|(min, max)| range(min, max)).unwrap_or_default(),
        optional(line.ratio),
        target.map(|target| target.required.to_string()).unwrap_or_default(),
        target.map(|target| target.goal.to_string()).unwrap_or_default(),
    ]
}

fn counter_cells(counters: Counters) -> [String; 4] {
    [
        counters.faults.to_string(),
        counters.remote_faults.to_string(),
        counters.messages.to_string(),
        number(counters.bytes as f64 / f64::from(1 << 20)),
    ]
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
