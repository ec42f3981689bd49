//! Lets the ranks of a job find and watch each other through a directory on the mount.
//!
//! Each rank creates the [`RankFile`] `rank-R`.
//!
//! 1. Rank 0 sets [`MEMBER`] with the run's random id.
//! 2. The other ranks copy the id into their own [`MEMBER`]. Files of other runs therefore never count.
//! 3. Rank 0 waits for all of them, creates the heap and sets [`HEAP`], which starts the processes.
//! 4. A rank ends by setting [`OUTCOME`] and unlinking and unlocking its file. Rank 0 waits for the locks of
//!    all others, and they wait for that of rank 0. The last one removes the heap and the directory.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use serde::{Deserialize, Serialize};

use super::coordinator::{Event, Events};
use super::job::{Job, Membership};
use super::protocol::{Outcome, Start};
use super::{Inspector, Runtime};
use crate::error::{IoContext, JobError};
use crate::failure::Failure;
use crate::monitor::LocalNode;
use crate::rank::describe_ranks;
use crate::rank_file::{RankFile, check_private, list, unless_gone};
use crate::text::describe_process;
use scifs::daemon::control;
use scifs_command::CliError;

/// Holds a [`Member`].
const MEMBER: &str = "user.member";
/// Holds the path of the heap, relative to the directory of `--mount`.
const HEAP: &str = "user.heap";
/// Holds an [`Outcome`].
const OUTCOME: &str = "user.outcome";

const RANK_PREFIX: &str = "rank-";
const HEAP_PREFIX: &str = "heap-";

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long to wait for the same rank of the job's previous run to exit.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize, Deserialize)]
struct Member {
    /// The id of the run that the rank has joined.
    run: Option<String>,
    size: u32,
    launcher: String,
    node: Option<String>,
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
    let prefix = format!(".scifs-{}-{}-", R::NAME, rustix::process::getuid().as_raw());
    if membership.rank == 0 {
        // Reclaim the memory of jobs whose processes were all killed.
        for dir in list(&membership.dir, &prefix).iter().filter(|dir| control::is_private_dir(dir)) {
            sweep(dir);
        }
    }
    let dir = membership.dir.join(format!("{prefix}{}", membership.name));
    let mut rank = Rank { job, membership, dir, node, events, outcomes, inspector, ended: None };
    let file = rank.claim();
    if let Some(file) = &file {
        let started = if membership.rank == 0 {
            rank.lead(runtime, file)
        } else {
            rank.follow(file).map_err(Into::into)
        };
        started.unwrap_or_else(|error| events.fail(error));
    }
    let outcome = rank.ended.unwrap_or_else(|| outcomes.recv().ok());
    if let Some(file) = file {
        // The other ranks treat a missing outcome as a failure, and `sweep` removes a remaining file.
        let _ = outcome.map(|outcome| file.set(OUTCOME, &outcome));
        let _ = file.remove();
    }
    sweep(&rank.dir);
}

struct Rank<'a> {
    job: &'a Job,
    membership: &'a Membership,
    dir: PathBuf,
    node: LocalNode,
    events: &'a Events,
    outcomes: &'a Receiver<Outcome>,
    inspector: &'a dyn Inspector,
    /// Set if the job ended during the rendezvous, to the outcome that must be published.
    ended: Option<Option<Outcome>>,
}

impl Rank<'_> {
    /// Sleeps between two polls. Returns `false` if the job has ended.
    fn pause(&mut self) -> bool {
        match self.outcomes.recv_timeout(POLL_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => {}
            received => self.ended = Some(received.ok()),
        }
        self.ended.is_none()
    }

    fn path_of(&self, rank: u32) -> PathBuf {
        self.dir.join(format!("{RANK_PREFIX}{rank}"))
    }

    fn member(&self, run: Option<&str>) -> Member {
        let launcher = describe_process(std::os::unix::process::parent_id());
        Member { run: run.map(Into::into), size: self.membership.size, launcher, node: self.node.name() }
    }

    /// Creates and locks this rank's file. Reports an error as an event.
    fn claim(&mut self) -> Option<RankFile> {
        let Membership { rank, name, timeout, .. } = self.membership;
        let deadline = Instant::now() + PREDECESSOR_TIMEOUT.min(*timeout);
        let error = loop {
            let path = self.path_of(*rank);
            match self.try_claim(&path) {
                Ok(Some(file)) => return Some(file),
                Err(error) => break error,
                Ok(None) if Instant::now() < deadline => {}
                Ok(None) if let Ok(Some((_, holder))) = open_live(&path) => {
                    let holder = holder.launcher;
                    break JobError::Duplicate { rank: *rank, name: name.clone(), holder };
                }
                Ok(None) if Instant::now() > deadline + *timeout => {
                    break JobError::Io { operation: "lock", path, source: io::ErrorKind::TimedOut.into() };
                }
                Ok(None) => {}
            }
            self.pause().then_some(())?;
        };
        self.events.fail(error);
        None
    }

    /// Returns `None` if the file is in use, or if a concurrent [`sweep`] has interfered.
    fn try_claim(&self, path: &Path) -> Result<Option<RankFile>, JobError> {
        match fs::DirBuilder::new().mode(0o700).create(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            result => result.context("create", &self.dir)?,
        }
        let Some(metadata) = unless_gone(self.dir.symlink_metadata()).context("look up", &self.dir)? else {
            return Ok(None);
        };
        check_private(&self.dir, &metadata)?;
        RankFile::try_create(path)
    }

    /// Waits for the other ranks and starts the job.
    fn lead(&mut self, runtime: &impl Runtime, own: &RankFile) -> Result<(), CliError> {
        let Membership { dir, size, .. } = self.membership;
        let id = &format!("{:016x}", self.job.id);
        for stale in list(&self.dir, HEAP_PREFIX).iter() {
            drop(fs::remove_file(stale));
        }
        own.set(MEMBER, &self.member(Some(id)))?;
        let deadline = Instant::now() + self.membership.timeout;
        let mut arrived = BTreeSet::from([0]);
        loop {
            for path in list(&self.dir, RANK_PREFIX) {
                if let Some(rank) = rank_of(&path).filter(|rank| !arrived.contains(rank))
                    && let Some((file, member)) = open_live(&path)?
                    && member.run.as_ref() == Some(id)
                {
                    if member.size != *size {
                        return Err(
                            JobError::SizeMismatch { rank, size: member.size, expected: *size }.into()
                        );
                    }
                    arrived.insert(rank);
                    self.inspector.add_remote(rank, file.duplicate()?);
                    self.watch(rank, Arc::new(file), member);
                }
            }
            if arrived.len() == *size as usize {
                break;
            } else if Instant::now() > deadline {
                return Err(self.absent((0..*size).filter(|rank| !arrived.contains(rank))).into());
            } else if !self.pause() {
                return Ok(());
            }
        }
        let private = Path::new(self.dir.file_name().unwrap_or_default()).join(format!("{HEAP_PREFIX}{id}"));
        let heap = self.membership.heap_file.as_ref().unwrap_or(&private);
        runtime.create_heap(dir, &dir.join(heap))?;
        own.set(HEAP, heap)?;
        self.start(id, heap);
        Ok(())
    }

    /// Joins the run of rank 0 and waits for it to start the job.
    fn follow(&mut self, own: &RankFile) -> Result<(), JobError> {
        let Membership { rank, size, timeout, .. } = *self.membership;
        own.set(MEMBER, &self.member(None))?;
        let deadline = Instant::now() + timeout;
        let mut started_size = None;
        let (leader, member) = loop {
            match open_live(&self.path_of(0))? {
                Some((file, member)) if file.get::<PathBuf>(HEAP)?.is_none() => {
                    break (Arc::new(file), member);
                }
                // This is the previous run, or a job that is complete without this rank.
                Some((_, member)) => started_size = Some(member.size),
                None => {}
            }
            match started_size {
                _ if Instant::now() < deadline => {}
                Some(expected) if expected != size => {
                    return Err(JobError::SizeMismatch { rank, size, expected });
                }
                _ => return Err(self.absent([0].into_iter())),
            }
            if !self.pause() {
                return Ok(());
            }
        };
        let run = member.run.clone().unwrap_or_default();
        let expected = member.size;
        own.set(MEMBER, &self.member(Some(&run)))?;
        self.inspector.serve_first_rank(own.duplicate()?);
        self.watch(0, Arc::clone(&leader), member);
        loop {
            match leader.get::<PathBuf>(HEAP)? {
                Some(_) if expected != size => return Err(JobError::SizeMismatch { rank, size, expected }),
                Some(heap) => break self.start(&run, &heap),
                None if self.pause() => {}
                None => break,
            }
        }
        Ok(())
    }

    fn start(&self, id: &str, heap: &Path) {
        let heaps = vec![self.membership.dir.join(heap)];
        self.events.send(Event::Ready(Start { id: id.into(), heaps }));
    }

    fn absent(&self, ranks: impl Iterator<Item = u32>) -> JobError {
        let Membership { name, timeout, .. } = self.membership;
        JobError::Absent { ranks: describe_ranks(ranks), name: name.clone(), seconds: timeout.as_secs() }
    }

    /// Starts a thread that reports the end of another rank.
    fn watch(&self, rank: u32, file: Arc<RankFile>, member: Member) {
        let events = self.events.clone();
        let local = self.node.clone();
        thread::spawn(move || {
            let rank = format!("rank {rank} ({})", member.launcher);
            let lost = |cause: String| Outcome::Failed(Failure::of_job(&cause));
            events.send(Event::Remote(match (wait_for_outcome(&file), member.node) {
                (Ok(Some(outcome)), _) => outcome,
                (Ok(None), Some(node)) if local.has_failed(&node) => {
                    lost(format!("node {node} has failed, and with it {rank}"))
                }
                (Ok(None), Some(node)) => lost(format!("{rank} was killed, or its node {node} has failed")),
                (Ok(None), None) => lost(format!("{rank} was killed, or its node has failed")),
                (Err(error), _) => Outcome::Symptom(error.to_string()),
            }));
        });
    }
}

/// Opens the file of a running rank.
fn open_live(path: &Path) -> Result<Option<(RankFile, Member)>, JobError> {
    let Some(file) = RankFile::open(path)? else { return Ok(None) };
    let Some(member) = file.get(MEMBER)? else { return Ok(None) };
    Ok(file.is_owned()?.then_some((file, member)))
}

/// Blocks until a rank has ended. Returns `None` if it was killed.
fn wait_for_outcome(file: &RankFile) -> Result<Option<Outcome>, JobError> {
    file.wait_for_unlock()?;
    file.get(OUTCOME)
}

fn rank_of(path: &Path) -> Option<u32> {
    path.file_name()?.to_str()?.strip_prefix(RANK_PREFIX)?.parse().ok()
}

/// Removes stale files from a job's directory, and the directory itself if no rank is running. Whatever
/// remains after an error is left to the next job.
fn sweep(dir: &Path) {
    // A heap that is created after this listing belongs to a new run.
    let heaps = list(dir, HEAP_PREFIX);
    for path in list(dir, RANK_PREFIX).iter() {
        drop(RankFile::remove_if_stale(path));
    }
    let is_rank = |entry: io::Result<fs::DirEntry>| entry.map_or(true, |it| rank_of(&it.path()).is_some());
    if fs::read_dir(dir).is_ok_and(|mut entries| !entries.any(is_rank)) {
        for heap in heaps.iter() {
            drop(fs::remove_file(heap));
        }
        let _ = fs::remove_dir(dir);
    }
}
