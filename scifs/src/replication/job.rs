//! The steps that flushes and repairs have in common: placing replicas and having them fetch pages.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::BuildHasher;

use rustc_hash::FxBuildHasher;
use scios::Nanos;
use scios::limits::PAGE_BYTES;

use super::host::{Host, Stage};
use super::limits::{FETCH_PAGES_MAX, FETCHES_MAX, RETRY_DELAY};
use super::wire::{Fetch, FetchReply, Outcome, PageRun, ReplicationError};
use crate::namespace::replicas::{FileExtent, Replica, ReplicaChange, ReplicaOp, missing};
use crate::namespace::{Command, Inode, Namespace};

/// Pages, grouped by extent.
pub(super) type Pages = BTreeMap<FileExtent, Vec<PageRun>>;

/// The files for which a job has failed.
pub type Failures = BTreeMap<Inode, ReplicationError>;

/// A member that is to fetch pages of an extent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub(super) extent: FileExtent,
    pub(super) member: u32,
}

/// The pages of one [`Fetch`], and the member that gets it.
struct FetchBatch {
    member: u32,
    runs: Vec<PageRun>,
    /// The number of pages that still fit.
    room: usize,
}

/// Adds pages of a file that lie past those already in `to`.
pub(super) fn add_pages(to: &mut Pages, inode: Inode, ascending: impl IntoIterator<Item = u32>) {
    for page in ascending {
        let runs = to.entry(FileExtent::of_page(inode, page)).or_default();
        match runs.last_mut() {
            Some(run) if run.last + 1 == page => run.last = page,
            _ => runs.push(PageRun { inode, first: page, last: page }),
        }
    }
}

/// The replication engine, as it performs one flush, sync, repair or request of another member.
#[derive(Debug)]
pub struct Job<'a, H> {
    pub(super) host: &'a H,
    pub(super) me: u32,
    /// The members that have declined a replica, and why.
    declined: BTreeMap<u32, ReplicationError>,
    last_progress: Nanos,
}

impl<'a, H: Host> Job<'a, H> {
    pub fn new(host: &'a H) -> Result<Self, ReplicationError> {
        let me = host.member().ok_or(ReplicationError::Unreachable)?;
        let mut declined = BTreeMap::new();
        if host.stage() >= Stage::Leaving {
            declined.insert(me, ReplicationError::Leaving);
        }
        Ok(Self { host, me, declined, last_progress: host.now() })
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Namespace) -> T) -> T {
        self.host.read(read)
    }

    pub(super) fn replicas_of(&self, extent: FileExtent) -> Vec<Replica> {
        self.read(|namespace| namespace.replicas().of_extent(extent).to_vec())
    }

    pub(super) fn is_replicated(&self, inode: Inode) -> bool {
        self.read(|namespace| namespace.replicas().wanted(inode) > 1)
    }

    /// Returns the members that may take on pages.
    fn candidates(&self) -> Result<Vec<u32>, ReplicationError> {
        let mut candidates = Vec::new();
        for member in self.host.members()? {
            if !member.is_client && !member.is_leaving && !self.declined.contains_key(&member.number) {
                candidates.push(member.number);
            }
        }
        Ok(candidates)
    }

    /// Commits changes to the replica table, and returns the last log index.
    pub(super) async fn commit(&self, changes: &[ReplicaChange]) -> Result<u64, ReplicationError> {
        let mut index = 0;
        for command in Command::change_replicas(changes) {
            index = self.host.run(&command).await?;
        }
        Ok(index)
    }

    /// Sleeps before another attempt. Fails if an unreachable member should have been expelled by now.
    pub(super) async fn pause(&self) -> Outcome {
        if self.host.now().since(self.last_progress) > self.host.timeout() {
            return Err(ReplicationError::Unreachable);
        }
        self.host.sleep(RETRY_DELAY).await;
        Ok(())
    }

    /// Returns why an extent has not got all its replicas.
    pub(super) fn shortage(&self) -> ReplicationError {
        let is_full = self.declined.values().any(|error| *error == ReplicationError::Full);
        if is_full { ReplicationError::Full } else { ReplicationError::TooFewNodes }
    }

    /// Returns whether another member has declined a replica because it is leaving.
    pub(super) fn has_met_leaving_member(&self) -> bool {
        self.declined.iter().any(|(member, error)| *member != self.me && *error == ReplicationError::Leaving)
    }

    /// Records that a member cannot serve as a replica, and returns the change that starts its replacement.
    pub(super) fn decline(&mut self, target: Target, error: ReplicationError) -> ReplicaChange {
        let Target { extent, member } = target;
        self.exclude(member, error);
        let op = match error {
            // It accepts pages until it has replaced all replicas that hold any.
            ReplicationError::Leaving => ReplicaOp::Remove { extent: extent.index, member },
            _ => ReplicaOp::Retire { extent: extent.index, member },
        };
        ReplicaChange { inode: extent.inode, op }
    }

    /// Adds the replicas that extents lack, on members that have room for their `pages`.
    pub(super) async fn place(&self, extents: &[FileExtent], pages: &Pages, is_writer: bool) -> Outcome {
        let eligible = self.candidates()?;
        let mut changes = Vec::new();
        for &extent in extents {
            let replicas = self.replicas_of(extent);
            let count = missing(&replicas, self.read(|namespace| namespace.replicas().wanted(extent.inode)));
            let mut candidates = eligible.clone();
            candidates.retain(|member| replicas.iter().all(|replica| replica.member != *member));
            // A writer prefers itself, because it already has the pages. The hash spreads the other replicas.
            candidates.sort_by_key(|member| (!is_writer || *member != self.me, spread(extent, *member)));

            let page_count: usize = pages.get(&extent).into_iter().flatten().map(PageRun::pages).sum();
            let bytes = (page_count * PAGE_BYTES) as u64;
            let members = self.host.assign_replicas(candidates, count, bytes);
            if !members.is_empty() {
                let op = ReplicaOp::Place { extent: extent.index, members };
                changes.push(ReplicaChange { inode: extent.inode, op });
            }
        }
        self.commit(&changes).await?;
        Ok(())
    }

    /// Chooses the contributor to which a client writes back some pages of an extent.
    pub(super) fn choose_contributor(
        &self,
        extent: FileExtent,
        runs: &[PageRun],
    ) -> Result<Option<u32>, ReplicationError> {
        let mut candidates = self.candidates()?;
        candidates.sort_by_key(|member| spread(extent, *member));
        let bytes = runs.iter().map(PageRun::pages).sum::<usize>() * PAGE_BYTES;
        Ok(self.host.assign_replicas(candidates, 1, bytes as u64).pop())
    }

    /// Records that a member takes no pages from this job.
    pub(super) fn exclude(&mut self, member: u32, error: ReplicationError) {
        self.declined.insert(member, error);
    }

    /// Has members fetch pages. Returns the failures.
    pub(super) async fn fetch(
        &mut self,
        pages: &Pages,
        targets: &[Target],
    ) -> BTreeMap<Target, ReplicationError> {
        let mut unsent = batches(pages, targets).into_iter();
        let index = self.read(Namespace::applied);
        let mut in_flight = VecDeque::new();
        let mut failures = BTreeMap::new();
        let mut unreachable = BTreeSet::new();
        loop {
            while in_flight.len() < FETCHES_MAX
                && let Some(batch) = unsent.next()
            {
                // Do not wait for the same member's timeout again and again.
                let call = if unreachable.contains(&batch.member) {
                    None
                } else {
                    self.host.start_fetch(batch.member, Fetch { index, runs: batch.runs.clone() })
                };
                in_flight.push_back((batch, call));
            }
            let Some((FetchBatch { member, runs, .. }, call)) = in_flight.pop_front() else {
                return failures;
            };
            let outcomes = match self.reply(call).await {
                Some(FetchReply(outcomes)) if outcomes.len() == runs.len() => outcomes,
                _ => vec![Err(ReplicationError::Unreachable); runs.len()],
            };
            for (run, outcome) in runs.iter().zip(outcomes) {
                let Err(error) = outcome else { continue };
                failures.insert(Target { extent: run.extent(), member }, error);
                if error == ReplicationError::Unreachable {
                    unreachable.insert(member);
                }
            }
        }
    }

    /// Waits for a reply. Returns `None` if the call could not start or fails.
    pub(super) async fn reply<Reply>(&self, call: Option<H::Call<Reply>>) -> Option<Reply> {
        self.host.reply(call?).await
    }

    /// Postpones the timeout of `pause`.
    pub(super) fn on_progress(&mut self) {
        self.last_progress = self.host.now();
    }
}

/// Ranks a member for an extent, so that different extents prefer different members.
fn spread(extent: FileExtent, member: u32) -> u64 {
    FxBuildHasher.hash_one(FxBuildHasher.hash_one((extent, member)))
}

/// Divides the targets' pages into requests, in an order that alternates between the members.
fn batches(pages: &Pages, targets: &[Target]) -> Vec<FetchBatch> {
    let mut batches = Vec::<FetchBatch>::new();
    // The position of each member's latest batch.
    let mut latest = BTreeMap::<u32, usize>::new();
    for &Target { extent, member } in targets {
        for run in pages.get(&extent).into_iter().flatten() {
            if latest.get(&member).is_none_or(|position| batches[*position].room < run.pages()) {
                latest.insert(member, batches.len());
                batches.push(FetchBatch { member, runs: Vec::new(), room: FETCH_PAGES_MAX });
            }
            let batch = &mut batches[latest[&member]];
            batch.room -= run.pages();
            batch.runs.push(*run);
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_valid_and_cover_each_page_once_per_member() {
        let mut pages = Pages::new();
        add_pages(&mut pages, 7, (100..3000).chain((3000..6000).step_by(2)).chain([u32::MAX]));
        let both_members = |&extent| [1, 2].map(|member| Target { extent, member });
        let targets: Vec<_> = pages.keys().flat_map(both_members).collect();
        let batches = batches(&pages, &targets);
        assert!(batches.iter().all(|batch| Fetch { index: 0, runs: batch.runs.clone() }.is_valid()));
        for member in [1, 2] {
            let runs = batches.iter().filter(|batch| batch.member == member).flat_map(|batch| &batch.runs);
            assert_eq!(runs.map(PageRun::pages).sum::<usize>(), 2900 + 1500 + 1);
        }
    }
}
