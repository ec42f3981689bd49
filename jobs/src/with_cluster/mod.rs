//! `scifs with-cluster`: runs a command on a private cluster that lasts as long as the job.
//!
//! Each rank is a launcher and a supervisor, which a [`Relay`] connects. The supervisor has the
//! [`JobCluster`](crate::cluster::JobCluster) and runs the command.

mod role;
mod survivor;

use std::ffi::OsString;
use std::os::fd::RawFd;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use clap::ValueHint;
use scifs_command::CliError;
use scifs_control::exit::Exit;

use crate::cluster::{self, Config, Meeting, Network};
use crate::failure::exit_code;
use crate::hosts::{self, HostList, Needs};
use crate::oom::OomWatch;
use crate::relay::Relay;
use crate::supervisor::Supervisor;
use crate::watch::Label;
use crate::{children, rank, sys, text};

pub use crate::daemon::Detach;
pub(crate) use role::{Kind, Task, supervise_rank};
pub(crate) use survivor::Survivor;

/// Run a command on several hosts, with a cluster of its own
///
/// With --hosts, this machine is rank 0, and ssh starts one more rank on each of the others. Otherwise, start it
/// once per rank, with srun or mpirun. The ranks form a cluster with one node per host and a random
/// secret. Each then runs COMMAND, with the mountpoint in SCIFS_MOUNT, and its rank and the number of ranks
/// in SCIFS_RANK and SCIFS_SIZE. When all commands have exited, the cluster ends and ITS FILES ARE DISCARDED.
/// Without a launcher, the job has one rank.
///
/// It needs no administrator and no configuration: only access to /dev/fuse and the fuse3 package. Without
/// --hosts, it also needs a directory that the hosts share, which by default is your home.
///
/// If a command or a node fails, or a rank receives SIGTERM, all commands get SIGTERM, and all ranks exit
/// with the status of that failure. SIGINT, SIGHUP, SIGQUIT, SIGUSR1 and SIGUSR2 are passed to the command.
/// Unless the job has failed, processes that a command leaves behind get the time of --grace to finish, and
/// are then killed with a warning. If the command is scifs run or scifs
/// java --state, the job continues without the ranks and nodes that fail.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
#[command(mut_group("HostList", |group| group.conflicts_with_all(["shared_dir", "job", "rank", "size"])))]
pub struct Args {
    #[command(flatten)]
    hosts: HostList,
    #[command(flatten)]
    network: Network,
    /// Mount options for every node; see scifs --help. By default, a node uses up to half of the memory that
    /// the job may use on its host
    #[arg(short, value_name = "OPTIONS")]
    options: Vec<String>,
    /// A directory that all hosts share, in which rank 0 briefly leaves its address (default: $HOME)
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    shared_dir: Option<PathBuf>,
    /// How long to wait for the other ranks to arrive, and then for their nodes to mount
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    timeout: u32,
    /// How long the commands may run after SIGTERM, and the processes that they leave behind after their exit.
    /// Keep it below Slurm's KillWait
    #[arg(long, value_name = "SECONDS", default_value_t = 20)]
    grace: u32,
    /// Let the other commands continue if this rank's command fails, and exit with its own status
    #[arg(long)]
    keep_going: bool,
    /// The name under which the ranks find each other (default: from the launcher)
    #[arg(long, value_name = "NAME")]
    job: Option<String>,
    /// The number of this rank, from 0 (default: from the launcher)
    #[arg(long, value_name = "R")]
    rank: Option<u32>,
    /// The number of ranks in the job (default: from the launcher)
    #[arg(long, value_name = "N")]
    size: Option<u32>,
    /// Run as the supervisor, which reads the launcher's signals from this descriptor (internal)
    #[arg(long, hide = true)]
    supervisor: Option<RawFd>,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, value_hint = ValueHint::CommandWithArguments)]
    command: Vec<OsString>,
}

const EXAMPLES: &str = "\
Examples:
  scifs with-cluster --hosts bob,alice@carol -- python3 train.py
  srun --nodes 4 scifs with-cluster -- python3 train.py
  srun --nodes 4 scifs with-cluster -o memory=32G -- sh -c 'scifs exec ./solver $SCIFS_MOUNT/grid'
  mpirun -n 8 scifs with-cluster -- scifs java -jar app.jar
  scifs with-cluster -- bash
  scifs with-cluster --job nightly --rank 1 --size 4 -- ./worker";

/// Runs this rank and exits with its status. Returns only on failure.
pub fn run(args: &Args, detach: Detach) -> Result<(), CliError> {
    let launcher = args.supervisor.map(sys::take_descriptor).transpose().map_err(CliError::Signals)?;
    let timeout = Duration::from_secs(args.timeout.into());
    let task = Task {
        command: args.command.clone(),
        kind: if args.keep_going { Kind::IndependentCommands } else { Kind::Commands },
        grace: Duration::from_secs(args.grace.into()),
        label: Label::of_this_command(),
    };
    if args.hosts.is_given() {
        let needs = Needs { program: args.command.first().cloned(), ..Needs::default() };
        let job = hosts::Job {
            hosts: &args.hosts,
            network: &args.network,
            options: &args.options,
            timeout,
            task,
            needs,
        };
        std::process::exit(job.run(detach)?.into());
    }
    let given = rank::Partial { job: args.job.clone(), rank: args.rank, size: args.size };
    let config = Config {
        place: given.or_environment()?.complete("single", timeout)?,
        meeting: Meeting::SharedDir(args.shared_dir.clone().or_else(std::env::home_dir)),
        network: args.network.clone(),
        options: args.options.clone(),
        detach,
    };
    let code = match launcher {
        Some(pipe) => supervise_rank(&task, config, std::fs::File::from(pipe), None)?,
        None => {
            cluster::check_options(&config.options)?;
            launch(&config)?
        }
    };
    std::process::exit(code.into())
}

/// Runs the supervisor, and returns its exit code.
fn launch(config: &Config) -> Result<u8, CliError> {
    let _oom = OomWatch::start();
    let mut relay = Relay::new(Supervisor::new()?)?;
    relay.spawn("with-cluster", |command| command.args(std::env::args_os().skip(2)))?;
    conclude(relay.wait()[0], config.place.rank, config.detach)
}

/// Returns the exit code of a rank's supervisor, or cleans up after one that was killed.
pub(crate) fn conclude(status: ExitStatus, rank: u32, detach: Detach) -> Result<u8, CliError> {
    let Some(signal) = status.signal() else { return Ok(exit_code(status)) };
    cluster::remove_abandoned(detach);
    children::kill_all();
    let signal = text::signal_name(signal);
    let message = format!("the supervisor of {} was killed by {signal}", cluster::describe_rank(rank));
    Err(CliError::Reported { message, exit: Exit::Failed })
}
