//! Thread-local allocation, and the search for blocks with room.
//!
//! There are no free lists, which a crash could break. A thread that needs a block scans its node's chunks,
//! resuming where the previous search for that size stopped. A scan starts over only after the node has
//! allocated an eighth of its memory, so each block costs a constant number of visits.

use std::cell::Cell;

use scifs_client::primitives::ThreadId;

use crate::Error;
use crate::chunks::{self, Reaper};
use crate::classes::{self, BLOCK_BYTES, BLOCK_STRIPES, CLASSES, GRANULE_BYTES, SIZES, SLOTS};
use crate::memory::Word;
use crate::region::{Block, Chunk, Entry, Format, PAGE_BYTES, Region, Space};

/// A block is worth using if one slot in this many is free, and a scan is worth repeating after one block in
/// this many has been allocated.
const YIELD: usize = 8;
/// Large objects have one cursor per power of two.
const CURSORS: usize = CLASSES + 8;
const POOL_WORDS: usize = 3 + 2 * CURSORS;
// A node's arena has one page, or two in a lazy heap.
const _: () = assert!(Space::PointerFree as usize * POOL_WORDS * 8 <= PAGE_BYTES);
const _: () = assert!(Space::ALL.len() * POOL_WORDS * 8 <= 2 * PAGE_BYTES);
/// In a cursor: the scan is complete, and the position refers to the pool's newest chunk.
const FINISHED: u64 = 1 << 63;
/// With the index of the newest chunk: it belongs to another node.
const BORROWED: u64 = 1 << 63;
/// Freeing an object of this size returns its memory to the cluster at once.
const TRIM_BYTES_MIN: usize = 4 << 20;

/// The block in which a thread allocates one size class.
#[derive(Clone, Copy, Debug, Default)]
struct Bin {
    /// The unused slots of the current stripe.
    free: u64,
    /// The addresses of the current stripe and of its `allocated` word.
    stripe: usize,
    allocated: usize,
    /// The indexes of the chunk, of the block in it, and of the next stripe in that.
    block: Option<(usize, usize, usize)>,
}

/// One thread's allocator for one space. Its blocks stay reserved until [`Self::release`] or the process's
/// death.
#[derive(Debug)]
pub(crate) struct Allocator {
    space: Space,
    pub(crate) me: ThreadId,
    bins: [Bin; CLASSES],
    /// New objects are marked, because a collection is in progress. Release the blocks when setting it.
    pub(crate) is_black: bool,
    /// The bytes reserved since the caller last reset this.
    pub(crate) reserved_bytes: usize,
    /// The thread has acquired chunks since the caller last reset this.
    pub(crate) has_acquired: Cell<bool>,
}

impl Allocator {
    pub(crate) fn new(space: Space, me: ThreadId) -> Self {
        let bins = [Bin::default(); CLASSES];
        Self { space, me, bins, is_black: false, reserved_bytes: 0, has_acquired: Cell::new(false) }
    }

    /// Allocates an object and returns its address.
    #[inline]
    pub(crate) fn allocate(&mut self, region: &Region, size: usize, is_zeroed: bool) -> Result<usize, Error> {
        loop {
            match (self.allocate_fast(region, size, is_zeroed), classes::class_of(size)) {
                (Some(address), _) => return Ok(address),
                (None, Some(class)) => self.refill(region, class).map_err(|error| error.with_size(size))?,
                (None, None) => return self.allocate_large(region, size, is_zeroed),
            }
        }
    }

    /// Allocates a small object if the current stripe has room.
    #[inline]
    pub(crate) fn allocate_fast(&mut self, region: &Region, size: usize, is_zeroed: bool) -> Option<usize> {
        let bin = self.bins.get_mut(classes::class_of(size)?).filter(|bin| bin.free != 0)?;
        let position = bin.free.trailing_zeros() as usize;
        bin.free &= bin.free - 1;
        let allocated = region.memory.word(bin.allocated);
        allocated.set(allocated.get() ^ 1 << position);
        let address = bin.stripe + position * GRANULE_BYTES;
        if is_zeroed {
            region.memory.zero(address, size);
        }
        Some(address)
    }

    /// Finds the next stripe with a free slot.
    #[cold]
    fn refill(&mut self, region: &Region, class: usize) -> Result<(), Error> {
        loop {
            let (block, first) = match self.bins[class].block {
                Some((chunk, block, next)) => (region.chunk(chunk).block(block), next),
                None => (self.find(region, Format::Small { class })?, 0),
            };
            let place = |next| Some((block.chunk.index, block.index, next));
            for index in (first..BLOCK_STRIPES).filter(|index| SLOTS[class][*index] != 0) {
                let stripe = block.stripe(index);
                let free = SLOTS[class][index] & !stripe.live();
                if free != 0 {
                    if self.is_black {
                        stripe.marks().fetch_or(free);
                    }
                    self.reserved_bytes += free.count_ones() as usize * SIZES[class];
                    let allocated = std::ptr::from_ref(stripe.allocated()) as usize;
                    self.bins[class] =
                        Bin { free, stripe: stripe.start(), allocated, block: place(index + 1) };
                    return Ok(());
                }
            }
            self.bins[class].block = place(0).filter(|_| has_room(block, class, YIELD));
            if self.bins[class].block.is_none() {
                block.owner().set(0);
            }
        }
    }

    #[cold]
    fn allocate_large(&mut self, region: &Region, size: usize, is_zeroed: bool) -> Result<usize, Error> {
        if size > region.capacity * region.chunk_bytes() {
            return Err(Error::Exhausted { size });
        }
        let format = Format::Large { blocks: size.div_ceil(BLOCK_BYTES) };
        let (address, is_clean) = if size <= region.chunk_bytes() {
            (self.find(region, format).map_err(|error| error.with_size(size))?.start(), false)
        } else if let Some(run) = self.allocate_run(region, format)? {
            run
        } else {
            self.release_all_empty(region)?;
            self.allocate_run(region, format)?.ok_or(Error::Exhausted { size })?
        };
        self.reserved_bytes += format.object_bytes();
        if is_zeroed && !is_clean {
            region.memory.zero(address, size);
        }
        Ok(address)
    }

    /// Allocates an object that spans chunks. Returns its address, and whether it reads as zeros.
    fn allocate_run(&self, region: &Region, format: Format) -> Result<Option<(usize, bool)>, Error> {
        let table = region.lock_chunk_table()?;
        let length = format.object_bytes().div_ceil(region.chunk_bytes());
        let Some((chunk, is_clean)) = chunks::acquire(region, &table, self.space, length) else {
            return Ok(None);
        };
        self.has_acquired.set(true);
        let _chunk = chunk.lock()?;
        chunk.block(0).set_format(format, self.space);
        self.take(chunk.block(0), format);
        Ok(Some((chunk.start(), is_clean)))
    }

    /// Enlarges the object of a run in place, and returns false if there is no room. The space must not be
    /// collected.
    pub(crate) fn extend_run(&self, region: &Region, first: Chunk<'_>, size: usize) -> Result<bool, Error> {
        let table = region.lock_chunk_table()?;
        let _chunk = first.lock()?;
        if !chunks::extend(region, &table, first, self.space, size.div_ceil(region.chunk_bytes())) {
            return Ok(false);
        }
        self.has_acquired.set(true);
        first.block(0).set_format(Format::Large { blocks: size.div_ceil(BLOCK_BYTES) }, self.space);
        Ok(true)
    }

    /// Frees the object of a run, and gives all of its chunks the entry `free`. Unlike [`Self::free`], this
    /// punches no hole.
    pub(crate) fn release_run(&self, region: &Region, first: Chunk<'_>, free: Entry) -> Result<(), Error> {
        let _table = region.lock_chunk_table()?;
        let _chunk = first.lock()?;
        if !self.clear_bit(first, first.start()) {
            return Err(Error::NotAllocated { address: first.start() });
        }
        for index in first.index..first.index + first.entry().length() {
            region.chunk(index).set_entry(free);
        }
        Ok(())
    }

    /// Becomes the owner of a block of small objects, or allocates a large object. Requires the chunk's lock.
    fn take(&self, block: Block<'_>, format: Format) {
        let stripe = block.stripe(0);
        match format {
            Format::Small { .. } => block.owner().set(self.me.bits()),
            Format::Large { .. } => {
                if self.is_black {
                    stripe.marks().fetch_or(1);
                }
                stripe.allocated().set(stripe.allocated().get() ^ 1);
            }
        }
    }

    /// Finds and takes a block, trying cheap sources first.
    fn find<'r>(&mut self, region: &'r Region, format: Format) -> Result<Block<'r>, Error> {
        for is_thorough in [false, true] {
            if let Some(block) =
                (Search { is_thorough, ..Search::new(region, self, format) }).in_own_chunks()?
            {
                return Ok(block);
            }
        }
        self.release_all_empty(region)?;
        let mut search = Search { is_thorough: true, ..Search::new(region, self, format) };
        let block = match search.in_own_chunks()? {
            None => search.in_all_chunks()?,
            found => found,
        };
        block.ok_or(Error::Exhausted { size: format.object_bytes() })
    }

    /// Frees the chunks of all threads that hold no object.
    pub(crate) fn release_all_empty(&mut self, region: &Region) -> Result<(), Error> {
        self.release(region);
        chunks::release_empty(region, region.used_chunks(0).map(|(chunk, ..)| chunk)).map(drop)
    }

    /// Gives up all blocks.
    pub(crate) fn release(&mut self, region: &Region) {
        for (chunk, block, _) in self.bins.iter_mut().filter_map(|bin| std::mem::take(bin).block) {
            region.chunk(chunk).block(block).owner().set(0);
        }
    }

    /// Frees an object of this space, whichever thread allocated it. Must be called on the allocator's
    /// thread.
    pub(crate) fn free(&self, region: &Region, address: usize) -> Result<(), Error> {
        let chunk = region.chunk_of(address).ok_or(Error::Foreign { address })?;
        let entry = chunk.entry();
        if entry.space().is_some_and(|space| space != self.space) {
            return Err(Error::Foreign { address });
        }
        if entry.space().is_none() || !self.clear_bit(chunk, address) {
            return Err(Error::NotAllocated { address });
        }
        if entry.length() > 1 {
            chunks::release_empty(region, std::iter::once(chunk))?;
        }
        if entry.length() * region.chunk_bytes() >= TRIM_BYTES_MIN { chunks::trim(region) } else { Ok(()) }
    }

    /// Frees a valid object that does not span chunks, and returns false for anything else.
    #[inline]
    pub(crate) fn free_fast(&self, region: &Region, address: usize) -> bool {
        region
            .chunk_of(address)
            .is_some_and(|chunk| chunk.entry().is_single(self.space) && self.clear_bit(chunk, address))
    }

    /// Returns false if no object starts at the address.
    #[inline]
    fn clear_bit(&self, chunk: Chunk<'_>, address: usize) -> bool {
        let Some((stripe, bit)) = chunk.locate(address) else { return false };
        let freed_word = stripe.freed();
        let allocated_word = stripe.allocated();
        loop {
            let freed = freed_word.get();
            let allocated = allocated_word.get();
            if (freed ^ allocated) & bit == 0 {
                return false;
            }
            if stripe.block().owner().get() == self.me.bits() {
                allocated_word.set(allocated ^ bit);
                return true;
            }
            if freed_word.replace(freed, freed ^ bit) {
                return true;
            }
        }
    }
}

/// Returns whether at least one slot in `one_in` is free.
fn has_room(block: Block<'_>, class: usize, one_in: usize) -> bool {
    let slots = BLOCK_BYTES / SIZES[class];
    slots.saturating_sub(block.objects()) * one_in >= slots
}

impl Error {
    fn with_size(self, size: usize) -> Self {
        if matches!(self, Self::Exhausted { .. }) { Self::Exhausted { size } } else { self }
    }
}

/// One search for a block. It shares hints with the other threads of the node, without locking.
struct Search<'r, 'a> {
    region: &'r Region,
    allocator: &'a Allocator,
    format: Format,
    /// The heap is nearly full: scan again, and use even a block with one free slot.
    is_thorough: bool,
    reaper: Reaper,
    /// The index of the chunk that the node acquired last for this space.
    newest: &'r Word,
    /// The number of chunks that it had then.
    chunks: &'r Word,
    /// The blocks that it has taken.
    taken: &'r Word,
    /// The index of the block at which the scan resumes, counted from the first chunk.
    cursor: &'r Word,
    /// The value of `taken` when the scan began.
    began: &'r Word,
}

impl<'r, 'a> Search<'r, 'a> {
    fn new(region: &'r Region, allocator: &'a Allocator, format: Format) -> Self {
        let cursor = match format {
            Format::Small { class } => class,
            Format::Large { blocks } => CLASSES + blocks.ilog2() as usize,
        };
        let pool = region.arena() + (allocator.space as usize - 1) * POOL_WORDS * 8;
        let [newest, chunks, taken, cursor, began] =
            [0, 1, 2, 3 + 2 * cursor, 4 + 2 * cursor].map(|index| region.memory.word(pool + index * 8));
        let reaper = Reaper::default();
        Self { region, allocator, format, is_thorough: false, reaper, newest, chunks, taken, cursor, began }
    }

    fn own_entry(&self) -> Entry {
        Entry::used(self.allocator.space, self.region.node, 1)
    }

    fn in_own_chunks(&mut self) -> Result<Option<Block<'r>>, Error> {
        let cursor = self.cursor.get();
        if cursor & FINISHED == 0
            && let Some(block) = self.scan(cursor as usize)?
        {
            return Ok(Some(block));
        }
        let blocks = self.region.chunk_blocks();
        let hint = self.newest.get();
        let position = (cursor & !FINISHED) as usize;
        let newest = self.region.chunk((hint & !BORROWED) as usize % self.region.chunks);
        let first = if position / blocks == newest.index { position % blocks } else { 0 };
        if (hint & BORROWED != 0 || newest.entry() == self.own_entry())
            && let Some(block) = self.in_chunk(newest, first, FINISHED)?
        {
            return Ok(Some(block));
        }
        let since = self.taken.get().wrapping_sub(self.began.get()) as usize;
        let owned = (self.chunks.get() as usize).saturating_mul(blocks);
        if self.is_thorough || since.saturating_mul(YIELD) >= owned {
            self.began.set(self.taken.get());
            if let Some(block) = self.scan(0)? {
                return Ok(Some(block));
            }
        }
        while let Some(chunk) = self.grow()? {
            if let Some(block) = self.in_new_chunk(chunk, 0)? {
                return Ok(Some(block));
            }
        }
        Ok(None)
    }

    fn scan(&mut self, position: usize) -> Result<Option<Block<'r>>, Error> {
        let blocks = self.region.chunk_blocks();
        let own = self.own_entry();
        for (chunk, ..) in self.region.used_chunks(position / blocks).filter(|(_, entry, _)| *entry == own) {
            if let Some(block) = self.in_chunk(chunk, position.saturating_sub(chunk.index * blocks), 0)? {
                return Ok(Some(block));
            }
        }
        Ok(None)
    }

    fn grow(&self) -> Result<Option<Chunk<'r>>, Error> {
        let table = self.region.lock_chunk_table()?;
        let chunk = chunks::acquire(self.region, &table, self.allocator.space, 1).map(|(chunk, _)| chunk);
        drop(table);
        self.allocator.has_acquired.set(true);
        let own = self.own_entry();
        self.chunks.set(self.region.used_chunks(0).filter(|(_, entry, _)| *entry == own).count() as u64);
        Ok(chunk)
    }

    /// Takes an unused block from another node's chunk. The nodes still share no page.
    fn in_all_chunks(&mut self) -> Result<Option<Block<'r>>, Error> {
        let wanted = self.allocator.space;
        for (chunk, ..) in self.region.used_chunks(0).filter(|(.., space)| *space == wanted) {
            if let Some(block) = self.in_new_chunk(chunk, BORROWED)? {
                return Ok(Some(block));
            }
        }
        Ok(None)
    }

    fn in_new_chunk(&mut self, chunk: Chunk<'r>, flag: u64) -> Result<Option<Block<'r>>, Error> {
        let block = self.in_chunk(chunk, 0, FINISHED)?;
        Ok(block.inspect(|_| self.newest.set(chunk.index as u64 | flag)))
    }

    /// Takes a block at or after `first`, and leaves the cursor there.
    fn in_chunk(&mut self, chunk: Chunk<'r>, first: usize, flag: u64) -> Result<Option<Block<'r>>, Error> {
        let is_usable = |entry: Entry| entry.is_single(self.allocator.space);
        if !is_usable(chunk.entry()) {
            return Ok(None);
        }
        let _chunk = chunk.lock()?;
        let Some(block) = is_usable(chunk.entry()).then(|| self.choose(chunk, first)).transpose()?.flatten()
        else {
            return Ok(None);
        };
        self.allocator.take(block, self.format);
        self.taken.fetch_add(self.format.blocks() as u64);
        self.cursor.set((chunk.index * self.region.chunk_blocks() + block.index) as u64 | flag);
        Ok(Some(block))
    }

    /// Returns a block that has the wanted format and room for an object. Requires the chunk's lock.
    fn choose(&mut self, chunk: Chunk<'r>, first: usize) -> Result<Option<Block<'r>>, Error> {
        let mut index = 0;
        let mut vacant = 0;
        while index < self.region.chunk_blocks() {
            let block = chunk.block(index);
            let format = block.format();
            if let Some((Format::Large { blocks }, _)) = format
                && block.stripe(0).live() != 0
            {
                index += blocks;
                vacant = 0;
                continue;
            }
            index += 1;
            if block.index < first || self.is_owned(block)? {
                vacant = 0;
            } else if format.is_none() || block.is_empty() {
                vacant += 1;
                if vacant == self.format.blocks() {
                    let block = chunk.block(index - vacant);
                    block.set_format(self.format, self.allocator.space);
                    return Ok(Some(block));
                }
            } else {
                vacant = 0;
                if let Format::Small { class } = self.format
                    && format == Some((self.format, self.region.node))
                    && has_room(block, class, if self.is_thorough { BLOCK_BYTES } else { YIELD })
                {
                    return Ok(Some(block));
                }
            }
        }
        Ok(None)
    }

    fn is_owned(&mut self, block: Block<'_>) -> Result<bool, Error> {
        // Asking the daemon about an owner costs far more than skipping its block.
        if self.is_thorough { self.reaper.is_owned(self.region, block) } else { Ok(block.owner().get() != 0) }
    }
}
