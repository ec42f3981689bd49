//! Runs real programs with only a share of their memory on their own host. The rest is in a swap file, or on
//! a second host under `scifs spread`. The baseline is the plain program with all the memory that it wants.

mod hosts;
mod programs;
mod results;
mod swap;

use std::fmt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use scifs_harness::MemoryGroup;

use self::hosts::{Hosts, Node, Run, RunError};
use self::programs::{PROGRAMS, Program};
use self::results::{Line, Outcome, Results};
use self::swap::SwapFile;
use crate::comparison::Common;
use crate::error::BenchError;
use crate::membership::parse_size;
use crate::report::median;
use crate::testbed::{Testbed, TestbedOptions};

/// The limit of a control group that only measures its processes.
const UNLIMITED_BYTES: u64 = 1 << 50;
/// What a daemon and the runtime may need beside the memory of the program.
const HEADROOM_BYTES: u64 = 256 << 20;
/// A short program gets at least this long, because starting a job takes some time too.
const TIMEOUT_MIN: Duration = Duration::from_secs(30);
/// The kernel sometimes kills a program in a control group although swap space is free.
const SWAP_ATTEMPTS: usize = 3;

#[derive(Debug, Args)]
#[command(args_override_self = true, mut_arg("rounds", |rounds| rounds.default_value("3")))]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// The approximate size of each program's data, such as 8G.
    #[arg(long, default_value = "400M", value_parser = parse_size)]
    size: u64,
    /// The percentages of a program's peak that are local. With `all`, the whole program fits.
    #[arg(long, value_name = "LIST", default_value = "50,all", value_delimiter = ',')]
    #[arg(value_parser = Share::parse)]
    share: Vec<Share>,
    /// What limits the local memory under SciFS. Swap is always limited by a cgroup.
    #[arg(long, value_enum, default_value_t = Limit::Cgroup)]
    limit: Limit,
    /// The link between the hosts.
    #[arg(long, default_value = "lan", value_parser = ["loopback", "lan", "slow"])]
    link: String,
    /// Stop a run after this many times the local time.
    #[arg(long, value_name = "FACTOR", default_value_t = 15)]
    patience: u32,
    /// The directory for the temporary swap file, which must be on a local disk.
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    swap_dir: PathBuf,
    /// Do not compare with swap.
    #[arg(long)]
    no_swap: bool,
    /// The Python interpreter, which every user must be able to run.
    #[arg(long, value_name = "PATH", default_value = "python3")]
    python: String,
    /// A directory with NumPy, pandas, SciPy and scikit-learn for that interpreter.
    #[arg(long, value_name = "DIR")]
    packages: Option<PathBuf>,
    /// Additional mount options.
    #[arg(short = 'o', value_name = "OPTIONS")]
    mount_options: Vec<String>,
    #[command(flatten)]
    testbed: TestbedOptions,
}

/// How much of a program's peak is local.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Share {
    Percent(u64),
    All,
}

impl Share {
    fn parse(text: &str) -> Result<Self, &'static str> {
        match text.parse() {
            Ok(percent @ 1..=100) => Ok(Self::Percent(percent)),
            _ if text == "all" => Ok(Self::All),
            _ => Err("specify a percentage from 1 to 100, or all"),
        }
    }

    fn bytes(self, peak_bytes: u64) -> u64 {
        match self {
            Self::Percent(percent) => peak_bytes * percent / 100,
            Self::All => peak_bytes * 3 / 2 + HEADROOM_BYTES,
        }
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Percent(percent) => write!(f, "{percent} %"),
            Self::All => write!(f, "all fits"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Limit {
    /// A cgroup, which the job shares with the daemon of its host.
    Cgroup,
    /// The node's memory=. Nothing enforces it, so compare the peak.
    Node,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Setting {
    Local,
    Swap(Share),
    Scifs(Share),
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local => write!(f, "local"),
            Self::Swap(share) => write!(f, "swap, {share}"),
            Self::Scifs(share) => write!(f, "SciFS, {share}"),
        }
    }
}

/// The runs of one program in one setting. There are no more after an error.
struct Series {
    setting: Setting,
    seconds: Vec<f64>,
    peak_mib: Vec<f64>,
    error: Option<RunError>,
}

impl Series {
    fn new(setting: Setting) -> Self {
        Self { setting, seconds: Vec::new(), peak_mib: Vec::new(), error: None }
    }

    fn push(&mut self, run: &Run) {
        self.seconds.push(run.time.as_secs_f64());
        self.peak_mib.push((run.peak_bytes >> 20) as f64);
    }

    fn median_seconds(&self) -> f64 {
        median(&mut self.seconds.clone())
    }

    fn outcome(&self, local_seconds: f64, timeout: Duration) -> Outcome {
        let (seconds, peak_mib) = (self.median_seconds(), median(&mut self.peak_mib.clone()));
        match self.error {
            None => Outcome::Finished { seconds, ratio: seconds / local_seconds, peak_mib },
            Some(RunError::TimedOut) => Outcome::TimedOut { ratio: timeout.as_secs_f64() / local_seconds },
            Some(_) => Outcome::Failed,
        }
    }

    /// Returns the error, unless it is a time limit that counts as a result.
    fn failure(&self, program: Program) -> Option<&RunError> {
        let may_be_slow = match self.setting {
            Setting::Swap(_) => true,
            Setting::Scifs(Share::Percent(_)) => program.thrashes,
            Setting::Scifs(Share::All) | Setting::Local => false,
        };
        self.error.as_ref().filter(|error| !(may_be_slow && matches!(error, RunError::TimedOut)))
    }
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let testbed = Testbed::new(&options.testbed)?;
    let round_trip = hosts::round_trip(&options.link)?;
    let hosts = Hosts::start(&testbed, &options.link, options.packages.as_deref())?;
    let limit = match options.limit {
        Limit::Cgroup => "a cgroup that includes its daemon",
        Limit::Node => "the node's memory=",
    };
    let title = format!("link {} with round trips of {round_trip}, SciFS limited by {limit}", options.link);
    let mut results =
        Results { title, rounds: options.common.rounds, lines: Vec::new(), failures: Vec::new() };
    for program in PROGRAMS.into_iter().filter(|program| options.common.wants(program.name)) {
        match Comparison::start(options, &hosts, program)? {
            Ok(comparison) => comparison.run(&mut results)?,
            Err(error) => results.failures.push(format!("{} ({error})", program.name)),
        }
    }
    Ok(options.common.finish(&results)?)
}

/// The runs of one program.
struct Comparison<'a> {
    options: &'a Options,
    hosts: &'a Hosts,
    program: Program,
    command: Vec<String>,
    /// The first local run gives the expected output, the limits of memory and the limit of time.
    reference: Run,
}

impl<'a> Comparison<'a> {
    fn start(
        options: &'a Options,
        hosts: &'a Hosts,
        program: Program,
    ) -> Result<Result<Self, RunError>, BenchError> {
        let run_locally =
            |command: &[String]| hosts.run(command, &MemoryGroup::create(UNLIMITED_BYTES)?, Duration::MAX);
        // A cgroup pays for the files that it is the first to read, so a tiny run reads them beforehand.
        if let Err(error) = run_locally(&program.prepare(hosts.dir(), &options.python, 1)?)? {
            return Ok(Err(error));
        }
        let mib = ((options.size >> 20) * u64::from(options.common.effort) / 100).max(1);
        let command = program.prepare(hosts.dir(), &options.python, mib)?;
        Ok(run_locally(&command)?.map(|reference| Self { options, hosts, program, command, reference }))
    }

    fn run(&self, results: &mut Results) -> Result<(), BenchError> {
        let mut all = vec![Series::new(Setting::Local)];
        for &share in &self.options.share {
            if share != Share::All && !self.options.no_swap {
                all.push(Series::new(Setting::Swap(share)));
            }
            all.push(Series::new(Setting::Scifs(share)));
        }
        for round in self.options.common.rounds_with_progress(self.program.name.into()) {
            for series in all.iter_mut().filter(|series| series.error.is_none()) {
                if round == 0 && series.setting == Setting::Local {
                    series.push(&self.reference);
                    continue;
                }
                match self.measure(series.setting)? {
                    Ok(run) if run.output == self.reference.output => series.push(&run),
                    Ok(_) => series.error = Some(RunError::WrongOutput),
                    Err(error) => series.error = Some(error),
                }
            }
        }
        self.report(&all, results);
        Ok(())
    }

    fn timeout(&self) -> Duration {
        (self.reference.time * self.options.patience).max(TIMEOUT_MIN)
    }

    fn bytes_of(&self, share: Share) -> u64 {
        share.bytes(self.reference.peak_bytes)
    }

    fn measure(&self, setting: Setting) -> Result<Result<Run, RunError>, BenchError> {
        match setting {
            Setting::Local => {
                self.hosts.run(&self.command, &MemoryGroup::create(UNLIMITED_BYTES)?, self.timeout())
            }
            Setting::Swap(share) => self.measure_swap(self.bytes_of(share)),
            Setting::Scifs(share) => self.measure_scifs(self.bytes_of(share)),
        }
    }

    fn measure_swap(&self, local_bytes: u64) -> Result<Result<Run, RunError>, BenchError> {
        let _swap = SwapFile::create(&self.options.swap_dir, 2 * self.bytes_of(Share::All))?;
        for _ in 0..SWAP_ATTEMPTS {
            let group = MemoryGroup::create(local_bytes)?;
            swap::allow(&group)?;
            let result = self.hosts.run(&self.command, &group, self.timeout())?;
            if !matches!(result, Err(RunError::OutOfMemory)) {
                return Ok(result);
            }
        }
        Ok(Err(RunError::OutOfMemory))
    }

    fn measure_scifs(&self, local_bytes: u64) -> Result<Result<Run, RunError>, BenchError> {
        let (group_bytes, memory_bytes) = match self.options.limit {
            Limit::Cgroup => (local_bytes, None),
            Limit::Node => (UNLIMITED_BYTES, Some(local_bytes)),
        };
        let remote = MemoryGroup::create(UNLIMITED_BYTES)?;
        let local = MemoryGroup::create(group_bytes)?;
        let nodes = [
            Node { group: &local, memory_bytes },
            Node { group: &remote, memory_bytes: Some(self.bytes_of(Share::All)) },
        ];
        match self.hosts.mount(nodes, &self.options.mount_options) {
            Ok(launcher) => {
                self.hosts.run(&[launcher, self.command.clone()].concat(), &local, self.timeout())
            }
            // A node may refuse to start in a small group. That is no reason to skip the other programs.
            Err(BenchError::Harness(error)) => Ok(Err(RunError::Failed(error.to_string()))),
            Err(error) => Err(error),
        }
    }

    fn report(&self, all: &[Series], results: &mut Results) {
        let local_seconds = all[0].median_seconds();
        let outcome = |setting| {
            let series = all.iter().find(|series| series.setting == setting)?;
            Some(series.outcome(local_seconds, self.timeout()))
        };
        for &share in &self.options.share {
            results.lines.push(Line {
                workload: self.program.name,
                share: share.to_string(),
                limit_mib: self.bytes_of(share) >> 20,
                local: all[0].outcome(local_seconds, self.timeout()),
                swap: outcome(Setting::Swap(share)),
                scifs: outcome(Setting::Scifs(share)).expect("SciFS runs with every share"),
            });
        }
        for series in all {
            if let Some(error) = series.failure(self.program) {
                results.failures.push(format!("{}, {} ({error})", self.program.name, series.setting));
            }
        }
    }
}
