//! The commands of userfaultfd(2) with which a process pages its own memory.
//!
//! Nobody reads the descriptor. A missing or write-protected page causes `SIGBUS` in the thread that touches
//! it, and `EFAULT` in a system call, so this needs no privileges.

use std::ops::Range;
use std::os::fd::AsRawFd;

use linux_raw_sys::general::{
    UFFD_API, UFFD_FEATURE_MOVE, UFFD_FEATURE_PAGEFAULT_FLAG_WP, UFFD_FEATURE_SIGBUS, UFFD_USER_MODE_ONLY,
};
use linux_raw_sys::ioctl::{UFFDIO_API, UFFDIO_COPY, UFFDIO_REGISTER, UFFDIO_WRITEPROTECT, UFFDIO_ZEROPAGE};
use rustix::io::{Errno, Result};
use scifs_spread_abi::PAGE_BYTES;

use crate::cpu::Call;
use crate::report::{self, Kept};

const UFFDIO_MOVE: u32 = 0xc028_aa05;
const REGISTER_MISSING: usize = 1;
const REGISTER_PROTECTED: usize = 2;
const DO_NOT_WAKE: usize = 1;
const COPY_PROTECTED: usize = 2;
const PROTECT: usize = 1;
const UNPROTECT_WITHOUT_WAKING: usize = 2;

#[derive(Debug)]
pub(super) struct Userfault {
    file: Kept,
    /// Linux has `UFFDIO_MOVE` since 6.8.
    pub(super) can_move: bool,
}

impl Userfault {
    pub(super) fn open() -> Result<Self> {
        match Self::open_with(UFFD_FEATURE_MOVE) {
            Err(Errno::INVAL) => Self::open_with(0),
            result => result,
        }
    }

    fn open_with(optional: u32) -> Result<Self> {
        let flags = libc::O_CLOEXEC as usize | UFFD_USER_MODE_ONLY as usize;
        let file = report::inherit(Call::new(libc::SYS_userfaultfd, &[flags]).make()? as i32);
        let this = Self { file: Kept::new(&file)?, can_move: optional != 0 };
        let features = UFFD_FEATURE_SIGBUS | UFFD_FEATURE_PAGEFAULT_FLAG_WP | optional;
        this.command(UFFDIO_API, &mut [UFFD_API as usize, features as usize, 0]).map(|()| this)
    }

    fn command(&self, number: u32, words: &mut [usize]) -> Result<()> {
        let arguments = [self.file.as_raw_fd() as usize, number as usize, words.as_mut_ptr() as usize];
        Call::new(libc::SYS_ioctl, &arguments).make().map(drop)
    }

    /// Makes the first touch of each page of some anonymous mappings trap.
    pub(super) fn watch(&self, range: &Range<usize>) -> Result<()> {
        self.command(
            UFFDIO_REGISTER,
            &mut [range.start, range.len(), REGISTER_MISSING | REGISTER_PROTECTED, 0],
        )
    }

    /// Lets pages be moved to a mapping, whose accesses do not trap.
    pub(super) fn admit(&self, range: &Range<usize>) -> Result<()> {
        self.command(UFFDIO_REGISTER, &mut [range.start, range.len(), REGISTER_PROTECTED, 0])
    }

    /// Makes stores to the present pages of a range trap, or lets them pass.
    pub(super) fn protect(&self, range: Range<usize>, is_protected: bool) -> Result<()> {
        let mode = if is_protected { PROTECT } else { UNPROTECT_WITHOUT_WAKING };
        for_each_mapping(range, |part| {
            self.command(UFFDIO_WRITEPROTECT, &mut [part.start, part.len(), mode]).map(|()| part.len())
        })
    }

    /// Fills missing pages from `source`, whatever their protection. No store can precede the write
    /// protection.
    pub(super) fn copy(&self, source: usize, target: Range<usize>, is_protected: bool) -> Result<()> {
        let mode = DO_NOT_WAKE | if is_protected { COPY_PROTECTED } else { 0 };
        for_each_mapping(target.clone(), |part| {
            let mut words = [part.start, source + (part.start - target.start), part.len(), mode, 0];
            match self.command(UFFDIO_COPY, &mut words) {
                Ok(()) | Err(Errno::AGAIN) => Ok(words[4].cast_signed().max(0).cast_unsigned()),
                Err(errno) => Err(errno),
            }
        })
    }

    /// Maps zeros at a page. Returns false if one is present.
    pub(super) fn fill_hole(&self, page: usize) -> bool {
        self.command(UFFDIO_ZEROPAGE, &mut [page, PAGE_BYTES, DO_NOT_WAKE, 0]).is_ok()
    }

    /// Moves pages without copying them, and returns how many bytes it has moved. The kernel stops at a page
    /// that a fork has shared, at a hole, and at memory that is not simply writable.
    pub(super) fn move_pages(&self, source: usize, target: usize, bytes: usize) -> usize {
        let mut moved = 0;
        while self.can_move && moved < bytes {
            let mut words = [target + moved, source + moved, bytes - moved, DO_NOT_WAKE, 0];
            // The last word has the progress or the error.
            let _ = self.command(UFFDIO_MOVE, &mut words);
            if words[4].cast_signed() <= 0 {
                break;
            }
            moved += words[4];
        }
        moved
    }
}

/// Repeats a command, which returns its progress, until it has covered a range. The kernel refuses a range
/// that spans several mappings, and only it knows where mprotect(2) has split them.
fn for_each_mapping(range: Range<usize>, command: impl Fn(Range<usize>) -> Result<usize>) -> Result<()> {
    let mut part = range.clone();
    while part.start < range.end {
        match command(part.clone()) {
            Ok(bytes) => part = part.start + bytes..range.end,
            Err(Errno::NOENT) if part.len() > PAGE_BYTES => {
                part.end = part.start + part.len() / PAGE_BYTES / 2 * PAGE_BYTES;
            }
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}
