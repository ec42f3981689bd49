//! Holds the contents of units outside the program's addresses, and moves them in and out.
//!
//! Where the kernel can, pages are moved instead of copied. The memory of an evicted unit then receives the
//! next one, and nothing is allocated, cleared or freed.

#![allow(unsafe_code)]

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::io::{Errno, Result};
use scifs_spread_abi::PAGE_BYTES;

use super::UNIT_BYTES;
use super::userfault::Userfault;
use crate::cpu::Call;
use crate::memory::{self, WRITABLE, access};
use crate::report::OrFail;

/// The addresses for frames are reserved in such steps.
const ARENA_BYTES: usize = 256 * UNIT_BYTES;

/// Private memory for one unit. It must be given back to its [`Frames`].
#[derive(Debug)]
#[must_use]
pub(super) struct Frame {
    address: usize,
    /// The bytes at its start that have memory.
    populated: usize,
}

impl Frame {
    pub(super) fn address(&self) -> usize {
        self.address
    }

    pub(super) fn bytes(&mut self, count: usize) -> &mut [u8] {
        assert!(count <= self.populated, "the frame is large enough");
        // SAFETY: the addresses are mapped and writable, and only this value refers to them.
        unsafe { std::slice::from_raw_parts_mut(self.address as *mut u8, count) }
    }
}

#[derive(Debug)]
pub(super) struct Frames {
    pub(super) userfault: Userfault,
    arenas: Vec<Range<usize>>,
    /// The addresses of the unused frames without memory, and of those that have all of theirs.
    empty: Vec<usize>,
    spare: Vec<usize>,
    populated_bytes: usize,
    /// A unit of pages that are never written.
    zeros: usize,
}

fn advise(range: &Range<usize>, advice: i32) -> Result<()> {
    Call::new(libc::SYS_madvise, &[range.start, range.len(), advice as usize]).make().map(drop)
}

pub(super) fn discard(range: &Range<usize>) {
    advise(range, libc::MADV_DONTNEED).or_fail("free memory");
}

impl Frames {
    pub(super) fn new() -> Result<Self> {
        let userfault = Userfault::open()?;
        let mut frames = Self {
            userfault,
            arenas: Vec::new(),
            empty: Vec::new(),
            spare: Vec::new(),
            populated_bytes: 0,
            zeros: 0,
        };
        frames.add_arena()?;
        frames.zeros = frames.take_empty().address;
        Ok(frames)
    }

    fn add_arena(&mut self) -> Result<()> {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        let start = Call::new(libc::SYS_mmap, &[0, ARENA_BYTES, WRITABLE as usize, flags as usize]).make()?;
        let arena = start..start + ARENA_BYTES;
        self.arenas.push(arena.clone());
        advise(&arena, libc::MADV_DONTFORK)?;
        // This fails if the kernel has no huge pages at all.
        let _ = advise(&arena, libc::MADV_NOHUGEPAGE);
        self.userfault.admit(&arena)?;
        self.empty.extend(arena.step_by(UNIT_BYTES).rev());
        Ok(())
    }

    /// Returns the memory of all frames, whether they are in use or spare.
    pub(super) fn populated_bytes(&self) -> usize {
        self.populated_bytes
    }

    pub(super) fn spare_bytes(&self) -> usize {
        self.spare.len() * UNIT_BYTES
    }

    fn take_empty(&mut self) -> Frame {
        if self.empty.is_empty() {
            self.add_arena().or_fail("reserve addresses for paging");
        }
        Frame { address: self.empty.pop().expect("an arena has frames"), populated: 0 }
    }

    fn set_populated(&mut self, frame: &mut Frame, bytes: usize) {
        self.populated_bytes = self.populated_bytes - frame.populated + bytes;
        frame.populated = bytes;
    }

    /// Returns a spare frame, or else one with new memory for so many bytes.
    pub(super) fn take(&mut self, bytes: usize) -> Frame {
        match self.spare.pop() {
            Some(address) => Frame { address, populated: UNIT_BYTES },
            None => self.allocate(bytes),
        }
    }

    /// Does the same for a unit that may keep its frame for long.
    pub(super) fn take_exactly(&mut self, bytes: usize) -> Frame {
        if bytes == UNIT_BYTES { self.take(bytes) } else { self.allocate(bytes) }
    }

    fn allocate(&mut self, bytes: usize) -> Frame {
        let mut frame = self.take_empty();
        memory::populate(&(frame.address..frame.address + bytes));
        self.set_populated(&mut frame, bytes);
        frame
    }

    /// Frees the memory that a small unit does not need, because it may keep its frame for long.
    pub(super) fn shorten(&mut self, frame: &mut Frame, bytes: usize) {
        if bytes < frame.populated {
            discard(&(frame.address + bytes..frame.address + frame.populated));
            self.set_populated(frame, bytes);
        }
    }

    pub(super) fn give_back(&mut self, mut frame: Frame) {
        if frame.populated == UNIT_BYTES {
            self.spare.push(frame.address);
        } else {
            self.shorten(&mut frame, 0);
            self.empty.push(frame.address);
        }
    }

    /// Frees the memory of a spare frame. Returns false if there is none.
    pub(super) fn release_spare(&mut self) -> bool {
        let Some(address) = self.spare.pop() else { return false };
        let mut frame = Frame { address, populated: UNIT_BYTES };
        self.shorten(&mut frame, 0);
        self.give_back(frame);
        true
    }

    pub(super) fn release_spares(&mut self) {
        while self.release_spare() {}
    }

    /// Watches mappings of the program. The kernel would clear a huge page for a fault there, and then
    /// discard it.
    pub(super) fn watch(&self, range: &Range<usize>) -> Result<()> {
        // This fails if the kernel has no huge pages at all.
        let _ = advise(range, libc::MADV_NOHUGEPAGE);
        self.userfault.watch(range)
    }

    /// Puts the contents of a frame at the program's addresses. A store to moved pages could precede their
    /// protection, so they are copied unless the caller `is_alone`.
    pub(super) fn attach(
        &mut self,
        mut frame: Frame,
        range: Range<usize>,
        is_protected: bool,
        is_alone: bool,
    ) {
        let may_move = frame.populated == range.len() && (is_alone || !is_protected);
        let moved =
            if may_move { self.userfault.move_pages(frame.address, range.start, range.len()) } else { 0 };
        if is_protected {
            self.userfault.protect(range.start..range.start + moved, true).or_fail("protect memory");
        }
        self.userfault
            .copy(frame.address + moved, range.start + moved..range.end, is_protected)
            .or_fail("map memory that was paged out");
        if moved == range.len() {
            self.set_populated(&mut frame, 0);
        } else if moved > 0 {
            self.shorten(&mut frame, 0);
        }
        self.give_back(frame);
    }

    /// Maps writable zeros at missing pages.
    pub(super) fn attach_zeros(&mut self, range: Range<usize>) {
        let mut moved = 0;
        if range.len() == UNIT_BYTES && self.userfault.can_move && !self.spare.is_empty() {
            let mut frame = self.take(UNIT_BYTES);
            frame.bytes(UNIT_BYTES).fill(0);
            moved = self.userfault.move_pages(frame.address, range.start, UNIT_BYTES);
            if moved == UNIT_BYTES {
                self.set_populated(&mut frame, 0);
            }
            self.shorten(&mut frame, 0);
            self.give_back(frame);
        }
        let rest = range.start + moved..range.end;
        match self.userfault.copy(self.zeros, rest.clone(), false) {
            // Another thread has touched a new mapping before it was watched, and its page is the right one.
            Err(Errno::EXIST) => {
                for page in rest.step_by(PAGE_BYTES) {
                    self.userfault.fill_hole(page);
                }
            }
            result => result.or_fail("allocate memory"),
        }
    }

    /// Takes pages away from the program, whose threads may be running. Returns `None` if they cannot be
    /// read.
    pub(super) fn detach(&mut self, range: Range<usize>) -> Option<Frame> {
        let mut frame = self.take_empty();
        let moved = self.userfault.move_pages(range.start, frame.address, range.len());
        if moved == 0 {
            self.give_back(frame);
            let frame = self.duplicate(range.clone())?;
            discard(&range);
            return Some(frame);
        }
        self.set_populated(&mut frame, range.len());
        let rest = range.start + moved..range.end;
        if rest.is_empty() {
            return Some(frame);
        }
        if self.read(rest.clone(), &mut frame.bytes(range.len())[moved..]) {
            discard(&rest);
            return Some(frame);
        }
        self.attach(frame, range.start..rest.start, true, false);
        None
    }

    /// Protects pages of the program and copies them. Returns `None` if they cannot be read.
    pub(super) fn duplicate(&mut self, range: Range<usize>) -> Option<Frame> {
        let mut frame = self.take_exactly(range.len());
        if self.read(range.clone(), frame.bytes(range.len())) {
            return Some(frame);
        }
        self.give_back(frame);
        None
    }

    fn read(&self, range: Range<usize>, bytes: &mut [u8]) -> bool {
        self.userfault.protect(range.clone(), true).or_fail("protect memory");
        let mut done = 0;
        loop {
            done += access::read_present(range.start + done, &mut bytes[done..]);
            done -= done % PAGE_BYTES;
            if done == range.len() {
                return true;
            }
            let page = range.start + done;
            if self.userfault.fill_hole(page) {
                // The kernel has taken the page after `MADV_FREE`.
                self.userfault.protect(page..page + PAGE_BYTES, true).or_fail("protect memory");
                continue;
            }
            // This file ignores `PROT_NONE`, unless the administrator has forbidden that.
            let file = File::open("/proc/thread-self/mem");
            match file.and_then(|file| file.read_at(&mut bytes[done..], page as u64)) {
                Ok(count @ 1..) => done += count,
                _ => return false,
            }
        }
    }
}

impl Drop for Frames {
    fn drop(&mut self) {
        for arena in &self.arenas {
            Call::new(libc::SYS_munmap, &[arena.start, arena.len()]).make().or_fail("unmap frames");
        }
    }
}
