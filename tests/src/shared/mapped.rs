//! Single-instruction accesses of 1, 2, 4 or 8 bytes to a shared mapping that other processes modify.
//!
//! The mapping must be created through libc's mmap, as memmap2 does, because `scifs exec` interposes on it.
//! Loads and stores are relaxed atomics, which compile to a plain `mov` on x86, and read-modify-writes are
//! locked instructions. Tests therefore observe the CPU and the file system, not compiler reordering. The
//! only references to the memory that this module exposes are to atomics.
#![allow(unsafe_code)]

use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::{AtomicU8, AtomicU16, AtomicU32, AtomicU64, Ordering, compiler_fence, fence};

use memmap2::{MmapOptions, MmapRaw};
use scifs_client::abi;
use scios::limits::{HUGE_FOLIO_BYTES, HUGE_FOLIO_PAGES, PAGE_BYTES};

/// The size of an access in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Width {
    One,
    Two,
    Four,
    Eight,
}

impl Width {
    pub fn bytes(self) -> usize {
        match self {
            Width::One => 1,
            Width::Two => 2,
            Width::Four => 4,
            Width::Eight => 8,
        }
    }

    pub fn from_bytes(bytes: usize) -> Option<Self> {
        [Width::One, Width::Two, Width::Four, Width::Eight].into_iter().find(|width| width.bytes() == bytes)
    }
}

/// The protection of a mapping, independent of the file's open mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    ReadWrite,
}

/// A `MAP_SHARED` mapping from the start of a file, unmapped on drop.
#[derive(Debug)]
pub struct Mapped {
    map: MmapRaw,
    access: Access,
}

/// Runs an operation on the atomic type of the given width and widens the result to `u64`.
macro_rules! atomically {
    ($self:ident, $at:ident, $width:ident, |$cell:ident, $cast:ident| $operation:expr) => {{
        let pointer = $self.pointer($at, $width.bytes());
        // The tests depend on program order, so the compiler must not reorder accesses.
        compiler_fence(Ordering::SeqCst);
        let result = match $width {
            Width::One => atomically!(@ AtomicU8, u8, pointer, $cell, $cast, $operation),
            Width::Two => atomically!(@ AtomicU16, u16, pointer, $cell, $cast, $operation),
            Width::Four => atomically!(@ AtomicU32, u32, pointer, $cell, $cast, $operation),
            Width::Eight => atomically!(@ AtomicU64, u64, pointer, $cell, $cast, $operation),
        };
        compiler_fence(Ordering::SeqCst);
        result
    }};
    (@ $atomic:ty, $plain:ty, $pointer:ident, $cell:ident, $cast:ident, $operation:expr) => {{
        // SAFETY: `pointer` checked bounds and alignment, and the mapping lives as long as `self`.
        let $cell = unsafe { <$atomic>::from_ptr($pointer.cast()) };
        // Truncation to the access width is intended.
        let $cast = |value: u64| value as $plain;
        u64::from($operation)
    }};
}

/// The first pages of a file that can share a huge folio.
pub fn first_huge_folio() -> Range<usize> {
    let first = scios::memory::next_huge_folio(0) as usize;
    first..first + HUGE_FOLIO_PAGES as usize
}

/// Starts fetching those pages, which gives them a huge folio if the file is on the fast path and none is
/// here.
pub fn prefetch_huge_folio(file: impl AsFd) -> io::Result<()> {
    let offset = (first_huge_folio().start * PAGE_BYTES) as u64;
    let request = abi::Prefetch { offset, bytes: HUGE_FOLIO_BYTES, mode: 0, reserved: 0 };
    // SAFETY: this ioctl only reads its argument, which has the size that its number encodes.
    let result = unsafe { libc::ioctl(file.as_fd().as_raw_fd(), abi::PREFETCH.into(), &raw const request) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

impl Mapped {
    pub fn shared(file: impl AsFd, bytes: usize, access: Access) -> io::Result<Self> {
        let fd = file.as_fd().as_raw_fd();
        let map = match access {
            Access::Read => MmapOptions::new().len(bytes).map_raw_read_only(fd)?,
            Access::ReadWrite => MmapOptions::new().len(bytes).map_raw(fd)?,
        };
        Ok(Self { map, access })
    }

    pub fn address(&self) -> usize {
        self.map.as_ptr() as usize
    }

    pub fn len(&self) -> usize {
        self.map.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn load(&self, at: usize, width: Width) -> u64 {
        atomically!(self, at, width, |cell, _cast| cell.load(Ordering::Relaxed))
    }

    pub fn store(&self, at: usize, width: Width, value: u64) {
        self.assert_writable();
        atomically!(self, at, width, |cell, cast| {
            cell.store(cast(value), Ordering::Relaxed);
            0u8
        });
    }

    /// Executes `xchg` and returns the previous value.
    pub fn swap(&self, at: usize, width: Width, value: u64) -> u64 {
        self.assert_writable();
        atomically!(self, at, width, |cell, cast| cell.swap(cast(value), Ordering::SeqCst))
    }

    /// Executes `lock xadd` and returns the previous value.
    pub fn add(&self, at: usize, width: Width, value: u64) -> u64 {
        self.assert_writable();
        atomically!(self, at, width, |cell, cast| cell.fetch_add(cast(value), Ordering::SeqCst))
    }

    /// Executes `lock cmpxchg` and returns the previous value, whether or not it matched.
    pub fn compare_swap(&self, at: usize, width: Width, expected: u64, value: u64) -> u64 {
        self.assert_writable();
        atomically!(self, at, width, |cell, cast| cell
            .compare_exchange(cast(expected), cast(value), Ordering::SeqCst, Ordering::SeqCst)
            .unwrap_or_else(|found| found))
    }

    /// Executes a full memory fence.
    pub fn fence() {
        fence(Ordering::SeqCst);
    }

    /// Returns the atomic at offset `at`. Those bytes must not be accessed with another width.
    pub fn word(&self, at: usize) -> &AtomicU64 {
        self.assert_writable();
        let pointer = self.pointer(at, 8);
        // SAFETY: `pointer` checked bounds and alignment, and the result borrows the mapping.
        unsafe { AtomicU64::from_ptr(pointer.cast()) }
    }

    pub fn copy_from(&self, at: usize, into: &mut [u8]) {
        for (index, byte) in into.iter_mut().enumerate() {
            *byte = self.load(at + index, Width::One) as u8;
        }
    }

    pub fn copy_to(&self, at: usize, from: &[u8]) {
        for (index, byte) in from.iter().enumerate() {
            self.store(at + index, Width::One, u64::from(*byte));
        }
    }

    /// Calls `msync(MS_SYNC)` on the whole mapping.
    pub fn sync(&self) -> io::Result<()> {
        self.map.flush()
    }

    /// Panics on a read-only mapping, which is easier to diagnose than SIGSEGV.
    fn assert_writable(&self) {
        assert_eq!(self.access, Access::ReadWrite, "the mapping is read-only");
    }

    fn pointer(&self, at: usize, width: usize) -> *mut u8 {
        let inside = at.checked_add(width).is_some_and(|end| end <= self.len());
        assert!(inside && at.is_multiple_of(width), "bad {width}-byte access at {at} of {}", self.len());
        // SAFETY: the offset is in bounds, as checked above.
        unsafe { self.map.as_mut_ptr().add(at) }
    }
}
