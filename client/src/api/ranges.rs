//! The address ranges at which this process maps SciFS files, for the preload library to keep up to date.
//! Lookups neither lock nor allocate.

use std::os::fd::BorrowedFd;

use rustix::io::Errno;

use super::threads;
use crate::mapping::table;
pub use crate::mapping::table::{File, Range, Table, find, overlapping, own_table, remove};
use crate::{process, sys};

/// Records a new mapping, which replaces any that it overlaps. Fails with ENOMEM if the table is full.
pub fn insert(range: Range) -> Result<(), Errno> {
    // Another library's constructor can call mmap before that of the preload library has run.
    threads::init();
    table::insert(range)
}

/// Works like [`insert`] for a fast-path mapping, and keeps the open file description of `descriptor` alive
/// until [`release_anchors`] finds the mapping gone.
pub fn insert_anchored(mut range: Range, descriptor: BorrowedFd<'_>) -> Result<(), Errno> {
    let process = process::current();
    // A signal handler that calls munmap or fork would wait for the lock for ever.
    range.file.handle = Some(sys::without_signals(|| process.anchors.lock().add(descriptor))?);
    insert(range).inspect_err(|_| release_anchors(&[range]))
}

/// Lets go of the open file descriptions of ranges that have been removed, unless other parts of their
/// mappings remain.
pub fn release_anchors(removed: &[Range]) {
    for handle in removed.iter().filter_map(|range| range.file.handle) {
        sys::without_signals(|| process::current().anchors.lock().remove_if_unmapped(handle));
    }
}
