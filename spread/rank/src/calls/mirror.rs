//! Private memory that stands in for a buffer of the program.
//!
//! A mirror is inaccessible from the byte on at which its original is. The kernel thus finds a bad pointer
//! itself, and answers as it always does: with its own order of errors, and with short counts.

use std::ops::{Deref, DerefMut};

use memmap2::{Advice, MmapMut, MmapOptions};
use rustix::io::{Errno, Result};
use scifs_spread_abi::PAGE_BYTES;

use crate::cpu::Call;
use crate::memory::BUFFER_BYTES_MAX;

/// The mirrors of one call take at most this much from the heap, and a [`Buffer`] keeps no more. The others
/// are mappings, which use memory only where they are touched and return it at once.
const HEAP_BYTES_MAX: usize = 4 << 20;
const HUGE_PAGE_BYTES: usize = 2 << 20;
const SECTOR_BYTES: usize = 512;

/// Private memory that is reused from one call to the next.
#[derive(Debug, Default)]
pub(crate) struct Buffer(Vec<u8>);

impl Buffer {
    /// Keeps the memory of a mirror if that is more than the buffer has.
    pub(super) fn recycle(&mut self, mirror: Mirror) {
        if let Storage::Heap(bytes) = mirror.storage
            && bytes.len() > self.0.len()
        {
            self.0 = bytes;
        }
    }
}

#[derive(Debug)]
enum Storage {
    Heap(Vec<u8>),
    Mapping(MmapMut),
}

/// This dereferences to the accessible bytes.
#[derive(Debug)]
pub(super) struct Mirror {
    storage: Storage,
    start: usize,
    accessible: usize,
}

/// Allocates the mirrors of one call.
#[derive(Debug, Default)]
pub(super) struct Allocator {
    pub(super) spare: Buffer,
    heap_bytes: usize,
}

impl Allocator {
    /// Returns a mirror for `bytes` at `address`, of which only the first are `accessible`.
    pub(super) fn allocate(&mut self, address: usize, bytes: usize, accessible: usize) -> Result<Mirror> {
        // O_DIRECT accepts or rejects whole sectors by their alignment, so a mirror has that of its original.
        let alignment = if bytes.is_multiple_of(SECTOR_BYTES) { PAGE_BYTES } else { size_of::<usize>() };
        if accessible < bytes || bytes.saturating_add(self.heap_bytes) > HEAP_BYTES_MAX {
            return Mirror::map(address, bytes, accessible);
        }
        self.heap_bytes += bytes;
        let room = bytes + alignment;
        let heap = if self.spare.0.len() >= room { std::mem::take(&mut self.spare.0) } else { vec![0; room] };
        let start = address.wrapping_sub(heap.as_ptr() as usize) % alignment;
        Ok(Mirror { storage: Storage::Heap(heap), start, accessible })
    }
}

impl Mirror {
    fn map(address: usize, bytes: usize, accessible: usize) -> Result<Self> {
        let bytes = bytes.min(BUFFER_BYTES_MAX);
        let accessible = accessible.min(bytes);
        let start = address % PAGE_BYTES;
        let length = (start + bytes).next_multiple_of(PAGE_BYTES) + PAGE_BYTES;
        let mapping =
            MmapOptions::new().len(length).no_reserve_swap().map_anon().map_err(|_| Errno::NOMEM)?;
        let end = if accessible == 0 { 0 } else { (start + accessible).next_multiple_of(PAGE_BYTES) };
        // Page faults would take longer than the copy. The start is exempt, so that a short read stays cheap.
        if end > HUGE_PAGE_BYTES {
            let _ = mapping.advise_range(Advice::HugePage, HUGE_PAGE_BYTES, end - HUGE_PAGE_BYTES);
        }
        let guard = [mapping.as_ptr() as usize + end, length - end, libc::PROT_NONE as usize];
        Call::new(libc::SYS_mprotect, &guard).make()?;
        Ok(Self { storage: Storage::Mapping(mapping), start, accessible })
    }

    /// Returns the address for the kernel.
    pub(super) fn address(&mut self) -> usize {
        self.as_mut_ptr() as usize
    }
}

impl Deref for Mirror {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        let all: &[u8] = match &self.storage {
            Storage::Heap(bytes) => bytes,
            Storage::Mapping(mapping) => mapping,
        };
        &all[self.start..][..self.accessible]
    }
}

impl DerefMut for Mirror {
    fn deref_mut(&mut self) -> &mut [u8] {
        let all: &mut [u8] = match &mut self.storage {
            Storage::Heap(bytes) => bytes,
            Storage::Mapping(mapping) => mapping,
        };
        &mut all[self.start..][..self.accessible]
    }
}
