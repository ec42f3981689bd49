//! `scifs omp`: runs one OpenMP program on several nodes.
//!
//! [`scifs_jobs::runtime`] runs the job. This crate checks the command, and describes the ranks to it.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::ValueHint;
use rustix::fs::XattrFlags;
use rustix::process::{Resource, getrlimit};
use scifs_command::{CliError, CommandError, installed};
use scifs_control::exit::Exit;
use scifs_jobs::hosts::{self, Needs, Ranks};
use scifs_jobs::runtime::{self, Job, Rank, Runtime};
use scifs_jobs::with_cluster::Detach;
use scifs_jobs::{IoContext, Site, TemporaryClusters};
use scifs_omp_abi::{Distribution, Options, RANKS_MAX, SETTINGS_VARIABLE, Settings};
use serde::{Deserialize, Serialize};

/// Programs reserve far more addresses than they touch. Each job takes these from the cluster's 32 TiB.
const ADDRESSES_PER_BYTE: u64 = 8;
const ADDRESSES_MIN: u64 = 128 << 30;
const ADDRESSES_MAX: u64 = 8 << 40;

/// Run an OpenMP program on the cores and memory of several nodes
///
/// The program must be dynamically linked, and compiled by GCC with -fopenmp. It remains one process: rank 0
/// runs main, has the files and the standard streams, receives the signals, and exits with the program's exit
/// code. The threads of parallel regions run on all ranks. A region that is slower that way runs on rank 0
/// from then on. If a rank or its node fails, all ranks exit with code 32. Other ranks exit with 0 otherwise.
///
/// With --hosts, this machine is rank 0, and ssh starts one more rank on each of the others. They need neither
/// SciFS nor the program.
///
/// With --mount, start the same command once per rank. The rank, size and job name are taken from MPICH, Open
/// MPI, Slurm or a Kubernetes indexed Job (which needs --size). Without any of them, the job has one rank.
/// That lets any dynamically linked program use the memory of the whole cluster.
#[derive(Debug, clap::Args)]
#[command(
    override_usage = "scifs omp <--hosts HOSTS | --nodes N | --mount DIR> [OPTIONS] [--] <PROGRAM> [ARGUMENT]...",
    after_help = EXAMPLES,
    arg_required_else_help = true
)]
pub struct Args {
    #[command(flatten)]
    site: Site,
    /// The threads per rank (default: the CPUs that the rank may use)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096))]
    threads: Option<u32>,
    /// When a region runs on all ranks: auto (while it gains from that), always or never
    #[arg(long, value_name = "WHEN", default_value = "auto", value_parser = parse_distribution)]
    distribute: Distribution,
    /// End with a report on the standard error of rank 0: each region's function, time and placement, and the
    /// data for which its threads contend
    #[arg(long)]
    profile: bool,
    /// Have rank 0 write the profile to FILE as JSON
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    profile_json: Option<PathBuf>,
    /// The program and its arguments
    #[arg(required = true, value_name = "PROGRAM", trailing_var_arg = true,
          value_hint = ValueHint::CommandWithArguments)]
    command: Vec<OsString>,
}

const EXAMPLES: &str = "\
Examples:
  scifs omp --hosts bob,alice@carol -- ./solver
  scifs omp --nodes 2 --threads 1 -- muscle -align in.fa -output out.fa
  scifs omp --nodes 2 --threads 4 --profile -- ./solver
  srun -N 8 scifs with-cluster -- scifs omp -- ./solver
  mpirun -n 8 scifs omp --mount /dsm -- ./solver
  scifs omp --mount /dsm -- sort -S 200G records.txt";

fn parse_distribution(text: &str) -> Result<Distribution, &'static str> {
    match text {
        "auto" => Ok(Distribution::Auto),
        "always" => Ok(Distribution::Always),
        "never" => Ok(Distribution::Never),
        _ => Err("use auto, always or never"),
    }
}

#[derive(Debug, thiserror::Error)]
enum OmpError {
    #[error("cannot run {0}: there is no such program, or it is not executable; check its name and PATH")]
    NoProgram(PathBuf),
    #[error(
        "cannot find {name} (tried {paths}); build it with `cargo build -p scifs-gomp -p scifs-omp-rank`, \
         or set {variable}"
    )]
    NotInstalled { name: &'static str, paths: String, variable: &'static str },
    #[error("the loader cannot preload {0}; install SciFS in a path without spaces and colons")]
    LibraryPath(PathBuf),
    #[error("a job can have at most {RANKS_MAX} ranks; start one on each machine")]
    TooManyRanks,
    #[error(
        "the job's memory is a sparse file of {gibibytes} GiB, which exceeds `{command}`; lift that limit"
    )]
    Limit { command: &'static str, gibibytes: u64 },
}

impl CommandError for OmpError {
    fn exit(&self) -> Exit {
        match self {
            Self::NotInstalled { .. } | Self::LibraryPath(_) | Self::Limit { .. } => Exit::System,
            Self::NoProgram(_) | Self::TooManyRanks => Exit::Usage,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct OpenMp {
    /// The path of `scifs-omp-rank`.
    executable: PathBuf,
    command: Vec<OsString>,
    options: Options,
}

impl Runtime for OpenMp {
    const NAME: &str = "omp";
    const PROCESS: &str = "process";
    const PROGRAM_SIGNALS: &[i32] = &[libc::SIGUSR1, libc::SIGUSR2, libc::SIGALRM];

    fn create_heap(&self, mount: &Path, path: &Path) -> Result<(), CliError> {
        let cluster = rustix::fs::statvfs(mount).context("query the size of", mount)?;
        let bytes = (cluster.f_blocks * cluster.f_frsize).saturating_mul(ADDRESSES_PER_BYTE);
        let bytes = bytes.clamp(ADDRESSES_MIN, ADDRESSES_MAX).next_multiple_of(1 << 30);
        for (resource, command) in [(Resource::Fsize, "ulimit -f"), (Resource::As, "ulimit -v")] {
            if getrlimit(resource).current.is_some_and(|limit| limit <= bytes) {
                return Err(OmpError::Limit { command, gibibytes: bytes >> 30 }.into());
            }
        }
        let file =
            File::options().write(true).create_new(true).mode(0o600).open(path).context("create", path)?;
        // The compiler inlines atomic instructions, which need strict pages. Replicas would be of no use,
        // because the job does not survive a failure.
        for (name, value) in [("user.scifs.consistency", "strict"), ("user.scifs.replicas", "1")] {
            rustix::fs::fsetxattr(&file, name, value.as_bytes(), XattrFlags::empty())
                .context("configure", path)?;
        }
        Ok(file.set_len(bytes).context("resize", path)?)
    }

    fn command(&self, job: &Job, rank: &Rank<'_>) -> Command {
        let settings = Settings {
            rank: rank.number as usize,
            size: job.size() as usize,
            memory: rank.heap.into(),
            report: rank.report,
            is_successor: false,
            stack_limit: None,
            options: self.options.clone(),
        };
        let mut command = Command::new(&self.executable);
        // The arguments are exactly the program's, because it and ps(1) can see them in /proc.
        command.arg0(&self.command[0]).args(&self.command[1..]);
        command.env(SETTINGS_VARIABLE, serde_json::json!(settings).to_string());
        command
    }

    fn is_exit_by_signal(signal: i32) -> bool {
        signal != libc::SIGKILL
    }
}

/// Runs the job and exits with its status. Returns only on failure.
pub fn run(args: &Args, clusters: &'static dyn TemporaryClusters, detach: Detach) -> Result<(), CliError> {
    if args.site.has_hosts() {
        // These mistakes need no login to be found.
        find_program(&args.command[0])?;
        find_part(installed::OMP_LIBRARY)?;
        find_part(installed::OMP_PROCESS)?;
        let arguments = std::env::args_os().skip(1).collect();
        return hosts::run(
            &args.site,
            Ranks { arguments, is_restartable: false, needs: Needs::default() },
            detach,
        );
    }
    let job = Job::new::<OpenMp>(&args.site, None)?;
    if job.size() as usize > RANKS_MAX {
        return Err(OmpError::TooManyRanks.into());
    }
    let name = &args.command[0];
    let mut options = Options {
        // The other ranks find the code in shared memory, and only call themselves after the program.
        program: if job.first_rank() == 0 { find_program(name)? } else { name.into() },
        library: find_part(installed::OMP_LIBRARY)?,
        threads: args.threads,
        distribution: args.distribute,
        prints_profile: args.profile,
        profile_json: None,
    };
    if options.library.to_string_lossy().contains([' ', ':']) {
        return Err(OmpError::LibraryPath(options.library).into());
    }
    if let Some(path) = &args.profile_json
        && job.first_rank() == 0
    {
        // A wrong path must not waste a long run, and the program may change its directory.
        File::create(path).context("create", path)?;
        options.profile_json = Some(std::path::absolute(path).context("resolve", path)?);
    }
    let executable = find_part(installed::OMP_PROCESS)?;
    let ending =
        runtime::run(&job, &OpenMp { executable, command: args.command.clone(), options }, clusters)?;
    std::process::exit(ending.code.into())
}

/// Runs the coordinator of the parent process's job.
pub fn coordinate(clusters: &'static dyn TemporaryClusters) -> Result<(), CliError> {
    runtime::coordinate::<OpenMp>(clusters)
}

fn find_program(name: &OsStr) -> Result<PathBuf, OmpError> {
    scifs_jobs::find_program(name, std::env::var_os("PATH").as_deref())
        .ok_or_else(|| OmpError::NoProgram(name.into()))
}

fn find_part(part: installed::Part) -> Result<PathBuf, OmpError> {
    part.find().map_err(|paths| OmpError::NotInstalled { name: part.name, paths, variable: part.variable })
}
