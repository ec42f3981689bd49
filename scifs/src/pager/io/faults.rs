//! Starts page faults, and keeps the page cache and the frames in step.

use std::sync::Arc;

use scios::Nanos;

use super::readahead::Holes;
use super::{PageIo, Permitted};
use crate::coherence::{MapperId, Mode};
use crate::pager::error::PagerError;
use crate::pager::file::{File, Scattered, segments};
use crate::pager::limits::RIVAL_WAIT_MAX;
use crate::pager::request::{CacheFault, FaultRange, MapGrant, ProcessFault};
use crate::pager::shard::shard_of;

type Start = Box<dyn FnOnce(&Arc<PageIo>, Nanos) + Send>;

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
        let fault = CacheFault { file, page, started_at, local: true, permit: None, done };
        let file = Arc::clone(&fault.file);
        self.behind_rival(&file, page, started_at, move |io, now| io.start_cache_fault(fault, now));
    }

    /// Starts a fault that arrived at `now`, unless it would overtake the sweep of another node. It then waits
    /// briefly. `start` receives the time at which it is called.
    fn behind_rival(
        self: &Arc<Self>,
        file: &Arc<File>,
        page: u32,
        now: Nanos,
        start: impl FnOnce(&Arc<Self>, Nanos) + Send + 'static,
    ) {
        let mut rival = file.rival();
        let until = rival.on_fault(page, now);
        let is_competing = rival.is_competing(now);
        drop(rival);
        if is_competing {
            file.readahead().end_backoff();
        }
        match until {
            Some(until) => {
                self.wait_for_rival(Arc::clone(file), page, until, now + RIVAL_WAIT_MAX, Box::new(start))
            }
            None => start(self, now),
        }
    }

    fn wait_for_rival(
        self: &Arc<Self>,
        file: Arc<File>,
        page: u32,
        until: Nanos,
        deadline: Nanos,
        start: Start,
    ) {
        let this = Arc::clone(self);
        self.dispatcher.postpone(until.min(deadline), move || {
            let now = this.gate.now();
            let later = file.rival().on_fault(page, now);
            match later {
                // A job runs early only when the pager stops.
                Some(later) if until <= now && now < deadline => {
                    this.wait_for_rival(file, page, later, deadline, start)
                }
                _ => start(&this, now),
            }
        });
    }

    fn start_cache_fault(self: &Arc<Self>, fault: CacheFault, now: Nanos) {
        let Some(fault) = self.serve_reread_without_lease(fault, now) else { return };
        let mut readahead = fault.file.readahead();
        let fetch = readahead.on_read(fault.page, 1);
        let window = readahead.window();
        drop(readahead);
        self.when_leased(now, move |this| {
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
    fn serve_reread_without_lease(&self, fault: CacheFault, now: Nanos) -> Option<CacheFault> {
        if self.gate.admits(now) {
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
        let fault = ProcessFault {
            file: Arc::clone(file),
            range,
            expected: None,
            mode,
            started_at,
            local: true,
            permit: None,
            done: Box::new(done),
        };
        self.behind_rival(file, range.page, started_at, move |io, now| io.start_process_fault(fault, now));
    }

    fn start_process_fault(self: &Arc<Self>, mut fault: ProcessFault, now: Nanos) {
        let ProcessFault { range, mode, .. } = fault;
        let file = &Arc::clone(&fault.file);
        let prediction = {
            let scattered = self.scattered(file, range.page);
            let mut readahead = file.readahead();
            let prediction = readahead.on_fault(range.page, mode, scattered);
            fault.range.pages_max = range.pages_max.min(readahead.mapped_pages_max());
            prediction
        };
        // A store can fail for lack of memory where a load would not, and a replicated file may roll back
        // because of one.
        if prediction.expects_store
            && range.has_stored
            && self.admission.allows_prefetch()
            && !file.is_replicated()
        {
            fault.mode = self.speculative_mode(Mode::Write);
        }
        fault.expected = prediction.expected;
        // A range that includes the faulting page goes first, so that one request covers both.
        if let Some(fetch) = prediction.fetch
            && fetch.first <= range.page
        {
            self.read_ahead(file, fetch, prediction.mode, Holes::Fetch);
        }
        self.when_permitted(file, fault.mode, now, move |permitted| match permitted {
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

    fn scattered(&self, file: &File, page: u32) -> Scattered {
        if !file.is_lazy() {
            Scattered::Strict { has_room: self.admission.has_room_for(file) }
        } else if file.consistency().pin_run(page, 1).is_pinned {
            Scattered::Pinned
        } else {
            Scattered::Lazy
        }
    }

    /// Stores data that the kernel wrote back from the page cache.
    pub fn write_back(&self, file: &Arc<File>, offset: u64, data: &[u8]) -> Result<(), PagerError> {
        self.dispatcher.shards().write_back(file, offset, data)
    }

    /// Records that a file was opened for writing. Blocks until its read-only pages have left the page cache,
    /// because the kernel would not report stores to them.
    pub fn begin_writing(&self, file: &Arc<File>) {
        file.kernel().add_writer(|| {
            let is_read_only = |mapper, mode| mapper == MapperId::FILE && mode == Mode::Read;
            self.dispatcher.revoke_matching(segments(file.inode()), is_read_only);
            // Releases have ignored the file since its last writer closed it. The pages that it has left in
            // the page cache can now be dirtied again, without any fault.
            if file.is_lazy() && self.has_cached_pages(file) {
                self.dispatcher.shards().releases().on_cached(file);
            }
        });
    }

    fn has_cached_pages(&self, file: &File) -> bool {
        let is_cache = |mapper, _| mapper == MapperId::FILE;
        let segments = segments(file.inode());
        self.dispatcher
            .with_each_shard(|shard| shard.pages().find_mapped(&segments, is_cache).is_empty())
            .contains(&false)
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
