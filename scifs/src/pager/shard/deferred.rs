//! Work that arises under a shard lock but must run after the lock is released.

use std::sync::Arc;

use scios::{Nanos, NodeId};
use smallvec::SmallVec;

use crate::coherence::{Epoch, Mode, PageId, Token};
use crate::pager::error::PagerError;
use crate::pager::file::{File, SpilledPage};
use crate::pager::request::{Access, CacheFault, PageRequest};

/// A page to revoke from the processes on the fast path.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProcessRevocation {
    pub(crate) page: PageId,
    /// The permission that the processes keep.
    pub(crate) left: Option<Mode>,
    /// Whether the page is currently mapped writable.
    pub(crate) is_writable: bool,
}

/// A strict page that may leave this node only after a release.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeldBackPage {
    pub(crate) page: PageId,
    pub(crate) epoch: Epoch,
}

/// The end of the minimum hold time of a page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageTimer {
    pub(crate) at: Nanos,
    pub(crate) shard: usize,
    pub(crate) page: PageId,
}

#[derive(Default)]
pub(crate) struct DeferredActions {
    pub(crate) completed: Vec<Arc<Access>>,
    /// Requests are retried if their page became stale or their frame was reclaimed.
    pub(crate) retries: Vec<PageRequest>,
    /// Faults that must wait for a write permit.
    pub(crate) gated_faults: Vec<CacheFault>,
    /// Pages to invalidate in the page cache. Each is already claimed in its shard.
    pub(crate) invalidations: SmallVec<PageId, 2>,
    /// Usually the file of the last invalidation, which saves a table lookup.
    pub(crate) file_hint: Option<Arc<File>>,
    pub(crate) process_revocations: Vec<ProcessRevocation>,
    /// These pages stay claimed, and the `revoker` thread tries again.
    pub(crate) failed_revocations: Vec<ProcessRevocation>,
    /// Pages to read back from the spill file.
    pub(crate) loads: Vec<SpilledPage>,
    /// The tokens of the diffs that are done, and how many of them were lost.
    pub(crate) finished_diffs: Vec<Token>,
    pub(crate) lost_diffs: usize,
    pub(crate) held_back: Vec<HeldBackPage>,
    /// Peers that violated the protocol.
    pub(crate) disconnects: Vec<NodeId>,
    pub(crate) timers: Vec<PageTimer>,
    /// The shards that have more extents to rebuild.
    pub(crate) recoveries: Vec<usize>,
    /// Whether to flush delayed acks. An invalidation can block on a pending READ, which may in turn depend
    /// on a peer receiving them.
    pub(crate) flush_acks: bool,
    pub(crate) rejoin: bool,
}

impl DeferredActions {
    pub(crate) fn is_empty(&self) -> bool {
        self.completed.is_empty()
            && self.retries.is_empty()
            && self.gated_faults.is_empty()
            && self.invalidations.is_empty()
            && self.process_revocations.is_empty()
            && self.failed_revocations.is_empty()
            && self.loads.is_empty()
            && self.finished_diffs.is_empty()
            && self.held_back.is_empty()
            && self.disconnects.is_empty()
            && self.timers.is_empty()
            && self.recoveries.is_empty()
            && !self.flush_acks
            && !self.rejoin
    }

    /// Counts one part of an access as finished, and schedules its completion after the last.
    pub(crate) fn finish_part(&mut self, access: &Arc<Access>) {
        if access.finish_part() {
            self.completed.push(Arc::clone(access));
        }
    }

    /// Fails a request. A fault completes immediately, because its callback may run under a shard lock.
    pub(crate) fn fail(&mut self, request: PageRequest, error: PagerError) {
        match request {
            PageRequest::Access(access, _) => {
                access.fail(error);
                self.finish_part(&access);
            }
            PageRequest::Cache(fault) => (fault.done)(Err(error)),
            PageRequest::Process(fault) => (fault.done)(Err(error)),
        }
    }
}
