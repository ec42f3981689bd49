//! The operations of `scifs.h` on raw addresses. Arguments are validated; accessing the memory safely is the
//! caller's responsibility.

use std::ops::Range;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::{Ordering, fence};

pub use super::map::unmap;
use super::map::{self, Part};
pub use super::prefetch::{prefetch, prefetch_vectored};
use crate::error::{Error, Why};
use crate::process;
pub use crate::sync::futex::{notify, wait};
use crate::sync::lazy;
pub use crate::sync::range_lock::{lock, unlock};

/// Maps the whole file at its cluster-wide address and returns that address.
pub fn map(path: &Path, protection: i32) -> Result<usize, Error> {
    map::map(path, protection).map(|mapping| mapping.address())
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
    map::map_at(path, protection, Part { address, offset, length }).map(|mapping| mapping.address())
}

/// Maps part of an open file without any access, which the caller then grants with mprotect(2). Unlike
/// [`map_at`], this gives the file no cluster-wide address. `path` only names it in errors.
pub fn map_file_at(path: &Path, file: OwnedFd, addresses: Range<usize>, offset: u64) -> Result<(), Error> {
    let part = Part { address: Some(addresses.start), offset, length: Some(addresses.len()) };
    map::map_part(path, file, libc::PROT_NONE, part).map(drop)
}

/// Returns the length of the mapping that starts at `address`.
pub fn size(address: usize) -> Result<usize, Error> {
    let mapping = process::current().files.lock().mappings.created_at(address)?;
    Ok(mapping.length())
}

/// Returns why the mapping at `address` uses the FUSE path, or `None` if it uses the fast path.
pub fn by_kernel(address: usize) -> Result<Option<Why>, Error> {
    let mapping = process::current().files.lock().mappings.created_at(address)?;
    Ok(mapping.by_kernel())
}

/// Returns the memfd of [`CountArrivals`](scifs_abi::CountArrivals). The process must have mapped a file on
/// the fast path, and must use only one node.
pub fn count_arrivals() -> Result<OwnedFd, Why> {
    match process::current().sessions.lock().as_mut_slice() {
        [session] => session.count_arrivals(),
        _ => Err(Why::Lost),
    }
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
