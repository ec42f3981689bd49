//! Finds the blocks that a checkpoint does not use. An image stores no free list, so a crash cannot leak any.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;

use rustix::fs::{FallocateFlags, fallocate};

use super::format::{BLOCK_BYTES, Catalog, HEADER_COPIES, Header};

/// Shorter gaps stay allocated, because the next checkpoint is likely to fill them.
const HOLE_BLOCKS_MIN: u64 = 256;

pub(super) struct FreeSpace {
    /// In ascending order.
    gaps: VecDeque<Range<u64>>,
    /// All blocks from this one on are free.
    end: u64,
}

impl FreeSpace {
    pub(super) fn new(header: &Header, catalog: &Catalog) -> Self {
        let blocks = |first: u64, bytes: u64| first..first + bytes.div_ceil(BLOCK_BYTES);
        let runs = catalog.pages.iter().flat_map(|pages| pages.chunk_by(|a, b| a.block + 1 == b.block));
        let mut used: Vec<_> = runs.map(|run| run[0].block..run[0].block + run.len() as u64).collect();
        used.push(blocks(header.catalog_block, header.catalog_bytes));
        used.sort_unstable_by_key(|run| run.start);
        let mut space = Self { gaps: VecDeque::new(), end: HEADER_COPIES };
        for run in used {
            space.gaps.extend((space.end < run.start).then_some(space.end..run.start));
            space.end = space.end.max(run.end);
        }
        space
    }

    /// Allocates the first run of `blocks` free blocks, and returns its start.
    pub(super) fn allocate(&mut self, blocks: u64) -> u64 {
        let Some(at) = self.gaps.iter().position(|gap| gap.end - gap.start >= blocks) else {
            self.end += blocks;
            return self.end - blocks;
        };
        let start = self.gaps[at].start;
        self.gaps[at].start += blocks;
        if self.gaps[at].is_empty() {
            self.gaps.remove(at);
        }
        start
    }

    /// Returns the space of the tail and of the large gaps to the file system.
    pub(super) fn release(&self, file: &File) -> io::Result<()> {
        file.set_len(self.end * BLOCK_BYTES)?;
        for gap in self.gaps.iter().filter(|gap| gap.end - gap.start >= HOLE_BLOCKS_MIN) {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            fallocate(file, flags, gap.start * BLOCK_BYTES, (gap.end - gap.start) * BLOCK_BYTES)?;
        }
        Ok(())
    }
}
