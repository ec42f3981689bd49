//! Moves pages between their frames and the spill file, with no shard lock held during the I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use scios::memory::{SpillBuffer, SpillFile};

use super::Dispatcher;
use crate::coherence::{MapperId, Mode, PageId};
use crate::pager::file::{SpilledPage, coalesce};
use crate::pager::limits::SPILL_LOAD_PAGES_MAX;
use crate::pager::shard::shard_of;

/// The pages of one extent that are being written.
struct Spill {
    shard: usize,
    pages: Vec<PageId>,
    /// The position of the first page in the buffer, and so of its block.
    position: usize,
}

impl Dispatcher {
    /// Spills those of some pages that are idle, and returns the number of frames freed. Blocks.
    ///
    /// Calls must not be concurrent. A page whose spill was cancelled then cannot return to the disk before
    /// its outdated block has been discarded.
    pub(crate) fn spill(self: &Arc<Self>, file: &Arc<SpillFile>, pages: BTreeSet<PageId>) -> usize {
        let mut buffer = SpillBuffer::new(pages.len());
        let mut spills = Vec::new();
        let mut count = 0;
        for run in coalesce(Vec::from_iter(pages)) {
            let shard = shard_of(run.first);
            let position = count;
            let pages = self.with_shard(shard, |shard| {
                let mut pages = shard.spill().copy_idle_pages(run, &mut buffer.pages()[position..]);
                for run in coalesce(&mut pages) {
                    shard.speculative_fault(run, MapperId::DISK, Mode::Read);
                }
                pages
            });
            count += pages.len();
            spills.push(Spill { shard, pages, position });
        }
        // There are fewer blocks than pages if the disk is full or fails.
        let blocks = file.write(&mut buffer, count);
        let mut freed = 0;
        for spill in spills {
            let blocks = blocks.get(spill.position..).unwrap_or_default();
            self.with_shard(spill.shard, |shard| {
                freed += shard.spill().finish_spill(&spill.pages, blocks);
                shard.apply_follow_ups();
            });
        }
        freed
    }

    /// Reads pages back on the load thread.
    pub(super) fn load(self: &Arc<Self>, pages: &[SpilledPage]) {
        let same_extent = pages.chunk_by(|a, b| a.page.extent() == b.page.extent());
        for batch in same_extent.flat_map(|pages| pages.chunks(SPILL_LOAD_PAGES_MAX)) {
            let this = Arc::clone(self);
            let batch = batch.to_vec();
            self.load_thread.execute(move || this.load_now(&batch));
        }
    }

    fn load_now(self: &Arc<Self>, pages: &[SpilledPage]) {
        self.admission.wait_until_not_overdrawn();
        let mut contents = SpilledPage::read_all(pages);
        let mut damaged = Vec::new();
        self.with_shard(shard_of(pages[0].page), |shard| {
            for (n, spilled) in pages.iter().enumerate() {
                match contents.get(n) {
                    Some(bytes) => shard.spill().finish_load(spilled, Some(bytes)),
                    None => damaged.push(spilled.clone()),
                }
            }
            shard.apply_follow_ups();
        });
        if !damaged.is_empty() {
            let this = Arc::clone(self);
            self.repair_thread.execute(move || this.load_damaged(&damaged));
        }
    }

    fn load_damaged(self: &Arc<Self>, pages: &[SpilledPage]) {
        // If the membership has ended, the pages stay on the disk, and the next one tries again.
        let Some(copies) = self.repair(pages) else { return };
        self.admission.wait_until_not_overdrawn();
        self.with_shard(shard_of(pages[0].page), |shard| {
            for (spilled, copy) in pages.iter().zip(&copies) {
                shard.spill().finish_load(spilled, copy.as_ref().map(|copy| copy.as_slice()));
            }
            shard.apply_follow_ups();
        });
    }
}
