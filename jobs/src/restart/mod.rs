//! `scifs run`: runs a job's ranks again from their last checkpoint when one fails. `DESIGN.md` describes it.
//!
//! This file has the command line and the launcher, which passes a [`Plan`] and signals to its supervisor.

mod agent;
mod board;
mod error;
mod output;
mod parts;
mod ranks;
mod record;
mod role;
mod store;
mod temporary;
mod tree;
mod venue;

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::fd::RawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueHint;
use scifs_command::CliError;
use scifs_control::mounts;
use serde::{Deserialize, Serialize};

use crate::error::{IoContext, JobError};
use crate::failure::exit_code;
use crate::hosts::{self, Needs};
use crate::relay::Relay;
use crate::rendezvous::Place;
use crate::supervisor::Supervisor;
use crate::temporary::TemporaryCluster;
use crate::with_cluster::{Detach, Survivor};
use crate::{Site, TemporaryClusters, children, lines, sys, text};

pub(crate) use board::CONTROL_DIR;
pub(crate) use error::RunError;
pub(crate) use ranks::{ATTEMPT_VARIABLE, STATE_VARIABLE};

const HELPER_COMMAND: &str = "run-helper";
/// A record, which names the launcher of each rank, must fit into an extended attribute.
const RANKS_MAX: u32 = 1000;

/// Run a job that restarts from its last checkpoint after a failure
///
/// Start the same command once per rank, with srun, mpirun or any other launcher. Each rank runs COMMAND, with
/// the state directory in SCIFS_STATE, its rank and the number of ranks in SCIFS_RANK and SCIFS_SIZE, and the
/// number of restarts so far in SCIFS_RESTARTS. Without a launcher, the job has one rank.
///
/// With --hosts, start it only once. This machine is rank 0, and ssh starts one more rank on each of the others,
/// which need the program but not SciFS. The job and its files end with this command.
///
/// The program keeps its state in files of that directory, and all ranks call scifs_checkpoint() when they are
/// consistent. If a command fails, or a launcher or its node is lost, the remaining launchers kill all commands,
/// return the directory to the last checkpoint, and run ALL ranks again from their start. Running the same
/// command later on the same cluster resumes in the same way. A
/// checkpoint survives the loss of any one of three or more nodes.
///
/// SIGINT, SIGTERM and SIGHUP are passed to the commands, and end the job within ten seconds. SIGQUIT, SIGUSR1
/// and SIGUSR2 are only passed on.
///
/// Tell the job's launcher to spare the survivors: srun --kill-on-bad-exit=0 --no-kill --wait=0, or Open MPI's
/// mpirun --enable-recovery. Under MPICH, use mpirun -disable-auto-cleanup sh -c 'scifs run ...; exit $?'.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
#[command(mut_args(adapt_site_option))]
pub struct Args {
    /// The directory with the job's state. It is on a SciFS mount or relative to that of --mount, and must be
    /// absent, empty or belong to this job
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    state: PathBuf,
    #[command(flatten)]
    policy: Policy,
    #[command(flatten)]
    site: Site,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, value_hint = ValueHint::CommandWithArguments)]
    command: Vec<OsString>,
}

/// Adapts the options of [`Site`] that have a further meaning for a restartable job.
fn adapt_site_option(option: clap::Arg) -> clap::Arg {
    match option.get_id().as_str() {
        "nodes" => option.help(
            "Run N ranks on a temporary cluster of N nodes on this machine, whose files are then discarded",
        ),
        "mount" => option.help(
            "The directory on a SciFS mount at which a relative --state starts (default: $SCIFS_MOUNT, or \
             else the working directory)",
        ),
        "job" => option.help(
            "The name under which the ranks find each other (default: from the launcher). It also marks the \
             state directory as belonging to this job; without this option, the mark is derived from COMMAND",
        ),
        "timeout" => option.help(
            "How long to wait for the other ranks to arrive, and for this rank's node to return after a \
             failure",
        ),
        _ => option,
    }
}

const EXAMPLES: &str = "\
Examples:
  scifs run --hosts bob,carol --state job -- ./solver
  scifs run --nodes 3 --state job -- ./solver
  srun -n 8 --kill-on-bad-exit=0 --no-kill scifs run --state /dsm/job --restarts 5 -- ./solver
  srun -N 4 --kill-on-bad-exit=0 --no-kill scifs with-cluster -- scifs run --state job -- python3 train.py
  mpirun -n 8 --enable-recovery scifs run --state /dsm/job --hold-output -- ./solver
  scifs run --state /dsm/job --job nightly --rank 1 --size 4 -- ./solver";

// The options that runtimes share. A doc comment would replace the description of the commands.
#[derive(Clone, Copy, Debug, clap::Args, Serialize, Deserialize)]
pub struct Policy {
    /// How often to restart the job before giving up
    #[arg(long, value_name = "N", default_value_t = 3, requires = "state")]
    restarts: u32,
    /// Hold back the standard output until the next checkpoint or the job's success, so that a restart
    /// repeats none. The launcher that runs rank 0 prints that of all ranks, in their order
    #[arg(long, requires = "state")]
    hold_output: bool,
}

/// A restartable job as the command line of `scifs run` or of a runtime describes it.
pub(crate) struct Request<'a> {
    pub(crate) site: &'a Site,
    pub(crate) state: &'a Path,
    pub(crate) policy: Policy,
    /// The program and the arguments that the user has named.
    pub(crate) program: &'a [OsString],
    pub(crate) command: Vec<OsString>,
    pub(crate) is_collective: bool,
}

/// All that a launcher's processes need to know.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Plan {
    /// The absolute path of the state directory.
    state: PathBuf,
    mountpoint: PathBuf,
    place: Place,
    /// The name that the state directory is marked with, which is the same in later runs.
    owner: String,
    policy: Policy,
    /// How long the processes that the commands leave behind may run after the last has exited.
    grace: Duration,
    /// Somebody may mount the node again after its daemon has exited.
    may_remount: bool,
    is_on_hosts: bool,
    command: Vec<OsString>,
    /// A checkpoint needs a call from each rank, instead of from any.
    is_collective: bool,
}

/// The first message to a supervisor.
#[derive(Debug, Serialize, Deserialize)]
enum Assignment {
    Rank(Plan),
    /// Start a cluster and a supervisor for each node. The state directory is relative to their mountpoints.
    AllRanks(Plan, TemporaryCluster),
}

/// Runs this rank and exits with the job's status. Returns only on failure.
pub fn run(args: &Args, clusters: &dyn TemporaryClusters, detach: Detach) -> Result<(), CliError> {
    if args.site.has_hosts() {
        check_private_state(&args.state)?;
        let arguments = std::env::args_os().skip(1).collect();
        let needs = Needs { program: args.command.first().cloned(), ..Needs::default() };
        return hosts::run(&args.site, hosts::Ranks { arguments, is_restartable: true, needs }, detach);
    }
    let request = Request {
        state: &args.state,
        policy: args.policy,
        site: &args.site,
        program: &args.command,
        command: args.command.clone(),
        is_collective: true,
    };
    launch(request, clusters)
}

/// Checks the state directory of a job whose cluster does not exist yet.
pub fn check_private_state(state: &Path) -> Result<(), CliError> {
    if state.is_absolute() { Err(RunError::AbsoluteState(state.into()).into()) } else { Ok(()) }
}

pub(crate) fn launch(request: Request<'_>, clusters: &dyn TemporaryClusters) -> Result<(), CliError> {
    let assignment = request.into_assignment()?;
    serde_json::to_string(&assignment).context("encode the paths of", "the job")?;
    let survivor = Survivor::declare(matches!(assignment, Assignment::Rank(_)))?;
    // `scifs with-cluster` then does all that a launcher would.
    if let (Some(Survivor::Supervisor), Assignment::Rank(plan)) = (survivor, &assignment) {
        std::process::exit(role::run(plan, Supervisor::new()?)?.into());
    }
    let mut relay = Relay::new(Supervisor::new()?)?;
    let (_, pipe) = relay.spawn(HELPER_COMMAND, |command| command)?;
    lines::send(pipe, &assignment);
    let status = relay.wait()[0];
    if status.success() {
        Survivor::report_success()?;
    }
    let Some(signal) = status.signal() else { std::process::exit(exit_code(status).into()) };
    children::kill_all();
    if let Assignment::AllRanks(_, cluster) = &assignment {
        cluster.remove(clusters)?;
    }
    Err(RunError::SupervisorKilled(text::signal_name(signal)).into())
}

impl Request<'_> {
    fn into_assignment(self) -> Result<Assignment, CliError> {
        let unique = format!("{:016x}", crate::random_id()?);
        let mut plan = Plan {
            state: self.state.into(),
            mountpoint: PathBuf::new(),
            place: Place { name: unique.clone(), rank: 0, size: 1, timeout: self.site.timeout() },
            owner: self.site.job.clone().unwrap_or_else(|| name_after(self.program)),
            policy: self.policy,
            is_on_hosts: self.site.is_on_hosts(),
            grace: self.site.grace(),
            may_remount: self.site.nodes.is_none() && !Survivor::is_enclosed(),
            command: self.command,
            is_collective: self.is_collective,
        };
        if let Some(nodes) = self.site.nodes {
            check_private_state(self.state)?;
            let cluster = TemporaryCluster::new(&format!("run-{unique}"), nodes, &self.site.options)?;
            plan.place.size = nodes;
            return Ok(Assignment::AllRanks(plan, cluster));
        }
        if self.site.has_stray_options() {
            return Err(JobError::OptionsWithoutNodes.into());
        }
        plan.place = self.site.place(&unique)?;
        if plan.place.size > RANKS_MAX {
            return Err(RunError::TooManyRanks.into());
        }
        let state = self.site.mount_or_inherited().unwrap_or_default().join(self.state);
        plan.state = std::path::absolute(&state).context("resolve", &state)?;
        // A link that is changed later must not lead restarted ranks to other files.
        if let Ok(target) = plan.state.canonicalize() {
            plan.state = target;
        }
        let mount = mounts::containing(&plan.state).map_err(CliError::MountTable)?;
        plan.mountpoint = mount.ok_or(JobError::NotMounted { path: plan.state.clone() })?.mountpoint;
        Ok(Assignment::Rank(plan))
    }
}

/// Names a job after its command line.
fn name_after(program: &[OsString]) -> String {
    let line: Vec<_> = program.iter().map(|word| word.as_bytes()).collect();
    format!("command-{:016x}", twox_hash::XxHash3_64::oneshot(&line.join(&0)))
}

#[derive(Debug, clap::Args)]
pub struct HelperArgs {
    /// Run as a supervisor, which reads from this descriptor, instead of as an agent
    #[arg(long)]
    supervisor: Option<RawFd>,
}

/// Runs a supervisor or an agent.
pub fn help(args: &HelperArgs, clusters: &dyn TemporaryClusters) -> Result<(), CliError> {
    let Some(descriptor) = args.supervisor else { return agent::run() };
    let mut launcher =
        BufReader::new(File::from(sys::take_descriptor(descriptor).map_err(CliError::Signals)?));
    let mut line = String::new();
    launcher.read_line(&mut line).context("read", "the launcher's pipe")?;
    let assignment = serde_json::from_str(&line).context("parse", "the launcher's message")?;
    let code = match assignment {
        Assignment::Rank(plan) => role::run(&plan, Supervisor::behind(launcher)?)?,
        Assignment::AllRanks(plan, cluster) => temporary::run(&plan, &cluster, launcher, clusters)?,
    };
    std::process::exit(code.into())
}
