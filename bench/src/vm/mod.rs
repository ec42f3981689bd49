//! Benchmarks the fast path: runs loads and stores on memory shared through libscifs. Its rounds alternate with
//! those of the baseline, so that noise affects both equally.

pub(crate) mod generator;
pub(crate) mod job;
mod workload;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use scifs_harness::{Cluster, Daemon};

use self::job::{Job, JobResult};
use self::workload::{Assignment, WORKLOADS, Workload};
use crate::comparison::Common;
use crate::error::BenchError;
use crate::fabric::FabricName;
use crate::mode::{MODES, Mode};
use crate::report::{Report, Row, Unit};
use crate::sweep::{Measurement, PAGE_BYTES, Samples};
use crate::testbed::{self, Testbed, TestbedOptions};
use crate::worker::Worker;

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// Fabric between the nodes. With rdma, only the read miss is measured, against a raw RDMA READ.
    #[arg(long, value_enum, default_value = "tcp")]
    fabric: FabricName,
    /// Microseconds that receivers poll before blocking, in spinning mode.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    spin_us: u64,
    #[command(flatten)]
    testbed: TestbedOptions,
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let bench = Bench { options, testbed: Testbed::new(&options.testbed)? };
    let title = format!("two nodes of scifs through libscifs, spin_us={}", options.spin_us);
    let mut report = Report::new(title, options.common.rounds);
    for mode in MODES {
        bench.rows(mode, &mut report)?;
    }
    Ok(options.common.finish(&report)?)
}

struct Bench<'a> {
    options: &'a Options,
    testbed: Testbed,
}

impl Bench<'_> {
    fn rows(&self, mode: Mode, report: &mut Report) -> Result<(), BenchError> {
        let is_wanted = |workload: &Workload| {
            let is_supported = self.options.fabric == FabricName::Tcp || *workload == Workload::ReadMiss;
            is_supported && self.options.common.wants(&mode.label(&workload.name()))
        };
        let wanted: Vec<_> = WORKLOADS.into_iter().filter(is_wanted).collect();
        // Consecutive workloads with the same number of nodes share a cluster.
        for workloads in wanted.chunk_by(|a, b| a.nodes() == b.nodes()) {
            let cluster = self.testbed.cluster(workloads[0].nodes(), &self.mount_options(mode))?;
            for workload in workloads {
                report.add(self.row(*workload, mode, &cluster)?);
            }
        }
        Ok(())
    }

    fn mount_options(&self, mode: Mode) -> String {
        let spin_us = mode.spin_us(self.options.spin_us);
        match self.options.fabric {
            FabricName::Tcp => testbed::mount_options(spin_us),
            // The emulated guest has little memory, and its stalls must not trigger the failure detector.
            FabricName::Rdma => {
                format!("fabric=verbs,memory=64M,failure_timeout_ms=30000,spin_us={spin_us}")
            }
        }
    }

    fn row(&self, workload: Workload, mode: Mode, cluster: &Cluster) -> Result<Row, BenchError> {
        let common = &self.options.common;
        let baseline = workload.baseline(self.options.fabric);
        let mut row = Row::new(workload.name(), Some(mode.name()), workload.unit());
        row.baseline_name = Some(baseline.name());
        for round in common.rounds_with_progress(mode.label(&workload.name())) {
            row.baseline.push(baseline.measure(mode, common.effort, || self.on_tmpfs(workload))?);
            row.subject.push(self.on_scifs(workload, cluster, round)?);
        }
        Ok(row)
    }

    fn on_scifs(&self, workload: Workload, cluster: &Cluster, round: u32) -> Result<Measurement, BenchError> {
        let name = format!("round-{round}");
        let files: Vec<_> = workload.placement().into_iter().map(|node| cluster.path(node, &name)).collect();
        let workers = self.start_generators(workload, &files, &[])?;
        Round { workers, daemons: cluster.nodes() }.run(workload, self.options.common.effort)
    }

    fn on_tmpfs(&self, workload: Workload) -> Result<Measurement, BenchError> {
        let dir = testbed::tmpfs_dir()?;
        let files = vec![dir.path().join("file"); workload.placement().len()];
        let workers = self.start_generators(workload, &files, &["--tmpfs"])?;
        Round { workers, daemons: &[] }.run(workload, self.options.common.effort)
    }

    /// Starts one load generator for each path of the same file. The first creates it.
    fn start_generators(
        &self,
        workload: Workload,
        files: &[PathBuf],
        flags: &[&str],
    ) -> Result<Vec<Worker>, BenchError> {
        let pages = format!("--pages={}", workload.pages(self.options.common.effort));
        let mut workers = Vec::new();
        for file in files {
            let mut arguments = vec![generator::COMMAND.into(), pages.clone(), file.display().to_string()];
            arguments.extend(flags.iter().map(ToString::to_string));
            if workload.times_single_pages() {
                arguments.push("--sparse".into());
            }
            if workers.is_empty() {
                arguments.push("--make".into());
            }
            workers.push(Worker::start(&arguments, &self.testbed.interrupts)?);
        }
        Ok(workers)
    }
}

/// The processes of one round.
struct Round<'a> {
    workers: Vec<Worker>,
    /// Their CPU time is also counted.
    daemons: &'a [Daemon],
}

impl Round<'_> {
    fn run(mut self, workload: Workload, effort: u32) -> Result<Measurement, BenchError> {
        self.run_jobs(&workload.preparation(effort))?;
        let measured = self.measure(workload, effort)?;
        // The process that created the file removes it, so it must exit last.
        for worker in self.workers.into_iter().rev() {
            worker.finish()?;
        }
        Ok(measured)
    }

    fn measure(&mut self, workload: Workload, effort: u32) -> Result<Measurement, BenchError> {
        let cpu_before_ns = self.cpu_time_ns()?;
        let mut times = Samples::default();
        let mut elapsed_ns = 0.0;
        let mut accesses = 0;
        for step in workload.steps(effort) {
            let results = self.run_jobs(&step.assignments)?;
            if step.is_timed {
                elapsed_ns += results.iter().map(|result| result.elapsed_ns).fold(0.0, f64::max);
                accesses += step.assignments.iter().map(|each| each.job.pages().len()).sum::<usize>();
                times.nanos.extend(results.into_iter().flat_map(|result| result.nanos));
            }
        }
        let per_access = |nanos: f64| Measurement { typical: nanos / accesses as f64, p99: None };
        Ok(match (workload, workload.unit()) {
            (Workload::CpuTime, _) => per_access(self.cpu_time_ns()? - cpu_before_ns),
            // Fault-around maps most pages without a fault, so the median would hide the cost. Use the mean.
            (Workload::LocalFault, _) => Measurement { p99: times.measured().p99, ..per_access(elapsed_ns) },
            (_, Unit::Latency) => times.measured(),
            (_, Unit::Rate) => per_access(elapsed_ns / PAGE_BYTES as f64),
            (_, Unit::Frequency | Unit::Nanoseconds | Unit::Milliseconds | Unit::Percent) => {
                per_access(elapsed_ns)
            }
        })
    }

    /// Runs the jobs concurrently and waits for all results.
    fn run_jobs(&mut self, assignments: &[Assignment]) -> Result<Vec<JobResult>, BenchError> {
        for Assignment { process, job } in assignments {
            self.workers[*process].send(&serde_json::to_string(job)?)?;
        }
        let mut results = Vec::new();
        for Assignment { process, .. } in assignments {
            results.push(serde_json::from_str(&self.workers[*process].line()?)?);
        }
        Ok(results)
    }

    /// Returns the total CPU time of the load generators and daemons.
    fn cpu_time_ns(&mut self) -> Result<f64, BenchError> {
        let query = |process| Assignment { process, job: Job::empty() };
        let queries: Vec<_> = (0..self.workers.len()).map(query).collect();
        let workers: f64 = self.run_jobs(&queries)?.iter().map(|result| result.cpu_time_ns).sum();
        let daemons: f64 = self.daemons.iter().filter_map(|daemon| testbed::cpu_time_ns(daemon.pid())).sum();
        Ok(workers + daemons)
    }
}
