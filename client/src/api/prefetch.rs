//! Asks the daemon for pages before they are accessed.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustix::io::Errno;
use scifs_abi::{PREFETCH_RANGES_MAX, PREFETCH_WAIT, Prefetch, PrefetchVector};
use zerocopy::FromZeros;

use crate::error::Error;
use crate::mapping::open::Mapping;
use crate::process::range_locks::Mode;
use crate::{process, sys};

fn encode(offset: u64, length: usize, mode: Mode) -> Prefetch {
    Prefetch { offset, bytes: length as u64, mode: (mode == Mode::Write).into(), reserved: 0 }
}

/// Starts fetching pages without waiting for them. Does nothing if the daemon lacks support.
pub fn prefetch(address: usize, length: usize, mode: Mode) -> Result<(), Error> {
    if length == 0 {
        return Err(Error::NoLength);
    }
    let place = process::current().resolve(address, length)?;
    let request = encode(place.offset, length, mode);
    match place.mapping.descriptor().and_then(|file| sys::ioctl::prefetch(file, &request)) {
        Ok(_) | Err(Errno::NOTTY | Errno::NOSYS) => Ok(()),
        Err(errno) => Err(Error::ioctl("prefetch")(errno)),
    }
}

/// The ranges to fetch from one mapping.
struct Wanted {
    mapping: Arc<Mapping>,
    ranges: Vec<Prefetch>,
}

/// The ranges of one ioctl.
struct Batch<'a> {
    mapping: &'a Mapping,
    ranges: &'a [Prefetch],
}

impl Batch<'_> {
    fn request(&self, flags: u32) -> Result<(), Error> {
        let mut vector = PrefetchVector::new_zeroed();
        vector.count = self.ranges.len() as u32;
        vector.flags = flags;
        vector.ranges[..self.ranges.len()].copy_from_slice(self.ranges);
        let reply = self.mapping.descriptor().and_then(|file| sys::ioctl::prefetchv(file, &vector));
        reply.map(drop).map_err(Error::ioctl("prefetch"))
    }
}

/// Fetches ranges, given as address, length and mode, and waits for them. Ignores empty ones.
pub fn prefetch_vectored(ranges: &[(usize, usize, Mode)]) -> Result<(), Error> {
    let mut by_mapping = BTreeMap::new();
    for &(address, length, mode) in ranges {
        if length == 0 {
            continue;
        }
        let place = process::current().resolve(address, length)?;
        let entry = by_mapping.entry(place.mapping.address());
        let wanted = entry.or_insert(Wanted { mapping: place.mapping, ranges: Vec::new() });
        wanted.ranges.push(encode(place.offset, length, mode));
    }
    let mut batches = Vec::new();
    for wanted in by_mapping.values() {
        for ranges in wanted.ranges.chunks(PREFETCH_RANGES_MAX) {
            batches.push(Batch { mapping: &wanted.mapping, ranges });
        }
    }
    // Start the later batches before waiting for the first.
    for batch in batches.iter().skip(1) {
        batch.request(0)?;
    }
    for batch in &batches {
        batch.request(PREFETCH_WAIT)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_range_is_rejected_locally() {
        assert_eq!(prefetch(8, 0, Mode::Read), Err(Error::NoLength));
    }
}
