//! A shared file mapping that other processes may modify concurrently, exposed only as 64-bit atomics.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use memmap2::{MmapOptions, MmapRaw};

use crate::sweep::{PAGE_BYTES, WORD_BYTES, WORDS, Words};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    ReadWrite,
}

/// A shared mapping of the first `pages` pages of a file.
pub(crate) struct Mapping {
    map: MmapRaw,
    pages: usize,
    access: Access,
}

impl Mapping {
    pub(crate) fn new(file: &File, pages: usize, access: Access) -> io::Result<Self> {
        let mut options = MmapOptions::new();
        options.len(pages * PAGE_BYTES);
        let map = match access {
            Access::Read => options.map_raw_read_only(file),
            Access::ReadWrite => options.map_raw(file),
        }?;
        Ok(Self { map, pages, access })
    }
}

impl Words for Mapping {
    fn word(&self, page: usize, index: usize) -> &AtomicU64 {
        assert!(page < self.pages && index < WORDS, "page {page} of {}", self.pages);
        // SAFETY: the word is aligned and, as asserted, inside the mapping, which outlives the returned
        // borrow. This process accesses it only atomically, and only loads from read-only mappings.
        unsafe {
            AtomicU64::from_ptr(self.map.as_mut_ptr().add(page * PAGE_BYTES + index * WORD_BYTES).cast())
        }
    }

    fn swap(&self, page: usize, value: u64) -> u64 {
        assert_eq!(self.access, Access::ReadWrite, "the mapping is read-only");
        self.word(page, 0).swap(value, Ordering::Relaxed)
    }
}
