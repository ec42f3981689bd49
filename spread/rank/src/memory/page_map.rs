//! Finds the pages that have been touched, and who else has them. A heap is far too large to be read instead.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use linux_raw_sys::general::{PAGE_IS_PRESENT, PAGE_IS_SWAPPED, page_region, pm_scan_arg};
use rustix::io::Errno;
use scifs_spread_abi::PAGE_BYTES;
use zerocopy::{FromBytes, IntoBytes};

use crate::cpu::Call;
use crate::report::Kept;

const PAGEMAP_SCAN: usize = 0xc060_6610;
const REGIONS_PER_SCAN: usize = 512;
const ENTRIES_PER_READ: usize = 1 << 15;

/// What the kernel knows of one page; see proc_pid_pagemap(5).
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes)]
#[repr(transparent)]
pub(crate) struct Entry(u64);

impl Entry {
    pub(crate) const UNUSED: Self = Self(0);
    const PRESENT: u64 = 1 << 63;
    const SWAPPED: u64 = 1 << 62;
    const FILE: u64 = 1 << 61;
    const EXCLUSIVE: u64 = 1 << 56;

    fn is_used(self) -> bool {
        self.0 & (Self::PRESENT | Self::SWAPPED) != 0
    }

    /// Returns whether the page is used, and is not that of a file.
    pub(crate) fn is_anonymous(self) -> bool {
        self.is_used() && self.0 & Self::FILE == 0
    }

    /// Returns whether another process maps the page too. This may be inexact for huge pages.
    pub(crate) fn is_shared(self) -> bool {
        self.0 & (Self::PRESENT | Self::EXCLUSIVE) == Self::PRESENT
    }
}

#[derive(Debug)]
pub(crate) struct PageMap(Kept);

impl PageMap {
    pub(crate) fn open() -> io::Result<Self> {
        Ok(Self(Kept::new(&File::open("/proc/thread-self/pagemap")?)?))
    }

    pub(crate) fn entries(&self, range: &Range<usize>) -> io::Result<Vec<Entry>> {
        let mut entries = vec![Entry::UNUSED; range.len() / PAGE_BYTES];
        self.0
            .file()
            .read_exact_at(entries.as_mut_bytes(), (range.start / PAGE_BYTES * size_of::<Entry>()) as u64)?;
        Ok(entries)
    }

    /// Returns the parts of a range whose pages belong to no file, in order.
    pub(crate) fn anonymous(&self, range: &Range<usize>) -> io::Result<Vec<Range<usize>>> {
        let mut found = Vec::new();
        for run in self.used(range)? {
            found.extend(self.read(&run, Entry::is_anonymous)?);
        }
        Ok(found)
    }

    /// Returns the parts of a range whose pages are in memory or in swap, in order.
    pub(crate) fn used(&self, range: &Range<usize>) -> io::Result<Vec<Range<usize>>> {
        match self.scan(range) {
            // Linux has this command since 6.7.
            Err(Errno::NOTTY) => self.read(range, Entry::is_used),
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
    fn read(&self, range: &Range<usize>, is_wanted: fn(Entry) -> bool) -> io::Result<Vec<Range<usize>>> {
        let mut used = Vec::new();
        for start in range.clone().step_by(ENTRIES_PER_READ * PAGE_BYTES) {
            let step = start..range.end.min(start + ENTRIES_PER_READ * PAGE_BYTES);
            for (entry, page) in self.entries(&step)?.into_iter().zip(step.step_by(PAGE_BYTES)) {
                if is_wanted(entry) {
                    append(&mut used, page..page + PAGE_BYTES);
                }
            }
        }
        Ok(used)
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
        assert_eq!(map.read(&range, Entry::is_used).unwrap(), expected);
    }
}
