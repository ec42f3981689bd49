//! Finds what is at an offset of a heap's file, for tools such as `scifs hot`.
//!
//! A survey only calls pread(2). It takes no locks and writes nothing, so it needs only read permission, and
//! neither waits for the heap's users nor makes them wait. In return, what it reads may be changing, or may
//! have been forged by the file's owner. An answer can therefore be missing or out of date.

use std::collections::{HashMap, hash_map};
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use crate::classes::{BLOCK_BYTES, BLOCK_STRIPES};
use crate::file::{is_valid, zones_of};
use crate::region::{
    Entry, Format, Geometry, MAGIC, PAGE_BYTES, SIZE_MIN, Space, VERSION, bitmaps_offset, format_offset,
    offset,
};
use crate::table::{self, Kind};
use crate::types::{HEADER_BYTES, TypeLayout};

/// Bounds the memory that a forged file can make a survey use between two refreshes.
const READ_BYTES_MAX: usize = 128 << 20;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct DescribedType {
    pub name: String,
    pub layout: TypeLayout,
    /// Empty unless the type was defined with [`crate::Heap::define_described_type`].
    pub description: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// The named part of the heap's own data.
    Metadata(&'static str),
    /// Untyped memory.
    Manual,
    /// A typed object. One that has been collected remains until its memory is reused.
    Object {
        of: Arc<DescribedType>,
        length: u32,
    },
    Unused,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// The file offsets of the whole allocation or section.
    pub offsets: Range<usize>,
    pub content: Content,
}

struct Record {
    value: u64,
    key: Vec<u8>,
    payload: Vec<u8>,
}

/// Reads each page only once, because a read makes the page's writer fault.
#[derive(Debug)]
struct Pages {
    file: File,
    cache: HashMap<usize, Box<[u8; PAGE_BYTES]>>,
    bytes_left: usize,
}

impl Pages {
    fn page(&mut self, index: usize) -> Option<&[u8; PAGE_BYTES]> {
        match self.cache.entry(index) {
            hash_map::Entry::Occupied(entry) => Some(entry.into_mut()),
            hash_map::Entry::Vacant(entry) => {
                self.bytes_left = self.bytes_left.checked_sub(PAGE_BYTES)?;
                let mut page = Box::new([0; PAGE_BYTES]);
                self.file.read_exact_at(&mut *page, (index * PAGE_BYTES) as u64).ok()?;
                Some(entry.insert(page))
            }
        }
    }

    fn word(&mut self, offset: usize) -> Option<u64> {
        let page = self.page(offset / PAGE_BYTES)?;
        page[offset % PAGE_BYTES..].first_chunk().copied().map(u64::from_ne_bytes)
    }

    fn bytes(&mut self, offset: usize, count: usize) -> Option<Vec<u8>> {
        self.bytes_left = self.bytes_left.checked_sub(count)?;
        let mut bytes = Vec::with_capacity(count);
        while bytes.len() < count {
            let next = offset + bytes.len();
            let rest = &self.page(next / PAGE_BYTES)?[next % PAGE_BYTES..];
            bytes.extend_from_slice(&rest[..rest.len().min(count - bytes.len())]);
        }
        Some(bytes)
    }
}

#[derive(Debug)]
pub struct Survey {
    pages: Pages,
    geometry: Geometry,
    /// The address at which the heap's users map the file.
    address: u64,
    types: HashMap<u32, Arc<DescribedType>>,
    has_read_types: bool,
}

impl Survey {
    /// Returns `None` unless the file is a heap.
    pub fn open(file: File) -> Option<Self> {
        // Most other files are recognized without fetching a page.
        let length = file.metadata().ok()?.len();
        if length < SIZE_MIN || !length.is_multiple_of(PAGE_BYTES as u64) {
            return None;
        }
        let mut pages = Pages { file, cache: HashMap::new(), bytes_left: READ_BYTES_MAX };
        let version = pages.word(8)?;
        let size = pages.word(16)?;
        if pages.word(0)?.to_ne_bytes() != MAGIC
            || !(1..=VERSION).contains(&version)
            || !is_valid(size, version)
        {
            return None;
        }
        let geometry = Geometry::new(size as usize, zones_of(version) as usize);
        let address = pages.word(offset::ADDRESS)?;
        Some(Self { pages, geometry, address, types: HashMap::new(), has_read_types: false })
    }

    /// Lets later calls see what has changed in the file.
    pub fn refresh(&mut self) {
        self.pages.cache.clear();
        self.pages.bytes_left = READ_BYTES_MAX;
        self.has_read_types = false;
    }

    /// Returns the place that contains an offset, or `None` if the file cannot be read there.
    pub fn find(&mut self, offset: usize) -> Option<Place> {
        let Geometry { arenas, table, metadata, objects, .. } = self.geometry;
        let (offsets, name) = match offset {
            _ if offset < offset::CHUNK_LOCK => (0..offset::CHUNK_LOCK, "header"),
            _ if offset < offset::TABLES => (offset::CHUNK_LOCK..offset::TABLES, "chunk table"),
            _ if offset < offset::COLLECTOR => {
                (offset::TABLES..offset::COLLECTOR, "tables of types and names")
            }
            _ if offset < arenas => (offset::COLLECTOR..arenas, "collector"),
            _ if offset < table => (arenas..table, "allocator"),
            _ if offset < metadata => (table..metadata, "chunk table"),
            _ if offset < objects => (metadata..objects, "allocation bitmaps"),
            _ => return self.find_in_chunks(offset),
        };
        Some(Place { offsets, content: Content::Metadata(name) })
    }

    pub fn read(&mut self, offsets: Range<usize>) -> Option<Vec<u8>> {
        self.pages.bytes(offsets.start, offsets.len())
    }

    /// Returns the heap's types, or those that could be read.
    pub fn types(&mut self) -> impl Iterator<Item = &DescribedType> {
        self.read_types();
        self.types.values().map(Arc::as_ref)
    }

    fn find_in_chunks(&mut self, offset: usize) -> Option<Place> {
        let block_end = (offset + 1).next_multiple_of(BLOCK_BYTES);
        let unused = Place { offsets: offset..block_end, content: Content::Unused };
        let Some((chunk, space)) = self.run_at(offset) else { return Some(unused) };
        let Some(offsets) = self.allocation_at(chunk, offset) else { return Some(unused) };
        let content = match space {
            Space::Manual => Content::Manual,
            Space::Internal => Content::Metadata("tables of types and names"),
            _ => self.object_in(&offsets).unwrap_or(Content::Unused),
        };
        Some(Place { offsets, content })
    }

    /// Returns the first chunk and the space of the run that contains an offset.
    fn run_at(&mut self, offset: usize) -> Option<(usize, Space)> {
        let Geometry { objects, chunk_shift, chunks, table, .. } = self.geometry;
        let index = (offset - objects) >> chunk_shift;
        if index >= chunks {
            return None;
        }
        for first in (0..=index).rev() {
            let entry = Entry(self.pages.word(table + first * 8)?);
            match entry.space() {
                Some(space) => return (first + entry.length() > index).then_some((first, space)),
                None if entry == Entry::CLEAN => break,
                None => {}
            }
        }
        None
    }

    /// Returns the slot or the large object that contains an offset of a run.
    fn allocation_at(&mut self, chunk: usize, offset: usize) -> Option<Range<usize>> {
        let Geometry { objects, chunk_shift, metadata, metadata_stride, .. } = self.geometry;
        let start = objects + (chunk << chunk_shift);
        let metadata = metadata + chunk * metadata_stride;
        let chunk_blocks = (1 << chunk_shift) / BLOCK_BYTES;
        let wanted = (offset - start) / BLOCK_BYTES;
        // Blocks keep their formats when they are freed or covered. A live large object therefore has
        // precedence, and otherwise the format that starts nearest.
        let mut found = None;
        for block in 0..chunk_blocks.min(wanted + 1) {
            let Some(format) = Format::decode(self.pages.word(metadata + format_offset(block))?) else {
                continue;
            };
            if block + format.blocks() <= wanted {
                continue;
            }
            found = Some((start + block * BLOCK_BYTES, format));
            let stripe = metadata + bitmaps_offset(chunk_blocks) + block * BLOCK_STRIPES * 16;
            if block < wanted && self.pages.word(stripe)? != self.pages.word(stripe + 8)? {
                break;
            }
        }
        let (first, format) = found?;
        let bytes = format.object_bytes();
        let slot = offset - (offset - first) % bytes;
        (slot + bytes <= first + format.blocks() * BLOCK_BYTES).then_some(slot..slot + bytes)
    }

    fn object_in(&mut self, offsets: &Range<usize>) -> Option<Content> {
        let header = self.pages.word(offsets.start)?;
        let id = header as u32;
        let length = (header >> 32) as u32;
        if id != 0 && !self.types.contains_key(&id) {
            self.read_types();
        }
        let of = Arc::clone(self.types.get(&id)?);
        (HEADER_BYTES + of.layout.body_bytes(length) <= offsets.len())
            .then_some(Content::Object { of, length })
    }

    /// Reads the type table, at most once between two refreshes.
    fn read_types(&mut self) {
        if std::mem::replace(&mut self.has_read_types, true) {
            return;
        }
        // A type is inserted after its description, so this order finds the descriptions of all types.
        let types = self.records(Kind::Types).unwrap_or_default();
        let descriptions = self.records(Kind::Descriptions).unwrap_or_default();
        let mut descriptions: HashMap<_, _> =
            descriptions.into_iter().map(|it| (it.value, it.payload)).collect();
        for record in types {
            let Some(layout) = TypeLayout::decode(&record.payload) else { continue };
            let name = String::from_utf8_lossy(&record.key).into();
            let description = descriptions.remove(&record.value).unwrap_or_default();
            let description = String::from_utf8_lossy(&description).into();
            self.types.insert(record.value as u32, Arc::new(DescribedType { name, layout, description }));
        }
    }

    fn records(&mut self, kind: Kind) -> Option<Vec<Record>> {
        let array = self.pages.word(kind.offset() + 8)?;
        if array == 0 {
            return Some(Vec::new());
        }
        let array = self.offset_of(array)?;
        let capacity = self.pages.word(array)? as usize;
        let slots = self.pages.bytes(array + 8, capacity.checked_mul(8)?)?;
        let slots = slots.as_chunks().0.iter().map(|slot| u64::from_ne_bytes(*slot));
        Some(slots.filter(|slot| *slot > table::TOMBSTONE).filter_map(|slot| self.record(slot)).collect())
    }

    fn record(&mut self, slot: u64) -> Option<Record> {
        self.pages.bytes_left = self.pages.bytes_left.checked_sub(size_of::<Record>())?;
        let start = self.offset_of(slot)?;
        let key_bytes = self.pages.word(start + 16)? as usize;
        let payload_bytes = self.pages.word(start + 24)? as usize;
        let key = self.pages.bytes(start + table::RECORD_HEADER_BYTES, key_bytes)?;
        let payload = self.pages.bytes(start + table::RECORD_HEADER_BYTES + key_bytes, payload_bytes)?;
        Some(Record { value: self.pages.word(start)?, key, payload })
    }

    fn offset_of(&self, pointer: u64) -> Option<usize> {
        Some((pointer & table::ADDRESS).checked_sub(self.address)? as usize)
    }
}
