//! Keeps one cluster busy with real programs, and checks that its daemons release what those made them
//! acquire. `docs/internals/soak.md` describes the workloads and the rules.

mod footprint;
mod workload;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use clap::value_parser;
use indicatif::{ProgressBar, ProgressStyle};
use scifs_harness::{Cluster, MemoryGroup, Sandbox, binary, run_within};
use serde::Serialize;

use crate::chaos::Result;
use crate::chaos::abort::Abort;
pub use footprint::Footprint;
use workload::{HANG_TIMEOUT, Workload};

/// The directory on the mounts in which the scripts keep their files.
const WORK_DIR: &str = "soak";
/// The limit of the control group in which `far-memory.sh` runs a program that is larger.
const SMALL_GROUP_BYTES: u64 = 112 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// An idle daemon takes up to 20 s to drop its caches, end its spare threads and return their memory. An
/// earlier measurement after the warm-up would be far too high, and would hide a leak.
const SETTLE_MIN: Duration = Duration::from_secs(30);
const SETTLE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, clap::Args)]
pub struct Options {
    /// How long to work, including the warm-up; the pauses for measurements are extra
    #[arg(long, default_value_t = 30)]
    minutes: u32,
    /// The number of periods, each of which ends with a measurement; the first is the warm-up
    #[arg(long, default_value_t = 6, value_parser = value_parser!(u32).range(2..))]
    periods: u32,
    /// The number of nodes
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(2..))]
    nodes: u8,
    /// Mount options for all nodes
    #[arg(short = 'o', value_name = "OPTIONS")]
    mount_options: Vec<String>,
    /// The directory of the scifs command to test [default: that of this program]
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
}

#[derive(Debug, Serialize)]
pub struct Measurement {
    /// The time since the start of the work.
    pub seconds: u64,
    pub nodes: Vec<Footprint>,
}

#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// The number of rounds that each workload has passed.
    pub rounds: BTreeMap<&'static str, usize>,
    /// The first follows the warm-up.
    pub measurements: Vec<Measurement>,
    pub warnings: Vec<String>,
    pub failures: Vec<String>,
    /// The directory of the logs, which are kept after a failure.
    pub logs: Option<PathBuf>,
}

/// Runs the test. An error means that the test itself could not do its work.
pub fn run(options: &Options) -> Result<Report> {
    let abort = Abort::default();
    abort.catch_signals()?;
    let style = ProgressStyle::with_template("{bar:30} {percent}% after {elapsed}: {wide_msg}")?;
    let mut soak = Soak {
        workloads: Workload::all(),
        cluster: start_cluster(options)?,
        small_group: MemoryGroup::create(SMALL_GROUP_BYTES)?,
        abort,
        progress: ProgressBar::new(u64::from(options.minutes) * 60).with_style(style),
        report: Report::default(),
    };
    if let Err(error) = soak.run_periods(options) {
        soak.report.failures.push(error.to_string());
    }
    soak.finish()
}

fn start_cluster(options: &Options) -> Result<Cluster> {
    let scifs = match &options.binaries {
        Some(dir) => std::path::absolute(dir.join("scifs"))?,
        None => binary("scifs")?,
    };
    // PostgreSQL runs as another user.
    let mut mount_options = vec!["allow_other".to_owned()];
    mount_options.extend_from_slice(&options.mount_options);
    let sandbox = Sandbox::with_program(&scifs, "soak")?;
    Ok(Cluster::start(sandbox, options.nodes.into(), &mount_options.join(","))?)
}

struct Soak {
    workloads: [Workload; 8],
    cluster: Cluster,
    small_group: MemoryGroup,
    abort: Abort,
    progress: ProgressBar,
    report: Report,
}

impl Soak {
    fn run_periods(&mut self, options: &Options) -> Result {
        let start = Instant::now();
        let period = Duration::from_secs(60) * options.minutes / options.periods;
        let dir = self.cluster.path(0, WORK_DIR);
        for _ in 0..options.periods {
            // Only child processes access the mounts, so that a hung daemon cannot block this one.
            run_within(Command::new("mkdir").arg("--mode=755").arg(&dir), HANG_TIMEOUT)?;
            self.work(period)?;
            self.progress.set_message("waiting for the daemons to settle");
            run_within(Command::new("rm").arg("-r").arg(&dir), HANG_TIMEOUT)?;
            let nodes = self.settle()?;
            let seconds = start.elapsed().as_secs();
            // The test continues, because the later measurements tell a leak from a single step.
            for excess in self.excess(&nodes) {
                self.report.failures.push(format!("after {seconds} s, {excess}"));
            }
            self.report.measurements.push(Measurement { seconds, nodes });
        }
        Ok(())
    }

    /// Starts rounds of all workloads for `period`, and waits for the last ones to end.
    fn work(&mut self, period: Duration) -> Result {
        let start = Instant::now();
        let position = self.progress.position();
        for workload in &mut self.workloads {
            workload.start_round(&self.cluster, &self.small_group)?;
        }
        while !self.workloads.iter().all(Workload::is_idle) {
            self.abort.sleep(POLL_INTERVAL)?;
            let mut counts = Vec::new();
            for workload in &mut self.workloads {
                workload.poll()?;
                // However short the warm-up is, every node must have had every role in it.
                let is_warm = workload.rounds_passed >= self.cluster.nodes().len();
                if workload.is_idle() && (start.elapsed() < period || !is_warm) {
                    workload.start_round(&self.cluster, &self.small_group)?;
                }
                counts.push(format!("{} {}", workload.name, workload.rounds_passed));
            }
            self.progress.set_position(position + start.elapsed().min(period).as_secs());
            self.progress.set_message(format!("rounds of {}", counts.join(", ")));
        }
        Ok(())
    }

    /// Measures the idle daemons until they are within their limits or the time is up.
    fn settle(&self) -> Result<Vec<Footprint>> {
        let deadline = Instant::now() + SETTLE_MAX;
        loop {
            self.abort.sleep(SETTLE_MIN)?;
            let nodes = self.cluster.nodes().iter().map(Footprint::of).collect::<Result<Vec<_>>>()?;
            if self.excess(&nodes).is_empty() || Instant::now() >= deadline {
                return Ok(nodes);
            }
        }
    }

    fn excess(&self, nodes: &[Footprint]) -> Vec<String> {
        let warm = self.report.measurements.first().map_or(nodes, |first| first.nodes.as_slice());
        let mut all = Vec::new();
        for (node, footprint) in nodes.iter().enumerate() {
            for excess in footprint.excess_over(&warm[node]) {
                all.push(format!("n{} has {excess}", node + 1));
            }
        }
        all
    }

    fn check_logs(&mut self) -> Result {
        let sandbox = self.cluster.sandbox();
        self.report.failures.extend(sandbox.take_violations());
        for number in 1..=self.cluster.nodes().len() {
            let name = format!("n{number}.log");
            for line in fs::read_to_string(sandbox.path(&name))?.lines() {
                if line.contains(" ERROR ") || line.contains(" panicked at ") {
                    self.report.failures.push(format!("{name}: {line}"));
                } else if line.contains(" WARN ") {
                    self.report.warnings.push(format!("{name}: {line}"));
                }
            }
        }
        Ok(())
    }

    /// Completes the report, and then ends the workloads and the cluster.
    fn finish(mut self) -> Result<Report> {
        self.progress.finish_and_clear();
        self.check_logs()?;
        for workload in self.workloads {
            self.report.rounds.insert(workload.name, workload.rounds_passed);
        }
        if !self.report.failures.is_empty() {
            self.report.logs = Some(self.cluster.keep_logs());
        }
        Ok(self.report)
    }
}
