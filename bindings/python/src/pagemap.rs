//! Asks the kernel which pages this process can read without a fault.
//!
//! mincore(2) would not do: it also reports the frames that the daemon keeps after it has revoked a page.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

const PAGE_BYTES: usize = 4096;
const ENTRY_BYTES: usize = size_of::<u64>();
const ENTRY_PRESENT: u64 = 1 << 63;

pub(crate) struct PageMap(File);

impl PageMap {
    pub(crate) fn open() -> io::Result<Self> {
        File::open("/proc/self/pagemap").map(Self)
    }

    /// Returns whether every page of a range has a page table entry.
    pub(crate) fn is_present(&self, address: usize, length: usize) -> io::Result<bool> {
        let pages = address / PAGE_BYTES..address.saturating_add(length).div_ceil(PAGE_BYTES);
        let mut entries = vec![[0; ENTRY_BYTES]; pages.len()];
        self.0.read_exact_at(entries.as_flattened_mut(), (pages.start * ENTRY_BYTES) as u64)?;
        Ok(entries.into_iter().all(|entry| u64::from_ne_bytes(entry) & ENTRY_PRESENT != 0))
    }
}
