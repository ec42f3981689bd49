//! Serves the kernel page cache, under the shard lock (`MapperId::FILE`).

use std::sync::Arc;

use scios::limits::PAGE_BYTES;

use super::arrival::Arrival;
use super::page_states::PageStates;
use super::revocations::Revocations;
use super::section::{Clock, FileCache, FollowUps};
use super::{DeferredActions, ShardContext, ShardEnv};
use crate::coherence::{Input, MapperId, Mode, PageId};
use crate::failpoint::Step;
use crate::pager::error::PagerError;
use crate::pager::file::{File, FrameList, Run};
use crate::pager::limits::PREFILL_PAGES_MIN;
use crate::pager::request::{CacheFault, PageRequest};

pub(crate) struct PageCacheHandler<'s, 'a> {
    env: &'a ShardEnv,
    pages: &'s PageStates,
    clock: &'s Clock<'a>,
    files: &'s mut FileCache<'a>,
    arrival: &'s mut Arrival<'a>,
    revocations: &'s mut Revocations,
    follow_ups: &'s mut FollowUps,
    deferred: &'s mut DeferredActions,
}

/// The leading pages of a run that the cache may have before the kernel requests them.
pub(crate) struct GrantedPrefill {
    pub(crate) mode: Mode,
    pub(crate) pages: u16,
    pub(crate) frames: FrameList,
}

/// Passes the faults, prefills, writebacks and invalidations of the page cache to the engine.
pub(crate) struct CacheRequests<'s, 'a> {
    context: &'s mut ShardContext<'a>,
}

impl<'s, 'a> CacheRequests<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self { context }
    }

    /// Serves or submits a fault.
    pub(crate) fn start_cache_fault(&mut self, page: PageId, mut fault: CacheFault) {
        if let Err(error) = self.context.check_servable(&fault.file) {
            (fault.done)(Err(error));
            return;
        }
        // A page that the cache already holds is served even during a revocation, because the invalidation
        // may be waiting for this READ.
        if self.context.shard.pages.is_cached(page, Mode::Read) {
            self.context.page_cache().complete_fault(page, fault);
            return;
        }
        let mode = fault.mode();
        if mode == Mode::Write && fault.permit.is_none() {
            let Some(permit) = self.context.env.writes.try_admit(&fault.file) else {
                self.context.deferred.gated_faults.push(fault);
                return;
            };
            fault.permit = Some(permit);
        }
        if !fault.file.frames().is_reserved(page) {
            self.context.deferred.retries.push(PageRequest::Cache(fault));
            return;
        }
        let is_pending = self.context.fault(page, MapperId::FILE, mode, PageRequest::Cache(fault));
        self.context.deferred.flush_acks |=
            is_pending && self.context.shard.revocations.is_invalidating_any();
    }

    /// Grants the cache the leading pages that are available locally. Returns `None` if a prefill is not
    /// worthwhile.
    pub(crate) fn grant_prefill(&mut self, file: &Arc<File>, run: Run) -> Option<GrantedPrefill> {
        let mode = file.kernel().cache_mode();
        let _permit = match mode {
            Mode::Read => None,
            // A snapshot would have to copy pages that may never be written.
            Mode::Write if self.context.shard.snapshot.is_protecting() => return None,
            // The kernel may have a dirty stale page at the same offset, and write it back before the prefill
            // has replaced it. That would count as a store to the new page.
            Mode::Write if file.generations().may_cache_stale_pages() => return None,
            Mode::Write => Some(self.context.env.writes.try_admit(file)?),
        };
        let handler = self.context.page_cache();
        let available = run.iter().take_while(|page| handler.may_prefill(file, *page, mode)).count();
        if available < PREFILL_PAGES_MIN || file.fences().is_pending() {
            return None;
        }
        let mut pages = 0;
        for page in run.iter().take(available) {
            self.context.speculative_fault(Run::single(page), MapperId::FILE, mode);
            // A lazy page that has become strict must be requested first.
            if !self.context.shard.pages.is_cached(page, mode) {
                break;
            }
            pages += 1;
        }
        if pages == 0 {
            return None;
        }
        self.context.env.metrics.prefilled_pages.add(pages.into());
        let frames = file.frames().gather(Run { pages, ..run }, &self.context.env.zeros)?;
        Some(GrantedPrefill { mode, pages, frames })
    }

    pub(super) fn apply_writeback(&mut self, file: &File, page: PageId, offset: usize, bytes: &[u8]) {
        if !self.context.shard.pages.is_cached(page, Mode::Write) {
            tracing::debug!(?page, "ignored writeback of a page that the cache no longer owns");
            return;
        }
        file.kernel().on_written_back();
        self.context.twins().create(file, page);
        file.frames().store(page, offset, bytes, Step::Writeback);
    }

    /// Reports an invalidated run to the engine. Returns false instead if the kernel reread one of its pages
    /// in the meantime, in which case the caller must invalidate it again.
    pub(crate) fn finish_invalidation(&mut self, run: Run, file: Option<&Arc<File>>) -> bool {
        self.context.files.replace(file.cloned());
        if self.context.shard.revocations.take_reread(run) {
            return false;
        }
        self.context.shard.revocations.finish(run, MapperId::FILE);
        let was_writable = self.context.shard.pages.is_cached(run.first, Mode::Write);
        self.context.input(Input::Released {
            page: run.first,
            run: run.pages,
            mapper: MapperId::FILE,
            left: None,
        });
        if was_writable
            && let Some(file) = file
            && self.context.turns().note_if_surrendered(file, run)
        {
            file.kernel().on_surrendered(run.pages);
        }
        true
    }
}

impl<'s, 'a> PageCacheHandler<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self {
            env: context.env,
            pages: &context.shard.pages,
            clock: &context.clock,
            files: &mut context.files,
            arrival: &mut context.arrival,
            revocations: &mut context.shard.revocations,
            follow_ups: &mut context.follow_ups,
            deferred: context.deferred,
        }
    }
}

impl PageCacheHandler<'_, '_> {
    /// Replies to the kernel with a page that the engine has granted to the cache.
    pub(crate) fn complete_fault(&mut self, page: PageId, fault: CacheFault) {
        if let Some(bytes) = self.arrival.postponed(page) {
            self.reply(page, fault, bytes);
            // Store the page after replying, while the process is already running again.
            self.arrival.store_postponed(self.files);
            return;
        }
        let mut bytes = [0; PAGE_BYTES];
        if fault.file.frames().read(page, &mut bytes) {
            self.reply(page, fault, &bytes);
        } else if fault.file.is_current(page) {
            (fault.done)(Err(PagerError::BadFrame));
        } else {
            self.retry_granted(page, fault);
        }
    }

    fn reply(&mut self, page: PageId, fault: CacheFault, bytes: &[u8]) {
        if !fault.file.is_current(page) {
            self.retry_granted(page, fault);
            return;
        }
        self.revocations.on_kernel_read(page);
        self.env.metrics.record_fault(self.clock.now().since(fault.started_at), fault.local);
        (fault.done)(Ok(bytes));
    }

    /// Gives back a grant that is of no use to its fault, and starts the fault again.
    pub(super) fn retry_granted(&mut self, page: PageId, fault: CacheFault) {
        self.follow_ups.released(page, MapperId::FILE, None);
        self.deferred.retries.push(PageRequest::Cache(fault));
    }

    fn may_prefill(&self, file: &File, page: PageId, mode: Mode) -> bool {
        // A copy that is or becomes writable may be newer than the frame.
        let may_be_dirty = match self.pages.mode_of(page, MapperId::FILE) {
            Some(cached) => cached == Mode::Write || mode == Mode::Write,
            None => false,
        };
        !may_be_dirty
            && self.pages.is_accessible(page, MapperId::FILE, mode)
            && !self.revocations.is_invalidating(page)
            && file.is_current(page)
            && !file.frames().is_poisoned(page)
            // Revoking a page from processes could punch out its frame while the kernel copies it.
            && !self.env.processes.may_be_mapped(file.inode(), page.index)
    }
}
