//! The protection and the contents of the program's shared pages.
//!
//! A change of protection and a punched hole each cost a round trip to all ranks, so both are skipped
//! wherever they would change nothing.

use std::ops::Range;

use rangemap::{RangeMap, RangeSet};
use rustix::io::{Errno, Result};
use scifs_spread_abi::PAGE_BYTES;

use super::layout::overlap;
use crate::cpu::Call;
use crate::memory;
use crate::report::OrFail;

pub(crate) const WRITABLE: i32 = libc::PROT_READ | libc::PROT_WRITE;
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
}

impl Drop for Original {
    fn drop(&mut self) {
        Call::new(libc::SYS_munmap, &[self.0.start, self.0.len()]).make().or_fail("unmap a file");
    }
}

/// The distance from a copy to its original, which is the same for all pages of a mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Distance(usize);

impl Distance {
    fn original_of(self, copy: &Range<usize>) -> Range<usize> {
        copy.start + self.0..copy.end + self.0
    }
}

#[derive(Debug, Default)]
pub(super) struct Pages {
    /// The ranges that are not simply writable.
    protections: RangeMap<usize, i32>,
    /// The changes of protection that the other ranks lack.
    unsent: RangeMap<usize, i32>,
    /// The ranges that hold copies of files. Each owns that part of an [`Original`].
    copies: RangeMap<usize, Distance>,
    /// The ranges to which the program may have written. All others hold zeros or the contents of their file.
    written: RangeSet<usize>,
}

impl Pages {
    pub(super) fn protection_at(&self, address: usize) -> i32 {
        self.protections.get(&address).copied().unwrap_or(WRITABLE)
    }

    /// Splits a range where its protection changes.
    pub(super) fn protections(&self, range: &Range<usize>) -> Vec<(Range<usize>, i32)> {
        let special = self.protections.overlapping(range).map(|(part, value)| (overlap(part, range), *value));
        special.chain(self.protections.gaps(range).map(|part| (part, WRITABLE))).collect()
    }

    pub(super) fn protect(&mut self, range: Range<usize>, protection: i32) -> Result<()> {
        if self.protections(&range).iter().any(|(_, present)| *present != protection) {
            memory::protect(range.clone(), protection)?;
            self.unsent.insert(range.clone(), protection);
            if protection == WRITABLE {
                self.protections.remove(range.clone());
            } else {
                self.protections.insert(range.clone(), protection);
            }
        }
        if protection & libc::PROT_WRITE != 0 {
            self.written.insert(range);
        }
        Ok(())
    }

    pub(super) fn take_unsent(&mut self) -> Vec<(Range<usize>, i32)> {
        std::mem::take(&mut self.unsent).into_iter().collect()
    }

    pub(super) fn protect_again(&self) {
        for (range, protection) in self.protections.iter() {
            memory::protect(range.clone(), *protection).or_fail("protect a child's memory");
        }
    }

    /// Lets this rank read and write a range during an action. The other ranks need not know.
    pub(super) fn with_access<T>(
        &self,
        range: &Range<usize>,
        action: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let mut parts = self.protections(range);
        parts.retain(|(_, protection)| protection & WRITABLE != WRITABLE);
        let opened = parts
            .iter()
            .try_for_each(|(part, protection)| memory::protect(part.clone(), protection | WRITABLE));
        let result = opened.and_then(|()| action());
        for (part, protection) in parts {
            memory::protect(part, protection).or_fail("restore the protection of memory");
        }
        result
    }

    pub(super) fn has_copy(&self, range: &Range<usize>) -> bool {
        self.copies.overlaps(range)
    }

    /// Returns whether the kernel could describe a range as one mapping.
    pub(super) fn is_uniform(&self, range: &Range<usize>) -> bool {
        let sources = self.copies.overlapping(range).count() + self.copies.gaps(range).count();
        sources == 1 && self.protections(range).len() == 1
    }

    fn copies_in(&self, range: &Range<usize>) -> Vec<(Range<usize>, Distance)> {
        self.copies.overlapping(range).map(|(copy, distance)| (overlap(copy, range), *distance)).collect()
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
        for (copy, distance) in copies {
            drop(Original(distance.original_of(&copy)));
        }
        self.copies.remove(range.clone());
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

    fn adopt(&mut self, range: Range<usize>, original: Original) {
        debug_assert_eq!(range.len(), original.0.len());
        self.copies.insert(range.clone(), Distance(original.0.start - range.start));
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
                let release = [original.start + offset, step, libc::MADV_DONTNEED_LOCKED as usize];
                let _ = Call::new(libc::SYS_madvise, &release).make();
                if bytes < step {
                    return Ok(range.start + offset + bytes - bytes % PAGE_BYTES);
                }
            }
            Ok(range.end)
        })
    }

    /// Discards what the program has written, as `MADV_DONTNEED` does.
    pub(super) fn discard(&mut self, range: &Range<usize>) -> Result<()> {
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

    /// Gives `new` the contents of the uniform range `old`, followed by more of its file if it has one. They
    /// either start at the same address, or `new` is clear. The caller then protects `new`.
    pub(super) fn relocate(&mut self, old: &Range<usize>, new: &Range<usize>) -> Result<()> {
        let distance = self.copies.get(&old.start).copied();
        if new.start != old.start {
            let used = if distance.is_some() { Some(old.clone()) } else { self.written_span(old) };
            if let Some(used) = used {
                let target = new.start + (used.start - old.start)..new.start + (used.end - old.start);
                self.written.insert(target.clone());
                self.with_access(&used, || self.with_access(&target, || copy_data(&used, target.start)))?;
            }
        }
        let Some(distance) = distance else { return Ok(()) };
        let original = distance.original_of(old);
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
