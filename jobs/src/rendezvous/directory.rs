//! The rendezvous in a directory on a mount.
//!
//! 1. Each launcher creates and locks the [`RankFile`] `rank-R`, and describes itself there as a [`Member`].
//! 2. Rank 0 begins a run, which has its random id.
//! 3. The others copy that id into their own files. The files of other runs therefore never count.
//! 4. A launcher leaves by unlinking and unlocking its file. The lock also ends with its process or its node,
//!    so the cluster's failure detector is the job's.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Gathering, Place, RankFile};
use crate::error::{IoContext, JobError};

const RANK_PREFIX: &str = "rank-";
/// The attribute that holds a [`Member`].
const MEMBER: &str = "user.launcher";
/// How long to wait for the launchers of an earlier run. Those of a dead node last for its failure timeout.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(15);

/// What a launcher tells the others. The `state` depends on the kind of job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Member<S> {
    /// A random number. A launcher that has lost its node returns with another.
    pub(crate) id: u64,
    pub(crate) place: Place,
    /// Describes the launcher's process.
    pub(crate) launcher: String,
    /// The run that it has joined.
    pub(crate) run: Option<u64>,
    pub(crate) state: S,
}

/// What a kind of job adds to the rendezvous.
pub(crate) trait Venue {
    type State;
    type Error: From<JobError>;

    /// Creates the directory, if other launchers may remove it. Returns false if one just has.
    fn prepare(&mut self) -> Result<bool, Self::Error> {
        Ok(true)
    }

    fn current_run(&mut self, rendezvous: &mut Rendezvous<Self::State>) -> Result<Run, Self::Error>;

    /// Sets up a new run in rank 0. It counts once [`Self::current_run`] returns it.
    fn begin_run(&mut self, run: u64) -> Result<(), Self::Error>;

    /// Sleeps between two polls. Fails if the launcher should stop waiting.
    fn pause(&mut self) -> Result<(), Self::Error>;
}

pub(crate) enum Run {
    None,
    /// This launcher can join the run with this id.
    Open(u64),
    /// A run that has no room for this launcher still has members.
    Closed,
}

/// One launcher's part in the rendezvous.
#[derive(Debug)]
pub(crate) struct Rendezvous<S> {
    dir: PathBuf,
    file: RankFile,
    own: Member<S>,
    predecessor_deadline: Instant,
    /// The files of the live launchers, which stay open between polls.
    open_files: BTreeMap<PathBuf, Arc<RankFile>>,
}

impl<S: Serialize + DeserializeOwned> Rendezvous<S> {
    /// Creates this launcher's file, after waiting for the same rank of an earlier run to leave.
    pub(crate) fn enter<V: Venue<State = S>>(
        dir: &Path,
        own: Member<S>,
        venue: &mut V,
    ) -> Result<Self, V::Error> {
        let mut path = path_of(dir, own.place.rank);
        // A launcher that returns leaves its rank's name to one that may have been started in its place.
        if own.run.is_some() {
            path.set_extension(format!("{:016x}", own.id));
        }
        let predecessor_deadline = Instant::now() + PREDECESSOR_TIMEOUT.min(own.place.timeout);
        let file = loop {
            if venue.prepare()?
                && let Some(file) = RankFile::try_create(&path)?
            {
                break file;
            }
            if Instant::now() > predecessor_deadline
                && let Some(holder) = Peer::<S>::open(&path)?
            {
                let Member { place: Place { rank, name, .. }, launcher, .. } = holder.member;
                return Err(JobError::Duplicate { rank, name, holder: launcher }.into());
            }
            if Instant::now() > predecessor_deadline + own.place.timeout {
                return Err(
                    JobError::Io { operation: "lock", path, source: io::ErrorKind::TimedOut.into() }.into()
                );
            }
            venue.pause()?;
        };
        file.set(MEMBER, &own)?;
        Ok(Self { dir: dir.into(), file, own, predecessor_deadline, open_files: BTreeMap::new() })
    }

    /// Joins the run that is in progress, and returns its id. Rank 0 begins one if there is none.
    pub(crate) fn join<V: Venue<State = S>>(&mut self, venue: &mut V) -> Result<u64, V::Error> {
        let gathering = Gathering::new(&self.own.place);
        loop {
            // A launcher gives up only after a last look, at which the venue may name a better reason.
            let patience = gathering.keep_waiting_for([0]);
            match venue.current_run(self)? {
                Run::Open(run) => {
                    self.set_run(run)?;
                    return Ok(run);
                }
                Run::None if self.own.place.rank == 0 => {
                    // The run must have a member from its first instant, or it would count as abandoned.
                    self.set_run(self.own.id)?;
                    venue.begin_run(self.own.id)?;
                }
                Run::None | Run::Closed => {
                    patience.map_err(JobError::Absent)?;
                    venue.pause()?;
                }
            }
        }
    }

    fn set_run(&mut self, run: u64) -> Result<(), JobError> {
        if self.own.run.replace(run) != Some(run) {
            self.publish()?;
        }
        Ok(())
    }

    /// Returns whether the launchers of an earlier run have had enough time to leave.
    pub(crate) fn are_predecessors_overdue(&self) -> bool {
        Instant::now() >= self.predecessor_deadline
    }

    pub(crate) fn own(&self) -> &Member<S> {
        &self.own
    }

    pub(crate) fn file(&self) -> &RankFile {
        &self.file
    }

    /// Returns this launcher's state. The others see changes after [`Self::publish`].
    pub(crate) fn state_mut(&mut self) -> &mut S {
        &mut self.own.state
    }

    pub(crate) fn publish(&self) -> Result<(), JobError> {
        self.file.set(MEMBER, &self.own)
    }

    /// Returns the launcher that was started for a rank, if it is alive.
    pub(crate) fn peer(&self, rank: u32) -> Result<Option<Peer<S>>, JobError> {
        Peer::open(&path_of(&self.dir, rank))
    }

    /// Returns all launchers that are alive, including this one and those of other runs.
    pub(crate) fn members(&mut self) -> Result<Vec<Member<S>>, JobError> {
        Ok(self.peers(|_| true)?.into_iter().map(|peer| peer.member).collect())
    }

    /// Returns the live launchers of some ranks.
    pub(crate) fn peers(&mut self, is_wanted: impl Fn(u32) -> bool) -> Result<Vec<Peer<S>>, JobError> {
        let mut known = std::mem::take(&mut self.open_files);
        let mut peers = Vec::new();
        for (rank, path) in rank_files(&self.dir)? {
            if !is_wanted(rank) {
                continue;
            }
            let peer = match known.remove(&path) {
                Some(file) => Peer::if_alive(file)?,
                None => Peer::open(&path)?,
            };
            if let Some(peer) = peer {
                self.open_files.insert(path, Arc::clone(&peer.file));
                peers.push(peer);
            }
        }
        Ok(peers)
    }

    /// Removes this launcher's file. It can still watch the others afterwards.
    pub(crate) fn leave(&self) -> Result<(), JobError> {
        self.file.remove()
    }
}

/// A launcher that was alive when it was found.
#[derive(Clone, Debug)]
pub(crate) struct Peer<S> {
    file: Arc<RankFile>,
    member: Member<S>,
}

impl<S: DeserializeOwned> Peer<S> {
    fn open(path: &Path) -> Result<Option<Self>, JobError> {
        match RankFile::open(path)? {
            Some(file) => Self::if_alive(Arc::new(file)),
            None => Ok(None),
        }
    }

    fn if_alive(file: Arc<RankFile>) -> Result<Option<Self>, JobError> {
        // A file without the attribute may not be locked yet, and testing its lock would disturb its creator.
        let Some(member) = file.get(MEMBER)? else { return Ok(None) };
        Ok(file.is_owned()?.then_some(Self { file, member }))
    }

    /// Returns what the launcher had published when it was found or last refreshed.
    pub(crate) fn member(&self) -> &Member<S> {
        &self.member
    }

    pub(crate) fn refresh(&mut self) -> Result<(), JobError> {
        if let Some(member) = self.file.get(MEMBER)? {
            self.member = member;
        }
        Ok(())
    }

    /// Blocks until the launcher has left or died, and reads its last state.
    pub(crate) fn wait_until_gone(&mut self) -> Result<(), JobError> {
        self.file.wait_for_unlock()?;
        self.refresh()
    }

    pub(crate) fn duplicate_file(&self) -> Result<File, JobError> {
        self.file.duplicate()
    }
}

/// Removes the files of dead launchers, and returns whether no launcher is left.
pub(crate) fn sweep(dir: &Path) -> Result<bool, JobError> {
    for (_, path) in rank_files(dir)? {
        RankFile::remove_if_stale(&path)?;
    }
    Ok(rank_files(dir)?.is_empty())
}

fn path_of(dir: &Path, rank: u32) -> PathBuf {
    dir.join(format!("{RANK_PREFIX}{rank}"))
}

/// Lists the files with their ranks. An incomplete listing fails, as it would pass for the death of
/// launchers.
fn rank_files(dir: &Path) -> Result<Vec<(u32, PathBuf)>, JobError> {
    let rank_of = |path: &Path| path.file_stem()?.to_str()?.strip_prefix(RANK_PREFIX)?.parse().ok();
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).context("list", dir)? {
        let path = entry.context("list", dir)?.path();
        if let Some(rank) = rank_of(&path) {
            files.push((rank, path));
        }
    }
    Ok(files)
}
