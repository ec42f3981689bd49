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
use std::process::Stdio;
use std::time::Duration;

use clap::ValueHint;
use scifs_command::CliError;
use scifs_control::exit::Exit;

use crate::cluster::{self, Config};
use crate::failure::exit_code;
use crate::relay::Relay;
use crate::supervisor::Supervisor;
use crate::{children, rank, sys, text};

pub use crate::daemon::Detach;
pub(crate) use survivor::Survivor;

/// Give a command of a Slurm or MPI job a cluster of its own
///
/// Start it once per rank, with srun or mpirun. The ranks form a cluster with one node per host and a random
/// secret. Each then runs COMMAND, with the mountpoint in SCIFS_MOUNT, and its rank and the number of ranks
/// in SCIFS_RANK and SCIFS_SIZE. When all commands have exited, the cluster ends and ITS FILES ARE DISCARDED.
/// Without a launcher, the job has one rank.
///
/// It needs no administrator and no configuration: only access to /dev/fuse, the fuse3 package, and a
/// directory that the hosts share, which by default is your home.
///
/// If a command or a node fails, or a rank receives SIGTERM, all commands get SIGTERM, and all ranks exit
/// with the status of that failure. SIGINT, SIGHUP, SIGQUIT, SIGUSR1 and SIGUSR2 are passed to the command.
/// Processes that a command leaves behind are killed when the job ends. If the command is scifs run or scifs
/// java --state, the job continues without the ranks and nodes that fail.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Args {
    /// Mount options for every node; see scifs --help. By default, a node uses up to half of the memory that
    /// the job may use on its host
    #[arg(short, value_name = "OPTIONS")]
    options: Vec<String>,
    /// A directory that all hosts share, in which rank 0 briefly leaves its address (default: $HOME)
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    shared_dir: Option<PathBuf>,
    /// Connect the nodes through the network of this interface of rank 0, such as ib0 (default: the network
    /// of its host name, or else any that works)
    #[arg(long, value_name = "NAME")]
    interface: Option<String>,
    /// How long to wait for the other ranks to arrive, and then for their nodes to mount
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    timeout: u32,
    /// How long the commands may run after SIGTERM before they are killed. Keep it below Slurm's KillWait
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
  srun --nodes 4 scifs with-cluster -- python3 train.py
  srun --nodes 4 scifs with-cluster -o memory=32G -- sh -c 'scifs exec ./solver $SCIFS_MOUNT/grid'
  mpirun -n 8 scifs with-cluster -- scifs java -jar app.jar
  scifs with-cluster -- bash
  scifs with-cluster --job nightly --rank 1 --size 4 -- ./worker";

/// Runs this rank and exits with its status. Returns only on failure.
pub fn run(args: &Args, detach: Detach) -> Result<(), CliError> {
    let launcher = args.supervisor.map(sys::take_descriptor).transpose().map_err(CliError::Signals)?;
    let given = rank::Partial { job: args.job.clone(), rank: args.rank, size: args.size };
    let config = Config {
        place: given.or_environment()?.complete("single", Duration::from_secs(args.timeout.into()))?,
        shared_dir: args.shared_dir.clone().or_else(std::env::home_dir),
        interface: args.interface.clone(),
        options: args.options.clone(),
        detach,
    };
    let code = match launcher {
        Some(pipe) => role::run(args, config, pipe.into())?,
        None => {
            config.check()?;
            launch(&config)?
        }
    };
    std::process::exit(code.into())
}

/// Runs the supervisor, and returns its exit code.
fn launch(config: &Config) -> Result<u8, CliError> {
    let mut relay = Relay::new(Supervisor::new()?)?;
    let arguments: Vec<_> = std::env::args_os().skip(2).collect();
    relay.spawn("with-cluster", &arguments, Stdio::inherit())?;
    let status = relay.wait()[0];
    let Some(signal) = status.signal() else { return Ok(exit_code(status)) };
    cluster::remove_abandoned(config.detach);
    children::kill_all();
    let signal = text::signal_name(signal);
    let message = format!("the supervisor of {} was killed by {signal}", config.describe_rank());
    Err(CliError::Reported { message, exit: Exit::Failed })
}
