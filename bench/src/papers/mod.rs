//! Repeats the experiments of the papers that SciFS takes its ideas from. Other benchmarks do the measuring,
//! and this one sets their results beside the published ones.

mod experiments;

use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

use clap::Args;
use serde::{Deserialize, Serialize};

use self::experiments::{Benchmark, EXPERIMENTS, Experiment, Figure};
use crate::comparison::Common;
use crate::error::BenchError;
use crate::report::table::{Table, number};
use crate::report::{Findings, median};
use crate::testbed::{Testbed, TestbedOptions};

/// A result is marked if its ratio is more than this many times the published one.
const FAR_BEHIND: f64 = 2.0;

#[derive(Debug, Args)]
#[command(args_override_self = true, mut_arg("rounds", |rounds| rounds.default_value("3")))]
#[command(mut_arg("only", |only| only.help("Run only these systems, such as Kaffemik,Libra")))]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// The jar of bench/java.
    #[arg(long, value_name = "PATH", default_value = "bench/java/target/scifs-bench.jar")]
    jar: PathBuf,
    #[command(flatten)]
    testbed: TestbedOptions,
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let common = &options.common;
    let testbed = Testbed::new(&options.testbed)?;
    let mut results = Results { rounds: common.rounds, lines: Vec::new(), failures: Vec::new() };
    for experiment in EXPERIMENTS.iter().filter(|experiment| common.wants(experiment.system)) {
        let outcome = measure(options, &testbed, experiment);
        testbed.interrupts.check()?;
        match outcome {
            Ok(lines) => results.lines.extend(lines),
            // The other experiments are worth their time even so.
            Err(error) => results.failures.push(format!("{} ({error})", experiment.system)),
        }
    }
    Ok(common.finish(&results)?)
}

fn measure(options: &Options, testbed: &Testbed, experiment: &Experiment) -> Result<Vec<Line>, BenchError> {
    let mut command = match experiment.benchmark {
        Benchmark::Native(arguments) => {
            let mut command = Command::new(std::env::current_exe()?);
            command.args(arguments).args(["--rounds=1", &format!("--effort={}", options.common.effort)]);
            command
        }
        Benchmark::Java(name) => {
            let mut command = Command::new("java");
            command.arg("-jar").arg(&options.jar).arg(name);
            command.env("SCIFS_BENCH_EFFORT", options.common.effort.to_string());
            command
        }
    };
    command.args(["--json", "--scifs"]).arg(testbed.scifs()).stdin(Stdio::null());
    let mut rounds = Vec::new();
    for _ in options.common.rounds_with_progress(experiment.system.into()) {
        testbed.interrupts.check()?;
        let output = command.output().map_err(|source| BenchError::spawn(&command, source))?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            return Err(BenchError::Failed(format!("{command:?} has failed: {}", errors.trim_end())));
        }
        rounds.push(serde_json::from_slice(&output.stdout)?);
    }
    experiment.figures.iter().map(|figure| Line::of(experiment.system, figure, &rounds)).collect()
}

/// The JSON report of one round of a benchmark.
#[derive(Debug, Deserialize)]
struct Round {
    lines: Vec<Comparison>,
}

/// The benchmark `memory` has its baseline under `swap`, and its unit in the name of the field.
#[derive(Debug, Deserialize)]
struct Comparison {
    workload: String,
    unit: Option<String>,
    #[serde(alias = "floor", alias = "swap")]
    baseline: Time,
    scifs: Time,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(untagged)]
enum Time {
    Number(f64),
    Summary {
        #[serde(alias = "seconds")]
        median: f64,
    },
}

impl Time {
    fn value(self) -> f64 {
        match self {
            Self::Number(value) | Self::Summary { median: value } => value,
        }
    }
}

#[derive(Debug, Serialize)]
struct Line {
    system: &'static str,
    workload: &'static str,
    baseline_name: &'static str,
    unit: String,
    baseline: f64,
    scifs: f64,
    ratio: f64,
    published_ratio: Option<f64>,
}

impl Line {
    fn of(system: &'static str, figure: &Figure, rounds: &[Round]) -> Result<Self, BenchError> {
        let Figure { workload, baseline: baseline_name, published: published_ratio } = *figure;
        let lines = rounds.iter().flat_map(|round| &round.lines);
        let found: Vec<_> = lines.filter(|line| line.workload == workload).collect();
        if found.len() != rounds.len() {
            return Err(BenchError::Failed(format!("the benchmark has not reported {workload:?}")));
        }
        let unit = found[0].unit.as_deref().unwrap_or("s").replace("us", "µs");
        let baseline = median(&mut found.iter().map(|line| line.baseline.value()).collect::<Vec<_>>());
        let scifs = median(&mut found.iter().map(|line| line.scifs.value()).collect::<Vec<_>>());
        let ratio = scifs / baseline;
        Ok(Self { system, workload, baseline_name, unit, baseline, scifs, ratio, published_ratio })
    }

    fn cells(&self) -> Vec<String> {
        let is_far_behind = self.published_ratio.is_some_and(|published| self.ratio > FAR_BEHIND * published);
        vec![
            self.system.into(),
            self.workload.into(),
            format!("against {}", self.baseline_name),
            self.unit.clone(),
            number(self.baseline),
            number(self.scifs),
            format!("{:.3}", self.ratio),
            self.published_ratio.map(|ratio| format!("{ratio:.3}")).unwrap_or_default(),
            if is_far_behind { "*".into() } else { String::new() },
        ]
    }
}

#[derive(Debug, Serialize)]
struct Results {
    rounds: u32,
    lines: Vec<Line>,
    failures: Vec<String>,
}

impl Findings for Results {
    fn tables(&self) -> Vec<Table> {
        let title = format!("medians of {} rounds; * marks more than twice the paper's ratio", self.rounds);
        let mut table = Table::new(title, &["", "", ""], &["", "baseline", "scifs", "ratio", "paper", ""]);
        for line in &self.lines {
            table.push(line.cells());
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

#[cfg(test)]
mod tests {
    use super::*;

    const FIGURE: Figure = Figure { workload: "sort", baseline: "swap", published: Some(0.1) };

    fn round(line: &str) -> serde_json::Result<Round> {
        serde_json::from_str(&format!(r#"{{"lines": [{{"workload": "sort", {line}}}]}}"#))
    }

    #[test]
    fn the_reports_of_all_kinds_of_benchmark_give_a_median() {
        let rounds = [
            r#""swap": {"outcome": "finished", "seconds": 8}, "scifs": {"seconds": 9}"#,
            r#""unit": "s", "floor": {"median": 4}, "scifs": {"median": 2}"#,
            r#""unit": "s", "baseline": 1, "scifs": 1"#,
        ];
        let line = Line::of("MemX", &FIGURE, &rounds.map(|line| round(line).unwrap())).unwrap();
        assert_eq!(line.cells()[3..], ["s", "4.00", "2.00", "0.500", "0.100", "*"]);
    }

    #[test]
    fn a_run_that_was_stopped_or_left_out_is_no_result() {
        assert!(round(r#""swap": {"outcome": "timed_out", "ratio": 100}, "scifs": {"seconds": 9}"#).is_err());
        assert!(Line::of("MemX", &FIGURE, &[Round { lines: Vec::new() }]).is_err());
    }
}
