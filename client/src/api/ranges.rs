//! The address ranges at which this process maps SciFS files, for the preload library to keep up to date.
//! Lookups neither lock nor allocate.

use rustix::io::Errno;

use super::threads;
use crate::mapping::table;
pub use crate::mapping::table::{File, Range, Table, find, overlapping, own_table, remove};

/// Records a new mapping, which replaces any that it overlaps. Fails with ENOMEM if the table is full.
pub fn insert(range: Range) -> Result<(), Errno> {
    // Another library's constructor can call mmap before that of the preload library has run.
    threads::init();
    table::insert(range)
}
