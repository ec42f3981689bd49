//! Measures how much faster the programs run on more nodes than as one process, on SciFS and on tmpfs.

mod emulation;
mod launcher;
mod quota;
mod results;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::builder::RangedU64ValueParser;
use clap::{Args, ValueEnum};
use indicatif::ProgressBar;
use rustix::fs::XattrFlags;
use tempfile::TempDir;

use self::emulation::Emulation;
use self::launcher::Launcher;
use self::results::{Curve, Method, Point, Results, Usage};
use super::Consistency;
use super::programs::{Build, PROGRAMS, Problem, Program};
use crate::comparison::{self, Common};
use crate::error::{BenchError, io_error};
use crate::report::median;
use crate::testbed::{Testbed, TestbedOptions};

#[derive(Debug, Args)]
#[command(mut_arg("rounds", |rounds| rounds.default_value("3")))]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// How one machine stands in for many.
    #[arg(long, default_value = "cpu")]
    measure: Measure,
    /// Cluster sizes. Each node runs one rank.
    #[arg(long, value_delimiter = ',', default_value = "1,2,4,8,16")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=1024))]
    nodes: Vec<usize>,
    /// Consistency models.
    #[arg(long, value_delimiter = ',', default_value = "lazy,strict")]
    consistency: Vec<Consistency>,
    /// Use tiny problems, which only check the results.
    #[arg(long)]
    quick: bool,
    /// Additional mount options.
    #[arg(short = 'o', value_name = "OPTIONS")]
    mount_options: Vec<String>,
    /// Measure wall time on real machines. COMMAND, such as "srun --ntasks-per-node 1", is followed by
    /// `-n RANKS` and the program.
    #[arg(long, value_name = "COMMAND", requires = "mount")]
    #[arg(conflicts_with_all = ["measure", "mount_options"])]
    launcher: Option<String>,
    /// For --launcher: where SciFS is mounted, on this machine and on all others.
    #[arg(long, value_name = "DIR", requires = "launcher")]
    mount: Option<PathBuf>,
    #[command(flatten)]
    testbed: TestbedOptions,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Measure {
    /// The CPU time of the busiest node: its worker plus its daemon
    Cpu,
    /// Wall time, while a cgroup limits each node to a tenth of a CPU; needs root
    Quota,
}

#[derive(Clone, Copy)]
enum Platform {
    Tmpfs,
    Scifs(Consistency),
}

impl Platform {
    fn name(self) -> &'static str {
        match self {
            Self::Tmpfs => "tmpfs",
            Self::Scifs(consistency) => consistency.name(),
        }
    }
}

/// One run of a program.
#[derive(Clone, Copy)]
struct Task<'a> {
    program: &'a Program,
    binary: &'a Path,
    problem: Problem,
    ranks: usize,
    platform: Platform,
}

impl Task<'_> {
    fn label(self) -> String {
        format!("{} ({} nodes, {})", self.program.name, self.ranks, self.platform.name())
    }

    fn arguments(self, file: &Path, rank: &str) -> [String; 5] {
        let Problem { size, steps } = self.problem;
        [file.display().to_string(), rank.into(), self.ranks.to_string(), size.to_string(), steps.to_string()]
    }
}

struct Run {
    /// The time by the chosen measure.
    milliseconds: f64,
    checksum: String,
    /// Indexed by rank. Empty on real machines.
    usage: Vec<Usage>,
}

/// The machines on which tasks run.
trait Site {
    fn run(&self, task: Task<'_>) -> Result<Run, BenchError>;
}

/// Creates a directory for each model. It has the model's name, and its files have that model.
fn create_directories(parent: &Path, models: &[Consistency]) -> Result<(), BenchError> {
    for model in models {
        let dir = parent.join(model.name());
        std::fs::create_dir_all(&dir).map_err(io_error("create a directory"))?;
        rustix::fs::setxattr(&dir, "user.scifs.consistency", model.name().as_bytes(), XattrFlags::empty())
            .map_err(io_error("set the consistency model of a directory"))?;
    }
    Ok(())
}

/// A program, and what has been measured of it so far.
struct Subject {
    program: &'static Program,
    binary: PathBuf,
    /// The result of the sequential run.
    checksum: String,
    curve: Curve,
}

struct Runner<'a> {
    options: &'a Options,
    testbed: &'a Testbed,
    binaries: TempDir,
    /// What each round runs on, in order.
    platforms: Vec<Platform>,
    progress: ProgressBar,
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let testbed = Testbed::new(&options.testbed)?;
    let programs: Vec<_> = PROGRAMS.iter().filter(|program| options.common.wants(program.name)).collect();
    let mut platforms: Vec<_> = options.consistency.iter().copied().map(Platform::Scifs).collect();
    // Real machines have no tmpfs in common.
    if options.launcher.is_none() {
        platforms.insert(0, Platform::Tmpfs);
    }
    let runs_per_round = programs.len() * (1 + options.nodes.len() * platforms.len());
    let progress = comparison::progress_bar(runs_per_round as u64 * u64::from(options.common.rounds));
    let binaries = TempDir::with_prefix("scifs-bench-")?;
    let runner = Runner { options, testbed: &testbed, binaries, platforms, progress };
    let curves = if programs.is_empty() { Vec::new() } else { runner.measure(&programs)? };
    drop(runner);

    let measure = match options.measure {
        _ if options.launcher.is_some() => Method::Machines,
        Measure::Cpu => Method::Cpu,
        Measure::Quota => Method::Quota,
    };
    let results = Results { measure, rounds: options.common.rounds, programs: curves };
    Ok(options.common.finish(&results)?)
}

impl Runner<'_> {
    fn measure(&self, programs: &[&'static Program]) -> Result<Vec<Curve>, BenchError> {
        let mut subjects = Vec::new();
        let site = self.site(1)?;
        for program in programs {
            subjects.push(self.run_sequentially(&*site, program)?);
        }
        drop(site);
        for &nodes in &self.options.nodes {
            let site = self.site(nodes)?;
            for subject in &mut subjects {
                self.add_points(&*site, subject, nodes)?;
            }
        }
        Ok(subjects.into_iter().map(|subject| subject.curve).collect())
    }

    fn site(&self, nodes: usize) -> Result<Box<dyn Site + '_>, BenchError> {
        let Self { options, testbed, .. } = self;
        self.progress.set_message(format!("preparing {nodes} nodes"));
        Ok(match (&options.launcher, &options.mount) {
            (Some(command), Some(mount)) => {
                Box::new(Launcher::new(command, mount, &options.consistency, testbed)?)
            }
            _ => Box::new(Emulation::start(options, testbed, nodes)?),
        })
    }

    fn run_sequentially(&self, site: &dyn Site, program: &'static Program) -> Result<Subject, BenchError> {
        let binary = program.compile(Build::Pthread, self.binaries.path(), self.testbed.libraries())?;
        let problem = if self.options.quick { program.tiny } else { program.scaled };
        let problem = problem.with_effort(self.options.common.effort);
        let task = Task { program, binary: &binary, problem, ranks: 1, platform: Platform::Tmpfs };
        let mut times = Vec::new();
        let mut checksum = String::new();
        for _ in 0..self.options.common.rounds {
            let run = self.run(site, task)?;
            times.push(run.milliseconds);
            checksum = run.checksum;
        }
        let curve = Curve::new(program.name, problem, median(&mut times));
        Ok(Subject { program, binary, checksum, curve })
    }

    fn add_points(&self, site: &dyn Site, subject: &mut Subject, nodes: usize) -> Result<(), BenchError> {
        let Subject { program, binary, checksum, curve } = subject;
        let mut runs: Vec<Vec<Run>> = self.platforms.iter().map(|_| Vec::new()).collect();
        for _ in 0..self.options.common.rounds {
            for (&platform, runs) in self.platforms.iter().zip(&mut runs) {
                let task = Task { program, binary, problem: curve.problem, ranks: nodes, platform };
                let run = self.run(site, task)?;
                super::verify(&task.label(), &run.checksum, checksum)?;
                runs.push(run);
            }
        }
        for (platform, runs) in self.platforms.iter().zip(runs) {
            curve.push(Point::new(nodes, platform.name(), runs));
        }
        Ok(())
    }

    fn run(&self, site: &dyn Site, task: Task<'_>) -> Result<Run, BenchError> {
        self.progress.set_message(task.label());
        let run = site.run(task)?;
        self.progress.inc(1);
        Ok(run)
    }
}
