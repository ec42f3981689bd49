//! Adds replicas to the extents that lack some.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::job::{Failures, Job, Pages, add_pages};
use super::limits::REPAIR_EXTENTS_MAX;
use super::wire::{ReplicationError, pages_of};
use crate::coherence::limits::EXTENT_PAGES;
use crate::namespace::replicas::{FileExtent, Replica, ReplicaOp, ReplicaState};
use crate::namespace::{Inode, Query, QueryResult, pages};

impl Job<'_> {
    /// Returns the extents of some files whose replicas satisfy `select`, given the wanted number.
    pub(super) fn find_extents(
        &self,
        inodes: RangeInclusive<Inode>,
        select: impl Fn(&[Replica], usize) -> bool,
    ) -> Vec<FileExtent> {
        self.read(|namespace| {
            let is_selected = |(extent, replicas): &(FileExtent, &[Replica])| {
                select(replicas, namespace.replicas().wanted(extent.0).into())
            };
            namespace.replicas().extents(inodes).filter(is_selected).map(|(extent, _)| extent).collect()
        })
    }

    /// Gives sorted extents as many complete replicas as they want, or as the members can provide. Returns
    /// the files whose pages are lost.
    pub(super) fn repair(&mut self, extents: &[FileExtent]) -> Result<Failures, ReplicationError> {
        let mut failures = Failures::new();
        for extents in extents.chunks(REPAIR_EXTENTS_MAX) {
            self.on_progress();
            let mut pending = extents.to_vec();
            while !pending.is_empty() {
                pending = self.repair_once(&pending, &mut failures)?;
            }
        }
        Ok(failures)
    }

    /// Returns the extents that need another attempt.
    fn repair_once(
        &mut self,
        extents: &[FileExtent],
        failures: &mut Failures,
    ) -> Result<Vec<FileExtent>, ReplicationError> {
        let Some(estimate) = self.try_data_pages(extents)? else { return Ok(extents.to_vec()) };
        let none = Vec::new();
        self.place(extents.iter().map(|extent| (extent, estimate.get(extent).unwrap_or(&none))), false)?;
        let joining_of = |extent: &FileExtent| {
            let (extent, replicas) = (*extent, self.replicas_of(*extent).into_iter());
            replicas.filter(|replica| replica.state == ReplicaState::Joining).map(move |r| (extent, r))
        };
        let joining: Vec<_> = extents.iter().flat_map(joining_of).collect();
        if joining.is_empty() {
            return Ok(Vec::new());
        }
        // Every flush that omits the new replicas began before this query, so it finds that flush's pages.
        let Some(pages) = self.try_data_pages(extents)? else { return Ok(extents.to_vec()) };
        let failed = self.fetch(&pages, joining.iter().map(|(extent, replica)| (*extent, replica.member)));
        let (mut changes, mut pending) = (Vec::new(), Vec::new());
        for ((inode, extent), Replica { member, since, .. }) in joining {
            match failed.get(&((inode, extent), member)).copied() {
                None => changes.push((inode, ReplicaOp::Complete { extent, member, since })),
                Some(ReplicationError::Lost) => drop(failures.insert(inode, ReplicationError::Lost)),
                Some(ReplicationError::Unreachable) => pending.push((inode, extent)),
                Some(error) => {
                    changes.push((inode, self.decline(extent, member, error)));
                    pending.push((inode, extent));
                }
            }
        }
        if changes.is_empty() && !pending.is_empty() {
            self.pause()?;
        }
        self.commit(changes)?;
        pending.dedup();
        Ok(pending)
    }

    /// Returns the pages of some extents that hold data, or pauses if a member does not respond.
    fn try_data_pages(&self, extents: &[FileExtent]) -> Result<Option<Pages>, ReplicationError> {
        let ranges: Vec<_> = extents.iter().map(|(inode, extent)| (*inode, pages_of(*extent))).collect();
        self.try_data_pages_in(&ranges)
    }

    /// Works like `try_data_pages` for disjoint page ranges.
    pub(super) fn try_data_pages_in(
        &self,
        ranges: &[(Inode, RangeInclusive<u32>)],
    ) -> Result<Option<Pages>, ReplicationError> {
        let (mut files, mut wanted) = (BTreeMap::new(), Vec::new());
        for (inode, range) in ranges {
            if !files.contains_key(inode) {
                files.insert(*inode, self.store.file(*inode)?);
            }
            wanted.extend(files[inode].clone().map(|file| (file, range.clone())));
        }
        let Ok(data) = self.store.pager.queries().data_pages(&wanted) else {
            return self.pause().map(|()| None);
        };
        let mut found = Pages::new();
        for (inode, mut data) in data {
            let is_damaged = |page| !self.read(|n| n.replicas().is_recoverable((inode, page / EXTENT_PAGES)));
            // The pages past EOF are marked lost with the rest of their extent, but nothing can overwrite
            // them.
            if data.max().is_some_and(is_damaged)
                && let QueryResult::File(info) = self.store.namespace.query(&Query::File { inode })?
                && let Ok(end) = u32::try_from(pages(info.attr.size))
            {
                data.remove_range(end..);
            }
            add_pages(&mut found, inode, data);
        }
        Ok(Some(found))
    }
}
