//! The report of the benchmark: one line for each program and share of local memory.

use serde::Serialize;

use crate::report::Findings;
use crate::report::table::{Table, number};

/// The medians of the rounds of one program in one setting.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case", tag = "outcome")]
pub(super) enum Outcome {
    Finished {
        seconds: f64,
        ratio: f64,
        peak_mib: f64,
    },
    /// The program was stopped after so many times its local time.
    TimedOut {
        ratio: f64,
    },
    Failed,
}

#[derive(Debug, Serialize)]
pub(super) struct Line {
    pub(super) workload: &'static str,
    pub(super) share: String,
    pub(super) limit_mib: u64,
    pub(super) local: Outcome,
    pub(super) swap: Option<Outcome>,
    pub(super) scifs: Outcome,
}

#[derive(Debug, Serialize)]
pub(super) struct Results {
    pub(super) title: String,
    pub(super) rounds: u32,
    pub(super) lines: Vec<Line>,
    pub(super) failures: Vec<String>,
}

impl Outcome {
    /// Returns the cells for the time, the ratio and the peak.
    fn cells(self) -> [String; 3] {
        match self {
            Self::Finished { seconds, ratio, peak_mib } => {
                [number(seconds), number(ratio), format!("{peak_mib:.0}")]
            }
            Self::TimedOut { ratio } => [String::new(), format!("over {ratio:.0}"), String::new()],
            Self::Failed => ["failed".into(), String::new(), String::new()],
        }
    }
}

impl Findings for Results {
    fn tables(&self) -> Vec<Table> {
        let title = format!("{}, medians of {} alternating rounds", self.title, self.rounds);
        let figures = ["limit MiB", "local s", "peak MiB", "swap s", "ratio", "scifs s", "ratio", "peak MiB"];
        let mut table = Table::new(title, &["", "share"], &figures);
        for line in &self.lines {
            let [local_seconds, _, local_peak] = line.local.cells();
            let [swap_seconds, swap_ratio, _] = line.swap.map(Outcome::cells).unwrap_or_default();
            let mut cells = vec![line.workload.into(), line.share.clone(), line.limit_mib.to_string()];
            cells.extend([local_seconds, local_peak, swap_seconds, swap_ratio]);
            cells.extend(line.scifs.cells());
            table.push(cells);
        }
        vec![table]
    }

    fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.failures.is_empty()
    }

    fn unmeasured(&self) -> &[String] {
        &self.failures
    }
}
