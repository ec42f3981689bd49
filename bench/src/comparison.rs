//! Options, progress display and output shared by all benchmarks.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::sync::Mutex;

use clap::Args;
use indicatif::{ProgressBar, ProgressIterator, ProgressStyle};

use crate::report::Findings;

#[derive(Debug, Args)]
pub(crate) struct Common {
    /// Number of rounds per workload.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) rounds: u32,
    /// Operations or bytes per round, as a percentage of the default.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) effort: u32,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
    /// Run only the workloads whose name contains one of these comma-separated texts.
    #[arg(long, value_name = "LIST")]
    only: Option<String>,
    /// The texts of `only` that have matched a workload.
    #[arg(skip)]
    matched: Mutex<BTreeSet<String>>,
}

/// Creates a bar that is shown if stderr is a terminal, and cleared on drop.
pub(crate) fn progress_bar(length: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg:46} {bar:20} {pos}/{len}").expect("valid template");
    ProgressBar::new(length).with_style(style)
}

impl Common {
    pub(crate) fn wants(&self, name: &str) -> bool {
        let Some(only) = &self.only else { return true };
        let texts: Vec<_> = only.split(',').filter(|text| name.contains(text)).collect();
        self.matched.lock().expect("no holder panics").extend(texts.iter().map(ToString::to_string));
        !texts.is_empty()
    }

    /// Iterates over the rounds of a workload, with a progress bar if stderr is a terminal. The bar is
    /// redrawn only between rounds, so it does not disturb the measurements.
    pub(crate) fn rounds_with_progress(&self, label: String) -> impl Iterator<Item = u32> {
        (0..self.rounds).progress_with(progress_bar(self.rounds.into()).with_message(label))
    }

    /// Prints the report and returns the exit code, which is 0 only if all that was asked for was measured.
    pub(crate) fn finish(&self, report: &impl Findings) -> Result<ExitCode, serde_json::Error> {
        if report.is_empty() {
            eprintln!(
                "scifs-bench: no workload name contains {:?}",
                self.only.as_deref().unwrap_or_default()
            );
            return Ok(ExitCode::FAILURE);
        }
        if self.json {
            println!("{}", serde_json::to_string_pretty(report)?);
        } else {
            let tables: Vec<_> = report.tables().iter().map(ToString::to_string).collect();
            print!("{}", tables.join("\n"));
        }
        let omissions = self.omissions(report);
        for omission in &omissions {
            eprintln!("scifs-bench: {omission}");
        }
        Ok(if omissions.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    fn omissions(&self, report: &impl Findings) -> Vec<String> {
        let matched = self.matched.lock().expect("no holder panics");
        let texts = self.only.iter().flat_map(|only| only.split(','));
        let unmatched = texts.filter(|text| !matched.contains(*text));
        let unmatched = unmatched.map(|text| format!("no workload name contains {text:?}"));
        let unmeasured = report.unmeasured().iter().map(|name| format!("{name} has no valid measurement"));
        unmatched.chain(unmeasured).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measurement::Measurement;
    use crate::report::{Report, Row, Unit};

    #[test]
    fn a_workload_that_is_unknown_or_has_no_valid_measurement_fails_the_benchmark() {
        let only = Some("read,wirte".into());
        let common = Common { rounds: 1, effort: 1, json: false, only, matched: Mutex::default() };
        let mut report = Report::new(String::new(), 1);
        for (name, rounds) in [("read", vec![vec![1.0]]), ("read 2", vec![vec![]]), ("read 3", vec![])] {
            assert!(common.wants(name));
            let mut row = Row::new(name.into(), None, Unit::Latency);
            for samples in rounds {
                row.subject.push(Measurement::of(samples));
            }
            report.add(row);
        }
        let expected = [
            "no workload name contains \"wirte\"",
            "read 2 has no valid measurement",
            "read 3 has no valid measurement",
        ];
        assert_eq!(common.omissions(&report), expected);
        assert_eq!(common.finish(&report).unwrap(), ExitCode::FAILURE);
    }
}
