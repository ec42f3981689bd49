//! `scifs spread`: runs the processes and threads of one program on several nodes.
//!
//! [`scifs_jobs::runtime`] runs the job. This crate checks the command, and describes the ranks to it.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::{ArgGroup, ValueHint};
use rustix::process::{Resource, getrlimit};
use rustix::rand::GetRandomFlags;
use scifs_command::{CliError, CommandError, installed};
use scifs_control::exit::Exit;
use scifs_jobs::hosts::{self, Needs, Ranks};
use scifs_jobs::runtime::{self, Job, Rank, Runtime};
use scifs_jobs::with_cluster::Detach;
use scifs_jobs::{IoContext, Site, TemporaryClusters};
use scifs_spread_abi::{
    Distribution, KEY_BYTES, Legacy, Options, RANKS_MAX, SETTINGS_VARIABLE, Settings, file_bytes,
};
use serde::{Deserialize, Serialize};

/// Run the processes and threads of any program on several machines
///
/// The program needs no changes, and may use processes, pthreads or OpenMP. It sees the CPUs of all ranks,
/// but only one machine: rank 0 has the files and the standard streams, receives the signals, and exits with
/// the program's exit code. Processes and threads move to other ranks when rank 0 is busy, and return if that
/// loses time. If a rank or its node fails, all ranks exit with code 32. Other ranks exit with 0 otherwise.
///
/// With --hosts, this machine is rank 0, and ssh starts one more rank on each of the others. They need neither
/// SciFS nor the program.
///
/// With --mount, start the same command once per rank. The rank, size and job name are taken from MPICH, Open
/// MPI, Slurm or a Kubernetes indexed Job (which needs --size). Without any of them, the job has one rank.
///
/// If the program needs more memory than the machine of rank 0 has, or than a memory= that is set for it, the rest
/// is kept on the other nodes. They need no rank for that.
#[derive(Debug, clap::Args)]
#[command(
    override_usage = "scifs spread <--hosts HOSTS | --nodes N | --mount DIR> [OPTIONS] [--] <PROGRAM> \
                      [ARGUMENT]...",
    after_help = EXAMPLES,
    arg_required_else_help = true
)]
// The ranks connect to each other on any cluster, so --ports does not need --hosts here.
#[command(mut_group("Network", |_| ArgGroup::new("Network").multiple(true).args(["interface", "ports"])))]
#[command(mut_arg("interface", |interface| interface.requires("HostList")))]
pub struct Args {
    #[command(flatten)]
    site: Site,
    /// The CPUs that each rank contributes (default: all that it may use)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096))]
    threads: Option<u32>,
    /// When work runs on other ranks: auto (while that gains), always (threads at once) or never. For tests,
    /// remote keeps all processes and threads off rank 0, and random keeps moving them; remote-threads and
    /// random-threads do that through shared memory, even with a single thread
    #[arg(long, value_name = "WHEN", default_value = "auto", value_parser = parse_distribution)]
    distribute: Distribution,
    /// Also run threads on processors of another vendor than that of rank 0. Approximate reciprocals and square
    /// roots (rcpps, rsqrtps) and the x87 unit's trigonometry and logarithms then depend on where a thread happens
    /// to be, so the last digits of results can vary, even within one run. Otherwise such machines give only memory
    #[arg(long)]
    mix_vendors: bool,
    /// Run the program twice, first without SciFS, and print both times. It must not delete or change its input
    #[arg(long)]
    compare: bool,
    /// End with a report on the standard error of rank 0: where the time went, and the data for which
    /// the threads contend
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
  scifs spread --hosts bob,alice@carol -- xz -T0 backup.tar
  scifs spread --hosts bob,carol -- make -j96
  scifs spread --hosts bob,carol --compare -- ./solver
  scifs spread --nodes 2 --threads 4 --profile -- ./solver
  srun -N 8 scifs with-cluster -- scifs spread -- ./solver
  mpirun -n 8 scifs spread --mount /dsm -- ./solver
  scifs spread --hosts bob:memory=90% -- python3 analyze.py";

fn parse_distribution(text: &str) -> Result<Distribution, &'static str> {
    match text {
        "auto" => Ok(Distribution::Auto),
        "always" => Ok(Distribution::Always),
        "never" => Ok(Distribution::Never),
        "remote" => Ok(Distribution::Remote),
        "random" => Ok(Distribution::Random),
        "remote-threads" => Ok(Distribution::RemoteThreads),
        "random-threads" => Ok(Distribution::RandomThreads),
        _ => Err("use auto, always, never, remote, random, remote-threads or random-threads"),
    }
}

#[derive(Debug, thiserror::Error)]
enum SpreadError {
    #[error("cannot run {0}: there is no such program, or it is not executable; check its name and PATH")]
    NoProgram(PathBuf),
    #[error(
        "cannot find {name} (tried {paths}); build it with \
         `cargo build -p scifs-spread-preload -p scifs-spread-rank`, or set {variable}"
    )]
    NotInstalled { name: &'static str, paths: String, variable: &'static str },
    #[error("{old} is no longer read; unset it, and set {new} instead")]
    RenamedVariable { old: &'static str, new: &'static str },
    #[error("the loader cannot preload {0}; install SciFS in a path without spaces and colons")]
    LibraryPath(PathBuf),
    #[error("a job can have at most {RANKS_MAX} ranks; start one on each machine")]
    TooManyRanks,
    #[error(
        "the job's memory is a sparse file of {gibibytes} GiB, which exceeds `{command}`; lift that limit"
    )]
    Limit { command: &'static str, gibibytes: u64 },
}

impl CommandError for SpreadError {
    fn exit(&self) -> Exit {
        match self {
            Self::NotInstalled { .. } | Self::LibraryPath(_) | Self::Limit { .. } => Exit::System,
            Self::NoProgram(_) | Self::RenamedVariable { .. } | Self::TooManyRanks => Exit::Usage,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Spread {
    /// The path of `scifs-spread-rank`.
    executable: PathBuf,
    command: Vec<OsString>,
    options: Options,
}

impl Runtime for Spread {
    const NAME: &str = "spread";
    const PROCESS: &str = "process";
    const PROGRAM_SIGNALS: &[i32] = &[libc::SIGUSR1, libc::SIGUSR2, libc::SIGALRM];
    const FOLLOWS_ROSTER: bool = true;

    /// Creates the job's file. Each process that uses other ranks creates the file for its memory beside it.
    fn create_heap(&self, mount: &Path, path: &Path) -> Result<(), CliError> {
        let cluster = rustix::fs::statvfs(mount).context("query the size of", mount)?;
        let bytes = file_bytes(cluster.f_blocks * cluster.f_frsize);
        for (resource, command) in [(Resource::Fsize, "ulimit -f"), (Resource::As, "ulimit -v")] {
            if getrlimit(resource).current.is_some_and(|limit| limit <= bytes) {
                return Err(SpreadError::Limit { command, gibibytes: bytes >> 30 }.into());
            }
        }
        let mut key = [0; KEY_BYTES];
        rustix::rand::getrandom(&mut key, GetRandomFlags::empty()).context("generate a key for", path)?;
        let mut file =
            File::options().write(true).create_new(true).mode(0o600).open(path).context("create", path)?;
        Ok(file.write_all(&key).context("write", path)?)
    }

    fn command(&self, job: &Job, rank: &Rank<'_>) -> Command {
        let settings = Settings {
            rank: rank.number as usize,
            size: job.size() as usize,
            job_file: rank.heap.into(),
            report: Some(rank.report),
            listener: rank.listener,
            endpoints: rank.endpoints.into(),
            cluster: None,
            stack_limit: None,
            program_file: None,
            legacy: Legacy::default(),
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

/// Runs the job and exits with its status. Returns only on failure, or after a comparison.
pub fn run(args: &Args, clusters: &'static dyn TemporaryClusters, detach: Detach) -> Result<(), CliError> {
    reject_renamed_variables()?;
    if args.compare {
        let mut plain = Command::new(find_program(&args.command[0])?);
        plain.arg0(&args.command[0]).args(&args.command[1..]);
        return scifs_jobs::compare::run(&args.site, plain);
    }
    if args.site.has_hosts() {
        // These mistakes need no login to be found.
        find_program(&args.command[0])?;
        find_part(installed::SPREAD_LIBRARY)?;
        find_part(installed::SPREAD_PROCESS)?;
        let arguments = std::env::args_os().skip(1).collect();
        return hosts::run(
            &args.site,
            Ranks { arguments, is_restartable: false, needs: Needs::default() },
            detach,
        );
    }
    let mut job = Job::new::<Spread>(&args.site, None)?;
    if job.size() as usize > RANKS_MAX {
        return Err(SpreadError::TooManyRanks.into());
    }
    job.listen(&args.site)?;
    let name = &args.command[0];
    let mut options = Options {
        // The other ranks find the code in shared memory, and only call themselves after the program.
        program: if job.first_rank() == 0 { find_program(name)? } else { name.into() },
        library: find_part(installed::SPREAD_LIBRARY)?,
        threads: args.threads,
        distribution: args.distribute,
        mixes_vendors: args.mix_vendors,
        prints_profile: args.profile,
        profile_json: None,
        hosts_dir: args.site.is_on_hosts().then(scifs_control::sockets::runtime_dir),
    };
    if options.library.to_string_lossy().contains([' ', ':']) {
        return Err(SpreadError::LibraryPath(options.library).into());
    }
    if let Some(path) = &args.profile_json
        && job.first_rank() == 0
    {
        // A wrong path must not waste a long run, and the program may change its directory.
        File::create(path).context("create", path)?;
        options.profile_json = Some(std::path::absolute(path).context("resolve", path)?);
    }
    let executable = find_part(installed::SPREAD_PROCESS)?;
    let ending =
        runtime::run(&job, &Spread { executable, command: args.command.clone(), options }, clusters)?;
    std::process::exit(ending.code.into())
}

/// Runs the coordinator of the parent process's job.
pub fn coordinate(clusters: &'static dyn TemporaryClusters) -> Result<(), CliError> {
    runtime::coordinate::<Spread>(clusters)
}

/// Fails if a variable has the name that release 0.3 documented. The job would run with other files than the
/// user has asked for.
fn reject_renamed_variables() -> Result<(), SpreadError> {
    let renamed =
        [("SCIFS_OMP_LIBRARY", installed::SPREAD_LIBRARY), ("SCIFS_OMP_PROCESS", installed::SPREAD_PROCESS)];
    for (old, part) in renamed {
        if std::env::var_os(old).is_some() {
            return Err(SpreadError::RenamedVariable { old, new: part.variable });
        }
    }
    Ok(())
}

fn find_program(name: &OsStr) -> Result<PathBuf, SpreadError> {
    scifs_jobs::find_program(name, std::env::var_os("PATH").as_deref())
        .ok_or_else(|| SpreadError::NoProgram(name.into()))
}

fn find_part(part: installed::Part) -> Result<PathBuf, SpreadError> {
    part.find().map_err(|paths| SpreadError::NotInstalled { name: part.name, paths, variable: part.variable })
}
