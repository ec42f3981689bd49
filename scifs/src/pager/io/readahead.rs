//! Fetches the pages that `file::readahead` has predicted, and stores them in the page cache.

use scios::limits::PAGE_BYTES;

use super::{PageIo, next_batch};
use crate::coherence::Mode;
use crate::pager::file::{Fetch, File};
use crate::pager::host::PrefillPages;
use crate::pager::limits::PREFILL_PAGES_MAX;
use crate::pager::shard::{DeferredActions, shard_of};

/// How readahead for a writer treats pages that are known to be holes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Holes {
    Fetch,
    /// Writing to a local hole needs no round trip, so fetching it early would only use memory.
    Stop,
}

impl PageIo {
    /// Requests pages as far as free memory allows.
    pub(super) fn read_ahead(&self, file: &File, fetch: Fetch, mode: Mode, holes: Holes) {
        if !self.gate.is_open() {
            return;
        }
        let last = fetch.first.saturating_add(fetch.pages - 1).min(file.cached_size().last_page());
        let shards = self.dispatcher.shards();
        self.dispatcher.run(|deferred| {
            let mut next = Some(fetch.first);
            while let Some(mut run) = next_batch(file, next, last) {
                if mode == Mode::Write && holes == Holes::Stop {
                    run.pages = shards
                        .with(shard_of(run.first), deferred, |shard| shard.pages().leading_data_pages(run));
                }
                if run.pages == 0 {
                    break;
                }
                if !self.admission.allows_readahead(run.first)
                    || !file.memory().try_populate_run(run.frames())
                {
                    file.readahead().on_postponed(run.first.index);
                    break;
                }
                shards.with_run(run, deferred, |shard| shard.read_ahead(run, mode));
                next = run.next_index();
            }
        });
    }

    /// Stores up to `pages` local pages after `page` in the page cache, saving a sequential reader one READ
    /// each.
    pub(super) fn prefill(&self, file: &File, page: u32, pages: u32) {
        // The cached pages of such a file must be held exclusively.
        if file.has_writers() {
            return;
        }
        self.dispatcher.run(|deferred| {
            self.cache.try_prefill(file, || self.grant_prefill(file, page, pages, deferred));
        });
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
        if page >= last {
            return None;
        }
        let run = file.generations().run(page + 1, last);
        // A concurrent truncation must not let another page reuse the frames while the kernel copies them.
        let reuse_guard = self.memory.defer_reuse();
        let grant = self.dispatcher.shards().with(shard_of(run.first), deferred, |shard| {
            if self.gate.is_open() { shard.grant_prefill(file, run) } else { None }
        })?;
        file.readahead().on_mapped(page, u32::from(grant.pages) + 1);
        Some(PrefillPages {
            offset: u64::from(run.first.index) * PAGE_BYTES as u64,
            frames: grant.frames.into_vec(),
            _reuse_guard: reuse_guard,
        })
    }
}
