//! Starts reads, writes and page faults once the gate admits them, and triggers readahead for them.

use std::sync::Arc;

use scios::Nanos;
use scios::limits::PAGE_BYTES;
use scios::memory::Memory;

use super::buffer_pool::BufferPool;
use crate::coherence::limits::RUN_PAGES_MAX;
use crate::coherence::{MapperId, Mode};
use crate::pager::dispatch::{Admission, CacheRevoker, Dispatcher};
use crate::pager::error::PagerError;
use crate::pager::file::{File, Prediction, Run, page_range, segments};
use crate::pager::host::PrefillPages;
use crate::pager::limits::{ACCESS_PAGES_MAX, PREFILL_PAGES_MAX, READAHEAD_WRITE_PAGES_MAX};
use crate::pager::membership::Gate;
use crate::pager::request::{Access, AccessDone, CacheFault, PendingWrite, ProcessFault, WritePermit};
use crate::pager::shard::{DeferredActions, shard_of};

/// How readahead for a writer treats pages that are known to be holes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Holes {
    Fetch,
    /// Writing to a local hole needs no round trip, so fetching it early would only use memory.
    Stop,
}

pub(crate) struct PageIo {
    gate: Arc<Gate>,
    dispatcher: Arc<Dispatcher>,
    admission: Arc<Admission>,
    cache: Arc<CacheRevoker>,
    memory: Arc<Memory>,
    buffers: BufferPool,
}

impl PageIo {
    pub(crate) fn new(
        gate: &Arc<Gate>,
        dispatcher: &Arc<Dispatcher>,
        admission: &Arc<Admission>,
        cache: &Arc<CacheRevoker>,
        memory: &Arc<Memory>,
    ) -> Self {
        Self {
            gate: Arc::clone(gate),
            dispatcher: Arc::clone(dispatcher),
            admission: Arc::clone(admission),
            cache: Arc::clone(cache),
            memory: Arc::clone(memory),
            buffers: BufferPool::default(),
        }
    }

    /// Runs `request` as soon as the gate admits it, or with `None` if it times out there.
    fn when_admitted(self: &Arc<Self>, now: Nanos, request: impl FnOnce(Option<&Self>) + Send + 'static) {
        if self.gate.admits(now) {
            return request(Some(self));
        }
        let this = Arc::clone(self);
        self.gate.hold(Box::new(move |admitted| request(admitted.then_some(&this))));
    }

    /// Works like `when_admitted`, but first obtains a permit if `mode` needs one.
    fn when_permitted(
        self: &Arc<Self>,
        file: &Arc<File>,
        mode: Mode,
        now: Nanos,
        request: impl FnOnce(Option<(&Self, Option<WritePermit>)>) + Send + 'static,
    ) {
        let writes = self.dispatcher.shards().writes();
        let permit = if mode == Mode::Write { writes.try_admit(file) } else { None };
        if mode == Mode::Read || permit.is_some() {
            return self.when_admitted(now, move |this| request(this.zip(Some(permit))));
        }
        let this = Arc::clone(self);
        writes.admit(file, move |permit| match permit {
            Ok(permit) => this.when_admitted(this.gate.now(), |this| request(this.zip(Some(Some(permit))))),
            Err(_) => request(None),
        });
    }

    /// Fetches pages and keeps them as replicas.
    pub(crate) fn fetch_replicas(
        self: &Arc<Self>,
        file: &Arc<File>,
        (first, last): (u32, u32),
        done: AccessDone,
    ) {
        let offset = u64::from(first) * PAGE_BYTES as u64;
        let access = Access::new(file, (Mode::Read, Mode::Write), offset, Vec::new(), last - first + 1, done);
        self.when_admitted(self.gate.now(), move |this| match this {
            Some(this) => this.submit(&Arc::new(access), first, last),
            None => access.abort(),
        });
    }

    /// Counts a new writer. The first one revokes the read-only pages in the page cache.
    pub(crate) fn begin_writing(&self, file: &File) {
        let read_only = |mapper, mode| mapper == MapperId::FILE && mode == Mode::Read;
        file.add_writer(|| self.dispatcher.revoke_matching(segments(file.inode()), read_only));
    }

    pub(crate) fn read(self: &Arc<Self>, file: &Arc<File>, offset: u64, bytes: usize, done: AccessDone) {
        self.access(file, (Mode::Read, Mode::Read), offset, self.buffers.take(bytes), done);
    }

    pub(crate) fn recycle(&self, buffer: Vec<u8>) {
        self.buffers.recycle(buffer);
    }

    /// Starts a direct read or write. Returns `None` if it completed without touching any page.
    pub(crate) fn access(
        self: &Arc<Self>,
        file: &Arc<File>,
        (mode, admission_mode): (Mode, Mode),
        offset: u64,
        bytes: Vec<u8>,
        done: AccessDone,
    ) -> Option<PendingWrite> {
        if bytes.is_empty() {
            done(Ok(()), bytes);
            return None;
        }
        let range = page_range(offset, bytes.len() as u64);
        let range = range.filter(|(first, last)| u64::from(last - first) < ACCESS_PAGES_MAX);
        let Some((first, last)) = range else {
            done(Err(PagerError::Range), bytes);
            return None;
        };
        let pages = last - first + 1;
        let access = Arc::new(Access::new(file, (mode, admission_mode), offset, bytes, pages, done));
        // A partial first page was counted by the previous access. This keeps a stream sequential when the
        // kernel splits a large read in the middle of a page.
        let counted = u32::from(!offset.is_multiple_of(PAGE_BYTES as u64));
        // A large write requests all its pages at once. Like a write of whole pages, it is usually followed
        // by writes that do not need the old contents.
        let is_partial = !access.covers(first) || !access.covers(last);
        let benefits = mode == Mode::Read || is_partial && pages <= READAHEAD_WRITE_PAGES_MAX;
        let readahead = if benefits && pages > counted {
            file.readahead().on_read(first + counted, pages - counted)
        } else {
            None
        };
        let handle = PendingWrite(Arc::clone(&access));
        self.submit_when_permitted(access, first, last);
        self.read_ahead(file, readahead, mode, Holes::Stop);
        Some(handle)
    }

    /// Acquires pages for writing without changing them, so that the cluster has to retain them.
    pub(crate) fn allocate(self: &Arc<Self>, file: &Arc<File>, first: u32, last: u32, done: AccessDone) {
        self.submit_when_permitted(Arc::new(Access::allocation(file, last - first + 1, done)), first, last);
    }

    fn submit_when_permitted(self: &Arc<Self>, access: Arc<Access>, first: u32, last: u32) {
        let file = Arc::clone(&access.file);
        self.when_permitted(&file, access.mode, self.gate.now(), move |admitted| match admitted {
            Some((this, permit)) => {
                permit.into_iter().for_each(|permit| access.set_permit(permit));
                this.submit(&access, first, last);
            }
            None => access.abort(),
        });
    }

    pub(super) fn submit(&self, access: &Arc<Access>, first: u32, last: u32) {
        self.dispatcher.run(|deferred| {
            let mut next = Some(first);
            while let Some(run) = next_batch(&access.file, next, last) {
                self.admission.submit_access(access, run, deferred);
                next = run.first.index.checked_add(run.pages.into());
            }
            deferred.finish_part(access);
        });
    }

    pub(crate) fn cache_fault(self: &Arc<Self>, fault: CacheFault) {
        let Some(fault) = self.bypass_closed_gate(fault) else { return };
        let (readahead, window) = {
            let mut state = fault.file.readahead();
            (state.on_read(fault.page, 1), state.window())
        };
        self.when_admitted(fault.started_at, move |this| {
            let Some(this) = this else { return (fault.done)(Err(PagerError::MembershipEnded)) };
            if window > 0 {
                // The reply wakes the process, so prepare the pages that it will touch next before replying.
                this.read_ahead(&fault.file, readahead, fault.mode(), Holes::Fetch);
                this.prefill(&fault.file, fault.page, window);
            }
            this.dispatcher.run(|deferred| this.admission.submit_cache_fault(fault, deferred));
        });
    }

    /// Serves a reread of an already granted page even without a lease. It reveals nothing new, and an
    /// invalidation may be blocked on it. Returns the fault if it must go through the gate.
    fn bypass_closed_gate(&self, fault: CacheFault) -> Option<CacheFault> {
        if self.gate.admits(fault.started_at) {
            return Some(fault);
        }
        let (page, _) = fault.file.chunk(fault.page, fault.page);
        self.dispatcher.with_shard(shard_of(page), |shard| {
            if !shard.is_cached(page, Mode::Read) {
                return Some(fault);
            }
            shard.complete_cache_fault(page, fault);
            None
        })
    }

    pub(crate) fn process_fault(self: &Arc<Self>, mut fault: ProcessFault) {
        let file = Arc::clone(&fault.file);
        let Prediction { fetch, mode, expected } =
            file.readahead().on_fault(fault.range.page, fault.mode, file.is_lazy());
        fault.expected = expected;
        // A range that includes the faulting page goes first, so that one request covers both.
        let (first, later) = match fetch {
            Some((start, _)) if start <= fault.range.page => (fetch, None),
            _ => (None, fetch),
        };
        self.read_ahead(&file, first, mode, Holes::Fetch);
        self.when_permitted(&file, fault.mode, fault.started_at, move |admitted| match admitted {
            Some((this, permit)) => {
                fault.permit = permit;
                this.dispatcher.run(|deferred| this.admission.submit_process_fault(fault, deferred))
            }
            None => (fault.done)(Err(PagerError::MembershipEnded)),
        });
        self.read_ahead(&file, later, mode, Holes::Fetch);
    }

    pub(super) fn may_prefetch(&self) -> bool {
        self.gate.is_open() && self.admission.allows_prefetch()
    }

    /// Requests a readahead range, given as first page and length, as far as free memory allows.
    fn read_ahead(&self, file: &File, range: Option<(u32, u32)>, mode: Mode, holes: Holes) {
        let Some((first, pages)) = range else { return };
        if !self.gate.is_open() {
            return;
        }
        let last = first.saturating_add(pages - 1).min(file.last_page());
        let shards = self.dispatcher.shards();
        self.dispatcher.run(|deferred| {
            let mut next = Some(first);
            while let Some(mut run) = next_batch(file, next, last) {
                if mode == Mode::Write && holes == Holes::Stop {
                    run.pages = shards.with(shard_of(run.first), deferred, |shard| {
                        shard.leading_data_pages(run.first, run.pages.into()) as u16
                    });
                }
                if run.pages == 0 {
                    break;
                }
                if !self.admission.allows_readahead(run.first)
                    || !file.memory().try_populate_run(run.frames())
                {
                    return file.readahead().on_postponed(run.first.index);
                }
                shards.with_run(run, deferred, |shard| shard.read_ahead(run, mode));
                next = run.first.index.checked_add(run.pages.into());
            }
        });
    }

    /// Stores up to `pages` local pages after `page` in the page cache, saving a sequential reader one READ
    /// each. Files with local writers are skipped, because their cached pages must be held exclusively.
    fn prefill(&self, file: &File, page: u32, pages: u32) {
        if !file.has_writers() {
            self.dispatcher.run(|deferred| {
                self.cache.try_prefill(file, || self.grant_prefill(file, page, pages, deferred));
            });
        }
    }

    fn grant_prefill(
        &self,
        file: &File,
        page: u32,
        pages: u32,
        deferred: &mut DeferredActions,
    ) -> Option<PrefillPages> {
        // Storing a partial last page would extend the kernel's `i_size`.
        let whole_pages = u32::try_from(file.size() / PAGE_BYTES as u64).unwrap_or(u32::MAX);
        let last = page.saturating_add(pages.min(PREFILL_PAGES_MAX)).min(whole_pages.checked_sub(1)?);
        let first = page.checked_add(1).filter(|first| *first <= last)?;
        let (first, count) = file.chunk(first, last);
        // A concurrent truncation must not let another page reuse the frames while the kernel copies them.
        let pin = self.memory.defer_reuse();
        let (granted, frames) = self.dispatcher.shards().with(shard_of(first), deferred, |shard| {
            if self.gate.is_open() { shard.grant_prefill(file, first, count) } else { None }
        })?;
        file.readahead().on_mapped(page, granted + 1);
        Some(PrefillPages {
            offset: u64::from(first.index) * PAGE_BYTES as u64,
            frames: frames.into_vec(),
            _pin: pin,
        })
    }
}

/// Returns the run at `next` to process under one shard lock, or `None` beyond `last`. Its length is capped
/// to limit the lock hold time.
fn next_batch(file: &File, next: Option<u32>, last: u32) -> Option<Run> {
    let index = next.filter(|index| *index <= last)?;
    let (first, pages) = file.chunk(index, last.min(index.saturating_add(u32::from(RUN_PAGES_MAX) - 1)));
    Some(Run { first, pages: pages as u16 })
}
