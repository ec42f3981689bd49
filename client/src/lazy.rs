//! Releases and pins for mappings of lazily consistent files. For other mappings, they only test a flag.
//!
//! Atomic instructions on a lazy page are not atomic across nodes, so a process pins the page before it first
//! uses a synchronization object there. A pinned page is strict on this node, and the daemon performs a
//! release before another node can see a store to it. Unlocking therefore needs no release.

use std::os::fd::BorrowedFd;
use std::sync::atomic::{Ordering, fence};

use rustix::io::Errno;

use crate::abi::{KeyedPin, Pin};
use crate::error::Error;
use crate::pinned::PAGE_BYTES;
use crate::ranges::{self, File, Range};
use crate::registry::registry;
use crate::{control, sys, threads};

/// Returns whether atomic instructions on a non-empty part of `range` are known to work across nodes.
/// Async-signal-safe.
#[inline]
pub(crate) fn is_strict(range: &Range, address: usize, bytes: usize) -> bool {
    let is_pinned = |address| ranges::pinned().contains(address);
    !range.file.is_lazy || bytes <= PAGE_BYTES && is_pinned(address) && is_pinned(address + bytes - 1)
}

/// Makes a range within one mapping strictly coherent on this node.
pub(crate) fn pin(address: usize, bytes: usize) -> Result<(), Error> {
    if bytes == 0 {
        return Err(Error::NoLength);
    }
    let range = ranges::require(address)?;
    if bytes > range.end - address {
        return Err(Error::NotMapped { address });
    }
    if is_strict(&range, address, bytes) {
        return Ok(());
    }
    // The control file is out of reach if only the file itself is mounted, as in a container.
    let mapping = registry().containing(address, bytes).ok();
    request_pin(&range, address, bytes, mapping.as_ref().and_then(|mapping| mapping.file.get().ok()))
}

/// Pins through a descriptor of the file, or else the control file. Async-signal-safe.
#[cold]
pub(crate) fn request_pin(
    range: &Range,
    address: usize,
    bytes: usize,
    file: Option<BorrowedFd<'_>>,
) -> Result<(), Error> {
    let pin = Pin { offset: range.offset_of(address), bytes: bytes as u64 };
    let keyed = KeyedPin { key: range.file.key, pin };
    let pinned = match file {
        Some(file) => sys::ioctl::pin(file, &pin),
        None => control::call(range.file.device, |control| sys::ioctl::keyed_pin(control, &keyed)),
    };
    pinned.map_err(|errno| Error::Node { what: "making a page strict", errno })?;
    ranges::pinned().insert(address);
    ranges::pinned().insert(address + bytes - 1);
    Ok(())
}

/// Blocks until earlier stores to lazy files are visible on all nodes. This covers the files that are mapped
/// through this library or under `scifs exec`, and is only a fence if none of them is lazy.
pub fn release() -> Result<(), Error> {
    fence(Ordering::SeqCst);
    threads::init();
    let mut released = Vec::new();
    while let Some(range) =
        ranges::search(|range| range.file.is_lazy && !released.contains(&range.file.device))
    {
        let device = range.file.device;
        let mapping = registry()
            .mappings
            .values()
            .find(|mapping| mapping.is_lazy && mapping.file.device() == device)
            .cloned();
        release_through(range.file, mapping.as_ref().and_then(|mapping| mapping.file.get().ok()))?;
        released.push(device);
    }
    Ok(())
}

/// Performs a release on the mount of a lazy file, through one of its files or else its control file.
pub(crate) fn release_through(lazy: File, file: Option<BorrowedFd<'_>>) -> Result<(), Error> {
    let keyed =
        || control::call(lazy.device, |control| sys::ioctl::keyed_release(control, &lazy.key).map(drop));
    let released = file.map_or_else(keyed, sys::ioctl::release);
    released.map_err(|errno| Error::Node { what: "publishing stores", errno })
}

/// Performs a release on the mount of each lazy mapping that overlaps `start..end`. Async-signal-safe.
pub fn release_range(start: usize, mut end: usize) -> Result<(), Errno> {
    let mut released = None;
    while let Some(Range { start: next, file, .. }) = ranges::overlapping(start, end).filter(|_| start < end)
    {
        if file.is_lazy && released.replace(file.device) != Some(file.device) {
            release_through(file, None).map_err(|_| Errno::IO)?;
        }
        end = next;
    }
    Ok(())
}

/// Does the part of msync(2) that the kernel omits on the fast path: fsync(2) for MS_SYNC, and else a
/// release.
pub fn msync(start: usize, mut end: usize, flags: i32) -> Result<(), Errno> {
    if flags & libc::MS_SYNC == 0 {
        return release_range(start, end);
    }
    let mut synced = None;
    while let Some(Range { start: next, file, .. }) = ranges::overlapping(start, end).filter(|_| start < end)
    {
        if synced.replace(file) != Some(file) {
            sync(file, next).map_err(|_| Errno::IO)?;
        }
        end = next;
    }
    Ok(())
}

/// Syncs the file that is mapped at `address`.
fn sync(file: File, address: usize) -> Result<(), Errno> {
    match control::call(file.device, |control| sys::ioctl::keyed_sync(control, &file.key)) {
        // No part of the mount is accessible, for example after chroot(2).
        Err(Errno::NODEV | Errno::NOTDIR) => {
            let mapping = registry().containing(address, 1).map_err(|_| Errno::IO)?;
            rustix::fs::fsync(mapping.file.get()?)
        }
        result => result.map(drop),
    }
}

/// Makes exit and exec wait for a release while the process maps a lazy file of this file's mount.
pub fn release_on_exit(file: File) {
    if file.is_lazy {
        // After a failure, the daemon's periodic release publishes the stores.
        let _ = control::RELEASING.call(file.device, |_| Ok(()));
    }
}
