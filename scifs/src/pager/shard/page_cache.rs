//! Tracks the pages in the kernel page cache, under the shard lock (`MapperId::FILE`).

use std::collections::hash_map::Entry;
use std::sync::Arc;

use scios::limits::PAGE_BYTES;

use super::ShardContext;
use crate::coherence::{Input, MapperId, Mode, PageId};
use crate::failpoint::Step;
use crate::pager::error::PagerError;
use crate::pager::file::{File, Frames, Run, inode_of};
use crate::pager::limits::PREFILL_PAGES_MIN;
use crate::pager::request::{CacheFault, PageRequest};

impl ShardContext<'_> {
    /// Returns whether the page cache may hold the page with at least this permission.
    pub(crate) fn is_cached(&self, page: PageId, mode: Mode) -> bool {
        self.mode_of(page, MapperId::FILE) >= Some(mode)
    }

    /// Serves or submits a fault. A page that the cache already holds is served even during a revocation,
    /// because the invalidation may be waiting for this READ.
    pub(crate) fn start_cache_fault(&mut self, page: PageId, mut fault: CacheFault) {
        if self.serving_engine().is_none() {
            return (fault.done)(Err(PagerError::MembershipEnded));
        }
        if self.is_cached(page, Mode::Read) {
            return self.complete_cache_fault(page, fault);
        }
        let mode = fault.mode();
        if mode == Mode::Write && fault.permit.is_none() {
            fault.permit = self.env.writes.try_admit(&fault.file);
        }
        if mode == Mode::Write && fault.permit.is_none() {
            self.deferred.gated_faults.push(fault);
        } else if !fault.file.is_current(page) || !fault.file.memory().is_resident(u64::from(page.index)) {
            self.deferred.cache_retries.push(fault);
        } else if self.fault(page, MapperId::FILE, mode, PageRequest::Cache(fault)) {
            self.deferred.flush_acks |= !self.shard.invalidating.is_empty();
        }
    }

    /// Replies to the kernel with a page that the engine has granted to the cache.
    pub(crate) fn complete_cache_fault(&mut self, page: PageId, fault: CacheFault) {
        if let Some((_, bytes)) = self.unstored.filter(|(unstored, _)| *unstored == page) {
            self.reply_to_kernel(page, fault, bytes);
            // Store the page after replying, while the process is already running again.
            return self.store_received_page();
        }
        let mut bytes = [0; PAGE_BYTES];
        match fault.file.with_frame(page, |frame| frame.read_to(&mut bytes)) {
            Some(()) => self.reply_to_kernel(page, fault, &bytes),
            None if fault.file.is_current(page) => (fault.done)(Err(PagerError::BadFrame)),
            None => self.retry_stale_fault(page, fault),
        }
    }

    fn reply_to_kernel(&mut self, page: PageId, fault: CacheFault, bytes: &[u8]) {
        if !fault.file.is_current(page) {
            return self.retry_stale_fault(page, fault);
        }
        if let Some(reread) = self.shard.invalidating.get_mut(&page) {
            *reread = true;
        }
        // The kernel's old copy is gone, so later writebacks contain only stores made after the truncation.
        fault.file.take_tail_truncation(page.index);
        let latency = self.now().since(fault.started_at);
        self.env.metrics.record_fault(latency, fault.local);
        (fault.done)(Ok(bytes));
    }

    fn retry_stale_fault(&mut self, page: PageId, fault: CacheFault) {
        self.follow_ups.push_back(Input::Released { page, run: 1, mapper: MapperId::FILE, left: None });
        self.deferred.cache_retries.push(fault);
    }

    /// Grants the cache read access to the leading pages that are available locally. Returns their number and
    /// frames, or `None` if a prefill is not worthwhile.
    pub(crate) fn grant_prefill(&mut self, file: &File, first: PageId, count: u32) -> Option<(u32, Frames)> {
        let pages = || (0..count).map_while(|n| first.offset_in_extent(n));
        let is_eligible = |page: &PageId| {
            self.serving_engine()
                .is_some_and(|engine| engine.is_accessible(*page, MapperId::FILE, Mode::Read))
                && !self.shard.invalidating.contains_key(page)
                && file.is_current(*page)
                && !file.is_poisoned(*page)
                // Revoking a page from processes could punch out its frame while the kernel copies it.
                && !self.env.processes.may_be_mapped(inode_of(*page), page.index)
        };
        let eligible = pages().take_while(is_eligible).count();
        if eligible < PREFILL_PAGES_MIN || file.has_writers() || file.fences().is_pending() {
            return None;
        }
        for page in pages().take(eligible) {
            self.speculative_fault(Run::single(page), MapperId::FILE, Mode::Read);
        }
        self.env.metrics.prefilled_pages.add(eligible as u64);
        Some((eligible as u32, file.gather(first, eligible as u16, &self.env.zeros)?))
    }

    pub(super) fn apply_writeback(&mut self, file: &File, page: PageId, offset: usize, bytes: &[u8]) {
        if !self.is_cached(page, Mode::Write) {
            return tracing::debug!(?page, "ignored writeback of a page that the cache no longer owns");
        }
        self.create_twin(file, page);
        file.store(page, offset, bytes, Step::Writeback);
        if file.take_tail_truncation(page.index).is_some_and(|size| !file.zero_tail(page, size)) {
            file.poison(page);
        }
    }

    pub(crate) fn is_invalidating(&self, page: PageId) -> bool {
        self.shard.invalidating.contains_key(&page)
    }

    /// Makes the caller responsible for invalidating a page. Returns false if another thread already is.
    pub(crate) fn claim_invalidation(&mut self, page: PageId) -> bool {
        let Entry::Vacant(entry) = self.shard.invalidating.entry(page) else { return false };
        entry.insert(false);
        true
    }

    /// Reports an invalidated run to the engine. Returns false instead if the kernel reread one of its pages
    /// in the meantime, in which case the caller must invalidate it again.
    pub(crate) fn finish_invalidation(&mut self, run: Run, file: Option<&Arc<File>>) -> bool {
        self.file = file.cloned();
        let mut reread = false;
        for page in run.iter() {
            reread |= self.shard.invalidating.get_mut(&page).is_some_and(std::mem::take);
        }
        if reread {
            return false;
        }
        for page in run.iter() {
            self.shard.invalidating.remove(&page);
        }
        let (page, run) = (run.first, run.pages);
        self.input(Input::Released { page, run, mapper: MapperId::FILE, left: None });
        true
    }
}
