//! The coordinator: prepares the cluster and the heap, decides how the job ended, and cleans up.
//!
//! The main thread only handles events. Everything that can block on a mount runs on other threads.

use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::panic::{self, AssertUnwindSafe};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use crossbeam_channel::{Receiver, Sender, unbounded};
use scifs_command::{CliError, Process};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;

use super::job::{Cluster, Job};
use super::protocol::{Console, Instruction, Outcome, Report, Start};
use super::{Inspector, NoInspector, Runtime, member};
use crate::error::IoContext;
use crate::failure::Failure;
use crate::monitor::LocalNode;
use crate::supervisor::KILL_TIMEOUT;
use crate::{TemporaryClusters, lines};

/// How long rank 0 waits for the cause of a symptom.
const CAUSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the other ranks wait for rank 0 to tell them the cause.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(10);
const SYMPTOMS_SHOWN_MAX: usize = 3;

#[derive(Debug)]
pub(super) enum Event {
    /// The processes can start.
    Ready(Start),
    Spawned(Process),
    /// A local process has ended, or the job could not be started.
    Local(Outcome),
    /// Another rank has ended.
    Remote(Outcome),
    /// The local mount has stopped working, for the given reason.
    MountLost(String),
    /// The named node was declared dead. The job may not depend on it.
    NodeFailed(String),
    /// The launcher has exited or is waiting for the cleanup.
    Closed,
}

/// Sends events to the main thread.
#[derive(Clone, Debug)]
pub(super) struct Events(Sender<Event>);

impl Events {
    pub(super) fn send(&self, event: Event) {
        // The receiver is gone only if the process is about to exit.
        let _ = self.0.send(event);
    }

    /// Starts a thread that reports failed nodes and the loss of the mount.
    pub(super) fn monitor(&self, node: LocalNode) {
        let events = self.clone();
        thread::spawn(move || {
            let cause = node.wait_for_loss(|name| events.send(Event::NodeFailed(name.into())));
            events.send(Event::MountLost(cause));
        });
    }

    pub(super) fn fail(&self, error: impl Into<CliError>) {
        self.send(Event::Local(Outcome::Failed(Failure::fatal(error))));
    }
}

/// Runs the coordinator of the job whose launcher's socket is the standard input.
pub fn coordinate<R: Runtime>(clusters: &'static dyn TemporaryClusters) -> Result<(), CliError> {
    // Batch systems signal every process of a job, but this one must live to clean up.
    let signals = [SIGHUP, SIGINT, SIGQUIT, SIGTERM].iter().chain(R::PROGRAM_SIGNALS);
    let _caught = Signals::new(signals).map_err(CliError::Signals)?;
    let socket = io::stdin().as_fd().try_clone_to_owned().context("duplicate", "a socket")?;
    serve::<R>(&socket.into(), clusters)
}

/// Runs the coordinator in the launcher's own process.
pub(super) fn spawn_thread<R: Runtime>(socket: UnixStream, clusters: &'static dyn TemporaryClusters) {
    thread::spawn(move || {
        // As with a process, the launcher learns of any end from the socket, which other threads keep open.
        let _ = panic::catch_unwind(AssertUnwindSafe(|| serve::<R>(&socket, clusters)));
        let _ = socket.shutdown(Shutdown::Both);
    });
}

fn serve<R: Runtime>(socket: &UnixStream, clusters: &'static dyn TemporaryClusters) -> Result<(), CliError> {
    let console = Console::new(socket.try_clone().context("duplicate", "a socket")?);
    let mut reports = lines::receive(socket.try_clone().context("duplicate", "a socket")?);
    let Some(Report::<R>::Job(job, runtime)) = reports.next() else { return Ok(()) };
    let (sender, receiver) = unbounded();
    let events = Events(sender);
    let launcher = &job.launcher;
    let killed =
        Failure::of_job(&format!("the launcher of rank {} ({launcher}) was killed", job.first_rank()));
    let inspector = match runtime.inspect(&job, console.clone()) {
        Ok(inspector) => inspector,
        Err(error) => {
            events.fail(error);
            Arc::new(NoInspector)
        }
    };
    thread::spawn({
        let events = events.clone();
        let inspector = Arc::clone(&inspector);
        move || forward_reports(reports, killed, &events, &*inspector)
    });
    let (publish, outcomes) = unbounded();
    let mut arbiter = Arbiter::new(job.first_rank(), publish, console, Arc::clone(&inspector));
    match job.cluster.clone() {
        Cluster::Temporary(cluster) => {
            let starter = thread::spawn({
                let cluster = cluster.clone();
                move || {
                    let started = cluster
                        .start(clusters)
                        .and_then(|mountpoints| prepare_job(&job, &runtime, &mountpoints, &events));
                    if let Err(error) = started {
                        events.fail(error);
                    }
                }
            });
            arbiter.run::<R>(&receiver);
            let _ = starter.join();
            cluster.remove(clusters)
        }
        Cluster::Mounted(membership) => {
            let member = thread::spawn(move || {
                member::take_part(&job, &runtime, &membership, &events, &outcomes, &*inspector)
            });
            arbiter.run::<R>(&receiver);
            // A request to a mount without a quorum would keep this process and the mount busy.
            if arbiter.is_mount_lost {
                return Ok(());
            }
            drop(arbiter);
            let _ = member.join();
            Ok(())
        }
    }
}

fn forward_reports<R>(
    reports: impl Iterator<Item = Report<R>>,
    killed: Failure,
    events: &Events,
    inspector: &dyn Inspector,
) {
    for report in reports {
        match report {
            Report::Job(..) => {}
            Report::Spawned { rank, process, heap } => {
                inspector.add_local(rank, process, heap);
                events.send(Event::Spawned(process));
            }
            Report::ThreadsWanted => inspector.print_threads(),
            Report::Ended(outcome) => events.send(Event::Local(outcome)),
        }
    }
    // This has no effect if the job has already ended.
    events.send(Event::Local(Outcome::Failed(killed)));
    events.send(Event::Closed);
}

/// Determines the result of the job from the events.
struct Arbiter {
    rank: u32,
    /// Passes the outcome to the other ranks: rank 0 publishes the job's, and the others their own.
    publish: Sender<Outcome>,
    console: Console,
    inspector: Arc<dyn Inspector>,
    is_decided: bool,
    is_mount_lost: bool,
    symptoms: Vec<String>,
    failed_nodes: Vec<String>,
    /// The time at which the symptoms become the result.
    deadline: Option<Instant>,
}

impl Arbiter {
    fn new(rank: u32, publish: Sender<Outcome>, console: Console, inspector: Arc<dyn Inspector>) -> Self {
        let symptoms = Vec::new();
        let failed_nodes = Vec::new();
        Self {
            rank,
            publish,
            console,
            inspector,
            is_decided: false,
            is_mount_lost: false,
            symptoms,
            failed_nodes,
            deadline: None,
        }
    }

    /// Handles events until the launcher has closed its socket and the processes are gone.
    fn run<R: Runtime>(&mut self, events: &Receiver<Event>) {
        let mut processes = Vec::new();
        loop {
            let event = match self.deadline {
                Some(deadline) => events.recv_deadline(deadline).ok(),
                None => Some(events.recv().unwrap_or(Event::Closed)),
            };
            match event {
                Some(Event::Ready(_) | Event::Local(_) | Event::Remote(_)) if self.is_decided => {}
                Some(Event::Ready(start)) => self.console.send(&Instruction::Start(start)),
                Some(Event::Spawned(process)) => processes.push(process),
                Some(Event::Local(outcome)) => {
                    if self.rank > 0 {
                        let _ = self.publish.send(outcome.clone());
                    }
                    self.on_outcome(outcome);
                }
                Some(Event::Remote(outcome)) => self.on_outcome(outcome),
                Some(Event::MountLost(cause)) => {
                    self.is_mount_lost = true;
                    self.decide(Err(Failure::of_job(&cause)));
                }
                Some(Event::NodeFailed(name)) if self.failed_nodes.contains(&name) => {}
                Some(Event::NodeFailed(name)) => self.failed_nodes.push(name),
                Some(Event::Closed) => break,
                None => self.decide(Err(self.describe_symptoms())),
            }
        }
        // The launcher may have been killed.
        for process in processes {
            process.wait(KILL_TIMEOUT);
            R::clean_up_after(process.pid());
        }
    }

    fn on_outcome(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Exited(code) => self.decide(Ok(code)),
            Outcome::Failed(failure) => self.decide(Err(failure)),
            Outcome::Symptom(symptom) => {
                let timeout = if self.rank == 0 { CAUSE_TIMEOUT } else { VERDICT_TIMEOUT };
                self.deadline.get_or_insert(Instant::now() + timeout);
                self.symptoms.push(symptom);
            }
        }
    }

    fn describe_symptoms(&self) -> Failure {
        let nodes = self.failed_nodes.iter().map(|name| format!("node {name} has failed"));
        let symptoms = self.symptoms.iter().take(SYMPTOMS_SHOWN_MAX).cloned();
        Failure::of_job(&nodes.chain(symptoms).collect::<Vec<_>>().join("\n  "))
    }

    fn decide(&mut self, result: Result<u8, Failure>) {
        self.deadline = None;
        if std::mem::replace(&mut self.is_decided, true) {
            return;
        }
        // The other ranks can be asked only until they learn the outcome.
        if result.is_ok()
            && let Some(profile) = self.inspector.finish_profile()
        {
            self.console.send(&Instruction::Profile(profile));
        }
        if self.rank == 0 && !self.is_mount_lost {
            // A temporary cluster has no other launchers, and so no receiver.
            let _ = self.publish.send(result.clone().map_or_else(Outcome::Failed, Outcome::Exited));
        }
        self.console.send(&Instruction::Stop(result));
    }
}

/// Watches the nodes of a temporary cluster and creates the heap, after which the processes can start.
fn prepare_job(
    job: &Job,
    runtime: &impl Runtime,
    mountpoints: &[PathBuf],
    events: &Events,
) -> Result<(), CliError> {
    for mountpoint in mountpoints {
        events.monitor(LocalNode::of(mountpoint));
    }
    let heaps: Vec<_> = mountpoints.iter().map(|mountpoint| mountpoint.join("heap")).collect();
    runtime.create_heap(&mountpoints[0], &heaps[0])?;
    events.send(Event::Ready(Start {
        id: format!("{:016x}", job.id),
        heaps,
        endpoints: job.endpoints.clone(),
    }));
    Ok(())
}
