//! Revokes pages from processes on the fast path.
//!
//! A downgrade write-protects the pages. A full revocation, or a downgrade that cannot write-protect, unmaps
//! them. If that fails too, the processes are killed, since they would otherwise break coherence.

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
            a.page.offset_in_extent(1) == Some(b.page) && a.retained == b.retained && a.writable == b.writable
        };
        for run in revocations.chunk_by(can_merge) {
            let Some(first) = run.first() else { continue };
            let pages = Run { first: first.page, pages: run.len() as u16 };
            let start = tracing::enabled!(target: "scifs::fault", tracing::Level::TRACE).then(Instant::now);
            let protected = first.retained.is_none()
                || !first.writable
                || self.processes.write_protect(
                    inode_of(first.page),
                    first.page.index,
                    u32::from(pages.pages),
                );
            let protect = start.map(|start| start.elapsed());
            let to = match first.retained {
                None => Some(UnmapTo::Staging),
                Some(_) => (!protected).then_some(UnmapTo::Memfd),
            };
            self.release(pages, first.retained, to, deferred);
            if let (Some(start), Some(protect)) = (start, protect) {
                let unmap = start.elapsed() - protect;
                let retained = first.retained;
                tracing::trace!(target: "scifs::fault", ?pages, ?retained, ?protect, ?unmap, "revoked");
            }
        }
    }

    /// Unmaps pages that the caller has claimed without a request from the engine.
    pub(super) fn unmap(&self, pages: Vec<PageId>, to: UnmapTo, deferred: &mut DeferredActions) {
        for run in coalesce(pages) {
            self.release(run, None, Some(to), deferred);
        }
    }

    /// Reduces the permission to `retained`. Without `to`, the pages stay mapped.
    fn release(&self, run: Run, retained: Option<Mode>, to: Option<UnmapTo>, deferred: &mut DeferredActions) {
        let index = shard_of(run.first);
        let stuck = self.shards.with(index, deferred, |shard| {
            let stuck = to.map(|to| shard.unmap(run, to)).unwrap_or_default();
            if stuck.is_empty() {
                shard.finish_unmap(run, retained);
            } else {
                shard.drain_staging(&[]);
            }
            stuck
        });
        if !stuck.is_empty() {
            stuck.iter().for_each(|page| self.processes.kill_mappers(inode_of(*page), page.index));
            self.shards.with(index, deferred, |shard| shard.finish_unmap(run, retained));
        }
    }
}
