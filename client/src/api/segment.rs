//! The safe Rust API for mapped SciFS files.

#![allow(unsafe_code)]

use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use scifs_abi::{DiffUnit, Info};

use super::map::{self, Part};
use super::{memory, node, prefetch, raw};
use crate::error::{Error, Why};
use crate::mapping::open::Mapping;
use crate::primitives::{Object, Woken};
use crate::process::range_locks::Mode;
use crate::sync::{futex, lazy, range_lock};
use crate::sys;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    ReadWrite,
}

impl Access {
    fn protection(self) -> i32 {
        match self {
            Self::Read => libc::PROT_READ,
            Self::ReadWrite => libc::PROT_READ | libc::PROT_WRITE,
        }
    }
}

/// A mapped file. Other threads, processes and nodes can modify it at any time, so its contents are only
/// accessible through copies and atomics.
///
/// Accessing a truncated page, or one whose only copy was on a failed node, raises SIGBUS.
///
/// In a lazily consistent file, other nodes see stores only after a release, such as an unlock or a barrier.
/// Borrowing an atomic or another object makes its page strict, so use [`Self::read`], [`Self::write`] or
/// [`Self::as_ptr`] for ordinary data.
#[derive(Debug)]
pub struct Segment {
    mapping: Arc<Mapping>,
}

impl Segment {
    /// Maps the whole file at its cluster-wide address.
    pub fn map(path: impl AsRef<Path>, access: Access) -> Result<Self, Error> {
        map::map(path.as_ref(), access.protection()).map(|mapping| Self { mapping })
    }

    /// Works like [`Self::map`] on a file that is open already. `path` only names it in errors.
    pub fn map_file(path: impl AsRef<Path>, file: OwnedFd, access: Access) -> Result<Self, Error> {
        map::map_file(path.as_ref(), file, access.protection()).map(|mapping| Self { mapping })
    }

    /// Maps the whole file at an address chosen by the kernel. Suitable for data without pointers.
    pub fn map_anywhere(path: impl AsRef<Path>, access: Access) -> Result<Self, Error> {
        let part = Part { address: None, offset: 0, length: None };
        map::map_at(path.as_ref(), access.protection(), part).map(|mapping| Self { mapping })
    }

    pub fn address(&self) -> usize {
        self.mapping.address()
    }

    /// Returns the length of the mapping, which is the size the file had when it was mapped.
    pub fn length(&self) -> usize {
        self.mapping.length()
    }

    /// Returns a pointer to the first byte, valid until the segment is dropped.
    pub fn as_ptr(&self) -> *mut u8 {
        std::ptr::with_exposed_provenance_mut(self.mapping.address())
    }

    /// Returns why the mapping uses the slower FUSE path, or `None` if it uses the fast path.
    pub fn by_kernel(&self) -> Option<Why> {
        self.mapping.by_kernel()
    }

    /// Borrows the aligned 32-bit atomic at `offset`. The mapping must be writable.
    pub fn word(&self, offset: usize) -> Result<&AtomicU32, Error> {
        self.object(offset)
    }

    /// Borrows the aligned 64-bit atomic at `offset`. The mapping must be writable.
    pub fn long_word(&self, offset: usize) -> Result<&AtomicU64, Error> {
        self.object(offset)
    }

    /// Borrows the mutex or other object of [`crate::primitives`] at `offset`. The mapping must be writable.
    pub fn object<T: Object>(&self, offset: usize) -> Result<&T, Error> {
        if !self.mapping.is_writable() {
            return Err(Error::Protection);
        }
        let object = memory::object(&self.mapping, offset)?;
        if self.is_lazy() {
            self.make_strict(offset, size_of::<T>())?;
        }
        Ok(object)
    }

    /// Returns whether the file is lazily consistent.
    pub fn is_lazy(&self) -> bool {
        self.mapping.file.is_lazy
    }

    /// Makes the pages of a range strictly coherent on this node, so that atomic instructions work there.
    /// Every process that uses them must call this first. Does nothing in a strict file.
    pub fn make_strict(&self, offset: usize, length: usize) -> Result<(), Error> {
        lazy::pin(self.at(offset), length)
    }

    /// Makes this node publish its stores to whole pages of a lazy file in aligned words of 2, 4 or 8 bytes.
    /// Racing stores to a word then leave one of their values, but nodes must not write different parts of
    /// it.
    pub fn set_diff_unit(&self, offset: usize, length: usize, unit: u32) -> Result<(), Error> {
        let request = DiffUnit { offset: offset as u64, bytes: length as u64, unit, reserved: 0 };
        let set = self.mapping.descriptor().and_then(|file| sys::ioctl::diff_unit(file, &request));
        set.map(drop).map_err(Error::node("setting the unit of diffs"))
    }

    /// Blocks until earlier stores to lazy files are visible on all nodes; see [`lazy::release`].
    pub fn release(&self) -> Result<(), Error> {
        lazy::release()
    }

    /// Blocks until earlier stores have reached the file's replicas, like msync(2) with MS_SYNC.
    pub fn sync(&self) -> Result<(), Error> {
        let synced = self.mapping.descriptor().and_then(rustix::fs::fsync);
        synced.map_err(Error::node("syncing the file"))
    }

    /// Returns the number of copies that the file is meant to have, which is 1 if it is not replicated.
    pub fn replicas(&self) -> Result<u32, Error> {
        let mut text = [0; 8];
        let read = |file| rustix::fs::fgetxattr(file, "user.scifs.replicas", &mut text);
        let length = self.mapping.descriptor().and_then(read);
        let count = length.and_then(|length| {
            str::from_utf8(&text[..length]).ok().and_then(|text| text.parse().ok()).ok_or(Errno::PROTO)
        });
        count.map_err(Error::node("reading the number of replicas"))
    }

    /// Orders later loads after a release that the caller has learned of. It is only a fence.
    pub fn acquire(&self) {
        raw::acquire();
    }

    pub fn read(&self, offset: usize, bytes: &mut [u8]) -> Result<(), Error> {
        memory::read(&self.mapping, offset, bytes)
    }

    pub fn write(&self, offset: usize, bytes: &[u8]) -> Result<(), Error> {
        memory::write(&self.mapping, offset, bytes)
    }

    /// Blocks until the range is locked. Dropping the guard releases the lock.
    pub fn lock(&self, offset: usize, length: usize, mode: Mode) -> Result<Guard<'_>, Error> {
        self.lock_range(offset, length, mode, true)
    }

    /// Locks the range, or fails with [`Error::Locked`] instead of blocking.
    pub fn try_lock(&self, offset: usize, length: usize, mode: Mode) -> Result<Guard<'_>, Error> {
        self.lock_range(offset, length, mode, false)
    }

    fn lock_range(&self, offset: usize, length: usize, mode: Mode, wait: bool) -> Result<Guard<'_>, Error> {
        let address = self.at(offset);
        range_lock::lock(address, length, mode, wait)?;
        Ok(Guard { _segment: self, address, length, mode })
    }

    /// Sleeps until notified, provided that the 32-bit futex word at `offset` equals `expected`.
    pub fn wait(&self, offset: usize, expected: u32, timeout: Option<Duration>) -> Result<Woken, Error> {
        self.futex_wait(offset, expected.into(), size_of::<u32>(), timeout)
    }

    /// Waits like [`Self::wait`] on a 64-bit futex word.
    pub fn wait_long(&self, offset: usize, expected: u64, timeout: Option<Duration>) -> Result<Woken, Error> {
        self.futex_wait(offset, expected, size_of::<u64>(), timeout)
    }

    fn futex_wait(
        &self,
        offset: usize,
        expected: u64,
        width: usize,
        timeout: Option<Duration>,
    ) -> Result<Woken, Error> {
        match futex::wait(self.at(offset), expected, width, timeout) {
            Ok(()) => Ok(Woken::Notified),
            Err(Error::OtherValue) => Ok(Woken::OtherValue),
            Err(Error::TimedOut) => Ok(Woken::TimedOut),
            Err(Error::Interrupted) => Ok(Woken::Interrupted),
            Err(error) => Err(error),
        }
    }

    /// Wakes up to `count` waiters on the futex word and returns the number woken.
    pub fn notify(&self, offset: usize, count: u32) -> Result<u32, Error> {
        futex::notify(self.at(offset), count)
    }

    /// Starts fetching pages to this node, without waiting for them.
    pub fn prefetch(&self, offset: usize, length: usize, mode: Mode) -> Result<(), Error> {
        prefetch::prefetch(self.at(offset), length, mode)
    }

    /// Fetches ranges, given as offset, length and mode, concurrently. Blocks until all have arrived.
    pub fn prefetch_vectored(&self, ranges: &[(usize, usize, Mode)]) -> Result<(), Error> {
        let ranges: Vec<_> =
            ranges.iter().map(|&(offset, length, mode)| (self.at(offset), length, mode)).collect();
        prefetch::prefetch_vectored(&ranges)
    }

    /// Frees the memory of a range on all nodes. It then reads as zeros.
    pub fn punch_hole(&self, offset: usize, length: usize) -> Result<(), Error> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let punch = |file| rustix::fs::fallocate(file, flags, offset as u64, length as u64);
        self.mapping.descriptor().and_then(punch).map_err(Error::node("punching a hole"))
    }

    /// Returns the statistics of the node through which the file is mapped.
    pub fn info(&self) -> Result<Info, Error> {
        node::info_of(self.mapping.descriptor())
    }

    fn at(&self, offset: usize) -> usize {
        self.mapping.address().saturating_add(offset)
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        // Call `release` first to learn whether publishing lazy stores fails.
        // SAFETY: all references into the mapping borrow from `self`.
        let _ = unsafe { map::unmap(self.mapping.address()) };
    }
}

/// A lock on a range of a segment.
#[derive(Debug)]
pub struct Guard<'s> {
    _segment: &'s Segment,
    address: usize,
    length: usize,
    mode: Mode,
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        // If the daemon has exited, the lock is already released.
        let _ = range_lock::unlock(self.address, self.length, self.mode);
    }
}
