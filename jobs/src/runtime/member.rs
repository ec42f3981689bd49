//! One rank's part in a job on an existing cluster, from the [rendezvous](crate::rendezvous) to its end.
//!
//! Rank 0 waits for all others, creates the heap and publishes its path, which starts the processes. A rank
//! publishes its outcome before it leaves. Rank 0 watches all others, and they watch rank 0. The last one
//! removes the heap and the directory.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io, thread};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use scifs_control::sockets;
use serde::{Deserialize, Serialize};

use super::coordinator::{Event, Events};
use super::job::{Job, Membership};
use super::protocol::{Outcome, Start};
use super::{Inspector, Runtime};
use crate::error::{IoContext, JobError};
use crate::failure::Failure;
use crate::monitor::LocalNode;
use crate::rendezvous::{
    self, Gathering, Member, Peer, Rendezvous, Run, Venue, check_private, list, unless_gone,
};

const HEAP_PREFIX: &str = "heap-";
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct State {
    /// The name of the rank's node, if its user can ask for that.
    node: Option<String>,
    /// The addresses at which the rank's process listens, if it does.
    endpoint: Vec<SocketAddr>,
    /// The path of the heap, relative to the directory of `--mount`. Only rank 0 sets it.
    heap: Option<PathBuf>,
    outcome: Option<Outcome>,
}

/// The reason why a rank does not start.
enum NotStarted {
    Error(JobError),
    /// The job has ended in the meantime, with this outcome to publish.
    Ended(Option<Outcome>),
}

impl From<JobError> for NotStarted {
    fn from(error: JobError) -> Self {
        Self::Error(error)
    }
}

/// Runs the protocol for one rank. The first message in `outcomes` ends the rank. The channel is closed once
/// its process has exited.
pub(super) fn take_part<R: Runtime>(
    job: &Job,
    runtime: &R,
    membership: &Membership,
    events: &Events,
    outcomes: &Receiver<Outcome>,
    inspector: &dyn Inspector,
) {
    let node = LocalNode::of(&membership.dir);
    if !membership.is_supervised {
        events.monitor(node.clone());
    }
    let place = membership.place.clone();
    let prefix = format!(".scifs-{}-{}-", R::NAME, user_label(&membership.dir));
    if place.rank == 0 {
        // Reclaim the memory of jobs whose processes were all killed.
        for dir in list(&membership.dir, &prefix).iter().filter(|dir| sockets::is_private_dir(dir)) {
            sweep(dir);
        }
    }
    let dir = membership.dir.join(format!("{prefix}{}", place.name));
    let state = State { node: node.name(), endpoint: job.endpoints.concat(), heap: None, outcome: None };
    let own = Member { id: job.id, place, launcher: job.launcher.clone(), run: None, state };
    let needs_all_ranks = !(R::FOLLOWS_ROSTER && job.is_on_hosts());
    let mut rank = Participant {
        membership,
        dir: &dir,
        node,
        events,
        outcomes,
        inspector,
        needs_all_ranks,
        first: None,
    };
    match Rendezvous::enter(&dir, own, &mut rank) {
        Ok(rendezvous) => rank.run(runtime, rendezvous),
        Err(NotStarted::Error(error)) => events.fail(error),
        Err(NotStarted::Ended(_)) => {}
    }
    if !membership.ends_cluster {
        sweep(&dir);
    }
}

/// Returns a word that keeps the jobs of different users in a directory apart. The owner of a private cluster
/// may have another ID on each host.
fn user_label(dir: &Path) -> String {
    let uid = rustix::process::getuid().as_raw();
    if dir.metadata().is_ok_and(|metadata| metadata.uid() == uid) { "owner".into() } else { uid.to_string() }
}

struct Participant<'a> {
    membership: &'a Membership,
    dir: &'a Path,
    node: LocalNode,
    events: &'a Events,
    outcomes: &'a Receiver<Outcome>,
    inspector: &'a dyn Inspector,
    /// Otherwise, the hub of the job decides what the end of another rank than 0 means.
    needs_all_ranks: bool,
    /// The launcher of rank 0 that was seen last, unless this is rank 0.
    first: Option<Peer<State>>,
}

impl Venue for Participant<'_> {
    type State = State;
    type Error = NotStarted;

    fn prepare(&mut self) -> Result<bool, NotStarted> {
        match fs::DirBuilder::new().mode(0o700).create(self.dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            result => result.context("create", self.dir)?,
        }
        let Some(metadata) = unless_gone(self.dir.symlink_metadata()).context("look up", self.dir)? else {
            return Ok(false);
        };
        check_private(self.dir, &metadata)?;
        Ok(true)
    }

    fn current_run(&mut self, rendezvous: &mut Rendezvous<State>) -> Result<Run, NotStarted> {
        if self.membership.place.rank == 0 {
            return Ok(rendezvous.own().run.map_or(Run::None, Run::Open));
        }
        let Some(first) = rendezvous.peer(0)? else { return Ok(Run::None) };
        let first = self.first.insert(first).member();
        // This is the previous run, or a job that is complete without this rank.
        if first.state.heap.is_some() {
            return Ok(Run::Closed);
        }
        Ok(first.run.map_or(Run::None, Run::Open))
    }

    fn begin_run(&mut self, _run: u64) -> Result<(), NotStarted> {
        for stale in list(self.dir, HEAP_PREFIX) {
            // The end of this run removes a heap that remains.
            let _ = fs::remove_file(stale);
        }
        Ok(())
    }

    fn pause(&mut self) -> Result<(), NotStarted> {
        match self.outcomes.recv_timeout(POLL_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => Ok(()),
            received => Err(NotStarted::Ended(received.ok())),
        }
    }
}

impl Participant<'_> {
    fn run(mut self, runtime: &impl Runtime, mut rendezvous: Rendezvous<State>) {
        let outcome = match self.start(runtime, &mut rendezvous) {
            Ok(()) => self.outcomes.recv().ok(),
            Err(NotStarted::Error(error)) => {
                self.events.fail(error);
                self.outcomes.recv().ok()
            }
            Err(NotStarted::Ended(outcome)) => outcome,
        };
        // The other ranks treat a missing outcome as a failure, and `sweep` removes a remaining file.
        if outcome.is_some() {
            rendezvous.state_mut().outcome = outcome;
            let _ = rendezvous.publish();
        }
        let _ = rendezvous.leave();
    }

    fn start(
        &mut self,
        runtime: &impl Runtime,
        rendezvous: &mut Rendezvous<State>,
    ) -> Result<(), NotStarted> {
        let Membership { dir, place, heap_file, .. } = self.membership;
        let joined = rendezvous.join(self);
        // A smaller job does not wait for this rank.
        if let (Err(NotStarted::Error(JobError::Absent(_))), Some(first)) = (&joined, &self.first) {
            place.check_size(first.member().place.size)?;
        }
        let id = format!("{:016x}", joined?);
        debug_assert_eq!(self.first.is_none(), place.rank == 0);
        let mut endpoints = Vec::new();
        let heap = if let Some(first) = self.first.take() {
            self.inspector.serve_first_rank(rendezvous.file().duplicate()?);
            self.wait_for_heap(first)?
        } else {
            endpoints = self.wait_for_others(rendezvous)?;
            let private =
                Path::new(self.dir.file_name().unwrap_or_default()).join(format!("{HEAP_PREFIX}{id}"));
            let heap = heap_file.clone().unwrap_or(private);
            if let Err(error) = runtime.create_heap(dir, &dir.join(&heap)) {
                self.events.fail(error);
                return Ok(());
            }
            rendezvous.state_mut().heap = Some(heap.clone());
            rendezvous.publish()?;
            heap
        };
        self.events.send(Event::Ready(Start { id, heaps: vec![dir.join(heap)], endpoints }));
        Ok(())
    }

    /// Returns the addresses of all ranks.
    fn wait_for_others(
        &mut self,
        rendezvous: &mut Rendezvous<State>,
    ) -> Result<Vec<Vec<SocketAddr>>, NotStarted> {
        let gathering = Gathering::new(&self.membership.place);
        let mut arrived = BTreeMap::from([(0, Vec::new())]);
        loop {
            for peer in rendezvous.peers(|rank| !arrived.contains_key(&rank))? {
                let Member { place, run, state, .. } = peer.member();
                if *run == rendezvous.own().run {
                    place.check_size(self.membership.place.size)?;
                    arrived.insert(place.rank, state.endpoint.clone());
                    self.inspector.add_remote(place.rank, peer.duplicate_file()?);
                    if self.needs_all_ranks {
                        self.watch(peer);
                    }
                }
            }
            if gathering.is_complete(|rank| arrived.contains_key(&rank)).map_err(JobError::Absent)? {
                return Ok(arrived.into_values().collect());
            }
            self.pause()?;
        }
    }

    fn wait_for_heap(&mut self, mut first: Peer<State>) -> Result<PathBuf, NotStarted> {
        self.watch(first.clone());
        loop {
            first.refresh()?;
            if let Some(heap) = &first.member().state.heap {
                self.membership.place.check_size(first.member().place.size)?;
                return Ok(heap.clone());
            }
            self.pause()?;
        }
    }

    /// Starts a thread that reports the end of another rank.
    fn watch(&self, mut peer: Peer<State>) {
        let events = self.events.clone();
        let local = self.node.clone();
        // With `--hosts`, rank 0 prints the failure of the job to the same terminal, and has its exit code.
        let follows_quietly = self.membership.ends_cluster && self.membership.place.rank > 0;
        thread::spawn(move || {
            let outcome = match peer.wait_until_gone() {
                Ok(()) if follows_quietly => Outcome::Exited(0),
                Ok(()) => outcome_of(peer.member(), &local),
                Err(error) => Outcome::Symptom(error.to_string()),
            };
            events.send(Event::Remote(outcome));
        });
    }
}

/// Tells how a rank that is gone has ended.
fn outcome_of(member: &Member<State>, local: &LocalNode) -> Outcome {
    if let Some(outcome) = &member.state.outcome {
        return outcome.clone();
    }
    let rank = format!("rank {} ({})", member.place.rank, member.launcher);
    let cause = match &member.state.node {
        Some(node) if local.has_failed(node) => format!("node {node} has failed, and with it {rank}"),
        Some(node) => format!("{rank} was killed, or its node {node} has failed"),
        None => format!("{rank} was killed, or its node has failed"),
    };
    Outcome::Failed(Failure::of_job(&cause))
}

/// Removes stale files from a job's directory, and the directory itself if no rank is running. Whatever
/// remains after an error is left to the next job.
fn sweep(dir: &Path) {
    // A heap that is created after this listing belongs to a new run.
    let heaps = list(dir, HEAP_PREFIX);
    if matches!(rendezvous::sweep(dir), Ok(true)) {
        for heap in heaps {
            let _ = fs::remove_file(heap);
        }
        let _ = fs::remove_dir(dir);
    }
}
