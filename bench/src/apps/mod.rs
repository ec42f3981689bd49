//! Runs whole shared-memory programs on SciFS, on tmpfs and with MPI, and checks each result against that of
//! a sequential run.

mod job;
mod programs;
mod results;
pub(crate) mod scale;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::builder::RangedU64ValueParser;
use clap::{Args, ValueEnum};
use scifs_harness::Cluster;
use tempfile::TempDir;

use self::job::{Job, Outcome};
use self::programs::{Build, PROGRAMS, Problem, Program, ROUND_TRIP};
use self::results::{Comparison, Line, Results};
use crate::comparison::{self, Common};
use crate::counters::Counters;
use crate::error::BenchError;
use crate::testbed::{self, Testbed, TestbedOptions, output_of};

/// With more nodes, a small machine would measure its scheduler, so only the counters are reported.
const TIMED_NODES: usize = 2;

/// Makes MPICH treat all ranks as remote, and restricts UCX to TCP on loopback.
const MPI_OVER_TCP: [(&str, &str); 3] =
    [("MPIR_CVAR_NOLOCAL", "1"), ("UCX_TLS", "tcp,self"), ("UCX_NET_DEVICES", "lo")];

/// The result of `bench.MatrixRoundTrip` in which both sides touch the whole matrix.
const RMI_RESULT: &str = "100 % modified, then read\t";

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// Cluster sizes. Two nodes are timed; others run smaller problems once and report only counters.
    #[arg(long, value_delimiter = ',', default_value = "2,4,8,16")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(2..=32))]
    nodes: Vec<usize>,
    /// Consistency models.
    #[arg(long, value_delimiter = ',', default_value = "strict,lazy")]
    consistency: Vec<Consistency>,
    /// How the programs access SciFS.
    #[arg(long, default_value = "exec")]
    path: AccessPath,
    /// Use tiny problems, which only check the results.
    #[arg(long)]
    quick: bool,
    /// Additional mount options, such as spin_us=0.
    #[arg(short = 'o', value_name = "OPTIONS")]
    mount_options: Vec<String>,
    /// The jar of bench/java, which measures the baseline of `roundtrip`.
    #[arg(long, value_name = "JAR")]
    rmi: Option<PathBuf>,
    #[command(flatten)]
    testbed: TestbedOptions,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Consistency {
    Strict,
    Lazy,
}

impl Consistency {
    fn name(self) -> &'static str {
        match self {
            Self::Strict => "strict",
            Self::Lazy => "lazy",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum AccessPath {
    /// mmap and pthread objects, under `scifs exec`
    Exec,
    /// scifs_map, scifs_barrier and scifs_mutex_t
    Libscifs,
    /// mmap and fcntl locks, on the FUSE path
    Mmap,
}

impl AccessPath {
    /// Returns the builds for SciFS and for tmpfs.
    fn builds(self) -> (Build, Build) {
        match self {
            Self::Exec => (Build::Pthread, Build::Pthread),
            Self::Libscifs => (Build::Libscifs, Build::Pthread),
            Self::Mmap => (Build::Fcntl, Build::Fcntl),
        }
    }
}

/// Where a program runs.
#[derive(Clone, Copy)]
enum Platform<'a> {
    Sequential,
    Tmpfs,
    Mpi,
    Scifs { consistency: Consistency, cluster: &'a Cluster },
}

impl Platform<'_> {
    fn name(self) -> &'static str {
        match self {
            Self::Sequential => "sequential",
            Self::Tmpfs => "tmpfs",
            Self::Mpi => "MPI",
            Self::Scifs { consistency, .. } => consistency.name(),
        }
    }
}

/// One program with its arguments.
#[derive(Clone, Copy)]
struct Case<'a> {
    program: &'a Program,
    problem: Problem,
    nodes: usize,
}

impl Case<'_> {
    fn label(self, platform: Platform<'_>) -> String {
        format!("{} ({} nodes, {})", self.program.name, self.nodes, platform.name())
    }

    fn arguments(self, dir: &Path, rank: usize, ranks: usize) -> Vec<String> {
        let (file, Problem { size, steps }) = (dir.join(self.program.name), self.problem);
        let numbers = [rank.to_string(), ranks.to_string(), size.to_string(), steps.to_string()];
        [file.display().to_string()].into_iter().chain(numbers).collect()
    }

    /// Summarizes the rounds on one platform. The counters are those of the round with the median time.
    fn line(self, platform: Platform<'_>, mut runs: Vec<Run>) -> Line {
        runs.sort_by(|a, b| a.outcome.nanos.total_cmp(&b.outcome.nanos));
        let divisor = if self.program.name == ROUND_TRIP { self.problem.steps } else { 1 };
        let time = |index: usize| runs[index].outcome.nanos / 1e6 / f64::from(divisor);
        let milliseconds = (self.nodes == TIMED_NODES).then(|| time(runs.len() / 2));
        let range = (runs.len() > 1).then(|| (time(0), time(runs.len() - 1)));
        let counters = runs[runs.len() / 2].counters;
        Line { name: platform.name(), milliseconds, ratio: None, range, counters }
    }
}

struct Run {
    outcome: Outcome,
    counters: Option<Counters>,
}

struct Runner<'a> {
    options: &'a Options,
    testbed: Testbed,
    binaries: TempDir,
    tmpfs: TempDir,
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let runner = Runner {
        options,
        testbed: Testbed::new(&options.testbed)?,
        binaries: TempDir::with_prefix("scifs-bench-")?,
        tmpfs: testbed::tmpfs_dir()?,
    };
    let programs: Vec<_> = PROGRAMS.iter().filter(|program| options.common.wants(program.name)).collect();
    let mut comparisons = Vec::new();
    if !programs.is_empty() {
        for &nodes in &options.nodes {
            let clusters = runner.start_clusters(nodes)?;
            for program in &programs {
                comparisons.push(runner.measure(runner.case(program, nodes), &clusters)?);
            }
        }
    }
    let results = Results {
        path: format!("{:?}", options.path).to_lowercase(),
        rounds: options.common.rounds,
        comparisons,
    };
    Ok(options.common.finish(&results)?)
}

impl Runner<'_> {
    /// Starts one cluster for each consistency model.
    fn start_clusters(&self, nodes: usize) -> Result<Vec<(Consistency, Cluster)>, BenchError> {
        let start = |&consistency: &Consistency| {
            let own = format!("memory=1G,consistency={}", consistency.name());
            let options = [&[own][..], &self.options.mount_options].concat().join(",");
            Ok((consistency, self.testbed.cluster(nodes, &options)?))
        };
        self.options.consistency.iter().map(start).collect()
    }

    fn case<'a>(&self, program: &'a Program, nodes: usize) -> Case<'a> {
        let problem = match nodes {
            _ if self.options.quick => program.tiny,
            TIMED_NODES => program.full,
            _ => program.reduced,
        };
        Case { program, problem: problem.with_effort(self.options.common.effort), nodes }
    }

    fn measure(&self, case: Case<'_>, clusters: &[(Consistency, Cluster)]) -> Result<Comparison, BenchError> {
        let Case { program, problem, nodes } = case;
        let is_timed = nodes == TIMED_NODES;
        let mut platforms = Vec::new();
        if is_timed {
            platforms.push(Platform::Tmpfs);
            if program.has_mpi {
                platforms.push(Platform::Mpi);
            }
        }
        for (consistency, cluster) in clusters {
            platforms.push(Platform::Scifs { consistency: *consistency, cluster });
        }
        let rounds = if is_timed { self.options.common.rounds } else { 1 };

        let progress = comparison::progress_bar(u64::from(rounds) * platforms.len() as u64);
        progress.set_message(case.label(Platform::Sequential));
        let sequential = self.run(case, Platform::Sequential)?;
        let mut runs: Vec<Vec<Run>> = platforms.iter().map(|_| Vec::new()).collect();
        for _ in 0..rounds {
            for (&platform, runs) in platforms.iter().zip(&mut runs) {
                progress.set_message(case.label(platform));
                let run = self.run(case, platform)?;
                verify(&case.label(platform), &run.outcome.checksum, &sequential.outcome.checksum)?;
                runs.push(run);
                progress.inc(1);
            }
        }

        let mut lines = Vec::new();
        if is_timed {
            lines.push(case.line(Platform::Sequential, vec![sequential]));
        }
        let is_full = is_timed && problem == program.full;
        let is_round_trip = program.name == ROUND_TRIP;
        if let Some(jar) = &self.options.rmi
            && is_full
            && is_round_trip
        {
            progress.set_message("roundtrip (RMI)");
            lines.push(measure_rmi(jar)?);
        }
        lines.extend(platforms.into_iter().zip(runs).map(|(platform, runs)| case.line(platform, runs)));
        let mut comparison = Comparison { program: program.name, nodes, problem, lines };
        comparison.divide_by(if is_round_trip { "RMI" } else { Platform::Tmpfs.name() });
        Ok(comparison)
    }

    fn run(&self, case: Case<'_>, platform: Platform<'_>) -> Result<Run, BenchError> {
        let mut job =
            Job::start(case.label(platform), self.commands(case, platform)?, &self.testbed.interrupts)?;
        let mut samples = Vec::new();
        let outcome = job.supervise(|| {
            if let Platform::Scifs { cluster, .. } = platform {
                samples.push(Counters::read(cluster.nodes())?);
            }
            Ok(())
        })?;
        // MPICH 4.0 can hang in MPI_Finalize over TCP, so its ranks are terminated instead.
        if !matches!(platform, Platform::Mpi) {
            job.finish()?;
        }
        let [before, after] = samples[..] else { return Ok(Run { outcome, counters: None }) };
        if self.options.path != AccessPath::Mmap && after.fast_path_faults == 0 {
            return Err(BenchError::Failed(format!(
                "{} did not use the fast path; `scifs exec --verbose` shows why",
                case.label(platform)
            )));
        }
        Ok(Run { outcome, counters: Some(after.since(before)) })
    }

    /// Prepares the command of each rank, or that of the MPI launcher.
    fn commands(&self, case: Case<'_>, platform: Platform<'_>) -> Result<Vec<Command>, BenchError> {
        let (on_scifs, on_tmpfs) = self.options.path.builds();
        let tmpfs = self.tmpfs.path();
        let (build, dirs) = match platform {
            Platform::Sequential => (on_tmpfs, vec![tmpfs]),
            Platform::Tmpfs => (on_tmpfs, vec![tmpfs; case.nodes]),
            Platform::Mpi => (Build::Mpi, vec![tmpfs]),
            Platform::Scifs { cluster, .. } => {
                (on_scifs, (0..case.nodes).map(|node| cluster.mountpoint(node)).collect())
            }
        };
        let binary = case.program.compile(build, self.binaries.path(), self.testbed.libraries())?;
        let command = |(rank, dir): (usize, &&Path)| {
            let mut command;
            match (platform, build) {
                (Platform::Mpi, _) => {
                    command = Command::new("mpiexec.mpich");
                    command.envs(MPI_OVER_TCP).args(["-launcher", "fork", "-hosts", "127.0.0.1", "-n"]);
                    command.arg(case.nodes.to_string()).arg(&binary);
                }
                (Platform::Scifs { cluster, .. }, Build::Pthread) => {
                    command = cluster.sandbox().command(&["exec", "--"]);
                    command.arg(&binary);
                }
                _ => command = Command::new(&binary),
            }
            command.args(case.arguments(dir, rank, dirs.len()));
            command
        };
        Ok(dirs.iter().enumerate().map(command).collect())
    }
}

/// Compares the checksum of a run with that of the sequential run.
fn verify(label: &str, found: &str, expected: &str) -> Result<(), BenchError> {
    if found != expected {
        return Err(BenchError::Failed(format!(
            "{label} computed a wrong result: checksum {found}, expected {expected}"
        )));
    }
    Ok(())
}

/// Measures `java.rmi` with an `int[320][320]` as the argument and the result.
fn measure_rmi(jar: &Path) -> Result<Line, BenchError> {
    let mut java = Command::new("java");
    let output = output_of(java.args(["-Xmn64m", "-cp"]).arg(jar).args(["bench.MatrixRoundTrip", "rmi"]))?;
    let fields = output.lines().find_map(|line| line.strip_prefix(RMI_RESULT));
    let nanos = fields.and_then(|fields| fields.split('\t').next()?.parse::<f64>().ok());
    let nanos = nanos.ok_or_else(|| BenchError::Failed(format!("{java:?} did not print {RMI_RESULT:?}")))?;
    Ok(Line { name: "RMI", milliseconds: Some(nanos / 1e6), ratio: None, range: None, counters: None })
}
