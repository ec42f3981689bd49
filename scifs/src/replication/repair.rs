//! Adds replicas to the extents that lack some.

use std::ops::RangeInclusive;

use super::host::Host;
use super::job::{Failures, Job, Pages, Target, add_pages};
use super::limits::REPAIR_EXTENTS_MAX;
use super::wire::ReplicationError;
use crate::namespace::replicas::{FileExtent, Replica, ReplicaChange, ReplicaOp, ReplicaState};
use crate::namespace::{Inode, pages};
use crate::procedure::mutant;

impl<H: Host> Job<'_, H> {
    /// Returns the extents of some files whose replicas satisfy `select`, given the wanted number.
    pub(super) fn find_extents(
        &self,
        inodes: RangeInclusive<Inode>,
        select: impl Fn(&[Replica], usize) -> bool,
    ) -> Vec<FileExtent> {
        let mut selected = Vec::new();
        self.read(|namespace| {
            for (extent, replicas) in namespace.replicas().extents(inodes) {
                if select(replicas, namespace.replicas().wanted(extent.inode).into()) {
                    selected.push(extent);
                }
            }
        });
        selected
    }

    /// Gives sorted extents as many complete replicas as they want, or as the members can provide. Returns
    /// the files whose pages are lost.
    pub(super) async fn repair(&mut self, extents: &[FileExtent]) -> Result<Failures, ReplicationError> {
        let mut failures = Failures::new();
        for extents in extents.chunks(REPAIR_EXTENTS_MAX) {
            self.on_progress();
            let mut pending = extents.to_vec();
            while !pending.is_empty() {
                pending = self.repair_once(&pending, &mut failures).await?;
            }
        }
        Ok(failures)
    }

    /// Returns the extents that need another attempt.
    async fn repair_once(
        &mut self,
        extents: &[FileExtent],
        failures: &mut Failures,
    ) -> Result<Vec<FileExtent>, ReplicationError> {
        let Some(estimate) = self.try_data_pages(extents).await? else { return Ok(extents.to_vec()) };
        self.place(extents, &estimate, false).await?;
        // The joining replicas, and the log index at which each was added.
        let mut joining = Vec::new();
        for &extent in extents {
            for Replica { member, since, state } in self.replicas_of(extent) {
                if state == ReplicaState::Joining {
                    joining.push((Target { extent, member }, since));
                }
            }
        }
        if joining.is_empty() {
            return Ok(Vec::new());
        }

        // Every flush that omits the new replicas began before this query, so it finds that flush's pages.
        let Some(pages) = self.try_data_pages(extents).await? else { return Ok(extents.to_vec()) };
        let mut targets: Vec<_> = joining.iter().map(|(target, _)| *target).collect();
        if mutant!(self.host, CompleteWithoutFetch) {
            targets.clear();
        }
        let failed = self.fetch(&pages, &targets).await;
        let mut changes = Vec::new();
        let mut pending = Vec::new();
        for (target, since) in joining {
            let Target { extent, member } = target;
            match failed.get(&target) {
                None => {
                    let op = ReplicaOp::Complete { extent: extent.index, member, since };
                    changes.push(ReplicaChange { inode: extent.inode, op });
                }
                Some(ReplicationError::Lost) => {
                    failures.insert(extent.inode, ReplicationError::Lost);
                }
                Some(ReplicationError::Unreachable) => pending.push(extent),
                Some(&error) => {
                    changes.push(self.decline(target, error));
                    pending.push(extent);
                }
            }
        }
        if changes.is_empty() && !pending.is_empty() {
            self.pause().await?;
        }
        self.commit(&changes).await?;
        pending.dedup();
        Ok(pending)
    }

    /// Returns the pages of some extents that hold data, or pauses if a member does not respond.
    async fn try_data_pages(&self, extents: &[FileExtent]) -> Result<Option<Pages>, ReplicationError> {
        let ranges: Vec<_> = extents.iter().map(|extent| (extent.inode, extent.pages())).collect();
        self.try_data_pages_in(&ranges).await
    }

    /// Works like `try_data_pages` for disjoint page ranges.
    pub(super) async fn try_data_pages_in(
        &self,
        ranges: &[(Inode, RangeInclusive<u32>)],
    ) -> Result<Option<Pages>, ReplicationError> {
        let Some(data) = self.host.data_pages(ranges).await? else {
            self.pause().await?;
            return Ok(None);
        };
        let mut found = Pages::new();
        for (inode, mut data) in data {
            let is_damaged = |page| {
                !self.read(|namespace| namespace.replicas().is_recoverable(FileExtent::of_page(inode, page)))
            };
            // The pages past EOF are marked lost with the rest of their extent, but nothing can overwrite
            // them.
            if data.max().is_some_and(is_damaged)
                && let Some(size) = self.host.file_size(inode).await?
                && let Ok(end) = u32::try_from(pages(size))
            {
                data.remove_range(end..);
            }
            add_pages(&mut found, inode, data);
        }
        Ok(Some(found))
    }
}
