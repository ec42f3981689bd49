//! The results, as a table or as JSON.

use serde::Serialize;

use super::programs::Problem;
use crate::counters::Counters;
use crate::report::Findings;
use crate::report::table::{Table, number, optional, range};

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
}

#[derive(Debug, Serialize)]
pub(super) struct Results {
    pub(super) path: String,
    pub(super) rounds: u32,
    pub(super) comparisons: Vec<Comparison>,
}

impl Findings for Results {
    fn tables(&self) -> Vec<Table> {
        let groups = self.comparisons.chunk_by(|a, b| a.nodes == b.nodes);
        groups.map(|group| self.table(group)).collect()
    }

    fn is_empty(&self) -> bool {
        self.comparisons.is_empty()
    }
}

const TIME_COLUMNS: [&str; 3] = ["ms", "range", "ratio"];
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
        for Comparison { program, problem, lines, .. } in group {
            let mut label = format!("{program} {problem}");
            for line in lines {
                // Only the first line of a program is labelled.
                let mut cells = vec![std::mem::take(&mut label), line.name.into()];
                if is_timed {
                    cells.extend(time_cells(line));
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

fn time_cells(line: &Line) -> [String; 3] {
    [
        optional(line.milliseconds),
        line.range.map(|(min, max)| range(min, max)).unwrap_or_default(),
        optional(line.ratio),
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
