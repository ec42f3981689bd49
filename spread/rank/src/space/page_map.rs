//! Finds the pages of anonymous memory that have been touched. A heap is far too large to be read instead.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::FileExt;

use linux_raw_sys::general::{PAGE_IS_PRESENT, PAGE_IS_SWAPPED, page_region, pm_scan_arg};
use rustix::io::Errno;
use scifs_client::sys::duplicate_at_high_number;
use scifs_spread_abi::PAGE_BYTES;

use crate::cpu::Call;
use crate::report;

const PAGEMAP_SCAN: usize = 0xc060_6610;
const REGIONS_PER_SCAN: usize = 512;
/// The bits of an entry that say that its page is present or swapped.
const ENTRY_IS_USED: u64 = 3 << 62;
const ENTRIES_PER_READ: usize = 1 << 15;

#[derive(Debug)]
pub(super) struct PageMap(File);

impl PageMap {
    pub(super) fn open() -> io::Result<Self> {
        let file = duplicate_at_high_number(File::open("/proc/thread-self/pagemap")?.as_fd())?;
        report::guard(&file);
        Ok(Self(file.into()))
    }

    /// Returns the parts of a range whose pages are in memory or in swap, in order.
    pub(super) fn used(&self, range: &Range<usize>) -> io::Result<Vec<Range<usize>>> {
        match self.scan(range) {
            // Linux has this command since 6.7.
            Err(Errno::NOTTY) => self.read(range),
            result => Ok(result?),
        }
    }

    fn scan(&self, range: &Range<usize>) -> rustix::io::Result<Vec<Range<usize>>> {
        let mut used = Vec::new();
        let mut regions = [page_region { start: 0, end: 0, categories: 0 }; REGIONS_PER_SCAN];
        let mut next = range.start;
        while next < range.end {
            let mut request = pm_scan_arg {
                size: size_of::<pm_scan_arg>() as u64,
                flags: 0,
                start: next as u64,
                end: range.end as u64,
                walk_end: 0,
                vec: regions.as_mut_ptr() as u64,
                vec_len: REGIONS_PER_SCAN as u64,
                max_pages: 0,
                category_inverted: 0,
                category_mask: 0,
                category_anyof_mask: (PAGE_IS_PRESENT | PAGE_IS_SWAPPED).into(),
                return_mask: 0,
            };
            let arguments = [self.0.as_raw_fd() as usize, PAGEMAP_SCAN, &raw mut request as usize];
            let count = Call::new(libc::SYS_ioctl, &arguments).make()?;
            for region in &regions[..count] {
                append(&mut used, region.start as usize..region.end as usize);
            }
            // Some kernels report a position before the last region, which must not be returned twice.
            next = used.last().map_or(0, |last| last.end).max(request.walk_end as usize);
        }
        Ok(used)
    }

    /// Reads an entry for each page, which takes about a second for each terabyte of addresses.
    fn read(&self, range: &Range<usize>) -> io::Result<Vec<Range<usize>>> {
        let mut used = Vec::new();
        let mut buffer = vec![[0; size_of::<u64>()]; ENTRIES_PER_READ];
        for start in range.clone().step_by(ENTRIES_PER_READ * PAGE_BYTES) {
            let entries = &mut buffer[..ENTRIES_PER_READ.min((range.end - start) / PAGE_BYTES)];
            self.0
                .read_exact_at(entries.as_flattened_mut(), (start / PAGE_BYTES * size_of::<u64>()) as u64)?;
            for (entry, page) in entries.iter().zip((start..).step_by(PAGE_BYTES)) {
                if u64::from_ne_bytes(*entry) & ENTRY_IS_USED != 0 {
                    append(&mut used, page..page + PAGE_BYTES);
                }
            }
        }
        Ok(used)
    }
}

impl Drop for PageMap {
    fn drop(&mut self) {
        report::forget(&self.0);
    }
}

fn append(ranges: &mut Vec<Range<usize>>, range: Range<usize>) {
    match ranges.last_mut() {
        Some(last) if last.end == range.start => last.end = range.end,
        _ => ranges.push(range),
    }
}

#[cfg(test)]
mod tests {
    use memmap2::{Advice, MmapOptions};

    use super::*;

    #[test]
    fn old_and_new_kernels_find_the_same_pages() {
        let pages = 2 * ENTRIES_PER_READ + 3;
        let mut memory = MmapOptions::new().len(pages * PAGE_BYTES).map_anon().unwrap();
        // This fails if the kernel has no huge pages at all.
        let _ = memory.advise(Advice::NoHugePage);
        let start = memory.as_ptr() as usize;
        let mut expected = Vec::new();
        // There are more runs than one scan returns, and one of them spans two reads.
        let scattered = (0..3 * REGIONS_PER_SCAN).map(|run| 3 * run);
        for page in scattered.chain([ENTRIES_PER_READ - 1, ENTRIES_PER_READ, pages - 1]) {
            memory[page * PAGE_BYTES] = 1;
            append(&mut expected, start + page * PAGE_BYTES..start + (page + 1) * PAGE_BYTES);
        }

        let map = PageMap::open().unwrap();
        let range = start..start + memory.len();
        assert_eq!(map.used(&range).unwrap(), expected);
        assert_eq!(map.read(&range).unwrap(), expected);
    }
}
