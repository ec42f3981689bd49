//! Copies dirty pages to the replicas of their extents.

use std::collections::BTreeSet;

use roaring::RoaringBitmap;

use super::host::{CutHost, Host};
use super::job::{Failures, Job, Pages, Target, add_pages};
use super::limits::PLACEMENT_ATTEMPTS;
use super::wire::{Outcome, ReplicationError};
use crate::namespace::Inode;
use crate::namespace::replicas::{FileExtent, ReplicaChange, ReplicaOp, copies};
use crate::procedure::mutant;

/// The dirty pages that a flush has taken from a file.
struct TakenPages {
    inode: Inode,
    pages: RoaringBitmap,
}

/// What becomes of this node's write intents on the files that a flush leaves clean.
#[derive(Clone, Copy)]
pub(super) enum Intents {
    End,
    /// More writes will follow soon.
    Keep,
    /// Those on files with cuts last until the next cut.
    EndUnlessCut,
}

/// Converts the result of a job on several files into one outcome.
pub(super) fn first_failure(result: Result<Failures, ReplicationError>) -> Outcome {
    match result?.into_values().next() {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

impl<H: Host> Job<'_, H> {
    /// Commits this node's write intents on some files, and returns the log index.
    pub async fn commit_intents(&self, inodes: &[Inode]) -> Result<u64, ReplicationError> {
        let begin = |&inode| ReplicaChange { inode, op: ReplicaOp::BeginWrites { member: self.me } };
        let changes: Vec<_> = inodes.iter().map(begin).collect();
        self.commit(&changes).await
    }

    /// Flushes this node's writes to a file.
    pub async fn flush_file(&mut self, inode: Inode) -> Outcome {
        first_failure(self.flush(&[inode], true).await)
    }

    /// Flushes this node's writes to all files.
    pub async fn flush_own_writes(&mut self) -> Outcome {
        let mut dirty: Vec<_> = self.host.dirty_files().iter().map(|file| file.inode).collect();
        dirty.sort_unstable();
        first_failure(self.flush(&dirty, true).await)
    }

    /// Flushes this node's writes to some files, and ends its intent on those that are then clean and have no
    /// cuts. A file that is already being flushed is skipped, unless `wait` is set, which needs the inodes in
    /// ascending order.
    pub(super) async fn flush(&mut self, inodes: &[Inode], wait: bool) -> Result<Failures, ReplicationError> {
        self.flush_with(inodes, wait, Intents::EndUnlessCut).await
    }

    pub(super) async fn flush_with(
        &mut self,
        inodes: &[Inode],
        wait: bool,
        intents: Intents,
    ) -> Result<Failures, ReplicationError> {
        let mut taken = Vec::new();
        for &inode in inodes {
            if let Some(pages) = self.host.begin_flush(inode, wait).await {
                taken.push(TakenPages { inode, pages });
            }
        }
        // Every flush that has begun must end, so an error is returned only after that.
        let result = self.flush_pages(&mut taken).await;
        let mut ended_intents = Vec::new();
        for TakenPages { inode, pages } in taken {
            let succeeded = result.as_ref().is_ok_and(|failures| !failures.contains_key(&inode));
            let recorded = self.read(|namespace| namespace.replicas().intent(inode, self.me));
            let keeps_intent = match intents {
                Intents::End => false,
                Intents::Keep => true,
                Intents::EndUnlessCut => self.has_cuts(inode),
            };
            if keeps_intent {
                self.host.end_flush_keeping_intent(inode, succeeded.then_some(&pages));
            } else if let Some(since) = self.host.end_flush(inode, succeeded, recorded) {
                let op = ReplicaOp::EndWrites { member: self.me, since };
                ended_intents.push(ReplicaChange { inode, op });
            }
            if succeeded {
                self.host.unkeep(inode, &pages);
            }
        }
        self.commit(&ended_intents).await?;
        result
    }

    /// Also removes the pages that have been truncated from `taken`.
    async fn flush_pages(&mut self, taken: &mut [TakenPages]) -> Result<Failures, ReplicationError> {
        let mut protected = Pages::new();
        for TakenPages { inode, pages } in taken {
            if let Some(remaining) = self.host.protect(*inode, pages).await {
                *pages = remaining;
                add_pages(&mut protected, *inode, pages.iter());
            }
        }
        if !protected.is_empty() && !mutant!(self.host, FlushWithoutRelease) {
            // A replica can fetch the stores to a lazy page only after they have been published.
            self.host.release().await?;
        }
        self.replicate(protected).await
    }

    /// Has all replicas fetch the pages. Those that run out of memory are replaced.
    async fn replicate(&mut self, mut pending: Pages) -> Result<Failures, ReplicationError> {
        let mut failures = Failures::new();
        let mut replaced = BTreeSet::new();
        self.on_progress();
        while !pending.is_empty() {
            // A replica that is added after this point fetches the pages itself.
            self.host.catch_up().await?;
            let unreplicated =
                pending.extract_if(.., |extent, _| !self.is_replicated(extent.inode)).collect();
            if self.host.is_client() {
                failures.extend(self.write_back(unreplicated).await?);
            }
            for extent in self.place_new(&pending).await? {
                // No member is a candidate, or the namespace is full.
                failures.insert(extent.inode, ReplicationError::Full);
            }
            let mut targets = Vec::new();
            for &extent in pending.keys() {
                for replica in self.replicas_of(extent) {
                    targets.push(Target { extent, member: replica.member });
                }
            }

            let mut changes = Vec::new();
            let mut incomplete = BTreeSet::new();
            let mut lacking = BTreeSet::new();
            for (target, error) in self.fetch(&pending, &targets).await {
                incomplete.insert(target.extent);
                if error == ReplicationError::Unreachable {
                    continue;
                }
                // A replica that declines twice is still there because no member could replace it.
                let has_declined = matches!(error, ReplicationError::Full | ReplicationError::Leaving);
                if has_declined && replaced.insert(target) {
                    changes.push(self.decline(target, error));
                    lacking.insert(target.extent);
                } else {
                    failures.insert(target.extent.inode, error);
                }
            }

            if incomplete.len() < pending.len() {
                self.on_progress();
            }
            pending.retain(|extent, _| incomplete.contains(extent) && !failures.contains_key(&extent.inode));
            if changes.is_empty() && !pending.is_empty() {
                self.pause().await?;
            }
            self.commit(&changes).await?;
            failures.extend(self.repair(&Vec::from_iter(lacking)).await?);
        }
        Ok(failures)
    }

    pub(super) fn has_cuts(&self, inode: Inode) -> bool {
        self.read(|namespace| namespace.replicas().cuts(inode).is_some())
    }

    /// Places the replicas of the extents that have never been flushed. Returns those that still have none.
    async fn place_new(&self, pages: &Pages) -> Result<Vec<FileExtent>, ReplicationError> {
        let is_new = |extent: &FileExtent| !self.read(|namespace| namespace.replicas().is_recorded(*extent));
        let mut unplaced: Vec<_> = pages.keys().copied().filter(is_new).collect();
        // A concurrent truncation may remove the replicas of an extent as soon as they are placed.
        for _ in 0..PLACEMENT_ATTEMPTS {
            if unplaced.is_empty() {
                break;
            }
            self.place(&unplaced, pages, true).await?;
            unplaced.retain(|extent| is_new(extent) && self.is_replicated(extent.inode));
        }
        Ok(unplaced)
    }

    /// Copies all data of the files that may have changes without a write intent.
    pub(super) async fn resync(&mut self, inodes: &[Inode]) -> Result<Failures, ReplicationError> {
        let mut resyncs = Vec::new();
        self.read(|namespace| {
            for &inode in inodes {
                if let Some(resync) = namespace.replicas().resync(inode) {
                    resyncs.push((inode, resync));
                }
            }
        });
        // After the barrier, every member tracks its writes to a file that has just become replicated.
        // Clients track all their writes anyway.
        let initial: Vec<_> = resyncs.iter().filter(|(_, resync)| resync.is_initial).collect();
        if let Some(index) = initial.iter().map(|(_, resync)| resync.since).max() {
            self.host.barrier(index).await?;
            for (inode, _) in initial {
                self.host.track_writes(*inode).await;
            }
        }

        let ranges: Vec<_> = resyncs.iter().map(|(inode, _)| (*inode, 0..=u32::MAX)).collect();
        self.on_progress();
        let pages = loop {
            if let Some(pages) = self.try_data_pages_in(&ranges).await? {
                break pages;
            }
        };
        let failures = self.replicate(pages).await?;

        let mut ended = Vec::new();
        for (inode, resync) in resyncs {
            if !failures.contains_key(&inode) {
                ended.push(ReplicaChange { inode, op: ReplicaOp::EndResync { since: resync.since } });
            }
        }
        self.commit(&ended).await?;
        Ok(failures)
    }
}

/// Syncs.
impl<H: CutHost> Job<'_, H> {
    /// Returns once every completed write to a file is on as many nodes as the file wants.
    pub async fn sync(&mut self, inode: Inode) -> Outcome {
        self.secure_all_writes(inode).await?;
        let slots = self.read(|namespace| namespace.replicas().cuts(inode)?.slots);
        for inode in slots.into_iter().flatten().chain([inode]) {
            self.complete_replicas(inode).await?;
        }
        Ok(())
    }

    pub(super) async fn secure_own_writes(&mut self, inode: Inode) -> Outcome {
        if self.save(inode, true).await? { Ok(()) } else { self.flush_file(inode).await }
    }

    pub(super) async fn secure_all_writes(&mut self, inode: Inode) -> Outcome {
        if self.save(inode, true).await? { Ok(()) } else { self.flush_on_writers(inode).await }
    }

    async fn flush_on_writers(&mut self, inode: Inode) -> Outcome {
        self.host.catch_up().await?;
        let mut writers: Vec<_> = self.read(|namespace| namespace.replicas().writers(inode).collect());
        if mutant!(self.host, SyncOnlyOwnWrites) {
            writers.clear();
        }
        // Writes that began before the file became replicated may still be waiting for their intent.
        if !writers.contains(&self.me) {
            writers.push(self.me);
        }
        while !writers.is_empty() {
            writers = self.flush_on(&writers, inode).await?;
        }
        Ok(())
    }

    /// Gives a file all its replicas. There is nothing to do unless a member has failed.
    async fn complete_replicas(&mut self, inode: Inode) -> Outcome {
        let lacking = self.resync_and_find_lacking(inode).await?;
        if lacking.is_empty() {
            return Ok(());
        }
        first_failure(self.repair(&lacking).await)?;
        if self.resync_and_find_lacking(inode).await?.is_empty() { Ok(()) } else { Err(self.shortage()) }
    }

    /// Resyncs a file if it needs that, and returns its extents that have too few copies.
    async fn resync_and_find_lacking(&mut self, inode: Inode) -> Result<Vec<FileExtent>, ReplicationError> {
        if self.read(|namespace| namespace.replicas().resync(inode).is_some()) {
            first_failure(self.resync(&[inode]).await)?;
        }
        Ok(self.find_extents(inode..=inode, |replicas, wanted| copies(replicas) < wanted))
    }

    /// Has members flush a file. Returns those that must be asked again.
    async fn flush_on(&mut self, members: &[u32], inode: Inode) -> Result<Vec<u32>, ReplicationError> {
        let mut calls = Vec::new();
        for &member in members {
            if member != self.me {
                calls.push((member, self.host.start_flush(member, inode)));
            }
        }
        if members.contains(&self.me) {
            self.flush_file(inode).await?;
        }
        let mut silent = Vec::new();
        for (member, call) in calls {
            match self.reply(call).await {
                Some(outcome) => outcome?,
                None => silent.push(member),
            }
        }
        if !silent.is_empty() {
            self.pause().await?;
        }
        // An intent ends with a flush, or with its member, which starts a resync.
        silent.retain(|member| self.read(|namespace| namespace.replicas().intent(inode, *member).is_some()));
        Ok(silent)
    }
}
