//! Options, progress display and output shared by all benchmarks.

use std::process::ExitCode;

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
}

/// Creates a bar that is shown if stderr is a terminal, and cleared on drop.
pub(crate) fn progress_bar(length: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg:46} {bar:20} {pos}/{len}").expect("valid template");
    ProgressBar::new(length).with_style(style)
}

impl Common {
    pub(crate) fn wants(&self, name: &str) -> bool {
        self.only.as_ref().is_none_or(|only| only.split(',').any(|text| name.contains(text)))
    }

    /// Iterates over the rounds of a workload, with a progress bar if stderr is a terminal. The bar is
    /// redrawn only between rounds, so it does not disturb the measurements.
    pub(crate) fn rounds_with_progress(&self, label: String) -> impl Iterator<Item = u32> {
        (0..self.rounds).progress_with(progress_bar(self.rounds.into()).with_message(label))
    }

    /// Prints the report and returns the exit code.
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
        Ok(ExitCode::SUCCESS)
    }
}
