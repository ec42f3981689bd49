//! Starts page faults, and keeps the page cache and the frames in step.

use std::sync::Arc;

use scios::Nanos;

use super::readahead::Holes;
use super::{PageIo, Permitted};
use crate::coherence::{MapperId, Mode};
use crate::pager::error::PagerError;
use crate::pager::file::{File, segments};
use crate::pager::request::{CacheFault, FaultRange, MapGrant, ProcessFault};
use crate::pager::shard::shard_of;

impl PageIo {
    /// Serves a page cache READ that arrived at `started_at`. `done` runs once, possibly under a shard lock.
    /// It must reply to the kernel and must not call the pager.
    pub fn cache_fault(
        self: &Arc<Self>,
        file: &Arc<File>,
        page: u32,
        started_at: Nanos,
        done: impl FnOnce(Result<&[u8], PagerError>) + Send + 'static,
    ) {
        let file = Arc::clone(file);
        let done = Box::new(done);
        self.start_cache_fault(CacheFault { file, page, started_at, local: true, permit: None, done });
    }

    fn start_cache_fault(self: &Arc<Self>, fault: CacheFault) {
        let Some(fault) = self.serve_reread_without_lease(fault) else { return };
        let mut readahead = fault.file.readahead();
        let fetch = readahead.on_read(fault.page, 1);
        let window = readahead.window();
        drop(readahead);
        self.when_leased(fault.started_at, move |this| {
            let Some(this) = this else {
                (fault.done)(Err(PagerError::MembershipEnded));
                return;
            };
            if window > 0 {
                // The reply wakes the process, so prepare the pages that it will touch next before replying.
                if let Some(fetch) = fetch {
                    this.read_ahead(&fault.file, fetch, fault.mode(), Holes::Fetch);
                }
                this.prefill(&fault.file, fault.page, window);
            }
            this.dispatcher.run(|deferred| this.admission.submit_cache_fault(fault, deferred));
        });
    }

    /// Serves a reread of an already granted page if there is no lease. It reveals nothing new, and an
    /// invalidation may be blocked on it. Returns any other fault.
    fn serve_reread_without_lease(&self, fault: CacheFault) -> Option<CacheFault> {
        if self.gate.admits(fault.started_at) {
            return Some(fault);
        }
        let page = fault.file.generations().page_for_request(fault.page);
        self.dispatcher.with_shard(shard_of(page), |shard| {
            if !shard.pages().is_cached(page, Mode::Read) {
                return Some(fault);
            }
            shard.page_cache().complete_fault(page, fault);
            None
        })
    }

    /// Serves a fast-path fault. `done` runs once, possibly under a shard lock. It must map the granted
    /// frames before it returns and must not call the pager.
    pub fn process_fault(
        self: &Arc<Self>,
        file: &Arc<File>,
        range: FaultRange,
        mode: Mode,
        done: impl FnOnce(Result<MapGrant<'_>, PagerError>) + Send + 'static,
    ) {
        let started_at = self.gate.now();
        let prediction = file.readahead().on_fault(range.page, mode, file.is_lazy());
        let mut fault = ProcessFault {
            file: Arc::clone(file),
            range,
            expected: prediction.expected,
            mode,
            started_at,
            local: true,
            permit: None,
            done: Box::new(done),
        };
        // A range that includes the faulting page goes first, so that one request covers both.
        if let Some(fetch) = prediction.fetch
            && fetch.first <= range.page
        {
            self.read_ahead(file, fetch, prediction.mode, Holes::Fetch);
        }
        self.when_permitted(file, mode, started_at, move |permitted| match permitted {
            Some(Permitted { io, permit }) => {
                fault.permit = permit;
                io.dispatcher.run(|deferred| io.admission.submit_process_fault(fault, deferred));
            }
            None => (fault.done)(Err(PagerError::MembershipEnded)),
        });
        if let Some(fetch) = prediction.fetch
            && fetch.first > range.page
        {
            self.read_ahead(file, fetch, prediction.mode, Holes::Fetch);
        }
    }

    /// Stores data that the kernel wrote back from the page cache.
    pub fn write_back(&self, file: &Arc<File>, offset: u64, data: &[u8]) -> Result<(), PagerError> {
        self.dispatcher.shards().write_back(file, offset, data)
    }

    /// Records that a file was opened for writing. Blocks until its read-only pages have left the page cache,
    /// because the kernel would not report stores to them.
    pub fn begin_writing(&self, file: &File) {
        let is_read_only = |mapper, mode| mapper == MapperId::FILE && mode == Mode::Read;
        file.kernel().add_writer(|| self.dispatcher.revoke_matching(segments(file.inode()), is_read_only));
    }

    /// Revokes all pages of a file from the page cache and from processes. Blocks.
    pub fn revoke_file(&self, file: &File) {
        self.dispatcher.revoke_matching(segments(file.inode()), |_, _| true);
    }

    /// Blocks until the kernel has written back earlier stores to mappings of the file. Concurrent stores do
    /// not prolong the wait.
    pub fn flush_page_cache(&self, file: &Arc<File>) {
        self.dispatcher.flush_page_cache(file);
    }
}
