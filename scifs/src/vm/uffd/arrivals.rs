//! The counter of [`CountArrivals`](scifs_abi::CountArrivals).

use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, ftruncate, memfd_create};
use rustix::io::{Errno, fcntl_dupfd_cloexec};
use scios::memory::{Region, RegionSlice};

const BYTES: u64 = size_of::<u64>() as u64;

#[derive(Debug)]
pub(super) struct Arrivals(RegionSlice);

impl Arrivals {
    /// Also returns the memfd for the process, which can neither change nor truncate it.
    pub(super) fn new() -> Result<(Self, OwnedFd), Errno> {
        let file = memfd_create("arrivals", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?;
        ftruncate(&file, BYTES)?;
        let region = Region::map(fcntl_dupfd_cloexec(&file, 0)?, BYTES).map_err(|_| Errno::NOMEM)?;
        fcntl_add_seals(&file, SealFlags::SHRINK | SealFlags::GROW | SealFlags::FUTURE_WRITE)?;
        Ok((Self(region.whole()), file))
    }

    pub(super) fn count(&self) {
        self.0.atomic().expect("the region is one word").fetch_add(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::{pread, pwrite};

    use super::*;

    #[test]
    fn the_process_can_only_read_the_count() {
        let (arrivals, file) = Arrivals::new().unwrap();
        assert_eq!(ftruncate(&file, 0), Err(Errno::PERM));
        assert_eq!(pwrite(&file, &[7], 0), Err(Errno::PERM));
        arrivals.count();
        let mut count = [0; BYTES as usize];
        pread(&file, &mut count, 0).unwrap();
        assert_eq!(u64::from_ne_bytes(count), 1);
    }
}
