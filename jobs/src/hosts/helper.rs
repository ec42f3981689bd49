//! The helper: answers the launcher's requests on one host, and then runs that host's rank.

use std::ffi::{OsStr, OsString};
use std::io::{self, BufRead, BufReader, PipeReader, Write};
use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, thread};

use crossbeam_channel::bounded;
use rustix::process::{Resource, Signal, geteuid, getrlimit, setrlimit};
use scifs_command::{CliError, Process, text};
use scifs_control::exit::Exit;
use scifs_control::options::{Options, UserIds};
use scifs_control::tools::SELF_EXE;
use scifs_processor::Processor;
use scios::auth::Secret;
use scios::limits::RDMA_LANE_LOCKED_BYTES;
use scios::node::{FabricKind, NoHooks, Node, RoundTrips};
use serde::Serialize;

use super::checks::check_fuse;
use super::protocol::{
    Assignment, Facts, HELPER_COMMAND, MARKER, Request, Surroundings, TrialNode, with_own_directory,
};
use super::session::in_parallel;
use super::slots;
use super::tether::HelperEnd;
use crate::cluster::{self, Channel, Config, Door, Host, Meeting};
use crate::daemon::Detach;
use crate::error::IoContext;
use crate::memory::{NodeMemory, with_any_size};
use crate::oom::OomWatch;
use crate::relay::Relay;
use crate::supervisor::{Supervisor, on_sigterm};
use crate::text::complain;
use crate::{lines, sys, with_cluster};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Run as the supervisor of a rank, which reads from this descriptor
    #[arg(long)]
    supervisor: Option<RawFd>,
    /// The descriptor on which the supervisor of rank 0 accepts the others
    #[arg(long)]
    listener: Option<RawFd>,
}

/// Runs a helper or the supervisor behind it.
pub fn run(args: &Args, detach: Detach) -> Result<(), CliError> {
    let code = match args.supervisor {
        Some(pipe) => supervise(pipe, args.listener, detach)?,
        None => serve(detach)?,
    };
    std::process::exit(code.into())
}

fn serve(detach: Detach) -> Result<u8, CliError> {
    let descriptor_limit = getrlimit(Resource::Nofile);
    let mut door = None;
    let mut node = Err("it has no node".to_owned());
    answer(collect_facts());
    let mut line = String::new();
    while io::stdin().read_line(&mut line).is_ok_and(|length| length > 0) {
        match serde_json::from_str(&std::mem::take(&mut line)).context("parse", "the launcher's request")? {
            Request::Execute(arguments) => answer(execute(&arguments)),
            Request::FindProgram { name, surroundings } => answer(find_program(&name, &surroundings)),
            Request::FindFile { path, surroundings } => {
                let path = surroundings.directory().join(path);
                answer(
                    path.metadata()
                        .map(drop)
                        .map_err(|error| format!("cannot find {}: {error}; copy it there", path.display())),
                );
            }
            Request::ResolveMemory(options) => answer(NodeMemory::resolve(&options)),
            Request::Listen { network, key } => {
                let opened = Door::for_probes(&network, key).map_err(|error| error.to_string());
                answer(opened.map(|opened| door.insert(opened).port()));
            }
            Request::Probe { targets, timeout } => {
                answer(Ok(in_parallel(targets, |target| {
                    cluster::probe(target.address, &target.key, timeout)
                })));
            }
            Request::Join(trial) => {
                node = start_node(trial).map(Arc::new);
                answer(node.clone().map(|node| node.incarnation().address()));
            }
            Request::Ping => answer(node.clone().and_then(|node| ping(&node))),
            Request::Bandwidth(member) => answer(node.clone().map(|node| node.bandwidth(&member))),
            Request::Reset => {
                // A node raises the limit, which the user's command must not inherit.
                setrlimit(Resource::Nofile, descriptor_limit).context("restore", "ulimit -n")?;
                let error = Command::new(SELF_EXE).arg0("scifs").arg(HELPER_COMMAND).exec();
                return Ok(Err(error).context("start", SELF_EXE)?);
            }
            Request::Tether { network, key, timeout } => match Door::for_channels(&network, key) {
                Ok((door, channels)) => {
                    answer(Ok(door.port()));
                    // The launcher reports it if it cannot connect.
                    let Ok(channel) = channels.recv_timeout(timeout) else { return Ok(Exit::Failed.code()) };
                    drop(door);
                    return run_tethered(channel, detach);
                }
                Err(error) => answer(Err::<(), _>(error.to_string())),
            },
        }
    }
    Ok(Exit::Success.code())
}

fn answer(result: Result<impl Serialize, String>) {
    // If the launcher is gone, the standard input ends too.
    let _ = writeln!(io::stdout(), "{MARKER}{}", serde_json::json!(result));
}

fn collect_facts() -> Result<Facts, String> {
    let UserIds { uid, gid } = UserIds::of_this_process();
    let ssh = env::var("SSH_CONNECTION").unwrap_or_default();
    Ok(Facts {
        host: Host::of_this_process(),
        uid,
        gid,
        kernel: rustix::system::uname().release().to_string_lossy().into_owned(),
        cpus: thread::available_parallelism().map_or(1, Into::into),
        processor: Processor::of_this_machine().clone(),
        fuse: check_fuse(),
        file_size_limit: crate::check_file_size_limit(),
        addresses: cluster::addresses().map_err(|error| format!("cannot list its addresses: {error}"))?,
        ssh_ends: ssh.split(' ').filter_map(|word| word.parse().ok()).collect(),
        has_rdma_device: fs::read_dir("/sys/class/infiniband")
            .is_ok_and(|mut devices| devices.next().is_some()),
    })
}

fn execute(arguments: &[OsString]) -> Result<String, String> {
    let mut command = Command::new(SELF_EXE);
    command.arg0("scifs").args(arguments).stdin(Stdio::null());
    let output =
        sys::tie_to_parent(&mut command).output().map_err(|error| format!("cannot start scifs: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    Err(errors
        .rsplit_once("scifs: ")
        .map_or_else(|| output.status.to_string(), |(_, last)| last.trim().into()))
}

fn find_program(name: &OsStr, surroundings: &Surroundings) -> Result<(), String> {
    let is_path = name.as_bytes().contains(&b'/');
    let name = if is_path { surroundings.directory().join(name).into() } else { name.to_owned() };
    match crate::find_program(&name, Some(&with_own_directory("PATH"))) {
        Some(_) => Ok(()),
        None => Err(format!(
            "cannot find the program {}; install it there, because only scifs java and scifs spread need \
             no copy",
            name.display()
        )),
    }
}

/// Abandons work that takes too long, because RDMA packets may vanish without an error. Its thread
/// ends with the next reset.
fn in_time<T: Send + 'static>(
    timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let (sender, receiver) = bounded(1);
    thread::spawn(move || sender.send(work()));
    receiver.recv_timeout(timeout).map_err(|_| format!("no answer from the others in {timeout:?}"))
}

fn start_node(trial: TrialNode) -> Result<Node, String> {
    // A trial node stores no pages.
    let options = Options::load(&with_any_size(&trial.options), trial.join.as_deref())
        .map_err(|error| error.to_string())?;
    // With less, a node may start, but has no lane for pages and runs out of memory for its connections.
    let locked_min = 2 * RDMA_LANE_LOCKED_BYTES;
    let is_limited = getrlimit(Resource::Memlock).current.is_some_and(|limit| limit < locked_min);
    if options.fabric != FabricKind::Tcp && is_limited && !geteuid().is_root() {
        return Err(format!("ulimit -l is below {}", text::bytes(locked_min)));
    }
    let port = trial.network.reserve_port().map_err(|error| error.to_string())?;
    let mut config = options.node_config(trial.name, Secret::from_bytes(&trial.secret.0));
    config.listen = Some(SocketAddr::new(trial.listen, port.number).to_string());
    in_time(config.failure_timeout, || Node::start(config, Arc::new(NoHooks)))?
        .map_err(|error| error.to_string())
}

fn ping(node: &Node) -> Result<Vec<RoundTrips>, String> {
    let incarnation = node.incarnation();
    in_time(node.config().failure_timeout, move || incarnation.pinger().ping_all(&incarnation))
}

fn run_tethered(channel: Channel, detach: Detach) -> Result<u8, CliError> {
    let (tether, input) = HelperEnd::new(channel).context("create", "a pipe")?;
    let code = run_rank(BufReader::new(input), detach).unwrap_or_else(|error| {
        complain(&error.to_string());
        error.exit().code()
    });
    // This fails only if the launcher is gone.
    let _ = tether.finish(code);
    Ok(code)
}

/// Acts as the launcher of a rank, with the signals that arrive through the tether. Their end counts as SIGKILL.
fn run_rank(mut launcher: BufReader<PipeReader>, detach: Detach) -> Result<u8, CliError> {
    let mut line = String::new();
    if launcher.read_line(&mut line).context("read", "the launcher's pipe")? == 0 {
        // The job could not be started on another host.
        return Ok(Exit::Failed.code());
    }
    let assignment: Assignment = serde_json::from_str(&line).context("parse", "the launcher's message")?;
    if let Some(mask) = assignment.surroundings.umask {
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(mask));
    }
    let _oom = OomWatch::start();
    let mut relay = Relay::new(Supervisor::behind(launcher)?)?;
    let (pid, pipe) =
        relay.spawn(HELPER_COMMAND, |command| assignment.surroundings.apply(command.stdin(Stdio::null())))?;
    lines::send(pipe, &assignment);
    if let Some(supervisor) = Process::from_pid(pid) {
        on_sigterm(move || supervisor.signal(Signal::TERM))?;
    }
    match relay.wait().pop() {
        Some(status) => with_cluster::conclude(status, assignment.place.rank, detach),
        None => Ok(Exit::Failed.code()),
    }
}

fn supervise(pipe: RawFd, listener: Option<RawFd>, detach: Detach) -> Result<u8, CliError> {
    let listener = listener.map(sys::take_descriptor).transpose().context("inherit", "a socket")?;
    let mut launcher =
        BufReader::new(fs::File::from(sys::take_descriptor(pipe).context("inherit", "a pipe")?));
    let mut line = String::new();
    launcher.read_line(&mut line).context("read", "the launcher's pipe")?;
    let Assignment { place, network, options, arrangement, task, slots, .. } =
        serde_json::from_str(&line).context("parse", "the launcher's message")?;
    if let Some(count) = slots {
        slots::confine_to(count).context("apply", "slots=")?;
    }
    let config = Config { place, meeting: Meeting::Arranged(arrangement), network, options, detach };
    with_cluster::supervise_rank(&task, config, launcher, listener.map(Into::into))
}
