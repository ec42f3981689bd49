//! The operations of `scifs.h` on raw addresses. Arguments are validated; accessing the memory safely is the
//! caller's responsibility.

#![allow(unsafe_code)]

use std::path::Path;
use std::sync::atomic::{Ordering, fence};
use std::time::Duration;

use crate::attach::Why;
use crate::error::Error;
use crate::locks::{self, Mode};
use crate::mapping::{self, Part};
use crate::{lazy, sync};

/// Maps the whole file at its cluster-wide address and returns that address.
pub fn map(path: &Path, protection: i32) -> Result<usize, Error> {
    mapping::map(path, protection).map(|mapping| mapping.address)
}

/// Maps part of a file. By default the kernel chooses the address and the mapping extends to the end of the
/// file.
pub fn map_at(
    path: &Path,
    protection: i32,
    address: Option<usize>,
    offset: u64,
    length: Option<usize>,
) -> Result<usize, Error> {
    mapping::map_at(path, protection, Part { address, offset, length }).map(|mapping| mapping.address)
}

/// Removes the mapping that starts at `address`.
///
/// # Safety
/// The mapping must no longer be in use.
pub unsafe fn unmap(address: usize) -> Result<(), Error> {
    // SAFETY: guaranteed by the caller.
    unsafe { mapping::unmap(address) }
}

/// Returns the length of the mapping that starts at `address`.
pub fn size(address: usize) -> Result<usize, Error> {
    mapping::at(address).map(|mapping| mapping.length)
}

/// Returns why the mapping at `address` uses the FUSE path, or `None` if it uses the fast path.
pub fn by_kernel(address: usize) -> Result<Option<Why>, Error> {
    mapping::at(address).map(|mapping| mapping.by_kernel())
}

pub fn lock(address: usize, length: usize, mode: Mode, wait: bool) -> Result<(), Error> {
    locks::lock(address, length, mode, wait)
}

pub fn unlock(address: usize, length: usize, mode: Mode) -> Result<(), Error> {
    locks::unlock(address, length, mode)
}

/// Orders later loads after a release that the caller has learned of. A fence suffices under both models,
/// because a release updates or invalidates all other copies before it completes.
pub fn acquire() {
    fence(Ordering::SeqCst);
}

/// Makes the pages of a range strictly coherent on this node.
pub fn make_strict(address: usize, length: usize) -> Result<(), Error> {
    lazy::pin(address, length)
}

pub fn wait(address: usize, expected: u64, width: usize, timeout: Option<Duration>) -> Result<(), Error> {
    sync::wait(address, expected, width, timeout)
}

pub fn notify(address: usize, count: u32) -> Result<u32, Error> {
    sync::notify(address, count)
}

pub fn prefetch(address: usize, length: usize, mode: Mode) -> Result<(), Error> {
    sync::prefetch(address, length, mode)
}

/// Fetches ranges, given as address, length and mode, and waits for them.
pub fn prefetch_vectored(ranges: &[(usize, usize, Mode)]) -> Result<(), Error> {
    sync::prefetch_vectored(ranges.iter().copied())
}
