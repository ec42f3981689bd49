//! Benchmarks the fast path: runs the same loads and stores on memory shared through libscifs and on a
//! minimal userfaultfd implementation. Rounds alternate so that noise affects both equally.

mod baseline;
mod generator;
mod job;
mod workload;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;

use self::generator::{Generator, GeneratorError};
use self::job::{Job, JobResult};
use self::workload::{WORKLOADS, Workload};
use crate::cluster::{self, Cluster, ClusterError};
use crate::comparison::Common;
use crate::fabric::{self, FabricName};
use crate::mode::{MODES, Mode};
use crate::report::{Report, Row, Series, Unit};
use crate::sweep::{Measurement, PAGE_BYTES, Samples};
use crate::worker::{Interrupts, Worker, WorkerError};

/// Hidden subcommand that runs this benchmark's workers.
pub(crate) const COMMAND: &str = "vm-part";

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// Fabric between the nodes. With rdma, only the read miss is measured, against a raw RDMA READ plus a
    /// local fault.
    #[arg(long, value_enum, default_value = "tcp")]
    fabric: FabricName,
    /// Microseconds that receivers poll before blocking, in spinning mode. Also applies to the baseline.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    spin_us: u64,
    /// The scifs binary to benchmark [default: the one in this executable's directory].
    #[arg(long, value_name = "PATH")]
    scifs: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct WorkerOptions {
    #[command(subcommand)]
    generator: Generator,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum VmBenchError {
    #[error(transparent)]
    Worker(#[from] WorkerError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Generator(#[from] GeneratorError),
    #[error(transparent)]
    Raw(#[from] fabric::BenchError),
    #[error("cannot encode or decode results: {0}")]
    Json(#[from] serde_json::Error),
}

pub(crate) fn worker(options: &WorkerOptions) -> Result<ExitCode, VmBenchError> {
    generator::run(&options.generator)?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, VmBenchError> {
    let bench = Bench {
        options,
        scifs: cluster::scifs_binary(options.scifs.as_deref())?,
        interrupts: Interrupts::install()?,
    };
    let title = format!(
        "two nodes of scifs through libscifs beside a minimal program on userfaultfd and TCP, spin_us={}",
        options.spin_us
    );
    let mut report = Report::new(title, options.common.rounds);
    for mode in MODES {
        bench.rows(mode, &mut report)?;
    }
    Ok(options.common.finish(&report)?)
}

struct Bench<'a> {
    options: &'a Options,
    scifs: PathBuf,
    interrupts: Interrupts,
}

impl Bench<'_> {
    fn rows(&self, mode: Mode, report: &mut Report) -> Result<(), VmBenchError> {
        let mut cluster: Option<Cluster> = None;
        for workload in WORKLOADS {
            if self.options.fabric == FabricName::Rdma && workload != Workload::ReadMiss {
                continue;
            }
            if !self.options.common.wants(&mode.label(&workload.name())) {
                continue;
            }
            let nodes = workload.placement().into_iter().max().map_or(1, |last| last + 1).max(2);
            let running = cluster.take().filter(|cluster| cluster.mounts.len() == nodes);
            let running = match running {
                Some(running) => running,
                None => cluster::start(&self.scifs, nodes, &self.mount_options(mode), &self.interrupts)?,
            };
            report.add(self.row(workload, mode, &running)?);
            cluster = Some(running);
        }
        Ok(())
    }

    fn mount_options(&self, mode: Mode) -> String {
        let spin_us = mode.spin_us(self.options.spin_us);
        match self.options.fabric {
            FabricName::Tcp => cluster::mount_options(spin_us),
            // The emulated guest has little memory, and its stalls must not trigger the failure detector.
            FabricName::Rdma => {
                format!("fabric=verbs,memory=64M,failure_timeout_ms=30000,spin_us={spin_us}")
            }
        }
    }

    fn row(&self, workload: Workload, mode: Mode, cluster: &Cluster) -> Result<Row, VmBenchError> {
        let bound = workload.bound(self.options.fabric);
        let mut row = Row::new(workload.name(), Some(mode.name()), workload.unit(), bound);
        let references = self.references(workload);
        row.references.extend(references.iter().map(|which| (which.name(), Series::default())));
        for round in self.options.common.rounds_with_progress(mode.label(&workload.name())) {
            if workload.has_baseline(self.options.fabric) {
                row.baseline.push(self.baseline(workload, workload, mode)?);
            }
            row.subject.push(self.subject(workload, cluster, round)?);
            for (which, (_, series)) in references.iter().zip(&mut row.references) {
                series.push(self.reference(*which, workload, mode)?);
            }
        }
        Ok(row)
    }

    fn references(&self, workload: Workload) -> &'static [Reference] {
        match (workload, self.options.fabric) {
            (Workload::Sequential, _) => &[Reference::Stream],
            (Workload::ReadMiss, FabricName::Tcp) => &[Reference::RoundTrip],
            (Workload::ReadMiss, FabricName::Rdma) => &[Reference::Read, Reference::Fault],
            _ => &[],
        }
    }

    fn reference(
        &self,
        which: Reference,
        workload: Workload,
        mode: Mode,
    ) -> Result<Measurement, VmBenchError> {
        let effort = self.options.common.effort;
        Ok(match which {
            Reference::RoundTrip => fabric::raw_page_round_trip(mode, effort)?,
            Reference::Stream => fabric::raw_stream(mode, effort)?,
            Reference::Read => fabric::raw_page_read(mode, effort)?,
            Reference::Fault => self.baseline(Workload::LocalFault, workload, mode)?,
        })
    }

    /// Runs `workload` on the baseline and summarizes it like `measure_as`, which must have the same steps.
    fn baseline(
        &self,
        workload: Workload,
        measure_as: Workload,
        mode: Mode,
    ) -> Result<Measurement, VmBenchError> {
        let pages = format!("--pages={}", workload.pages(self.options.common.effort));
        let spin = format!("--spin-us={}", mode.spin_us(self.options.spin_us));
        let first = self.spawn(&["baseline-first", &pages, &spin])?;
        let [address] = first.ready_fields()?.clone();
        let second = self.spawn(&["baseline-second", &pages, &spin, &address])?;
        if workload == Workload::LocalFault {
            // Swap the roles, so the measured process faults on pages that it owns but has not mapped yet.
            return Generators { generators: vec![second, first], daemons: &[] }
                .measure(measure_as, self.options.common.effort);
        }
        let mut generators = Generators { generators: vec![first, second], daemons: &[] };
        generators.prepare(workload, self.options.common.effort)?;
        generators.measure(measure_as, self.options.common.effort)
    }

    fn subject(
        &self,
        workload: Workload,
        cluster: &Cluster,
        round: u32,
    ) -> Result<Measurement, VmBenchError> {
        let pages = format!("--pages={}", workload.pages(self.options.common.effort));
        let mut generators = Generators { generators: Vec::new(), daemons: &cluster.daemons };
        for mount in workload.placement().iter().filter_map(|node| cluster.mounts.get(*node)) {
            let file = format!("{mount}/round-{round}");
            let make = if generators.generators.is_empty() { &["--make"][..] } else { &[] };
            generators.generators.push(self.spawn(&[&["program", &pages][..], make, &[&file]].concat())?);
        }
        generators.prepare(workload, self.options.common.effort)?;
        let measured = generators.measure(workload, self.options.common.effort)?;
        // The process that created the file removes it, so it must exit last.
        generators.generators.into_iter().rev().try_for_each(Worker::finish)?;
        Ok(measured)
    }

    fn spawn(&self, arguments: &[&str]) -> Result<Worker, WorkerError> {
        let arguments: Vec<String> = [COMMAND].iter().chain(arguments).map(ToString::to_string).collect();
        Worker::start_load(&arguments, &self.interrupts)
    }
}

/// An additional measurement that isolates one component of the cost.
#[derive(Clone, Copy, Debug)]
enum Reference {
    RoundTrip,
    Stream,
    /// A one-sided RDMA READ.
    Read,
    /// A minor fault on a local page of the baseline.
    Fault,
}

impl Reference {
    fn name(self) -> &'static str {
        match self {
            Self::RoundTrip | Self::Stream => "raw TCP",
            Self::Read => "READ over raw verbs",
            Self::Fault => "local fault of a minimal program",
        }
    }
}

/// The load generators of one round.
struct Generators<'a> {
    generators: Vec<Worker>,
    /// PIDs of the daemons, whose CPU time is also counted.
    daemons: &'a [u32],
}

impl Generators<'_> {
    fn prepare(&mut self, workload: Workload, effort: u32) -> Result<(), VmBenchError> {
        self.run_jobs(&workload.preparation(effort)).map(drop)
    }

    fn measure(&mut self, workload: Workload, effort: u32) -> Result<Measurement, VmBenchError> {
        let cpu_before_ns = self.cpu_time_ns()?;
        let mut times = Samples::default();
        let (mut elapsed_ns, mut accesses) = (0.0, 0);
        for (jobs, timed) in workload.steps(effort) {
            let done = self.run_jobs(&jobs)?;
            if timed {
                elapsed_ns += done.iter().map(|done| done.elapsed_ns).fold(0.0, f64::max);
                accesses += jobs.iter().map(|(_, job)| job.pages().len()).sum::<usize>();
                times.nanos.extend(done.into_iter().flat_map(|done| done.nanos));
            }
        }
        let per_access = |nanos: f64| Measurement { typical: nanos / accesses as f64, p99: None };
        Ok(match (workload, workload.unit()) {
            (Workload::CpuTime, _) => per_access(self.cpu_time_ns()? - cpu_before_ns),
            // Fault-around maps most pages without a fault, so the median would hide the cost. Use the mean.
            (Workload::LocalFault, _) => Measurement { p99: times.measured().p99, ..per_access(elapsed_ns) },
            (_, Unit::Latency) => times.measured(),
            (_, Unit::Rate) => per_access(elapsed_ns / PAGE_BYTES as f64),
            (_, Unit::Frequency | Unit::Nanoseconds | Unit::Milliseconds) => per_access(elapsed_ns),
        })
    }

    /// Runs the jobs concurrently and waits for all results.
    fn run_jobs(&mut self, jobs: &[(usize, Job)]) -> Result<Vec<JobResult>, VmBenchError> {
        for (index, job) in jobs {
            if let Some(generator) = self.generators.get_mut(*index) {
                generator.send(&serde_json::to_string(job)?)?;
            }
        }
        let mut done = Vec::new();
        for (index, _) in jobs {
            if let Some(generator) = self.generators.get_mut(*index) {
                done.push(serde_json::from_str(&generator.line()?)?);
            }
        }
        Ok(done)
    }

    /// Returns the total CPU time of the load generators and daemons.
    fn cpu_time_ns(&mut self) -> Result<f64, VmBenchError> {
        let queries: Vec<_> = (0..self.generators.len()).map(|index| (index, Job::empty())).collect();
        let generators: f64 = self.run_jobs(&queries)?.iter().map(|done| done.cpu_time_ns).sum();
        Ok(generators + self.daemons.iter().filter_map(|pid| cluster::cpu_time_ns(*pid)).sum::<f64>())
    }
}
