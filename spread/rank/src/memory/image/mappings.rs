//! Repeats in the worker what the kernel of rank 0 does to the mappings.
//!
//! Each function gets the system call as a closure, so that no other thread sees the kernel and the image
//! disagree.

use std::ops::Range;

use rustix::io::{Errno, Result};

use super::{FileSource, Image, Map, Region};
use crate::lock;
use crate::wire::Change;

impl Image {
    /// Gives the worker a new mapping. That of a file starts absent.
    pub(super) fn add_region(&self, map: &mut Map, range: Range<usize>, region: Region, is_absent: bool) {
        map.regions.insert(range.clone(), region);
        if is_absent {
            map.absent.insert(range.clone());
        } else {
            map.absent.remove(range.clone());
        }
        self.peer.queue(Change::Map { range, protection: region.protection, is_absent });
    }

    /// Returns a range to the state in which it was mapped.
    pub(super) fn reset(&self, map: &mut Map, range: Range<usize>, region: Region) {
        self.add_region(map, range, region, region.file.is_some());
    }

    pub(super) fn remove(&self, map: &mut Map, range: Range<usize>) {
        map.regions.remove(range.clone());
        map.absent.remove(range.clone());
        self.peer.queue(Change::Unmap(range));
    }

    pub(crate) fn map(
        &self,
        range: Range<usize>,
        protection: i32,
        file: Option<FileSource>,
        call: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let mut map = lock(&self.map);
        call()?;
        self.reset(&mut map, range, Region::new(protection, file));
        Ok(())
    }

    pub(crate) fn unmap(&self, range: Range<usize>, call: impl FnOnce() -> Result<()>) -> Result<()> {
        let mut map = lock(&self.map);
        call()?;
        self.remove(&mut map, range);
        Ok(())
    }

    /// Makes one call for each mapping, because the kernel does not say how far a failed one has got.
    pub(crate) fn protect(
        &self,
        range: Range<usize>,
        protection: i32,
        call: impl Fn(&Range<usize>) -> Result<()>,
    ) -> Result<()> {
        let mut map = lock(&self.map);
        let mut next = range.start;
        for (part, region) in map.regions_in(&range) {
            if part.start != next {
                break;
            }
            call(&part)?;
            next = part.end;
            if region.protection != protection {
                map.regions.insert(part.clone(), Region { protection, ..region });
                self.peer.queue(Change::Protect { range: part, protection });
            }
        }
        if next == range.end { Ok(()) } else { Err(Errno::NOMEM) }
    }

    /// Does the same for madvise(2), which skips unmapped pages and reports them at the end.
    pub(crate) fn advise(
        &self,
        range: Range<usize>,
        advice: i32,
        call: impl Fn(&Range<usize>) -> Result<()>,
    ) -> Result<()> {
        let mut map = lock(&self.map);
        for (part, mut region) in map.regions_in(&range) {
            // The pages would be of no use on rank 0.
            if advice == libc::MADV_POPULATE_WRITE && region.allows(libc::PROT_WRITE) {
                continue;
            }
            call(&part)?;
            match advice {
                libc::MADV_DONTFORK => region.is_withheld_on_fork = true,
                libc::MADV_DOFORK => region.is_withheld_on_fork = false,
                libc::MADV_WIPEONFORK => region.is_wiped_on_fork = true,
                libc::MADV_KEEPONFORK => region.is_wiped_on_fork = false,
                libc::MADV_DONTNEED | libc::MADV_DONTNEED_LOCKED => {
                    self.reset(&mut map, part.clone(), region)
                }
                libc::MADV_FREE | libc::MADV_HUGEPAGE | libc::MADV_NOHUGEPAGE => {
                    self.peer.queue(Change::Advise { range: part.clone(), advice });
                }
                _ => {}
            }
            map.regions.insert(part, region);
        }
        if map.regions.gaps(&range).next().is_some() { Err(Errno::NOMEM) } else { Ok(()) }
    }

    /// Follows mremap(2), which returns the new address. With `keeps_old`, the old range stays mapped.
    pub(crate) fn remap(
        &self,
        old: Range<usize>,
        new_bytes: usize,
        keeps_old: bool,
        call: impl FnOnce() -> Result<usize>,
    ) -> Result<usize> {
        let mut map = lock(&self.map);
        let start = call()?;
        let kept = old.start..old.start + old.len().min(new_bytes);
        if kept.end < old.end {
            self.remove(&mut map, kept.end..old.end);
        }
        let target = |range: &Range<usize>| range.start - old.start + start..range.end - old.start + start;
        if start != old.start {
            for (part, region) in map.regions_in(&kept) {
                let file = region.file.map(|file| file.moved(old.start, start));
                map.regions.insert(target(&part), Region { file, ..region });
                map.absent.remove(target(&part));
                for absent in map.absent_in(&part) {
                    map.absent.insert(target(&absent));
                }
                self.peer.queue(Change::Move { range: part.clone(), target: target(&part).start });
                if keeps_old {
                    self.reset(&mut map, part, region);
                } else {
                    map.regions.remove(part.clone());
                    map.absent.remove(part);
                }
            }
        }
        if new_bytes > kept.len() {
            let end = start + kept.len();
            let last = *map.regions.get(&(end - 1)).expect("the kernel has extended a mapping");
            self.reset(&mut map, end..start + new_bytes, last);
        }
        Ok(start)
    }
}
