//! Releases and pins for mappings of lazily consistent files. For other mappings, they only test a flag.
//!
//! Atomic instructions on a lazy page are not atomic across nodes, so a process pins the page before it first
//! uses a synchronization object there. A pinned page is strict on this node, and the daemon performs a
//! release before another node can see a store to it. Unlocking therefore needs no release.

use std::os::fd::BorrowedFd;
use std::sync::atomic::{Ordering, fence};

use rustix::io::Errno;
use scifs_abi::{KeyedPin, Pin};

use crate::error::Error;
use crate::mapping::control;
use crate::mapping::open::Mapping;
use crate::mapping::pinned::PAGE_BYTES;
use crate::mapping::table::{self, File, Range};
use crate::{process, sys};

/// Returns whether atomic instructions on a non-empty part of `range` are known to work across nodes.
/// Async-signal-safe.
#[inline]
pub(crate) fn is_strict(range: &Range, address: usize, bytes: usize) -> bool {
    if !range.file.is_lazy {
        return true;
    }
    // The cache records only the first and the last page of a request.
    bytes <= PAGE_BYTES && table::pinned().contains(address) && table::pinned().contains(address + bytes - 1)
}

/// Makes the pages of a range within one mapping strictly coherent on this node.
pub(crate) fn pin(address: usize, bytes: usize) -> Result<(), Error> {
    if bytes == 0 {
        return Err(Error::NoLength);
    }
    let range = process::require_range(address)?;
    if bytes > range.end - address {
        return Err(Error::NotMapped { address });
    }
    if is_strict(&range, address, bytes) {
        return Ok(());
    }
    // The control file is out of reach if only the file itself is mounted, as in a container.
    let mapping = process::current().mapping_of(&range.file);
    request_pin(&range, address, bytes, descriptor_of(mapping.as_deref()))
}

fn descriptor_of(mapping: Option<&Mapping>) -> Option<BorrowedFd<'_>> {
    mapping?.descriptor().ok()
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
    pinned.map_err(Error::node("making a page strict"))?;
    table::pinned().insert(address);
    table::pinned().insert(address + bytes - 1);
    Ok(())
}

/// Blocks until earlier stores to lazy files are visible on all nodes. This covers the files that are mapped
/// through this library or under `scifs exec`, and is only a fence if none of them is lazy.
pub fn release() -> Result<(), Error> {
    fence(Ordering::SeqCst);
    let process = process::current();
    // A release covers a whole mount, so one for each device is enough.
    let mut released = Vec::new();
    while let Some(range) =
        table::search(|range| range.file.is_lazy && !released.contains(&range.file.device))
    {
        let device = range.file.device;
        let files = process.files.lock();
        let mapping =
            files.mappings.iter().find(|open| open.file.is_lazy && open.file.device == device).cloned();
        drop(files);
        release_through(range.file, descriptor_of(mapping.as_deref()))?;
        released.push(device);
    }
    Ok(())
}

/// Performs a release on the mount of a lazy file, through one of its files or else its control file.
pub(crate) fn release_through(lazy: File, file: Option<BorrowedFd<'_>>) -> Result<(), Error> {
    let released = match file {
        Some(file) => sys::ioctl::release(file),
        None => control::call(lazy.device, |control| sys::ioctl::keyed_release(control, &lazy.key)).map(drop),
    };
    released.map_err(Error::node("publishing stores"))
}

/// Performs a release on the mount of each lazy mapping that overlaps `start..end`. Async-signal-safe.
pub fn release_range(start: usize, mut end: usize) -> Result<(), Errno> {
    // A set of devices would allocate, so only adjacent repetitions are skipped.
    let mut last_released = None;
    while start < end
        && let Some(range) = table::overlapping(start, end)
    {
        if range.file.is_lazy && last_released != Some(range.file.device) {
            release_through(range.file, None).map_err(|_| Errno::IO)?;
            last_released = Some(range.file.device);
        }
        end = range.start;
    }
    Ok(())
}

/// Does the part of msync(2) that the kernel omits on the fast path: fsync(2) for MS_SYNC, and else a
/// release.
pub fn msync(start: usize, mut end: usize, flags: i32) -> Result<(), Errno> {
    if flags & libc::MS_SYNC == 0 {
        return release_range(start, end);
    }
    let mut last_synced = None;
    while start < end
        && let Some(range) = table::overlapping(start, end)
    {
        if last_synced != Some(range.file.key) {
            sync(range.file).map_err(|_| Errno::IO)?;
            last_synced = Some(range.file.key);
        }
        end = range.start;
    }
    Ok(())
}

fn sync(file: File) -> Result<(), Errno> {
    match control::call(file.device, |control| sys::ioctl::keyed_sync(control, &file.key)) {
        Ok(_) => Ok(()),
        // No part of the mount is accessible, for example after chroot(2).
        Err(Errno::NODEV | Errno::NOTDIR) => {
            let mapping = process::current().mapping_of(&file).ok_or(Errno::IO)?;
            rustix::fs::fsync(mapping.descriptor()?)
        }
        Err(errno) => Err(errno),
    }
}

/// Makes exit and exec wait for a release while the process maps a lazy file of this file's mount.
pub fn release_on_exit(file: File) {
    if file.is_lazy {
        // After a failure, the daemon's periodic release publishes the stores.
        let _ = control::release_on_close(file.device);
    }
}
