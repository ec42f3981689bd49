//! Copies dirty pages to the replicas of their extents.

use std::collections::BTreeSet;

use roaring::RoaringBitmap;

use super::job::{Failures, Job, Pages, add_pages, reply_to};
use super::limits::PLACEMENT_ATTEMPTS;
use super::wire::{Flush, Outcome, ReplicationError};
use crate::namespace::Inode;
use crate::namespace::replicas::{FileExtent, ReplicaOp, ReplicaState, copies};

/// Converts the result of a job on several files into one outcome.
pub(super) fn first_failure(result: Result<Failures, ReplicationError>) -> Outcome {
    result?.into_values().next().map_or(Ok(()), Err)
}

impl Job<'_> {
    /// Flushes this node's writes to some files, and ends its intent on those that are then clean. A file
    /// that is already being flushed is skipped, unless `wait` is set, which needs the inodes in ascending
    /// order.
    pub(super) fn flush(&mut self, inodes: &[Inode], wait: bool) -> Result<Failures, ReplicationError> {
        let (pager, writes) = (&self.store.pager, self.store.pager.writes());
        let begin = |inode: &Inode| Some((*inode, writes.begin_flush(*inode, wait)?));
        let dirty: Vec<_> = inodes.iter().filter_map(begin).collect();
        let result = self.flush_pages(&dirty);
        let mut ended = Vec::new();
        for (inode, pages) in dirty {
            let succeeded = result.as_ref().is_ok_and(|failures| !failures.contains_key(&inode));
            let since =
                writes.end_flush(inode, succeeded, self.read(|n| n.replicas().intent(inode, self.me)));
            ended.extend(since.map(|since| (inode, ReplicaOp::EndWrites { member: self.me, since })));
            if let Some(file) = pager.files().get(inode).filter(|_| succeeded) {
                self.store.unkeep(&file, &pages, self.me);
            }
        }
        self.commit(ended)?;
        result
    }

    fn flush_pages(&mut self, dirty: &[(Inode, RoaringBitmap)]) -> Result<Failures, ReplicationError> {
        let (pager, mut pages) = (&self.store.pager, Pages::new());
        for (inode, dirty) in dirty {
            if let Some(file) = pager.files().get(*inode) {
                add_pages(&mut pages, *inode, pager.replicas().protect(&file, dirty));
            }
        }
        if !pages.is_empty() {
            pager.release_and_wait()?;
        }
        self.replicate(pages)
    }

    /// Has all replicas fetch the pages. Those that run out of memory are replaced.
    fn replicate(&mut self, mut pending: Pages) -> Result<Failures, ReplicationError> {
        let (mut failures, mut replaced) = (Failures::new(), BTreeSet::new());
        self.on_progress();
        while !pending.is_empty() {
            // A replica that is added after this point fetches the pages itself.
            self.store.namespace.catch_up()?;
            let is_new = |job: &Self, extent: &FileExtent| job.read(|n| !n.replicas().is_recorded(*extent));
            let is_wanted = |job: &Self, extent: &FileExtent| job.read(|n| n.replicas().wanted(extent.0) > 1);
            pending.retain(|extent, _| is_wanted(self, extent));
            // A concurrent truncation may remove the replicas of an extent as soon as they are placed.
            let mut unplaced: Vec<_> = pending.iter().filter(|(extent, _)| is_new(self, extent)).collect();
            for _ in 0..PLACEMENT_ATTEMPTS {
                self.place(unplaced.iter().copied(), true)?;
                unplaced.retain(|(extent, _)| is_new(self, extent) && is_wanted(self, extent));
            }
            // No member is a candidate, or the namespace is full.
            failures.extend(unplaced.iter().map(|(extent, _)| (extent.0, ReplicationError::Full)));
            let mut targets = Vec::new();
            for extent in pending.keys() {
                targets.extend(self.replicas_of(*extent).iter().map(|replica| (*extent, replica.member)));
            }
            let (mut changes, mut retry, mut lacking) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
            for ((extent, member), error) in self.fetch(&pending, targets) {
                match error {
                    ReplicationError::Unreachable => {}
                    ReplicationError::Full | ReplicationError::Leaving
                        if replaced.insert((extent, member)) =>
                    {
                        changes.push((extent.0, self.decline(extent.1, member, error)));
                        lacking.insert(extent);
                    }
                    _ => drop(failures.insert(extent.0, error)),
                }
                retry.insert(extent);
            }
            if retry.len() < pending.len() {
                self.on_progress();
            }
            pending.retain(|extent, _| retry.contains(extent) && !failures.contains_key(&extent.0));
            if changes.is_empty() && !pending.is_empty() {
                self.pause()?;
            }
            self.commit(changes)?;
            failures.extend(self.repair(&Vec::from_iter(lacking))?);
        }
        Ok(failures)
    }

    /// Copies all data of the files that may have changes without a write intent.
    pub(super) fn resync(&mut self, inodes: &[Inode]) -> Result<Failures, ReplicationError> {
        let resyncs: Vec<_> = self.read(|n| {
            inodes.iter().filter_map(|inode| Some((*inode, n.replicas().resync(*inode)?))).collect()
        });
        // After the barrier, every member tracks its writes to a file that has just become replicated.
        if let Some(index) = resyncs.iter().filter(|(_, r)| r.is_initial).map(|(_, r)| r.since).max() {
            self.store.namespace.barrier(index)?;
            for (inode, _) in resyncs.iter().filter(|(_, resync)| resync.is_initial) {
                self.store.track_writes(*inode);
            }
        }
        let ranges: Vec<_> = resyncs.iter().map(|(inode, _)| (*inode, 0..=u32::MAX)).collect();
        self.on_progress();
        let pages = loop {
            if let Some(pages) = self.try_data_pages_in(&ranges)? {
                break pages;
            }
        };
        let failures = self.replicate(pages)?;
        let done = resyncs.iter().filter(|(inode, _)| !failures.contains_key(inode));
        self.commit(done.map(|(inode, r)| (*inode, ReplicaOp::EndResync { since: r.since })).collect())?;
        Ok(failures)
    }

    /// Returns once every completed write to a file is on as many nodes as the file wants.
    pub(super) fn sync(&mut self, inode: Inode) -> Outcome {
        self.store.namespace.catch_up()?;
        let mut writers: Vec<_> = self.read(|namespace| namespace.replicas().writers(inode).collect());
        // Writes that began before the file became replicated may still be waiting for their intent.
        writers.extend((!writers.contains(&self.me)).then_some(self.me));
        while !writers.is_empty() {
            writers = self.flush_on(&writers, inode)?;
        }
        let is_lacking = |replicas: &[_], wanted| copies(replicas) < wanted;
        // The first round finds nothing to do, unless a member has failed.
        for is_last in [false, true] {
            if self.read(|namespace| namespace.replicas().resync(inode).is_some()) {
                first_failure(self.resync(&[inode]))?;
            }
            let lacking = self.find_extents(inode..=inode, is_lacking);
            if lacking.is_empty() {
                return Ok(());
            }
            if !is_last {
                first_failure(self.repair(&lacking))?;
            }
        }
        Err(self.shortage())
    }

    /// Has members flush a file. Returns those that must be asked again.
    fn flush_on(&mut self, members: &[u32], inode: Inode) -> Result<Vec<u32>, ReplicationError> {
        let others = members.iter().filter(|member| **member != self.me);
        let calls: Vec<_> = others.map(|member| (*member, self.call(*member, &Flush(inode)))).collect();
        if members.contains(&self.me) {
            first_failure(self.flush(&[inode], true))?;
        }
        let mut silent = Vec::new();
        for (member, call) in calls {
            match call.and_then(reply_to) {
                Some(outcome) => outcome?,
                None => silent.push(member),
            }
        }
        if !silent.is_empty() {
            self.pause()?;
        }
        // An intent ends with a flush, or with its member, which starts a resync.
        silent.retain(|member| self.read(|namespace| namespace.replicas().intent(inode, *member).is_some()));
        Ok(silent)
    }

    /// Replaces this node's replicas, stops its requests and flushes its writes.
    pub(super) fn evacuate(&mut self) -> Outcome {
        self.replace_own_replicas()?;
        self.store.close();
        let mut dirty: Vec<_> = self.store.pager.writes().dirty_files().iter().map(|file| file.0).collect();
        dirty.sort_unstable();
        first_failure(self.flush(&dirty, true))?;
        self.replace_own_replicas()
    }

    fn replace_own_replicas(&mut self) -> Outcome {
        let member = self.me;
        self.store.namespace.catch_up()?;
        let own = |job: &Self| job.find_extents(0..=Inode::MAX, |r, _| r.iter().any(|r| r.member == member));
        let extents = own(self);
        self.commit(
            extents.iter().map(|&(inode, extent)| (inode, ReplicaOp::Retire { extent, member })).collect(),
        )?;
        // Lost pages stay lost wherever their extent goes.
        self.repair(&extents)?;
        let remaining = own(self);
        let is_needed =
            |extent: &FileExtent| self.store.state_of(*extent, member) == Some(ReplicaState::Retiring);
        if self.shortage() == ReplicationError::Full && remaining.iter().any(is_needed) {
            return Err(ReplicationError::Full);
        }
        // Every other member already has these extents.
        self.commit(
            remaining.iter().map(|&(inode, extent)| (inode, ReplicaOp::Remove { extent, member })).collect(),
        )
        .map(drop)
    }
}
