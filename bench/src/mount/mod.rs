//! Benchmarks the FUSE path: runs the same load generator on two SciFS mounts and on two mounts of a minimal
//! file system. Each component is a separate process. Rounds alternate so that noise affects both equally.

mod baseline;
mod load;
mod workload;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};

use self::workload::{Reference, WORKLOADS, Workload};
use crate::cluster::{self, Cluster, ClusterError};
use crate::comparison::Common;
use crate::fabric;
use crate::mode::{MODES, Mode};
use crate::report::{Report, Row, Series};
use crate::sweep::Measurement;
use crate::worker::{Interrupts, Worker, WorkerError};

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// Microseconds that receivers poll before blocking, in spinning mode. Also applies to the baseline.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    spin_us: u64,
    /// The scifs binary to benchmark [default: the one in this executable's directory].
    #[arg(long, value_name = "PATH")]
    scifs: Option<PathBuf>,
}

/// Hidden subcommand that runs this benchmark's workers.
pub(crate) const COMMAND: &str = "mount-part";

#[derive(Debug, Args)]
pub(crate) struct WorkerOptions {
    #[command(subcommand)]
    worker: WorkerCommand,
}

#[derive(Debug, Subcommand)]
enum WorkerCommand {
    Load(load::Options),
    BaselineFirst {
        #[arg(long)]
        pages: usize,
        #[arg(long)]
        spin_us: u64,
    },
    BaselineSecond {
        #[arg(long)]
        pages: usize,
        #[arg(long)]
        spin_us: u64,
        address: String,
    },
    BaselineBoth {
        #[arg(long)]
        pages: usize,
    },
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum MountBenchError {
    #[error(transparent)]
    Worker(#[from] WorkerError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("cannot {what} a TCP connection on loopback: {source}")]
    Socket { what: &'static str, source: std::io::Error },
    #[error(transparent)]
    Mount(#[from] scifs::fuse::MountError),
    #[error(transparent)]
    Options(#[from] scifs::options::OptionsError),
    #[error(transparent)]
    Raw(#[from] fabric::BenchError),
    #[error("cannot encode or decode results: {0}")]
    Json(#[from] serde_json::Error),
}

impl MountBenchError {
    fn socket(what: &'static str) -> impl Fn(std::io::Error) -> Self {
        move |source| Self::Socket { what, source }
    }
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, MountBenchError> {
    let (scifs, interrupts) = (cluster::scifs_binary(options.scifs.as_deref())?, Interrupts::install()?);
    let title =
        format!("two mounts of scifs beside a minimal program on FUSE and TCP, spin_us={}", options.spin_us);
    let mut report = Report::new(title, options.common.rounds);
    for mode in MODES {
        let is_wanted = |workload: &Workload| options.common.wants(&mode.label(workload.name()));
        let wanted: Vec<_> = WORKLOADS.into_iter().filter(is_wanted).collect();
        if wanted.is_empty() {
            continue;
        }
        let mount_options = cluster::mount_options(mode.spin_us(options.spin_us));
        let subject = cluster::start(&scifs, 2, &mount_options, &interrupts)?;
        let bench = Bench { options, mode, interrupts: &interrupts, subject };
        for workload in wanted {
            report.add(bench.row(workload)?);
        }
    }
    Ok(options.common.finish(&report)?)
}

/// State shared by all workloads of one mode.
struct Bench<'a> {
    options: &'a Options,
    mode: Mode,
    interrupts: &'a Interrupts,
    /// The SciFS cluster is reused across rounds, whereas the baseline is restarted for each.
    subject: Cluster,
}

impl Bench<'_> {
    fn row(&self, workload: Workload) -> Result<Row, MountBenchError> {
        let mut row =
            Row::new(workload.name().into(), Some(self.mode.name()), workload.unit(), workload.bound());
        row.references.extend(workload.references().iter().map(|which| (which.name(), Series::default())));
        for round in self.options.common.rounds_with_progress(self.mode.label(workload.name())) {
            row.baseline.push(self.baseline(workload)?);
            row.subject.push(self.subject(workload, round)?);
            for (which, (_, series)) in workload.references().iter().zip(&mut row.references) {
                series.push(self.reference(*which, workload)?);
            }
        }
        Ok(row)
    }

    fn load(&self, workload: Workload, first: &str, second: &str) -> Result<Measurement, MountBenchError> {
        let effort = format!("--effort={}", self.options.common.effort);
        let arguments =
            [COMMAND.into(), "load".into(), workload.argument(), first.to_owned(), second.to_owned(), effort];
        Ok(serde_json::from_str(&Worker::run(&arguments, self.interrupts)?)?)
    }

    fn subject(&self, workload: Workload, round: u32) -> Result<Measurement, MountBenchError> {
        let [first, second] = self.subject.mounts.as_slice() else { return Err(ClusterError::Mounts.into()) };
        let name = format!("{}-{round}", workload.argument());
        self.load(workload, &format!("{first}/{name}"), &format!("{second}/{name}"))
    }

    fn baseline(&self, workload: Workload) -> Result<Measurement, MountBenchError> {
        let pages = format!("--pages={}", workload.pages(self.options.common.effort));
        let spin = format!("--spin-us={}", self.mode.spin_us(self.options.spin_us));
        let first = self.spawn(&["baseline-first", &pages, &spin])?;
        let [first_file, address] = first.ready_fields()?;
        let second = self.spawn(&["baseline-second", &pages, &spin, address])?;
        let [second_file] = second.ready_fields()?;
        self.load(workload, first_file, second_file)
    }

    fn reference(&self, which: Reference, workload: Workload) -> Result<Measurement, MountBenchError> {
        self.interrupts.check()?;
        match which {
            Reference::RoundTrip => Ok(fabric::raw_page_round_trip(self.mode, self.options.common.effort)?),
            Reference::Stream => Ok(fabric::raw_stream(self.mode, self.options.common.effort)?),
            Reference::InProcess => {
                let pages = format!("--pages={}", workload.pages(self.options.common.effort));
                let both = self.spawn(&["baseline-both", &pages])?;
                let [first, second] = both.ready_fields()?;
                self.load(workload, first, second)
            }
        }
    }

    fn spawn(&self, arguments: &[&str]) -> Result<Worker, WorkerError> {
        let arguments: Vec<String> = [COMMAND].iter().chain(arguments).map(ToString::to_string).collect();
        Worker::start(&arguments, self.interrupts)
    }
}

pub(crate) fn worker(options: &WorkerOptions) -> Result<ExitCode, MountBenchError> {
    match &options.worker {
        WorkerCommand::Load(options) => return Ok(load::main(options)),
        WorkerCommand::BaselineFirst { pages, spin_us } => {
            baseline::first(*pages, Duration::from_micros(*spin_us))
        }
        WorkerCommand::BaselineSecond { pages, spin_us, address } => {
            baseline::second(*pages, Duration::from_micros(*spin_us), address)
        }
        WorkerCommand::BaselineBoth { pages } => baseline::both(*pages),
    }?;
    Ok(ExitCode::SUCCESS)
}
