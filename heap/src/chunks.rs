//! Assigns chunks to nodes, takes back empty ones, and returns their memory to the cluster.

use std::collections::BTreeMap;
use std::ops::Range;

use scifs_client::primitives::ThreadId;

use crate::Error;
use crate::region::{Block, Chunk, Entry, Guard, Region, Space, offset};

/// SciFS overwrites smaller holes with zeros instead of freeing their memory.
const HOLE_BYTES_MIN: usize = if cfg!(test) { 128 << 10 } else { 2 << 20 };
/// Bounds the time for which punching a hole blocks the chunk table.
const HOLE_BYTES_MAX: usize = 16 << 20;
/// Large heaps use larger holes, since each hole makes later ones slower.
const HOLES_PER_HEAP: usize = 256;
/// Chunks released per acquisition of the chunk table's lock.
const RELEASE_BATCH: usize = 32;

/// Iterates over the maximal ranges of free chunks. Requires the lock of the chunk table.
fn free_ranges(region: &Region) -> impl Iterator<Item = Range<usize>> {
    let (top, mut next) = (region.top(), 0);
    let is_free = move |index| index >= top || region.chunk(index).entry().space().is_none();
    std::iter::from_fn(move || {
        while !is_free(next) {
            next += region.chunk(next).entry().length();
        }
        let start = next;
        next = (start..top).find(|index| !is_free(*index)).unwrap_or(region.chunks);
        (start < next).then_some(start..next)
    })
}

/// Assigns `length` adjacent chunks to this node. Returns the first, and whether they read as zeros.
pub(crate) fn acquire<'r>(
    region: &'r Region,
    _: &Guard<'_>,
    space: Space,
    length: usize,
) -> Option<(Chunk<'r>, bool)> {
    let top = region.top();
    let entry = |index| if index < top { region.chunk(index).entry() } else { Entry::CLEAN };
    let first = if length == 1 {
        // Reuse this node's memory if possible. Another node's would have to be fetched just to be
        // overwritten.
        let cost =
            |index: &usize| (entry(*index) != Entry::dirty(region.node), entry(*index) != Entry::CLEAN);
        free_ranges(region).flatten().take_while(|index| *index <= top).min_by_key(cost)?
    } else {
        free_ranges(region).find(|range| range.len() >= length)?.start
    };
    let is_clean = (first..first + length).all(|index| entry(index) == Entry::CLEAN);
    region.fixed(offset::CHUNK_TOP).set(top.max(first + length) as u64);
    (first + 1..first + length).for_each(|index| region.chunk(index).set_entry(Entry::dirty(region.node)));
    region.chunk(first).set_entry(Entry::used(space, region.node, length));
    Some((region.chunk(first), is_clean))
}

/// Takes blocks away from dead processes. It asks the daemon once about each process.
#[derive(Debug, Default)]
pub(crate) struct Reaper(BTreeMap<u64, bool>);

impl Reaper {
    /// Returns whether the block has a live owner. Requires the chunk's lock.
    pub(crate) fn is_owned(&mut self, region: &Region, block: Block<'_>) -> Result<bool, Error> {
        let owner = block.owner().get();
        let Some(thread) = ThreadId::from_bits(owner) else { return Ok(false) };
        let process = thread.process().get();
        let is_alive = match self.0.get(&process) {
            Some(is_alive) => *is_alive,
            None => region.is_alive(process)?,
        };
        self.0.insert(process, is_alive);
        Ok(is_alive || !block.owner().replace(owner, 0))
    }
}

/// Frees those of the chunks that hold no object, and returns whether there were any.
pub(crate) fn release_empty<'r>(
    region: &'r Region,
    candidates: impl Iterator<Item = Chunk<'r>>,
) -> Result<bool, Error> {
    let is_empty =
        |chunk: &Chunk<'_>| chunk.blocks().all(|block| block.format().is_none() || block.is_empty());
    let (candidates, mut reaper) = (candidates.filter(is_empty).collect::<Vec<_>>(), Reaper::default());
    let mut has_released = false;
    for batch in candidates.chunks(RELEASE_BATCH) {
        let _table = region.lock_chunk_table()?;
        for chunk in batch.iter().filter(|chunk| chunk.entry().space().is_some()) {
            let _chunk = chunk.lock()?;
            let mut is_owned = false;
            for block in chunk.blocks() {
                is_owned |= reaper.is_owned(region, block)?;
            }
            // Without an owner, nothing can be allocated between this check and the release.
            if !is_owned && is_empty(chunk) {
                chunk.set_entry(Entry::dirty(chunk.entry().node()));
                has_released = true;
            }
        }
    }
    Ok(has_released)
}

/// Returns the memory of free chunks to the cluster. Stops early if the file cannot have more holes.
pub(crate) fn trim(region: &Region) -> Result<(), Error> {
    let [least, most] = [HOLE_BYTES_MIN, HOLE_BYTES_MAX.max(region.size / HOLES_PER_HEAP)]
        .map(|bytes| bytes / region.chunk_bytes());
    let mut done = 0;
    loop {
        let _table = region.lock_chunk_table()?;
        let top = region.top();
        let is_dirty =
            |index: &usize| (done..top).contains(index) && region.chunk(*index).entry() != Entry::CLEAN;
        let hole = free_ranges(region).filter(|range| range.len() >= least).find_map(|range| {
            let start = (range.start..range.end.min(top)).find(is_dirty)?.min(range.end - least);
            Some(start..range.end.min(start + most).min(top.max(start + least)))
        });
        let Some(hole) = hole else { return Ok(()) };
        let offset = region.chunk(hole.start).start() - region.memory.base();
        if region.platform.punch_hole(offset, hole.len() * region.chunk_bytes()).is_err() {
            return Ok(());
        }
        done = hole.end;
        hole.for_each(|index| region.chunk(index).set_entry(Entry::CLEAN));
    }
}
