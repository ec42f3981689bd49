//! Keeps the open file descriptions of the application's fast-path mappings alive.
//!
//! A mapping refers to its open file description, so flock(2) and OFD locks last until munmap(2) even if the
//! descriptor is closed. A fast-path mapping refers to a memfd instead. It therefore gets an *anchor*: an
//! inaccessible page of the file itself, which fork, exec and exit treat like the mapping. A duplicate of the
//! descriptor would not do, since closing it would drop the process's POSIX locks on the file.

use std::collections::BTreeMap;
use std::os::fd::BorrowedFd;

use rustix::io::Errno;

use crate::mapping::table::{self, Handle};
use crate::sys;

/// Anchors prefer the addresses below those of SciFS files. Among other mappings, one could occupy a gap that
/// the application is about to fill with MAP_FIXED or mremap(2).
const PREFERRED_START: usize = 0x1f00_0000_0000;
const PREFERRED_PAGES: u64 = 1 << 24;

#[derive(Debug)]
pub(crate) struct Anchors(BTreeMap<Handle, sys::Range>);

impl Anchors {
    pub(super) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Creates an anchor, and returns the handle that the mapping's ranges must carry.
    pub(crate) fn add(&mut self, file: BorrowedFd<'_>) -> Result<Handle, Errno> {
        let handle = Handle::allocate();
        let hint = PREFERRED_START + (handle.number() % PREFERRED_PAGES) as usize * sys::page_bytes();
        self.0.insert(handle, sys::Range::inaccessible_page(file, hint)?);
        Ok(handle)
    }

    /// Removes an anchor unless a part of its mapping remains.
    pub(crate) fn remove_if_unmapped(&mut self, handle: Handle) {
        if table::search(|range| range.file.handle == Some(handle)).is_none() {
            self.0.remove(&handle);
        }
    }
}
