//! The file format: where each piece of metadata is, and what its words mean. All of it is valid when zeroed.

use std::fmt::Debug;
use std::ops::Range;

use scifs_client::Errno;
use scifs_client::primitives::{Host, Limit, Mutex, ProcessId, Robustness, ThreadId};
use serde::Serialize;

use crate::classes::{BLOCK_BYTES, BLOCK_STRIPES, CLASSES, GRANULE_BYTES, SIZES, STRIPE_BYTES};
use crate::memory::{Memory, Word};
use crate::transaction::Bug;
use crate::{Elements, Error, TypeLayout, threading};

pub(crate) const MAGIC: [u8; 8] = *b"SCIFSHP\0";
/// The newest version of the format, which lazy heaps have. The others have version 1.
pub(crate) const VERSION: u64 = 2;
/// The [`Zone`]s of a lazy heap.
pub(crate) const LAZY_ZONES: usize = 5;
pub(crate) const SIZE_MIN: u64 = 1 << 20;
pub(crate) const SIZE_MAX: u64 = 8 << 40;
pub(crate) const PAGE_BYTES: usize = 4096;

/// A heap has about this many chunks, within the following bounds on their size.
const CHUNKS_WANTED: usize = 256;
const CHUNK_BYTES_MIN: usize = 4 * BLOCK_BYTES;
/// An extent, the unit in which pages get their home.
const CHUNK_BYTES_MAX: usize = 2 << 20;

/// Offsets of the fixed metadata. Each group has its own page, since different operations write them.
pub(crate) mod offset {
    /// The magic number, version and size precede it.
    pub(crate) const ADDRESS: usize = 24;
    /// The commit lock and the redo log take the rest of the header's page, which nothing else writes.
    pub(crate) const TRANSACTIONS: usize = 0x200;
    pub(crate) const CHUNK_LOCK: usize = 0x1000;
    /// For each zone, the number of its chunks that have ever been used.
    pub(crate) const CHUNK_TOPS: usize = 0x1008;
    pub(crate) const TABLES: usize = 0x2000;
    pub(crate) const COLLECTOR: usize = 0x3000;
    pub(crate) const PARTICIPANTS: usize = 0x3100;
}
pub(crate) const PARTICIPANT_BYTES: usize = 128;

/// The services that a heap needs from SciFS. Tests simulate them.
pub(crate) trait Platform: Debug + Send + Sync {
    fn host(&self) -> &dyn Host;
    fn thread(&self) -> Result<ThreadId, scifs_client::Error>;
    /// Frees the memory of a range, which then reads as zeros.
    fn punch_hole(&self, offset: usize, bytes: usize) -> Result<(), Errno>;
    /// Makes a range strictly coherent on this node.
    fn make_strict(&self, offset: usize, bytes: usize) -> Result<(), scifs_client::Error>;
    /// Makes this node publish its stores to a range in whole words.
    fn set_diff_unit(&self, offset: usize, bytes: usize, unit: u32) -> Result<(), scifs_client::Error>;
    /// Returns the number of copies that the file is meant to have.
    fn replicas(&self) -> Result<u32, Error>;
    /// Blocks until the present state of the file is on its replicas.
    fn sync(&self) -> Result<(), scifs_client::Error>;

    fn seeded_bug(&self) -> Option<Bug> {
        None
    }
}

/// What a chunk holds. Objects of different spaces never share a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Space {
    /// Untyped memory that is freed explicitly.
    Manual = 1,
    /// The tables of names, types and interned objects.
    Internal,
    /// Typed objects that may change.
    Mutable,
    /// Typed objects that do not change once initialized, so that every node can cache their pages.
    ReadOnly,
    /// Mutable arrays without references. The collector never reads them.
    PointerFree,
    /// In a lazy heap, the pointer-free arrays whose elements consist of words of 2, 4 or 8 bytes.
    PointerFree2,
    PointerFree4,
    PointerFree8,
}

impl Space {
    pub const ALL: [Self; 8] = [
        Self::Manual,
        Self::Internal,
        Self::Mutable,
        Self::ReadOnly,
        Self::PointerFree,
        Self::PointerFree2,
        Self::PointerFree4,
        Self::PointerFree8,
    ];

    #[inline]
    pub fn is_collected(self) -> bool {
        self >= Self::Mutable
    }
}

/// An entry of the chunk table. The chunks after the first of a run keep the entry of a dirty free chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry(pub(crate) u64);

impl Entry {
    /// Free, and reads as zeros.
    pub(crate) const CLEAN: Self = Self(0);

    /// Describes the first of `length` chunks that a node uses for a space.
    #[inline]
    pub(crate) fn used(space: Space, node: u32, length: usize) -> Self {
        Self(u64::from(node) << 32 | (length as u64) << 8 | space as u64)
    }

    /// Describes a free chunk that occupies memory, probably on `node`.
    pub(crate) fn dirty(node: u32) -> Self {
        Self(u64::from(node) << 32 | 1 << 8)
    }

    #[inline]
    pub(crate) fn space(self) -> Option<Space> {
        Space::ALL.get(usize::from(self.0 as u8).wrapping_sub(1)).copied()
    }

    /// Returns whether the chunk belongs to this space and is not part of a longer run.
    #[inline]
    pub(crate) fn is_single(self, space: Space) -> bool {
        self.0 as u32 == Self::used(space, 0, 1).0 as u32
    }

    #[inline]
    pub(crate) fn node(self) -> u32 {
        (self.0 >> 32) as u32
    }

    pub(crate) fn length(self) -> usize {
        (self.0 as u32 >> 8).max(1) as usize
    }
}

/// How a block is divided. It has a meaning only while the block has an owner or an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Small {
        class: usize,
    },
    /// One object that covers this many blocks. The blocks after the first are empty.
    Large {
        blocks: usize,
    },
}

impl Format {
    #[inline]
    pub(crate) fn decode(word: u64) -> Option<Self> {
        Some(match (word as u32 as usize).checked_sub(1)? {
            class if class < CLASSES => Self::Small { class },
            code => Self::Large { blocks: code - CLASSES + 1 },
        })
    }

    pub(crate) fn object_bytes(self) -> usize {
        match self {
            Self::Small { class } => SIZES[class],
            Self::Large { blocks } => blocks * BLOCK_BYTES,
        }
    }

    pub(crate) fn blocks(self) -> usize {
        self.object_bytes().div_ceil(BLOCK_BYTES)
    }
}

/// A range of chunks. A lazy heap has another zone for each pointer-free space, whose pages are not pinned.
#[derive(Clone, Copy)]
pub(crate) struct Zone<'r> {
    pub(crate) start: usize,
    pub(crate) end: usize,
    top: &'r Word,
}

impl Zone<'_> {
    /// Returns the index from which no chunk has ever been used.
    pub(crate) fn top(self) -> usize {
        self.start + (self.top.get() as usize).min(self.end - self.start)
    }

    /// Requires the lock of the chunk table.
    pub(crate) fn set_top(self, top: usize) {
        self.top.set((top - self.start) as u64);
    }
}

/// A process's view of the mapped heap.
#[derive(Debug)]
pub(crate) struct Region {
    pub(crate) memory: Memory,
    pub(crate) platform: Box<dyn Platform>,
    pub(crate) node: u32,
    /// The size that the heap was created with. Its file has this size for each zone.
    pub(crate) size: usize,
    /// The number of chunks in all zones.
    pub(crate) chunks: usize,
    /// The number of chunks in each zone, and the most that may be in use in all of them together.
    pub(crate) capacity: usize,
    pub(crate) participants: usize,
    chunk_shift: u32,
    arena_count: usize,
    metadata_stride: usize,
    // The addresses of the sections.
    arenas: usize,
    table: usize,
    metadata: usize,
    objects: usize,
}

/// The bytes per block of a chunk's metadata: descriptors, then the four bitmaps.
const DESCRIPTOR_BYTES: usize = 32;
const BITMAP_BYTES: usize = BLOCK_STRIPES * 8;

/// The sizes and file offsets that follow from the header. [`Region`] describes them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Geometry {
    pub(crate) chunks: usize,
    pub(crate) capacity: usize,
    participants: usize,
    pub(crate) chunk_shift: u32,
    arena_count: usize,
    pub(crate) metadata_stride: usize,
    pub(crate) arenas: usize,
    pub(crate) table: usize,
    pub(crate) metadata: usize,
    pub(crate) objects: usize,
}

impl Geometry {
    pub(crate) fn new(size: usize, zones: usize) -> Self {
        let chunk_shift = (size / CHUNKS_WANTED).clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX).ilog2();
        let chunk_bytes = 1 << chunk_shift;
        let bound = size >> chunk_shift;
        let pages = |bytes: usize| bytes.next_multiple_of(PAGE_BYTES);
        let participants = (size >> 16).clamp(30, 4096);
        let arena_count = (bound / 8).clamp(4, 256);
        let metadata_stride = pages(chunk_bytes / BLOCK_BYTES * (DESCRIPTOR_BYTES + 4 * BITMAP_BYTES));
        let arenas = pages(offset::PARTICIPANTS + participants * PARTICIPANT_BYTES);
        let table = arenas + arena_count * zones.min(2) * PAGE_BYTES;
        let metadata = table + pages(zones * bound * 8);
        let capacity = (bound * chunk_bytes - metadata) / (chunk_bytes + metadata_stride);
        let chunks = zones * capacity;
        let objects = (metadata + chunks * metadata_stride).next_multiple_of(chunk_bytes);
        Self {
            chunks,
            capacity,
            participants,
            chunk_shift,
            arena_count,
            metadata_stride,
            arenas,
            table,
            metadata,
            objects,
        }
    }
}

/// Returns the offset of a block's format in the metadata of its chunk.
#[inline]
pub(crate) fn format_offset(block: usize) -> usize {
    16 + block * 16
}

/// Returns the offset of the bitmaps `allocated` and `freed`, whose words alternate, in a chunk's metadata.
#[inline]
pub(crate) fn bitmaps_offset(chunk_blocks: usize) -> usize {
    chunk_blocks * DESCRIPTOR_BYTES
}

impl Region {
    pub(crate) fn new(
        memory: Memory,
        size: usize,
        zones: usize,
        node: u32,
        platform: Box<dyn Platform>,
    ) -> Self {
        let geometry = Geometry::new(size, zones);
        let Geometry { chunks, capacity, participants, chunk_shift, arena_count, metadata_stride, .. } =
            geometry;
        let Geometry { arenas, table, metadata, objects, .. } = geometry;
        let [arenas, table, metadata, objects] =
            [arenas, table, metadata, objects].map(|at| memory.base() + at);
        Self {
            memory,
            platform,
            node,
            size,
            chunks,
            capacity,
            participants,
            chunk_shift,
            arena_count,
            metadata_stride,
            arenas,
            table,
            metadata,
            objects,
        }
    }

    #[inline]
    pub(crate) fn fixed(&self, offset: usize) -> &Word {
        self.memory.word(self.memory.base() + offset)
    }

    #[inline]
    pub(crate) fn chunk_bytes(&self) -> usize {
        1 << self.chunk_shift
    }

    #[inline]
    pub(crate) fn chunk_blocks(&self) -> usize {
        self.chunk_bytes() / BLOCK_BYTES
    }

    /// Returns the address of the page in which this node keeps its allocation cursors. They are only hints,
    /// so nodes may share one.
    pub(crate) fn arena(&self) -> usize {
        self.arenas + self.node as usize % self.arena_count * (1 + usize::from(self.is_lazy())) * PAGE_BYTES
    }

    #[inline]
    pub(crate) fn chunk(&self, index: usize) -> Chunk<'_> {
        Chunk { region: self, index, metadata: self.metadata + index * self.metadata_stride }
    }

    fn zone(&self, index: usize) -> Zone<'_> {
        let start = index * self.capacity;
        Zone { start, end: start + self.capacity, top: self.fixed(offset::CHUNK_TOPS + index * 8) }
    }

    pub(crate) fn zones(&self) -> impl Iterator<Item = Zone<'_>> {
        (0..self.chunks / self.capacity).map(|index| self.zone(index))
    }

    pub(crate) fn zone_of(&self, space: Space) -> Zone<'_> {
        self.zone(if self.is_lazy() { (space as usize).saturating_sub(Space::ReadOnly as usize) } else { 0 })
    }

    #[inline]
    pub(crate) fn is_lazy(&self) -> bool {
        self.chunks > self.capacity
    }

    /// Returns the space for the objects of a layout.
    #[inline]
    pub(crate) fn space_of(&self, layout: &TypeLayout) -> Space {
        match (layout.space(), layout.elements) {
            (Space::PointerFree, Elements::Bytes(bytes)) if self.is_lazy() => match bytes.trailing_zeros() {
                0 => Space::PointerFree,
                1 => Space::PointerFree2,
                2 => Space::PointerFree4,
                _ => Space::PointerFree8,
            },
            (space, _) => space,
        }
    }

    /// Tells the node how to keep each zone coherent.
    pub(crate) fn configure_zones(&self) -> Result<(), scifs_client::Error> {
        let offset = |index| self.chunk(index).start() - self.memory.base();
        self.platform.make_strict(0, offset(self.capacity))?;
        self.zones().skip(2).zip([2, 4, 8]).try_for_each(|(zone, unit)| {
            self.platform.set_diff_unit(offset(zone.start), offset(zone.end) - offset(zone.start), unit)
        })
    }

    /// Returns the addresses of all zones but the first.
    #[inline]
    pub(crate) fn lazy_addresses(&self) -> Range<usize> {
        self.chunk(self.capacity).start()..self.chunk(self.chunks).start()
    }

    /// Iterates over the chunks that have ever been used, from `first` on.
    pub(crate) fn touched_chunks(&self, first: usize) -> impl Iterator<Item = Chunk<'_>> {
        self.zones().flat_map(move |zone| first.max(zone.start)..zone.top()).map(|index| self.chunk(index))
    }

    /// Iterates over the chunks in use, from `first` on. A run appears once.
    pub(crate) fn used_chunks(&self, first: usize) -> impl Iterator<Item = (Chunk<'_>, Entry, Space)> {
        self.touched_chunks(first).filter_map(|chunk| {
            let entry = chunk.entry();
            Some((chunk, entry, entry.space()?))
        })
    }

    /// Returns the chunk that contains an address, unless that is not in the object area.
    #[inline]
    pub(crate) fn chunk_of(&self, address: usize) -> Option<Chunk<'_>> {
        let index = address.wrapping_sub(self.objects) >> self.chunk_shift;
        (index < self.chunks).then(|| self.chunk(index))
    }

    /// Returns the space and the usable size of the object that starts at an address, if there is one.
    pub(crate) fn object_at(&self, address: usize) -> Option<(Space, usize)> {
        let chunk = self.chunk_of(address)?;
        let (stripe, bit) = chunk.locate(address)?;
        let space = chunk.entry().space().filter(|_| stripe.live() & bit != 0)?;
        let bytes = stripe.block().format()?.0.object_bytes();
        self.memory.contains(address, bytes).then_some((space, bytes))
    }

    /// Takes one of the heap's own locks. Every change under them is committed by a single store, so the
    /// death of an owner needs no repair.
    pub(crate) fn lock(&self, address: usize) -> Result<Guard<'_>, Error> {
        let mutex = self.memory.mutex(address);
        let me = self.platform.thread()?;
        let _ = mutex.acquire(self.platform.host(), me, Limit::Forever, Robustness::Robust)?;
        Ok(Guard { region: self, mutex, me })
    }

    /// Locks the chunk table. Take it before the lock of a chunk.
    pub(crate) fn lock_chunk_table(&self) -> Result<Guard<'_>, Error> {
        self.lock(self.memory.base() + offset::CHUNK_LOCK)
    }

    pub(crate) fn is_alive(&self, process: u64) -> Result<bool, Error> {
        Ok(ProcessId::new(process).map_or(Ok(false), |process| self.platform.host().is_alive(process))?)
    }
}

pub(crate) struct Guard<'r> {
    region: &'r Region,
    mutex: &'r Mutex,
    pub(crate) me: ThreadId,
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        if !threading::is_stopping() && !self.mutex.release_fast(self.me) {
            // If the wakeup fails, the waiters notice at their next recheck.
            let _ = self.mutex.release(self.region.platform.host());
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Chunk<'r> {
    region: &'r Region,
    pub(crate) index: usize,
    metadata: usize,
}

impl<'r> Chunk<'r> {
    #[inline]
    fn word(self, offset: usize) -> &'r Word {
        self.region.memory.word(self.metadata + offset)
    }

    #[inline]
    pub(crate) fn entry(self) -> Entry {
        Entry(self.region.memory.word(self.region.table + self.index * 8).get())
    }

    /// Requires the lock of the chunk table, and that of the chunk if it is in use.
    pub(crate) fn set_entry(self, entry: Entry) {
        self.region.memory.word(self.region.table + self.index * 8).set(entry.0);
    }

    #[inline]
    pub(crate) fn start(self) -> usize {
        self.region.objects + (self.index << self.region.chunk_shift)
    }

    /// Locks the formats and owners of the blocks. The entry may have changed by the time it returns.
    pub(crate) fn lock(self) -> Result<Guard<'r>, Error> {
        self.region.lock(self.metadata)
    }

    /// Returns the word that is set after a bit of the gray bitmap.
    pub(crate) fn has_gray(self) -> &'r Word {
        self.word(8)
    }

    #[inline]
    pub(crate) fn block(self, index: usize) -> Block<'r> {
        Block { chunk: self, index }
    }

    pub(crate) fn blocks(self) -> impl Iterator<Item = Block<'r>> {
        (0..self.region.chunk_blocks()).map(move |index| self.block(index))
    }

    /// Returns the stripe and the bit of an address in this chunk, unless it is misaligned.
    #[inline]
    pub(crate) fn locate(self, address: usize) -> Option<(Stripe<'r>, u64)> {
        let offset = address - self.start();
        let stripe = Stripe { chunk: self, index: offset / STRIPE_BYTES };
        offset.is_multiple_of(GRANULE_BYTES).then(|| (stripe, 1 << (offset % STRIPE_BYTES / GRANULE_BYTES)))
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Block<'r> {
    pub(crate) chunk: Chunk<'r>,
    pub(crate) index: usize,
}

impl<'r> Block<'r> {
    pub(crate) fn start(self) -> usize {
        self.chunk.start() + self.index * BLOCK_BYTES
    }

    /// Returns the format and the node that allocates in the block, or `None` if it has never been used.
    pub(crate) fn format(self) -> Option<(Format, u32)> {
        let word = self.chunk.word(format_offset(self.index)).get();
        Some((Format::decode(word)?, (word >> 32) as u32))
    }

    /// Prepares an empty block for this node. Requires the chunk's lock.
    pub(crate) fn set_format(self, format: Format, space: Space) {
        if space.is_collected() {
            self.stripes().for_each(Stripe::clear_marks);
        }
        let code = match format {
            Format::Small { class } => class + 1,
            Format::Large { blocks } => CLASSES + blocks,
        };
        self.chunk.word(format_offset(self.index)).set(u64::from(self.chunk.region.node) << 32 | code as u64);
    }

    /// Returns the word that holds the [`ThreadId`] of the thread that allocates in the block, or zero.
    #[inline]
    pub(crate) fn owner(self) -> &'r Word {
        self.chunk.word(24 + self.index * 16)
    }

    #[inline]
    pub(crate) fn stripe(self, index: usize) -> Stripe<'r> {
        Stripe { chunk: self.chunk, index: self.index * BLOCK_STRIPES + index }
    }

    pub(crate) fn stripes(self) -> impl Iterator<Item = Stripe<'r>> {
        (0..BLOCK_STRIPES).map(move |index| self.stripe(index))
    }

    pub(crate) fn is_empty(self) -> bool {
        self.stripes().all(|stripe| stripe.live() == 0)
    }

    pub(crate) fn objects(self) -> usize {
        self.stripes().map(|stripe| stripe.live().count_ones() as usize).sum()
    }
}

/// The bitmap words of 64 granules.
#[derive(Clone, Copy)]
pub(crate) struct Stripe<'r> {
    chunk: Chunk<'r>,
    index: usize,
}

impl<'r> Stripe<'r> {
    #[inline]
    fn word(self, bitmaps_before: usize, offset: usize) -> &'r Word {
        let blocks = self.chunk.region.chunk_blocks();
        self.chunk.word(bitmaps_offset(blocks) + blocks * bitmaps_before * BITMAP_BYTES + offset)
    }

    pub(crate) fn start(self) -> usize {
        self.chunk.start() + self.index * STRIPE_BYTES
    }

    #[inline]
    pub(crate) fn block(self) -> Block<'r> {
        self.chunk.block(self.index / BLOCK_STRIPES)
    }

    /// Returns the word that only the block's owner toggles, so that it needs no atomic instruction.
    #[inline]
    pub(crate) fn allocated(self) -> &'r Word {
        self.word(0, self.index * 16)
    }

    /// Returns the word that other threads toggle to free an object.
    #[inline]
    pub(crate) fn freed(self) -> &'r Word {
        self.word(0, self.index * 16 + 8)
    }

    /// Returns the granules at which objects start.
    #[inline]
    pub(crate) fn live(self) -> u64 {
        self.freed().get() ^ self.allocated().get()
    }

    #[inline]
    pub(crate) fn marks(self) -> &'r Word {
        self.word(2, self.index * 8)
    }

    /// Returns the objects that the chunk's marker has been asked to mark.
    pub(crate) fn gray(self) -> &'r Word {
        self.word(3, self.index * 8)
    }

    pub(crate) fn clear_marks(self) {
        self.marks().clear();
        self.gray().clear();
    }
}
