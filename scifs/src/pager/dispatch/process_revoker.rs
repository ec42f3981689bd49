//! Revokes pages from processes on the fast path.
//!
//! A downgrade write-protects the pages. A full revocation, or a downgrade that cannot write-protect, unmaps
//! them. If that fails too, the processes are killed, since they would otherwise break coherence. The
//! revocation is repeated until it succeeds or they are gone.

use std::sync::Arc;
use std::time::Instant;

use crate::coherence::{Mode, PageId};
use crate::pager::file::{Run, coalesce, inode_of};
use crate::pager::host::ProcessMappings;
use crate::pager::shard::{DeferredActions, ProcessRevocation, Shards, UnmapTo, shard_of};

pub(crate) struct ProcessRevoker {
    shards: Arc<Shards>,
    processes: Arc<dyn ProcessMappings>,
}

impl ProcessRevoker {
    pub(crate) fn new(shards: &Arc<Shards>, processes: &Arc<dyn ProcessMappings>) -> Self {
        Self { shards: Arc::clone(shards), processes: Arc::clone(processes) }
    }

    /// Performs the revocations that the engine requested, batching adjacent pages.
    pub(super) fn revoke(&self, mut revocations: Vec<ProcessRevocation>, deferred: &mut DeferredActions) {
        revocations.sort_unstable_by_key(|revocation| revocation.page);
        let can_merge = |a: &ProcessRevocation, b: &ProcessRevocation| {
            a.page.offset_in_extent(1) == Some(b.page) && a.left == b.left && a.is_writable == b.is_writable
        };
        for batch in revocations.chunk_by(can_merge) {
            let ProcessRevocation { page: first, left, is_writable } = batch[0];
            let pages = Run { first, pages: batch.len() as u16 };
            let start = tracing::enabled!(target: "scifs::fault", tracing::Level::TRACE).then(Instant::now);
            let to = if left.is_none() {
                Some(UnmapTo::Pool)
            } else if is_writable
                && !self.processes.write_protect(inode_of(first), first.index, pages.pages.into())
            {
                Some(UnmapTo::Memfd)
            } else {
                None
            };
            let protect = start.map(|start| start.elapsed());
            self.release(pages, left, to, deferred);
            if let Some(start) = start
                && let Some(protect) = protect
            {
                let unmap = start.elapsed() - protect;
                let retained = left;
                tracing::trace!(target: "scifs::fault", ?pages, ?retained, ?protect, ?unmap, "revoked");
            }
        }
    }

    /// Unmaps pages that the caller has claimed without a request from the engine.
    pub(super) fn unmap(&self, pages: Vec<PageId>, deferred: &mut DeferredActions) {
        for run in coalesce(pages) {
            self.release(run, None, Some(UnmapTo::Pool), deferred);
        }
    }

    /// Reduces the permission to `left`. Without `to`, the pages stay mapped.
    fn release(&self, run: Run, left: Option<Mode>, to: Option<UnmapTo>, deferred: &mut DeferredActions) {
        let inode = inode_of(run.first);
        if to.is_some()
            && let Some(file) = self.shards.files().get(inode)
        {
            let write_protect = || self.processes.write_protect(inode, run.first.index, run.pages.into());
            file.frames().stop_stores_to_huge_pages(write_protect);
        }
        let index = shard_of(run.first);
        let stuck = self.shards.with(index, deferred, |shard| {
            let stuck = match to {
                Some(to) => shard.frames().unmap(run, to),
                None => Vec::new(),
            };
            if stuck.is_empty() {
                shard.process_requests().finish_unmap(run, left);
            }
            stuck
        });
        if stuck.is_empty() {
            return;
        }
        for page in stuck {
            if !self.processes.kill_mappers(inode, page.index) {
                let again = run.iter().map(|page| ProcessRevocation { page, left, is_writable: true });
                deferred.failed_revocations.extend(again);
                return;
            }
        }
        self.shards.with(index, deferred, |shard| shard.process_requests().finish_unmap(run, left));
    }
}
