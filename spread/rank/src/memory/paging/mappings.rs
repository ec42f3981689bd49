//! Keeps the units in step with the kernel: when the watch begins, when mappings change, across a fork, and
//! when the memory is shared.

use std::io;
use std::ops::Range;

use rangemap::RangeSet;
use rustix::io::{Errno, Result};
use scifs_spread_abi::PAGE_BYTES;

use super::frames::{self, Frames};
use super::pager::{Inheritance, Pager};
use super::units::{Place, Sharing, Unit};
use super::{UNIT_BYTES, pins};
use crate::cpu::Call;
use crate::memory::page_map::PageMap;
use crate::memory::{aligned_pieces, overlap};
use crate::procfs;
use crate::report::{Kept, OrFail};

const EVERYWHERE: Range<usize> = 0..usize::MAX;
/// So many transfers overlap when a fork stores units, and when all of them are fetched.
const BATCH_UNITS: usize = 16;

pub(super) fn pages(start: usize, bytes: usize) -> Range<usize> {
    start..start + bytes.next_multiple_of(PAGE_BYTES)
}

/// Takes the flags of mmap(2).
pub(crate) fn is_pageable_mapping(flags: i32) -> bool {
    let special = libc::MAP_HUGETLB | libc::MAP_GROWSDOWN | libc::MAP_LOCKED;
    flags & (libc::MAP_TYPE | libc::MAP_ANONYMOUS | special) == libc::MAP_PRIVATE | libc::MAP_ANONYMOUS
}

impl Pager {
    /// Starts to watch the anonymous mappings at some addresses, while threads may be running. Pages that
    /// another process has too get the `sharing`.
    pub(super) fn adopt(&mut self, pageable: &RangeSet<usize>, sharing: Sharing) -> io::Result<()> {
        let page_map = PageMap::open()?;
        let mut watched = RangeSet::new();
        for mapping in procfs::mappings_with_flags()?.into_iter().filter(|mapping| mapping.is_anonymous) {
            let inheritance =
                Inheritance { is_withheld: mapping.is_withheld_on_fork, is_wiped: mapping.is_wiped_on_fork };
            for addresses in pageable.overlapping(&mapping.addresses) {
                let part = overlap(&mapping.addresses, addresses);
                self.frames.watch(&part)?;
                self.watched.insert(part.clone(), inheritance);
                watched.insert(part);
            }
        }
        // No page can be added any more, so the list is complete.
        for range in watched {
            for piece in page_map.used(&range)?.into_iter().flat_map(|run| aligned_pieces(run, UNIT_BYTES)) {
                let is_shared = page_map.entries(&piece)?.iter().any(|entry| entry.is_shared());
                self.units.put_last(
                    piece.start,
                    Unit::dirty(piece.len(), if is_shared { sharing } else { Sharing::Own }),
                );
            }
            self.protect_again(&range);
        }
        Ok(())
    }

    fn watch(&mut self, range: Range<usize>, inheritance: Inheritance) {
        self.frames.watch(&range).or_fail("watch a mapping; raise vm.max_map_count");
        self.watched.insert(range, inheritance);
    }

    fn watched_in(&self, range: &Range<usize>) -> Vec<(Range<usize>, Inheritance)> {
        let parts =
            self.watched.overlapping(range).map(|(part, inheritance)| (overlap(part, range), *inheritance));
        parts.filter(|(part, _)| !part.is_empty()).collect()
    }

    /// Makes stores trap where they must, after the kernel has forgotten that.
    fn protect_again(&mut self, range: &Range<usize>) {
        let mut runs = Vec::<Range<usize>>::new();
        for (range, unit) in self.units.overlapping(range) {
            if !unit.is_mapped() || unit.is_writable() || (unit.backing.is_none() && pins::is_written(&range))
            {
                continue;
            }
            match runs.last_mut() {
                Some(last) if last.end == range.start => last.end = range.end,
                _ => runs.push(range),
            }
        }
        for run in runs {
            self.frames.userfault.protect(run, true).or_fail("protect memory");
        }
    }

    /// Makes a call of mmap(2), munmap(2), mremap(2) or madvise(2).
    pub(super) fn change(&mut self, call: Call) -> Result<usize> {
        let [address, bytes, third, flags, ..] = call.arguments;
        let range = pages(address, bytes);
        match call.number {
            libc::SYS_mremap => self.remap(call, range),
            _ if range.is_empty() => call.make(),
            libc::SYS_madvise => self.advise(call, range, third as i32),
            libc::SYS_munmap => {
                self.isolate(&range);
                self.salvage(&range);
                call.make().inspect(|_| self.remove(range))
            }
            _ => {
                self.isolate(&range);
                let range = pages(self.replace(call, flags as i32 & libc::MAP_FIXED != 0, &range)?, bytes);
                self.remove(range.clone());
                if is_pageable_mapping(flags as i32) {
                    self.watch(range.clone(), Inheritance::default());
                }
                Ok(range.start)
            }
        }
    }

    /// Makes a call that may put a mapping in the place of others. The kernel can remove those and then fail.
    fn replace(&mut self, call: Call, is_fixed: bool, target: &Range<usize>) -> Result<usize> {
        let result = call.make();
        if result.is_err() && is_fixed && self.watched.overlaps(target) {
            let mappings = procfs::mappings().or_fail("list the mappings");
            let anonymous = mappings.into_iter().filter(|mapping| mapping.is_anonymous);
            let remaining: RangeSet<_> = anonymous.map(|mapping| mapping.addresses).collect();
            for gone in remaining.gaps(target) {
                self.isolate(&gone);
                self.remove(gone);
            }
        }
        result
    }

    fn remove(&mut self, range: Range<usize>) {
        if !range.is_empty() {
            self.forget(&range);
            self.watched.remove(range);
        }
    }

    fn advise(&mut self, mut call: Call, range: Range<usize>, advice: i32) -> Result<usize> {
        let discards = matches!(advice, libc::MADV_DONTNEED | libc::MADV_DONTNEED_LOCKED | libc::MADV_FREE);
        if discards {
            self.isolate(&range);
            self.salvage(&range);
        } else if advice == libc::MADV_HUGEPAGE && self.watched.overlaps(&range) {
            call.arguments[2] = libc::MADV_NOHUGEPAGE as usize;
        }
        let result = call.make();
        let mut parts = self.watched_in(&range);
        match result {
            // The kernel skips unmapped pages, and reports them at the end.
            Ok(_) | Err(Errno::NOMEM) => {}
            // The kernel cannot populate watched pages. They get their memory when they are touched.
            Err(Errno::FAULT) if !parts.is_empty() => return Ok(0),
            // It stops at the first mapping of a file.
            Err(Errno::INVAL) if matches!(advice, libc::MADV_FREE | libc::MADV_WIPEONFORK) => {
                let end = self.watched.gaps(&range).next().map_or(range.start, |gap| gap.start);
                parts.retain(|(part, _)| part.end <= end);
            }
            Err(_) => return result,
        }
        for (part, mut inheritance) in parts {
            match advice {
                libc::MADV_DONTFORK | libc::MADV_DOFORK => {
                    inheritance.is_withheld = advice == libc::MADV_DONTFORK
                }
                libc::MADV_WIPEONFORK | libc::MADV_KEEPONFORK => {
                    inheritance.is_wiped = advice == libc::MADV_WIPEONFORK
                }
                // Otherwise the kernel would take the pages later, without telling.
                libc::MADV_FREE => frames::discard(&part),
                _ => {}
            }
            if discards {
                self.isolate(&part);
                self.forget(&part);
            }
            self.watched.insert(part, inheritance);
        }
        result
    }

    /// The units keep their contents wherever those are, and only get new addresses.
    fn remap(&mut self, call: Call, old: Range<usize>) -> Result<usize> {
        let [_, _, new_bytes, flags, target, _] = call.arguments;
        let kept = old.start..old.start + old.len().min(new_bytes);
        self.isolate(&old);
        self.isolate(&kept);
        let is_fixed = flags as i32 & libc::MREMAP_FIXED != 0;
        let target = pages(target, if is_fixed { new_bytes } else { 0 });
        self.isolate(&target);
        let new = pages(self.replace(call, is_fixed, &target)?, new_bytes);
        let moved = |address: usize| address - old.start + new.start;
        let parts = self.watched_in(&kept);
        self.remove(kept.end..old.end);
        if new.start != old.start {
            self.remove(new.clone());
            for start in self.units.select(&kept, |_| true) {
                let unit = self.units.take(start);
                self.units.put(moved(start), unit);
            }
            self.watched.remove(kept.clone());
        }
        for (part, inheritance) in parts {
            let end = if part.end == kept.end { new.end } else { moved(part.end) };
            self.watch(moved(part.start)..end, inheritance);
            if flags as i32 & libc::MREMAP_DONTUNMAP != 0 {
                self.watch(part, inheritance);
            }
        }
        if new.start != old.start {
            self.protect_again(&new);
        }
        Ok(new.start)
    }

    /// Prepares for a fork, and returns the child's claim. No thread can change the memory afterwards, until
    /// the pager resolves its fault.
    pub(super) fn bequeath(&mut self) -> io::Result<Option<Kept>> {
        self.drain();
        for start in self.units.select(&EVERYWHERE, |unit| matches!(unit.place, Place::Parked(_))) {
            self.unpark(start);
        }
        for start in self.units.select(&EVERYWHERE, Unit::is_mapped) {
            let mut unit = self.units.take(start);
            if !unit.is_shared() {
                unit.place = Place::Mapped(Sharing::Bequeathed);
            }
            self.units.put(start, unit);
        }
        self.protect_again(&EVERYWHERE);
        // Otherwise every child that evicts a unit would store a copy of its own.
        if self.units.totals().far > 0 {
            self.store_mapped_units();
        }
        self.frames.release_spares();
        self.account.publish(self.holding());
        self.store.bequeath()
    }

    fn store_mapped_units(&mut self) {
        let is_dirty = |unit: &Unit| unit.is_mapped() && unit.backing.is_none();
        for batch in self.units.select(&EVERYWHERE, is_dirty).chunks(BATCH_UNITS) {
            for start in batch.iter().copied() {
                let range = start..start + self.units.find(start).expect("the unit stays").1.bytes;
                if !pins::is_written(&range)
                    && self.store.has_room()
                    && let Some(frame) = self.frames.duplicate(range.clone())
                {
                    self.write(start, frame, range.len());
                }
            }
            self.drain();
        }
    }

    /// Turns this into the pager of a forked child. The kernel has given that neither the frames nor the
    /// watch.
    pub(super) fn inherit(&mut self, claim: Option<Kept>) {
        self.store.inherit(claim);
        let frames = Frames::new().or_fail("page the memory of a child");
        std::mem::forget(std::mem::replace(&mut self.frames, frames));
        for start in self.units.select(&EVERYWHERE, Unit::is_mapped) {
            let unit = self.units.take(start);
            self.units.put(start, Unit { place: Place::Mapped(Sharing::Inherited), is_kept: false, ..unit });
        }
        self.account = Default::default();
        self.inherited_far_bytes = self.units.totals().far;
        for (range, inheritance) in self.watched_in(&EVERYWHERE) {
            if inheritance.is_withheld || inheritance.is_wiped {
                self.isolate(&range);
                self.remove(range.clone());
            }
            if !inheritance.is_withheld {
                self.watch(range, inheritance);
            }
        }
        self.protect_again(&EVERYWHERE);
    }

    /// Gives up a range whose mappings have been taken away. It passes the contents of each unit that was not
    /// mapped to `store`, with its address in the program.
    pub(super) fn hand_over(&mut self, range: Range<usize>, store: &impl Fn(Range<usize>, usize)) {
        self.drain();
        let mut far = self.units.select(&range, Unit::is_far).into_iter();
        let mut parked = self.units.select(&range, |unit| matches!(unit.place, Place::Parked(_)));
        loop {
            let next: Vec<_> = far.by_ref().take(BATCH_UNITS).collect();
            for start in &next {
                // It may have arrived with another part of its unit.
                if self.units.find(*start).is_some_and(|(_, unit)| unit.is_far()) {
                    self.fetch(*start, false);
                }
            }
            self.store.flush();
            for start in parked {
                let Some((_, Unit { place: Place::Parked(frame), bytes, .. })) = self.units.find(start)
                else {
                    unreachable!("the unit has arrived")
                };
                let stored = start..start + bytes;
                store(frame.address()..frame.address() + bytes, start);
                self.forget(&stored);
            }
            if next.is_empty() {
                return self.remove(range);
            }
            self.drain();
            parked = next;
        }
    }
}
