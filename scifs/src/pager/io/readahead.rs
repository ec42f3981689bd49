//! Fetches the pages that `file::readahead` has predicted, and stores them in the page cache.

use std::sync::Arc;

use scios::limits::PAGE_BYTES;

use super::PageIo;
use crate::coherence::Mode;
use crate::coherence::limits::RUN_PAGES_MAX;
use crate::pager::file::{Fetch, File, Run};
use crate::pager::host::PrefillPages;
use crate::pager::limits::{BUSY_PAGES_MAX, PREFILL_PAGES_MAX, READAHEAD_STEP_PAGES};
use crate::pager::shard::{DeferredActions, shard_of};

/// How readahead for a writer treats pages that are known to be holes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Holes {
    Fetch,
    /// Writing to a local hole needs no round trip, so fetching it early would only use memory.
    Stop,
}

impl PageIo {
    /// Requests pages as far as free memory and the links allow.
    pub(super) fn read_ahead(&self, file: &File, fetch: Fetch, mode: Mode, holes: Holes) {
        if !self.gate.is_open() {
            return;
        }
        let mut last = fetch.first.saturating_add(fetch.pages - 1).min(file.cached_size().last_page());
        let reserved = file.rival().reserved(self.gate.now());
        if let Some(reserved) = reserved
            && reserved.start <= last
            && fetch.first < reserved.end
        {
            file.readahead().on_postponed(fetch.first.max(reserved.start));
            if reserved.start <= fetch.first {
                return;
            }
            last = reserved.start - 1;
        }
        let shards = self.dispatcher.shards();
        self.dispatcher.run(|deferred| {
            let mut next = Some(fetch.first);
            let mut reserved_end = 0;
            while let Some(first) = next.filter(|first| *first <= last) {
                if holes == Holes::Fetch
                    && u64::from(first) >= reserved_end
                    && shards.busy_pages() < BUSY_PAGES_MAX
                {
                    reserved_end = self.admission.reserve_huge_folios(file, first, last);
                }
                let end_of_step = first - first % READAHEAD_STEP_PAGES + (READAHEAD_STEP_PAGES - 1);
                let mut run = file.generations().run(first, last.min(end_of_step));
                if u64::from(first) < reserved_end {
                    run.pages = u64::from(run.pages).min(reserved_end - u64::from(first)) as u16;
                }
                if mode == Mode::Write && holes == Holes::Stop {
                    run.pages = shards
                        .with(shard_of(run.first), deferred, |shard| shard.pages().leading_data_pages(run));
                }
                if run.pages == 0 {
                    break;
                }
                // A reserved page must be requested, because only the engine frees its frame again.
                let is_reserved = run.frames().end <= reserved_end;
                let admitted =
                    if is_reserved { run } else { Run { pages: self.admit_readahead(file, run), ..run } };
                if admitted.pages > 0 {
                    shards.with_run(admitted, deferred, |shard| {
                        shard.direct().read_ahead(admitted, self.speculative_mode(mode), fetch.wanted);
                    });
                }
                if let Some(rest) = run.skip(admitted.pages) {
                    file.readahead().on_postponed(rest.first.index);
                    break;
                }
                next = run.next_index();
            }
        });
    }

    /// Returns the mode in which to fetch pages that nothing has accessed yet. A client writes back only the
    /// pages that it has written, so it must not take the last copy of any other.
    pub(super) fn speculative_mode(&self, wanted: Mode) -> Mode {
        if self.dispatcher.shards().files().is_client() { Mode::Read } else { wanted }
    }

    /// Reserves frames for the leading pages of a run. Returns how many pages may be requested.
    fn admit_readahead(&self, file: &File, run: Run) -> u16 {
        if self.dispatcher.shards().busy_pages() >= BUSY_PAGES_MAX {
            return 0;
        }
        let mut admitted = 0;
        // Small parts keep readahead from using up the reserve of a small node at once.
        while let Some(rest) = run.skip(admitted) {
            let part = Run { pages: rest.pages.min(RUN_PAGES_MAX), ..rest };
            if !self.admission.allows_readahead(part.first) || !file.memory().try_populate_run(part.frames())
            {
                break;
            }
            admitted += part.pages;
        }
        admitted
    }

    /// Stores up to `pages` local pages after `page` in the page cache, saving a sequential access one READ
    /// each.
    pub(super) fn prefill(&self, file: &Arc<File>, page: u32, pages: u32) {
        let Some(first) = page.checked_add(1) else { return };
        self.dispatcher.run(|deferred| {
            let mut grant = |pages_max: u32| self.grant_prefill(file, page, pages.min(pages_max), deferred);
            self.cache.try_prefill(file, first, &mut grant);
        });
    }

    fn grant_prefill(
        &self,
        file: &Arc<File>,
        page: u32,
        pages: u32,
        deferred: &mut DeferredActions,
    ) -> Option<PrefillPages> {
        // Storing a partial last page would extend the kernel's `i_size`.
        let whole_pages = u32::try_from(file.size() / PAGE_BYTES as u64).unwrap_or(u32::MAX);
        let last = page.saturating_add(pages.min(PREFILL_PAGES_MAX)).min(whole_pages.checked_sub(1)?);
        if page >= last {
            return None;
        }
        let run = file.generations().run(page + 1, last);
        // A concurrent truncation must not let another page reuse the frames while the kernel copies them.
        let reuse_guard = self.memory.defer_reuse();
        let granted = self.dispatcher.shards().with(shard_of(run.first), deferred, |shard| {
            if self.gate.is_open() { shard.cache_requests().grant_prefill(file, run) } else { None }
        })?;
        file.readahead().on_mapped(page, u32::from(granted.pages) + 1);
        Some(PrefillPages {
            is_writable: granted.mode == Mode::Write,
            frames: granted.frames.into_vec(),
            _reuse_guard: reuse_guard,
        })
    }
}
