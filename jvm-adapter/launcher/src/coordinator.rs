//! The coordinator: prepares the cluster and the heap, decides how the job ended, and cleans up.
//!
//! The main thread only handles events. Everything that can block on a mount runs on other threads.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use crossbeam_channel::{Receiver, Sender, unbounded};
use scifs_heap::{Heap, OpenOptions, Writers};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;

use super::error::{IoContext, JavaError};
use super::inspection::Inspector;
use super::monitor::LocalNode;
use super::protocol::{self, Cluster, Failure, Instruction, Job, Outcome, Report, Start};
use super::{jvm, rendezvous};
use crate::TemporaryClusters;
use scifs::exit::Exit;
use scifs::namespace::Consistency;
use scifs_command::{CliError, Process};

/// How long rank 0 waits for the cause of a symptom.
const CAUSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the other ranks wait for rank 0 to tell them the cause.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(10);
const SYMPTOMS_SHOWN_MAX: usize = 3;
/// Every heap takes its size from the cluster's 32 TiB of address space, even while it is empty.
const DEFAULT_HEAP_BYTES_MAX: u64 = 1 << 40;

#[derive(Debug)]
pub(crate) enum Event {
    /// The JVMs can start.
    Ready(Start),
    Spawned(Process),
    /// A local JVM has ended, or the job could not be started.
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
pub(crate) struct Events(Sender<Event>);

impl Events {
    pub(crate) fn send(&self, event: Event) {
        // The receiver is gone only if the process is about to exit.
        let _ = self.0.send(event);
    }

    pub(crate) fn fail(&self, error: impl Into<CliError>) {
        self.send(Event::Local(Outcome::Failed(Failure::from_error(error))));
    }
}

/// Runs the coordinator of the job that the parent process describes on standard input.
pub fn run(clusters: &'static dyn TemporaryClusters) -> Result<(), CliError> {
    // Batch systems signal every process of a job, but this one must live to clean up.
    let _caught = Signals::new([SIGHUP, SIGINT, SIGQUIT, SIGTERM]).map_err(CliError::Signals)?;
    let launcher = protocol::describe_process(std::os::unix::process::parent_id());
    let mut reports = protocol::receive(io::stdin());
    let Some(Report::Job(job)) = reports.next() else { return Ok(()) };
    let (sender, receiver) = unbounded();
    let events = Events(sender);
    let killed = Failure::new(&format!("the launcher of rank {} ({launcher}) was killed", job.first_rank()));
    let inspector = Inspector::new(job.clone());
    if let Err(error) = inspector.listen_for_debuggers() {
        events.fail(error);
    }
    thread::spawn({
        let events = events.clone();
        let inspector = inspector.clone();
        move || forward_reports(reports, killed, &events, &inspector)
    });
    let (publish, outcomes) = unbounded();
    let mut arbiter = Arbiter::new(job.first_rank(), publish, inspector.clone());
    match job.cluster.clone() {
        Cluster::Temporary { dir, nodes, options } => {
            let starter = thread::spawn({
                let dir = dir.clone();
                move || {
                    let started = start_cluster(clusters, &dir, nodes, options)
                        .and_then(|mountpoints| prepare_job(&job, &mountpoints, &events));
                    if let Err(error) = started {
                        events.fail(error);
                    }
                }
            });
            arbiter.run(&receiver);
            let _ = starter.join();
            remove_cluster(clusters, &dir)
        }
        Cluster::Mounted(membership) => {
            let member = thread::spawn(move || {
                rendezvous::take_part(&job, &membership, &events, &outcomes, &inspector)
            });
            arbiter.run(&receiver);
            // A request to a mount without a quorum would keep this process and the mount busy.
            if arbiter.is_mount_lost {
                std::process::exit(Exit::Failed.code().into());
            }
            drop(arbiter);
            let _ = member.join();
            Ok(())
        }
    }
}

fn forward_reports(
    reports: impl Iterator<Item = Report>,
    killed: Failure,
    events: &Events,
    inspector: &Inspector,
) {
    for report in reports {
        match report {
            Report::Job(_) => {}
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
    inspector: Inspector,
    is_decided: bool,
    is_mount_lost: bool,
    symptoms: Vec<String>,
    failed_nodes: Vec<String>,
    /// The time at which the symptoms become the result.
    deadline: Option<Instant>,
}

impl Arbiter {
    fn new(rank: u32, publish: Sender<Outcome>, inspector: Inspector) -> Self {
        let symptoms = Vec::new();
        let failed_nodes = Vec::new();
        Self {
            rank,
            publish,
            inspector,
            is_decided: false,
            is_mount_lost: false,
            symptoms,
            failed_nodes,
            deadline: None,
        }
    }

    /// Handles events until the launcher has closed its pipe and the JVMs are gone.
    fn run(&mut self, events: &Receiver<Event>) {
        let mut jvms = Vec::new();
        loop {
            let event = match self.deadline {
                Some(deadline) => events.recv_deadline(deadline).ok(),
                None => Some(events.recv().unwrap_or(Event::Closed)),
            };
            match event {
                Some(Event::Ready(_) | Event::Local(_) | Event::Remote(_)) if self.is_decided => {}
                Some(Event::Ready(start)) => protocol::send(io::stdout(), &Instruction::Start(start)),
                Some(Event::Spawned(process)) => jvms.push(process),
                Some(Event::Local(outcome)) => {
                    if self.rank > 0 {
                        let _ = self.publish.send(outcome.clone());
                    }
                    self.on_outcome(outcome);
                }
                Some(Event::Remote(outcome)) => self.on_outcome(outcome),
                Some(Event::MountLost(cause)) => {
                    self.is_mount_lost = true;
                    self.decide(Err(Failure::new(&cause)));
                }
                Some(Event::NodeFailed(name)) if self.failed_nodes.contains(&name) => {}
                Some(Event::NodeFailed(name)) => self.failed_nodes.push(name),
                Some(Event::Closed) => break,
                None => self.decide(Err(self.describe_symptoms())),
            }
        }
        // The launcher may have been killed.
        for process in jvms {
            process.wait(jvm::KILL_TIMEOUT);
            jvm::remove_tool_files(process.pid());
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
        Failure::new(&nodes.chain(symptoms).collect::<Vec<_>>().join("\n  "))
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
            protocol::send(io::stdout(), &Instruction::Profile(profile));
        }
        if self.rank == 0 && !self.is_mount_lost {
            // A temporary cluster has no other launchers, and so no receiver.
            let _ = self.publish.send(result.clone().map_or_else(Outcome::Failed, Outcome::Exited));
        }
        protocol::send(io::stdout(), &Instruction::Stop(result));
    }
}

pub(crate) fn start_cluster(
    clusters: &dyn TemporaryClusters,
    dir: &Path,
    nodes: u32,
    options: Vec<String>,
) -> Result<Vec<PathBuf>, CliError> {
    fs::DirBuilder::new().mode(0o700).create(dir).context("create", dir)?;
    clusters.start(dir, nodes as usize, options)
}

/// Watches the nodes of a temporary cluster and creates the heap, after which the JVMs can start.
fn prepare_job(job: &Job, mountpoints: &[PathBuf], events: &Events) -> Result<(), CliError> {
    for mountpoint in mountpoints {
        LocalNode::of(mountpoint).monitor(events.clone());
    }
    let heaps: Vec<_> = mountpoints.iter().map(|mountpoint| mountpoint.join("heap")).collect();
    create_heap(&mountpoints[0], &heaps[0], job)?;
    events.send(Event::Ready(Start { id: job.id.clone(), size: heaps.len() as u32, heaps }));
    Ok(())
}

/// Kills the nodes of a temporary cluster and removes its directory, if it exists.
pub(crate) fn remove_cluster(clusters: &dyn TemporaryClusters, dir: &Path) -> Result<(), CliError> {
    if fs::remove_dir(dir).is_err_and(|error| error.kind() == io::ErrorKind::DirectoryNotEmpty) {
        clusters.stop(dir)?;
        fs::remove_dir(dir).context("remove", dir)?;
    }
    Ok(())
}

/// Creates the heap unless it exists. By default it fills up before the cluster does, so that the program
/// gets an `OutOfMemoryError` instead of SIGBUS.
pub(crate) fn create_heap(mount: &Path, path: &Path, job: &Job) -> Result<(), JavaError> {
    let bytes = match job.heap_bytes {
        Some(bytes) => bytes,
        None => {
            let cluster = rustix::fs::statvfs(mount).context("query the size of", mount)?;
            (cluster.f_blocks * cluster.f_frsize / 8 * 7).min(DEFAULT_HEAP_BYTES_MAX)
        }
    };
    let writers = if job.trusts_heap_writers { Writers::Any } else { Writers::OnlyThisUser };
    let options = OpenOptions { size_max: bytes, is_lazy: job.consistency == Consistency::Lazy, writers };
    // This only gives an early error. Each JVM checks the file that it opens itself.
    match Heap::open_with(path, options) {
        Ok(_) => Ok(()),
        Err(error @ scifs_heap::Error::OtherWriters { .. }) => Err(JavaError::UntrustedHeap(error)),
        Err(error) => Err(error.into()),
    }
}
