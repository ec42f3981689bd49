//! Moves pages between their frames and the spill file, with no shard lock held during the I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use scios::memory::{SpillBlock, SpillBuffer, SpillFile};

use super::Dispatcher;
use crate::coherence::PageId;
use crate::pager::file::coalesce;
use crate::pager::limits::SPILL_LOAD_PAGES_MAX;
use crate::pager::shard::shard_of;

impl Dispatcher {
    /// Spills those of some pages that are idle, and returns the number of frames freed. Blocks.
    ///
    /// Calls must not be concurrent. A page whose spill was cancelled then cannot return to the disk before
    /// its outdated block has been discarded.
    pub(crate) fn spill(self: &Arc<Self>, file: &Arc<SpillFile>, pages: BTreeSet<PageId>) -> usize {
        let (mut buffer, mut begun, mut count) = (SpillBuffer::new(pages.len()), Vec::new(), 0);
        for run in coalesce(Vec::from_iter(pages)) {
            let index = shard_of(run.first);
            let pages = self.with_shard(index, |shard| shard.begin_spill(run, &mut buffer.pages()[count..]));
            let first = count;
            count += pages.len();
            begun.push((index, first, pages));
        }
        let blocks = file.write(&mut buffer, count);
        let finish = |(index, first, pages): (usize, usize, Vec<PageId>)| {
            self.with_shard(index, |shard| {
                shard.finish_spill(&pages, blocks.get(first..).unwrap_or_default())
            })
        };
        begun.into_iter().map(finish).sum()
    }

    /// Reads pages back on the load thread.
    pub(super) fn load(self: &Arc<Self>, pages: &[(PageId, Arc<SpillBlock>)]) {
        let same_extent = pages.chunk_by(|(a, _), (b, _)| a.extent() == b.extent());
        for batch in same_extent.flat_map(|pages| pages.chunks(SPILL_LOAD_PAGES_MAX)) {
            let (this, batch) = (Arc::clone(self), batch.to_vec());
            self.load_thread.execute(move || this.load_now(&batch));
        }
    }

    fn load_now(self: &Arc<Self>, pages: &[(PageId, Arc<SpillBlock>)]) {
        self.admission.wait_until_not_overdrawn();
        let blocks: Vec<&SpillBlock> = pages.iter().map(|(_, block)| &**block).collect();
        let (mut buffer, intact) = SpillBlock::read_all(&blocks);
        let mut damaged = Vec::new();
        self.with_shard(shard_of(pages[0].0), |shard| {
            for (((page, block), bytes), is_intact) in pages.iter().zip(buffer.pages()).zip(intact) {
                if is_intact {
                    shard.finish_load(*page, block, Some(bytes));
                } else {
                    damaged.push((*page, Arc::clone(block)));
                }
            }
            shard.apply_follow_ups();
        });
        if !damaged.is_empty() {
            let this = Arc::clone(self);
            self.repair_thread.execute(move || this.load_damaged(&damaged));
        }
    }

    fn load_damaged(self: &Arc<Self>, pages: &[(PageId, Arc<SpillBlock>)]) {
        // If the membership has ended, the pages stay on the disk, and the next one tries again.
        let Some(copies) = self.repair(pages) else { return };
        self.admission.wait_until_not_overdrawn();
        self.with_shard(shard_of(pages[0].0), |shard| {
            for ((page, block), copy) in pages.iter().zip(&copies) {
                shard.finish_load(*page, block, copy.as_ref().map(|copy| copy.as_slice()));
            }
            shard.apply_follow_ups();
        });
    }
}
