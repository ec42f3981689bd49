//! Mixes appends, truncations, mapped accesses and changes of attributes on one file, from all nodes at once.
//!
//! The kernel applies a FUSE reply in the calling process, whenever that runs next. The test therefore stops
//! and starves its processes, so that replies take effect late and out of order.
//!
//! - `round`: starts a random selection of workers on a new file, and disturbs them.
//! - `worker`: the operations of each role, and their checks.
//! - `oracle`: what the file may look like, in local memory that all workers share.
//! - `races`: which operations have overlapped.

mod oracle;
pub mod races;
pub mod round;
pub mod worker;

use std::io;
use std::ops::RangeInclusive;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot set up or coordinate the workers: {0}")]
    Setup(#[from] io::Error),
    #[error("{call} failed: {error}")]
    Call { call: &'static str, error: io::Error },
    #[error("{call} found {found} instead of {expected} at offset {offset}, in a read up to {end}")]
    Byte { call: &'static str, offset: usize, end: usize, found: u8, expected: u8 },
    #[error("{call} found the size {found}, outside {allowed:?}")]
    Size { call: &'static str, found: u64, allowed: RangeInclusive<u64> },
    #[error("{call} found the mode bits {found:o}, which none of the chmods {chmods:?} has set")]
    Mode { call: &'static str, found: u32, chmods: RangeInclusive<u64> },
    #[error("{call} found only {found} links")]
    Links { call: &'static str, found: u64 },
    #[error("{}", .0.join("; "))]
    Workers(Vec<String>),
}

/// Names the system call to which an error belongs.
fn named<T>(call: &'static str, result: Result<T, impl Into<io::Error>>) -> Result<T, Error> {
    result.map_err(|error| Error::Call { call, error: error.into() })
}
