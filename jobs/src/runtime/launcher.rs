//! The launcher: the parent of the coordinator and of the local processes.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use rustix::process::Signal;
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use super::Runtime;
use super::job::{Cluster, Job};
use super::process::{KILL_TIMEOUT, RankProcess};
use super::protocol::{Failure, Instruction, Outcome, Report, Start};
use crate::error::IoContext;
use crate::{TemporaryClusters, lines, sys, text};
use scifs::exit::Exit;
use scifs::tools::SELF_EXE;
use scifs_command::CliError;
use scifs_command::Process;

/// How long a rank other than 0 lets the job continue after a signal. mpirun signals all ranks at once.
const SIGNAL_GRACE: Duration = Duration::from_secs(10);
/// How long to wait for the processes after telling them to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the coordinator to clean up. It continues alone afterwards.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The same after a failure on an existing cluster, whose mount may block until a node is declared dead.
const FAILURE_CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);

enum Event {
    Signal { number: i32, is_from_kernel: bool },
    Instruction(Instruction),
    CoordinatorExited,
}

#[derive(Debug)]
pub struct Ending {
    /// The exit code of this process.
    pub code: u8,
    pub profile: Option<serde_json::Value>,
}

/// Runs the job.
pub fn run(job: &Job, runtime: &impl Runtime, clusters: &dyn TemporaryClusters) -> Result<Ending, CliError> {
    let mut launcher = Launcher::start(job, runtime)?;
    let result = launcher.supervise();
    launcher.stop_processes(result.is_ok());
    launcher.clean_up(result.is_ok(), clusters);
    let code = result.map_err(Failure::into_error)?;
    Ok(Ending { code: if job.first_rank() == 0 { code } else { 0 }, profile: launcher.profile })
}

struct Launcher<'a, R> {
    runtime: &'a R,
    job: &'a Job,
    events: Receiver<Event>,
    coordinator: Child,
    is_coordinator_running: bool,
    processes: Vec<RankProcess>,
    /// The distinct signals that were meant for the job.
    received: Vec<i32>,
    profile: Option<serde_json::Value>,
}

impl<'a, R: Runtime> Launcher<'a, R> {
    fn start(job: &'a Job, runtime: &'a R) -> Result<Self, CliError> {
        serde_json::to_string(&(job, runtime)).context("encode the paths of", "the job")?;
        let (sender, events) = unbounded();
        watch_signals(sender.clone())?;
        let mut coordinator = Command::new(SELF_EXE)
            .arg(format!("{}-coordinator", R::NAME))
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // It may outlive this process, and must not keep the caller's pipe open.
            .stderr(Stdio::null())
            .spawn()
            .context("start", SELF_EXE)?;
        let pipe = coordinator.stdout.take();
        thread::spawn(move || {
            // The receiver is gone only if the process is about to exit.
            for instruction in pipe.into_iter().flat_map(lines::receive) {
                let _ = sender.send(Event::Instruction(instruction));
            }
            let _ = sender.send(Event::CoordinatorExited);
        });
        let launcher = Self {
            runtime,
            job,
            events,
            coordinator,
            is_coordinator_running: true,
            processes: Vec::new(),
            received: Vec::new(),
            profile: None,
        };
        launcher.report(&Report::Job(job.clone(), runtime.clone()));
        Ok(launcher)
    }

    fn report(&self, report: &Report<R>) {
        if let Some(pipe) = &self.coordinator.stdin {
            lines::send(pipe, report);
        }
    }

    /// Returns the next event, or `None` at the deadline.
    fn next_event(&mut self, deadline: Option<Instant>) -> Option<Event> {
        let event = match deadline {
            Some(deadline) => self.events.recv_deadline(deadline).ok()?,
            None => self.events.recv().ok()?,
        };
        self.is_coordinator_running &= !matches!(event, Event::CoordinatorExited);
        Some(event)
    }

    /// Handles events until the coordinator has decided how the job ended.
    fn supervise(&mut self) -> Result<u8, Failure> {
        let mut deadline = None;
        loop {
            match self.next_event(deadline) {
                Some(Event::Instruction(Instruction::Start(start))) => self.spawn_processes(&start),
                Some(Event::Instruction(Instruction::Print(text))) => print_in_background(text),
                Some(Event::Instruction(Instruction::Warn(text))) => eprintln!("scifs: {text}"),
                Some(Event::Instruction(Instruction::Profile(profile))) => self.profile = Some(profile),
                Some(Event::Instruction(Instruction::Stop(result))) => return result,
                Some(Event::Signal { number: SIGCHLD, .. }) => self.reap(),
                Some(Event::Signal { number, is_from_kernel }) => {
                    deadline = deadline.or(self.on_signal(number, is_from_kernel));
                }
                Some(Event::CoordinatorExited) => {
                    let process = text::describe_process(self.coordinator.id());
                    return Err(Failure::new(&format!("the coordinator ({process}) has died")));
                }
                None => {
                    deadline = None;
                    self.report_interruption();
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
            match RankProcess::spawn(self.runtime, self.job, start, rank, heap) {
                Ok(process) => {
                    if let Some(process) = Process::from_pid(process.pid()) {
                        self.report(&Report::Spawned { rank, process, heap: heap.clone() });
                    }
                    self.processes.push(process);
                }
                Err(error) => {
                    return self.report(&Report::Ended(Outcome::Failed(Failure::from_error(error))));
                }
            }
        }
    }

    fn reap(&mut self) {
        let mut outcomes: Vec<_> =
            self.processes.iter_mut().filter_map(|process| process.reap::<R>(&self.received)).collect();
        outcomes.sort_by_key(|outcome| !matches!(outcome, Outcome::Failed(_)));
        for outcome in outcomes {
            self.report(&Report::Ended(outcome));
        }
    }

    /// Forwards a signal to the process of rank 0. Without that process, returns the time at which to end the job.
    fn on_signal(&mut self, number: i32, is_from_kernel: bool) -> Option<Instant> {
        if !self.received.contains(&number) {
            self.received.push(number);
        }
        if number == SIGQUIT && self.job.first_rank() == 0 && !self.processes.is_empty() {
            self.report(&Report::ThreadsWanted);
        }
        match self.processes.first() {
            // The terminal has signalled the whole process group, which includes the process.
            Some(_) if self.job.first_rank() == 0 && is_from_kernel && number != SIGHUP => {}
            Some(process) if self.job.first_rank() == 0 => process.signal(Signal::from_named_raw(number)?),
            Some(process) if number == SIGQUIT => process.signal(Signal::QUIT),
            Some(_) => return Some(Instant::now() + SIGNAL_GRACE),
            None if number == SIGQUIT => {}
            None => self.report_interruption(),
        }
        None
    }

    fn report_interruption(&self) {
        let rank = self.job.first_rank();
        let process = text::describe_process(std::process::id());
        let signal = text::signal_name(self.received.last().copied().unwrap_or(SIGINT));
        let message = format!("the launcher of rank {rank} ({process}) was interrupted by {signal}");
        let error = CliError::Reported { message, exit: Exit::Interrupted };
        self.report(&Report::Ended(Outcome::Failed(Failure::from_error(error))));
    }

    fn stop_processes(&mut self, is_success: bool) {
        if is_success {
            for process in &mut self.processes {
                process.close_stdin();
            }
            self.wait_for_processes(EXIT_TIMEOUT);
        }
        for process in self.processes.iter() {
            process.signal(Signal::KILL);
        }
        self.wait_for_processes(KILL_TIMEOUT);
    }

    fn wait_for_processes(&mut self, timeout: Duration) {
        let deadline = Some(Instant::now() + timeout);
        loop {
            for process in self.processes.iter_mut() {
                drop(process.reap::<R>(&[]));
            }
            if self.processes.iter().all(RankProcess::is_reaped) || self.next_event(deadline).is_none() {
                return;
            }
        }
    }

    fn clean_up(&mut self, is_success: bool, clusters: &dyn TemporaryClusters) {
        self.coordinator.stdin = None;
        let may_block = !is_success && matches!(self.job.cluster, Cluster::Mounted(_));
        let deadline = Instant::now() + if may_block { FAILURE_CLEANUP_TIMEOUT } else { CLEANUP_TIMEOUT };
        while self.is_coordinator_running && self.next_event(Some(deadline)).is_some() {}
        // The cluster remains if the coordinator was killed or has failed to remove it.
        if let Cluster::Temporary(cluster) = &self.job.cluster
            && let Err(error) = cluster.remove(clusters)
        {
            eprintln!("scifs: {error}");
        }
    }
}

/// A standard output that nobody reads must not keep the launcher from ending the job.
fn print_in_background(text: String) {
    // The launcher drops a thread dump if the standard output is closed.
    thread::spawn(move || drop(io::stdout().write_all(text.as_bytes())));
}

/// Turns signals into events. Those that are ignored, as under nohup(1), stay ignored for the processes too.
fn watch_signals(events: Sender<Event>) -> Result<(), CliError> {
    let terminating = sys::unless_ignored(&[SIGHUP, SIGINT, SIGTERM]).map_err(CliError::Signals)?;
    let mut signals = SignalsInfo::<WithRawSiginfo>::new(terminating.into_iter().chain([SIGQUIT, SIGCHLD]))
        .map_err(CliError::Signals)?;
    thread::spawn(move || {
        for info in signals.forever() {
            let is_from_kernel = info.si_code == libc::SI_KERNEL;
            // The receiver is gone only if the process is about to exit.
            let _ = events.send(Event::Signal { number: info.si_signo, is_from_kernel });
        }
    });
    Ok(())
}
