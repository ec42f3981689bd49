//! The protection and the contents of the program's pages, once they are in the shared file.
//!
//! A change of protection and a punched hole each cost a round trip to all ranks, so both are skipped
//! wherever they would change nothing.

use std::ops::Range;

use rangemap::{RangeMap, RangeSet};
use rustix::io::{Errno, Result};
use scifs_spread_abi::PAGE_BYTES;

use crate::cpu::Call;
use crate::memory::{self, WRITABLE, overlap};
use crate::procfs::KernelMapping;
use crate::report::OrFail;

const COPY_STEP_BYTES: usize = 1 << 20;

/// A read-only mapping of a file among the rank's own addresses, from which a private mapping gets its
/// contents. A descriptor would not do: the program could see it, and closing it would drop the program's
/// POSIX locks.
#[derive(Debug)]
pub(super) struct Original(Range<usize>);

impl Original {
    /// Maps a file. The kernel thereby checks the descriptor, the offset and the right to execute.
    pub(super) fn map(file: usize, offset: usize, bytes: usize, protection: i32) -> Result<Self> {
        let protection = (libc::PROT_READ | protection & libc::PROT_EXEC) as usize;
        let arguments = [0, bytes, protection, libc::MAP_PRIVATE as usize, file, offset];
        let start = Call::new(libc::SYS_mmap, &arguments).make()?;
        Ok(Self(start..start + bytes))
    }

    /// Moves a part of one private mapping here from the program's addresses, in one step. It keeps what the
    /// program has written until that is [released](Self::release).
    pub(super) fn take(range: &Range<usize>) -> Result<Self> {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        let arguments = [0, range.len(), libc::PROT_NONE as usize, flags as usize, usize::MAX];
        let start = Call::new(libc::SYS_mmap, &arguments).make()?;
        let original = Self(start..start + range.len());
        move_mapping(range, start)?;
        Call::new(libc::SYS_mprotect, &[start, range.len(), libc::PROT_READ as usize]).make()?;
        Call::new(libc::SYS_madvise, &[start, range.len(), libc::MADV_DOFORK as usize]).make()?;
        Ok(original)
    }

    pub(super) fn addresses(&self) -> Range<usize> {
        self.0.clone()
    }

    /// Frees some of the pages.
    pub(super) fn release(&self, range: &Range<usize>) {
        debug_assert!(self.0.start <= range.start && range.end <= self.0.end);
        release(range);
    }
}

fn release(range: &Range<usize>) {
    Call::new(libc::SYS_madvise, &[range.start, range.len(), libc::MADV_DONTNEED as usize])
        .make()
        .or_fail("free memory");
}

fn move_mapping(range: &Range<usize>, target: usize) -> Result<()> {
    let flags = (libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED) as usize;
    Call::new(libc::SYS_mremap, &[range.start, range.len(), range.len(), flags, target]).make().map(drop)
}

impl Drop for Original {
    fn drop(&mut self) {
        Call::new(libc::SYS_munmap, &[self.0.start, self.0.len()]).make().or_fail("unmap a file");
    }
}

/// Where the original of a copy is. This is the same for all pages of a mapping, and for no others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Source {
    distance: usize,
    /// This keeps two mappings apart whose originals happen to be adjacent too.
    number: u64,
}

impl Source {
    fn original_of(self, copy: &Range<usize>) -> Range<usize> {
        copy.start + self.distance..copy.end + self.distance
    }
}

#[derive(Debug, Default)]
pub(super) struct Pages {
    /// The ranges that are not simply writable.
    protections: RangeMap<usize, i32>,
    /// The changes of protection that the other ranks lack.
    unsent: RangeMap<usize, i32>,
    /// The ranges that hold copies of files. Each owns that part of an [`Original`].
    copies: RangeMap<usize, Source>,
    /// The ranges to which the program may have written. All others hold zeros or the contents of their file.
    written: RangeSet<usize>,
    /// The number of originals so far.
    sources: u64,
    /// The ranges with `MADV_DONTFORK`, and those with `MADV_WIPEONFORK`.
    withheld_on_fork: RangeSet<usize>,
    wiped_on_fork: RangeSet<usize>,
}

impl Pages {
    fn protection_at(&self, address: usize) -> i32 {
        self.protections.get(&address).copied().unwrap_or(WRITABLE)
    }

    /// Splits a range where its protection changes.
    fn protections(&self, range: &Range<usize>) -> Vec<(Range<usize>, i32)> {
        let special = self.protections.overlapping(range).map(|(part, value)| (overlap(part, range), *value));
        special.chain(self.protections.gaps(range).map(|part| (part, WRITABLE))).collect()
    }

    pub(super) fn protect(&mut self, range: Range<usize>, protection: i32) -> Result<()> {
        if self.protections(&range).iter().any(|(_, present)| *present != protection) {
            memory::protect(range.clone(), protection)?;
            self.note_protection(range.clone(), protection);
        }
        if protection & libc::PROT_WRITE != 0 {
            self.written.insert(range);
        }
        Ok(())
    }

    /// Records a protection without applying it.
    pub(super) fn note_protection(&mut self, range: Range<usize>, protection: i32) {
        self.unsent.insert(range.clone(), protection);
        if protection == WRITABLE {
            self.protections.remove(range);
        } else {
            self.protections.insert(range, protection);
        }
    }

    /// Records what the kernel has known about a private mapping whose contents move into the file.
    pub(super) fn note_mapping(&mut self, range: Range<usize>, mapping: &KernelMapping) {
        self.note_protection(range.clone(), mapping.protection);
        if mapping.is_withheld_on_fork {
            self.withheld_on_fork.insert(range.clone());
        }
        if mapping.is_wiped_on_fork {
            self.wiped_on_fork.insert(range.clone());
        }
        self.written.insert(range);
    }

    pub(super) fn take_unsent(&mut self) -> Vec<(Range<usize>, i32)> {
        std::mem::take(&mut self.unsent).into_iter().collect()
    }

    /// Gives each page its protection, after the memory has been mapped anew.
    pub(super) fn apply_protections(&self) {
        for addresses in memory::shared().program_addresses() {
            for (range, protection) in self.protections(&addresses) {
                memory::protect(range, protection).or_fail("protect the program's memory");
            }
        }
    }

    /// Gives a forked child's writable copy of the file the attributes of the mappings that it stands for.
    /// Returns the ranges that the child must not inherit.
    pub(super) fn hand_to_kernel(self) -> Result<RangeSet<usize>> {
        for (copy, source) in self.copies.iter() {
            restore_original(copy, &source.original_of(copy))?;
        }
        self.apply_protections();
        for range in self.wiped_on_fork.iter() {
            release(range);
            Call::new(libc::SYS_madvise, &[range.start, range.len(), libc::MADV_WIPEONFORK as usize])
                .make()?;
        }
        Ok(self.withheld_on_fork)
    }

    /// Returns the parts of a range that are no copies of files.
    pub(super) fn anonymous(&self, range: &Range<usize>) -> Vec<Range<usize>> {
        self.copies.gaps(range).collect()
    }

    /// Puts the mappings of the files in the places of their copies, without access. The shared file is no longer
    /// mapped. Only the pages that differ take memory.
    pub(super) fn restore_originals(&self) -> Result<()> {
        let protect = |range: &Range<usize>, protection: i32| {
            Call::new(libc::SYS_mprotect, &[range.start, range.len(), protection as usize]).make()
        };
        for (copy, source) in self.copies.iter() {
            let original = source.original_of(copy);
            protect(&original, WRITABLE)?;
            for offset in (0..copy.len()).step_by(COPY_STEP_BYTES) {
                let mut contents = vec![0; COPY_STEP_BYTES.min(copy.len() - offset)];
                memory::shared().load(copy.start + offset, &mut contents);
                memory::update_pages(original.start + offset, &contents);
            }
            protect(&original, libc::PROT_NONE)?;
            move_mapping(&original, copy.start)?;
        }
        Ok(())
    }

    /// Returns the ranges that a fork treats specially, each with the advice that says so.
    pub(super) fn advice_on_forks(&self) -> impl Iterator<Item = (Range<usize>, i32)> {
        let withheld = self.withheld_on_fork.iter().map(|range| (range.clone(), libc::MADV_DONTFORK));
        withheld.chain(self.wiped_on_fork.iter().map(|range| (range.clone(), libc::MADV_WIPEONFORK)))
    }

    /// Lets this rank read and write a range during an action. The other ranks need not know.
    fn with_access<T>(&self, range: &Range<usize>, action: impl FnOnce() -> Result<T>) -> Result<T> {
        let mut parts = self.protections(range);
        parts.retain(|(_, protection)| protection & WRITABLE != WRITABLE);
        let open = || {
            for (part, protection) in &parts {
                memory::protect(part.clone(), protection | WRITABLE)?;
            }
            Ok(())
        };
        let result = open().and_then(|()| action());
        for (part, protection) in parts {
            memory::protect(part, protection).or_fail("restore the protection of memory");
        }
        result
    }

    fn has_copy(&self, range: &Range<usize>) -> bool {
        self.copies.overlaps(range)
    }

    /// Returns whether the kernel could describe a range as one mapping.
    pub(super) fn is_uniform(&self, range: &Range<usize>) -> bool {
        let sources = self.copies.overlapping(range).count() + self.copies.gaps(range).count();
        sources == 1 && self.protections(range).len() == 1
    }

    fn copies_in(&self, range: &Range<usize>) -> Vec<(Range<usize>, Source)> {
        self.copies.overlapping(range).map(|(copy, source)| (overlap(copy, range), *source)).collect()
    }

    /// Returns the smallest range outside of which the program has not written to `range`.
    fn written_span(&self, range: &Range<usize>) -> Option<Range<usize>> {
        self.written.overlapping(range).map(|part| overlap(part, range)).reduce(span)
    }

    /// Turns a range into anonymous zeros. The caller then protects it.
    pub(super) fn clear(&mut self, range: Range<usize>) {
        self.clear_from(range.clone(), range.start);
    }

    /// Does the same, but leaves the pages below `kept_end` as they are, for the caller to overwrite.
    fn clear_from(&mut self, range: Range<usize>, kept_end: usize) {
        let copies = self.copies_in(&range);
        let used = copies.iter().map(|(copy, _)| copy.clone()).chain(self.written_span(&range)).reduce(span);
        if let Some(used) = used {
            memory::shared().zero(used.start.max(kept_end)..used.end);
        }
        for (copy, source) in copies {
            drop(Original(source.original_of(&copy)));
        }
        self.copies.remove(range.clone());
        self.withheld_on_fork.remove(range.clone());
        self.wiped_on_fork.remove(range.clone());
        self.written.remove(range);
    }

    /// Makes a range a copy of a file, which has `file_bytes` for it. The caller then protects it.
    pub(super) fn fill(&mut self, range: Range<usize>, original: Original, file_bytes: usize) -> Result<()> {
        let filled = range.start..range.start + file_bytes.next_multiple_of(PAGE_BYTES);
        self.clear_from(range.clone(), filled.end);
        self.adopt(range, original);
        // A page of the file that causes SIGBUS must not turn into zeros.
        if filled.is_empty() || self.read_file(&filled)? == filled.end { Ok(()) } else { Err(Errno::IO) }
    }

    /// Records that a range is a copy of `original`.
    pub(super) fn adopt(&mut self, range: Range<usize>, original: Original) {
        debug_assert_eq!(range.len(), original.0.len());
        self.sources += 1;
        self.copies
            .insert(range.clone(), Source { distance: original.0.start - range.start, number: self.sources });
        std::mem::forget(original);
    }

    /// Reads a part of one copy from its original. Returns the address at which the file has ended.
    fn read_file(&self, range: &Range<usize>) -> Result<usize> {
        let original = self.copies.get(&range.start).expect("the range is a copy").original_of(range);
        self.with_access(range, || {
            for offset in (0..range.len()).step_by(COPY_STEP_BYTES) {
                let step = COPY_STEP_BYTES.min(range.len() - offset);
                let bytes = memory::copy_some(original.start + offset, range.start + offset, step);
                // The original's pages must not count towards this process's memory.
                release(&(original.start + offset..original.start + offset + step));
                if bytes < step {
                    return Ok(range.start + offset + bytes - bytes % PAGE_BYTES);
                }
            }
            Ok(range.end)
        })
    }

    /// Performs madvise(2) for mapped pages.
    pub(super) fn advise(&mut self, range: Range<usize>, advice: i32) -> Result<()> {
        let has_file = self.has_copy(&range);
        let lacks = |access| self.protections(&range).iter().any(|(_, present)| present & access == 0);
        match advice {
            libc::MADV_FREE | libc::MADV_WIPEONFORK if has_file => return Err(Errno::INVAL),
            libc::MADV_REMOVE if has_file => return Err(Errno::ACCESS),
            libc::MADV_POPULATE_READ if lacks(libc::PROT_READ) => return Err(Errno::INVAL),
            libc::MADV_POPULATE_WRITE if lacks(libc::PROT_WRITE) => return Err(Errno::INVAL),
            libc::MADV_DONTNEED | libc::MADV_DONTNEED_LOCKED => self.discard(&range)?,
            libc::MADV_DONTFORK => self.withheld_on_fork.insert(range),
            libc::MADV_DOFORK => self.withheld_on_fork.remove(range),
            libc::MADV_WIPEONFORK => self.wiped_on_fork.insert(range),
            libc::MADV_KEEPONFORK => self.wiped_on_fork.remove(range),
            // These are only hints.
            libc::MADV_NORMAL..=libc::MADV_WILLNEED
            | libc::MADV_FREE
            | libc::MADV_MERGEABLE..=libc::MADV_DODUMP
            | libc::MADV_COLD..=libc::MADV_POPULATE_WRITE => {}
            _ => return Err(Errno::INVAL),
        }
        Ok(())
    }

    /// Performs mremap(2) for the uniform range `old`. `new` either starts at the same address, or is clear.
    /// The caller unmaps `old` if it has moved, unless it `keeps_old`.
    pub(super) fn remap(&mut self, old: &Range<usize>, new: &Range<usize>, keeps_old: bool) -> Result<()> {
        // Linux allowed this only for anonymous memory before 5.13.
        if keeps_old && self.has_copy(old) {
            return Err(Errno::INVAL);
        }
        if let Err(errno) = self.relocate(old, new) {
            if new.start != old.start {
                self.clear(new.clone());
            }
            return Err(errno);
        }
        self.protect(new.clone(), self.protection_at(old.start))?;
        for advised in [&mut self.withheld_on_fork, &mut self.wiped_on_fork] {
            if advised.contains(&old.start) {
                advised.insert(new.clone());
            }
        }
        if keeps_old { self.discard(old) } else { Ok(()) }
    }

    /// Discards what the program has written, as `MADV_DONTNEED` does.
    fn discard(&mut self, range: &Range<usize>) -> Result<()> {
        for anonymous in self.copies.gaps(range) {
            if let Some(written) = self.written_span(&anonymous) {
                memory::shared().zero(written);
            }
        }
        for (copy, _) in self.copies_in(range) {
            if let Some(written) = self.written_span(&copy) {
                memory::shared().zero(self.read_file(&written)?..written.end);
            }
        }
        for (part, protection) in self.protections(range) {
            if protection & libc::PROT_WRITE == 0 {
                self.written.remove(part);
            }
        }
        Ok(())
    }

    /// Gives `new` the contents of `old`, followed by more of its file if it has one.
    fn relocate(&mut self, old: &Range<usize>, new: &Range<usize>) -> Result<()> {
        let source = self.copies.get(&old.start).copied();
        if new.start != old.start {
            let used = if source.is_some() { Some(old.clone()) } else { self.written_span(old) };
            if let Some(used) = used {
                let target = new.start + (used.start - old.start)..new.start + (used.end - old.start);
                self.written.insert(target.clone());
                self.with_access(&used, || self.with_access(&target, || copy_data(&used, target.start)))?;
            }
        }
        let Some(source) = source else { return Ok(()) };
        let original = source.original_of(old);
        let arguments = [original.start, old.len(), new.len(), libc::MREMAP_MAYMOVE as usize];
        let start = Call::new(libc::SYS_mremap, &arguments).make()?;
        self.copies.remove(old.clone());
        if new.start != old.start {
            self.written.insert(old.clone());
        }
        self.adopt(new.clone(), Original(start..start + new.len()));
        if new.len() > old.len() {
            self.read_file(&(new.start + old.len()..new.end))?;
        }
        Ok(())
    }
}

/// Puts a mapping of a file in the place of its private copy. Only the pages that differ take memory.
fn restore_original(copy: &Range<usize>, original: &Range<usize>) -> Result<()> {
    let mut changed = Vec::new();
    let mut in_file = [0; PAGE_BYTES];
    let mut in_copy = [0; PAGE_BYTES];
    for offset in (0..copy.len()).step_by(PAGE_BYTES) {
        if memory::read_bytes(original.start + offset, &mut in_file).is_err() {
            // The file ends here.
            break;
        }
        memory::read_bytes(copy.start + offset, &mut in_copy)?;
        if in_copy != in_file {
            changed.push((copy.start + offset, in_copy));
        }
    }
    move_mapping(original, copy.start)?;
    memory::protect(copy.clone(), WRITABLE)?;
    for (address, page) in changed {
        memory::write(address, &page)?;
    }
    Ok(())
}

fn span(first: Range<usize>, second: Range<usize>) -> Range<usize> {
    first.start.min(second.start)..first.end.max(second.end)
}

/// Copies pages to zeroed ones. Those that hold only zeros are skipped, so that they take no memory.
fn copy_data(from: &Range<usize>, to: usize) -> Result<()> {
    let mut page = [0; PAGE_BYTES];
    let mut next = from.start;
    while let Some(data) = memory::shared().next_data(next..from.end)? {
        next = data.end;
        for address in data.step_by(PAGE_BYTES) {
            memory::read_bytes(address, &mut page)?;
            if page != [0; PAGE_BYTES] {
                memory::write(to + (address - from.start), &page)?;
            }
        }
    }
    Ok(())
}
