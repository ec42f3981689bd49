//! Assigns chunks to nodes, takes back empty ones, and returns their memory to the cluster.

use std::collections::BTreeMap;
use std::ops::Range;

use scifs_client::primitives::ThreadId;

use crate::Error;
use crate::region::{Block, Chunk, Entry, Guard, Region, Space, Zone};

/// SciFS overwrites smaller holes with zeros instead of freeing their memory.
const HOLE_BYTES_MIN: usize = if cfg!(test) { 128 << 10 } else { 2 << 20 };
/// Bounds the time for which punching a hole blocks the chunk table.
const HOLE_BYTES_MAX: usize = 16 << 20;
/// Large heaps use larger holes, since each hole makes later ones slower.
const HOLES_PER_HEAP: usize = 256;
/// Chunks released per acquisition of the chunk table's lock.
const RELEASE_BATCH: usize = 32;

/// Iterates over the maximal ranges of free chunks in a zone. Requires the lock of the chunk table.
fn free_ranges(region: &Region, zone: Zone<'_>) -> impl Iterator<Item = Range<usize>> {
    let top = zone.top();
    let mut next = zone.start;
    let is_free = move |index| index >= top || region.chunk(index).entry().space().is_none();
    std::iter::from_fn(move || {
        while !is_free(next) {
            next += region.chunk(next).entry().length();
        }
        let start = next;
        next = (start..top).find(|index| !is_free(*index)).unwrap_or(zone.end);
        (start < next).then_some(start..next)
    })
}

/// Assigns `length` adjacent chunks to this node. Returns the first, and whether they read as zeros.
pub(crate) fn acquire<'r>(
    region: &'r Region,
    table: &Guard<'_>,
    space: Space,
    length: usize,
) -> Option<(Chunk<'r>, bool)> {
    let is_lazy = region.is_lazy();
    let used = || region.used_chunks(0).map(|(_, entry, _)| entry.length()).sum::<usize>();
    if is_lazy && used() + length > region.capacity {
        return None;
    }
    let zone = region.zone_of(space);
    let top = zone.top();
    let entry = |index| if index < top { region.chunk(index).entry() } else { Entry::CLEAN };
    let first = if length == 1 {
        // Reuse this node's memory if possible. Another node's would have to be fetched just to be
        // overwritten.
        let cost =
            |index: &usize| (entry(*index) != Entry::dirty(region.node), entry(*index) != Entry::CLEAN);
        free_ranges(region, zone).flatten().take_while(|index| *index <= top).min_by_key(cost)?
    } else {
        free_ranges(region, zone).find(|range| range.len() >= length)?.start
    };
    let is_clean = (first..first + length).all(|index| entry(index) == Entry::CLEAN);
    zone.set_top(top.max(first + length));
    for index in first + 1..first + length {
        region.chunk(index).set_entry(Entry::dirty(region.node));
    }
    region.chunk(first).set_entry(Entry::used(space, region.node, length));
    // The free chunks of one zone must not make the other exceed the heap's size in memory.
    while is_lazy && occupied(region) > region.capacity && punch_next(region, table, 0).is_some() {}
    Some((region.chunk(first), is_clean))
}

/// Lengthens the run that starts with `first`, unless a chunk after it is in use. Requires that chunk's lock.
/// The heap must not be lazy.
pub(crate) fn extend(region: &Region, _: &Guard<'_>, first: Chunk<'_>, space: Space, length: usize) -> bool {
    let zone = region.zone_of(space);
    let added = first.index + first.entry().length()..first.index + length;
    if added.end > zone.end || added.clone().any(|index| region.chunk(index).entry().space().is_some()) {
        return false;
    }
    zone.set_top(zone.top().max(added.end));
    for index in added {
        region.chunk(index).set_entry(Entry::dirty(region.node));
    }
    first.set_entry(Entry::used(space, region.node, length));
    true
}

/// Counts the chunks that are in use, or free but dirty.
pub(crate) fn occupied(region: &Region) -> usize {
    region.touched_chunks(0).filter(|chunk| chunk.entry() != Entry::CLEAN).count()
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
    let candidates = candidates.filter(is_empty).collect::<Vec<_>>();
    let mut reaper = Reaper::default();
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
    let mut done = 0;
    while let Some(end) = punch_next(region, &region.lock_chunk_table()?, done) {
        done = end;
    }
    Ok(())
}

/// Punches one hole that covers a dirty chunk at or after `first`, and returns the index that follows it.
fn punch_next(region: &Region, _: &Guard<'_>, first: usize) -> Option<usize> {
    let [least, most] = [HOLE_BYTES_MIN, HOLE_BYTES_MAX.max(region.size / HOLES_PER_HEAP)]
        .map(|bytes| bytes / region.chunk_bytes());
    let is_dirty = |index: &usize| region.chunk(*index).entry() != Entry::CLEAN;
    let hole = region.zones().find_map(|zone| {
        let top = zone.top();
        free_ranges(region, zone).filter(|range| range.len() >= least).find_map(|range| {
            let start = (range.start.max(first)..range.end.min(top)).find(is_dirty)?.min(range.end - least);
            Some(start..range.end.min(start + most).min(top.max(start + least)))
        })
    })?;
    let offset = region.chunk(hole.start).start() - region.memory.base();
    region.platform.punch_hole(offset, hole.len() * region.chunk_bytes()).ok()?;
    for index in hole.clone() {
        region.chunk(index).set_entry(Entry::CLEAN);
    }
    Some(hole.end)
}
