//! Mappings of mounted files in the test process itself.

use std::fs::File;
use std::io::Write;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::Ordering;

use scios::memory::{Region, RegionSlice};

use super::process::Process;

pub(crate) const PAGE: usize = 4096;

/// A shared mapping of a file.
pub(crate) struct Map(RegionSlice);

impl Map {
    pub(crate) fn new(file: &File, bytes: usize) -> Self {
        let file: OwnedFd = file.try_clone().unwrap().into();
        Self(Region::map(file, bytes as u64).unwrap().whole())
    }

    pub(crate) fn store(&self, at: usize, bytes: &[u8]) {
        self.0.part(at, bytes.len()).unwrap().write_from(bytes).unwrap();
    }

    /// Stores through a system call, which fails with `EFAULT` where a direct store would raise `SIGBUS`.
    pub(crate) fn try_store(&self, at: usize, bytes: &[u8]) -> bool {
        let (mut from, to) = UnixStream::pair().unwrap();
        from.write_all(bytes).unwrap();
        let target = self.0.part(at, bytes.len()).unwrap();
        scios::memory::recv_into(to.as_fd(), &target).is_ok()
    }

    pub(crate) fn load(&self, at: usize, bytes: usize) -> Vec<u8> {
        self.0.part(at, bytes).unwrap().to_vec()
    }

    /// Atomically adds to a 64-bit word and returns its previous value.
    pub(crate) fn add(&self, at: usize, by: u64) -> u64 {
        self.0.part(at, 8).unwrap().atomic().unwrap().fetch_add(by, Ordering::SeqCst)
    }
}

/// Changes the start of a file after closing it. close(2) would flush the data to other nodes.
pub(crate) fn store_unflushed(path: &Path, data: &[u8]) {
    // A `Map` keeps a descriptor.
    let mut source = tempfile::NamedTempFile::new().unwrap();
    source.write_all(data).unwrap();
    Process::start(path).run(&format!("store_after_close {} {}", path.display(), source.path().display()));
}
