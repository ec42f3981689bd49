//! The launcher: the parent of the coordinator and of the local processes.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use scifs_channel::roster::{ROSTER_FILE, Roster};
use scifs_command::{CliError, Process};
use scifs_control::exit::Exit;
use scifs_control::sockets;
use scifs_control::tools::SELF_EXE;
use signal_hook::consts::{SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGTERM};

use super::job::{Cluster, Job};
use super::process::RankProcess;
use super::protocol::{Instruction, Outcome, Report, Start};
use super::{Runtime, coordinator};
use crate::error::IoContext;
use crate::failure::{Failure, pass_on_ctrl_c};
use crate::lines::Link;
use crate::oom::OomWatch;
use crate::supervisor::{Event, KILL_TIMEOUT, ReceivedSignal, Role, Supervisor, supervise};
use crate::{MOUNT_VARIABLE, TemporaryClusters, sys, text};

/// How long a rank other than 0 lets the job continue after a signal. mpirun signals all ranks at once.
const SIGNAL_GRACE: Duration = Duration::from_secs(10);
/// How long to wait for the processes after telling them to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the coordinator to clean up. It continues alone afterwards.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The same after a failure on an existing cluster, whose mount may block until a node is declared dead.
const FAILURE_CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);
const ROSTER_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Ending {
    /// The exit code of this process.
    pub code: u8,
    pub profile: Option<serde_json::Value>,
}

/// Runs the job.
pub fn run<R: Runtime>(
    job: &Job,
    runtime: &R,
    clusters: &'static dyn TemporaryClusters,
) -> Result<Ending, CliError> {
    // The process that has started a private cluster watches the host itself.
    let _oom = std::env::var_os(MOUNT_VARIABLE).is_none().then(OomWatch::start);
    let mut launcher = Launcher::start(job, runtime, clusters)?;
    supervise(&mut launcher);
    // The cluster remains if the coordinator was killed or has failed to remove it.
    if let Cluster::Temporary(cluster) = &job.cluster
        && let Err(error) = cluster.remove(clusters)
    {
        text::complain(&error.to_string());
    }
    let is_dispensable = job.is_dispensable::<R>();
    let describe = |failure: Failure| if is_dispensable { failure.only_cause() } else { failure };
    let code = match launcher.result.map_err(|failure| describe(failure).into_error())? {
        _ if job.first_rank() != 0 => 0,
        code if launcher.has_seen_ctrl_c && R::is_exit_by_signal(SIGINT) => pass_on_ctrl_c(code)?,
        code => code,
    };
    Ok(Ending { code, profile: launcher.profile })
}

/// The life cycle of a launcher. Each stage also names the timer that limits it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
enum Stage {
    /// The coordinator has not decided how the job ends. Only a signal starts the timer.
    Running,
    /// The job has succeeded, and the remaining processes have been told to exit.
    Exiting,
    Killing,
    /// The coordinator removes the job's files or its cluster.
    CleaningUp,
    Finished,
}

struct Launcher<'a, R> {
    /// An input of `None` means that the coordinator has exited.
    supervisor: Supervisor<Option<Instruction>, Stage>,
    runtime: &'a R,
    job: &'a Job,
    stage: Stage,
    /// Set until the coordinator has exited or has been told to clean up.
    coordinator: Option<Link>,
    /// The processes of the ranks that have not exited.
    processes: Vec<RankProcess>,
    /// The PID of the lowest local rank, once it has started.
    first_pid: Option<u32>,
    /// The distinct signals that were meant for the job.
    received: Vec<i32>,
    has_seen_ctrl_c: bool,
    profile: Option<serde_json::Value>,
    /// This lies in the past until a cleanup begins that is worth waiting for.
    cleanup_deadline: Instant,
    /// The coordinator's decision. Until that arrives, this is the failure to report if it never does.
    result: Result<u8, Failure>,
}

impl<R: Runtime> Role for Launcher<'_, R> {
    type Input = Option<Instruction>;
    type Timer = Stage;

    fn supervisor(&mut self) -> &mut Supervisor<Self::Input, Stage> {
        &mut self.supervisor
    }

    fn handle(&mut self, event: Event<Self::Input, Stage>) {
        match (event, self.stage) {
            (Event::Exited { pid, status }, _) => self.on_exit(pid, status),
            (Event::Input(Some(instruction)), Stage::Running) => self.on_instruction(instruction),
            (Event::Input(None), _) => self.on_coordinator_exit(),
            (Event::Signal(signal), Stage::Running) => self.on_signal(signal),
            (Event::Timer(_), Stage::Running) => self.report_interruption(),
            (Event::Timer(_), Stage::Exiting) => self.kill_processes(),
            (Event::Timer(_), Stage::Killing) => self.clean_up(),
            (Event::Timer(_), _) => self.await_cleanup(),
            (Event::Input(Some(_)) | Event::Signal(_) | Event::LauncherKilled, _) => {}
        }
        if matches!(self.stage, Stage::Exiting | Stage::Killing) && self.processes.is_empty() {
            self.clean_up();
        }
    }

    fn is_finished(&self) -> bool {
        self.stage == Stage::Finished
    }
}

impl<'a, R: Runtime> Launcher<'a, R> {
    fn start(
        job: &'a Job,
        runtime: &'a R,
        clusters: &'static dyn TemporaryClusters,
    ) -> Result<Self, CliError> {
        let first_report = Report::Job(job.clone(), runtime);
        serde_json::to_string(&first_report).context("encode the paths of", "the job")?;
        // A shell ignores SIGQUIT for a job in the background, whose threads the user may still want to see.
        let mut signals = sys::unless_ignored(&[SIGHUP, SIGINT, SIGTERM]).map_err(CliError::Signals)?;
        signals.push(SIGQUIT);
        signals.extend(sys::unless_ignored(R::PROGRAM_SIGNALS).map_err(CliError::Signals)?);
        let mut supervisor = Supervisor::with_signals(signals)?;
        let inputs = supervisor.inputs();
        let (link, socket) =
            Link::open(move |instruction| inputs.send(instruction)).context("create", "a socket")?;
        let pid = if matches!(&job.cluster, Cluster::Mounted(membership) if membership.is_supervised) {
            // The supervisor cleans up after this process, and can exit even if the mount blocks this one.
            coordinator::spawn_thread::<R>(socket, clusters);
            std::process::id()
        } else {
            let mut command = Command::new(SELF_EXE);
            command.arg(format!("{}-coordinator", R::NAME)).process_group(0).stdin(OwnedFd::from(socket));
            // It may outlive this process, and must not keep the caller's pipes open.
            command.stdout(Stdio::null()).stderr(Stdio::null());
            supervisor.spawn_helper(&mut command).context("start", SELF_EXE)?.id()
        };
        link.send(&first_report);
        let death = format!("the coordinator ({}) has died", text::describe_process(pid));
        Ok(Self {
            supervisor,
            runtime,
            job,
            stage: Stage::Running,
            coordinator: Some(link),
            processes: Vec::new(),
            first_pid: None,
            received: Vec::new(),
            has_seen_ctrl_c: false,
            profile: None,
            cleanup_deadline: Instant::now(),
            result: Err(Failure::of_job(&death)),
        })
    }

    fn report(&self, report: &Report<R>) {
        if let Some(coordinator) = &self.coordinator {
            coordinator.send(report);
        }
    }

    fn on_instruction(&mut self, instruction: Instruction) {
        match instruction {
            Instruction::Start(start) => self.spawn_processes(&start),
            Instruction::Print(text) => print_in_background(text),
            Instruction::Warn(message) => text::complain(&message),
            Instruction::Profile(profile) => self.profile = Some(profile),
            Instruction::Stop(result) => {
                self.result = result;
                if self.result.is_ok() {
                    self.dismiss_processes();
                } else {
                    self.kill_processes();
                }
            }
        }
    }

    fn spawn_processes(&mut self, start: &Start) {
        // The job was interrupted, and the instruction to stop is about to arrive.
        if self.received.iter().any(|signal| *signal != SIGQUIT) {
            return;
        }
        for (rank, heap) in (self.job.first_rank()..).zip(&start.heaps) {
            let child =
                match RankProcess::spawn(&mut self.supervisor, self.runtime, self.job, start, rank, heap) {
                    Ok(child) => child,
                    Err(error) => return self.report(&Report::Ended(Outcome::Failed(Failure::fatal(error)))),
                };
            if let Some(process) = Process::from_pid(child.pid()) {
                self.report(&Report::Spawned { rank, process, heap: heap.clone() });
            }
            if let Cluster::Temporary(cluster) = &self.job.cluster {
                cluster.publish(heap, rank, child.pid());
            }
            self.first_pid.get_or_insert(child.pid());
            self.processes.push(child);
        }
    }

    fn on_exit(&mut self, pid: u32, status: ExitStatus) {
        let Some(index) = self.processes.iter().position(|process| process.pid() == pid) else { return };
        let outcome = self.processes.remove(index).on_exit::<R>(status, &self.received);
        if self.stage == Stage::Running {
            self.report(&Report::Ended(outcome));
        }
    }

    fn on_coordinator_exit(&mut self) {
        self.coordinator = None;
        match self.stage {
            Stage::Running => self.kill_processes(),
            Stage::Exiting | Stage::Killing => {}
            Stage::CleaningUp | Stage::Finished => self.stage = Stage::Finished,
        }
    }

    /// Forwards a signal to rank 0. A launcher that does not run that rank ends the job.
    fn on_signal(&mut self, signal: ReceivedSignal) {
        let ReceivedSignal { number, is_from_terminal, .. } = signal;
        if R::PROGRAM_SIGNALS.contains(&number) {
            if let Some(pid) = self.first_pid
                && self.job.first_rank() == 0
            {
                self.supervisor.signal(pid, number);
            }
            return;
        }
        if self.job.is_dispensable::<R>() && signal.pass_on_shutdown() {
            return;
        }
        self.has_seen_ctrl_c |= is_from_terminal && number == SIGINT;
        if !self.received.contains(&number) {
            self.received.push(number);
        }
        match self.first_pid {
            Some(pid) if self.job.first_rank() == 0 => {
                if number == SIGQUIT {
                    self.report(&Report::ThreadsWanted);
                }
                // The terminal signals the whole process group, which includes rank 0.
                if !is_from_terminal {
                    self.supervisor.signal(pid, number);
                }
            }
            Some(pid) if number == SIGQUIT => self.supervisor.signal(pid, number),
            Some(_) => self.supervisor.set_timer(Stage::Running, SIGNAL_GRACE),
            None if number == SIGQUIT => {}
            None => self.report_interruption(),
        }
    }

    fn report_interruption(&self) {
        let rank = self.job.first_rank();
        let process = text::describe_process(std::process::id());
        let signal = text::signal_name(self.received.last().copied().unwrap_or(SIGINT));
        let message = format!("the launcher of rank {rank} ({process}) was interrupted by {signal}");
        let error = CliError::Reported { message, exit: Exit::Interrupted };
        self.report(&Report::Ended(Outcome::Failed(Failure::fatal(error))));
    }

    fn enter(&mut self, stage: Stage, timeout: Duration) {
        debug_assert!(stage > self.stage);
        self.supervisor.cancel_timer(self.stage);
        self.supervisor.set_timer(stage, timeout);
        self.stage = stage;
    }

    fn dismiss_processes(&mut self) {
        for process in &mut self.processes {
            process.close_stdin();
        }
        self.enter(Stage::Exiting, EXIT_TIMEOUT);
    }

    fn kill_processes(&mut self) {
        for process in &self.processes {
            self.supervisor.signal(process.pid(), SIGKILL);
        }
        self.enter(Stage::Killing, KILL_TIMEOUT);
    }

    fn clean_up(&mut self) {
        if self.coordinator.take().is_none() {
            self.stage = Stage::Finished;
        } else if self.result.is_err() && matches!(self.job.cluster, Cluster::Mounted(_)) {
            self.enter(Stage::CleaningUp, FAILURE_CLEANUP_TIMEOUT);
        } else {
            self.cleanup_deadline = Instant::now() + CLEANUP_TIMEOUT;
            self.enter(Stage::CleaningUp, ROSTER_INTERVAL);
        }
    }

    /// A silent host blocks the coordinator. The hub gives that host up once this process has exited.
    fn await_cleanup(&mut self) {
        let is_host_silent = self.job.is_on_hosts()
            && File::open(sockets::runtime_dir().join(ROSTER_FILE))
                .is_ok_and(|file| Roster(file).is_any_host_silent());
        if is_host_silent || Instant::now() >= self.cleanup_deadline {
            self.stage = Stage::Finished;
        } else {
            self.supervisor.set_timer(Stage::CleaningUp, ROSTER_INTERVAL);
        }
    }
}

/// A standard output that nobody reads must not keep the launcher from ending the job.
fn print_in_background(text: String) {
    // The launcher drops a thread dump if the standard output is closed.
    thread::spawn(move || drop(io::stdout().write_all(text.as_bytes())));
}
