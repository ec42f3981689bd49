//! Throughput workloads: the second mount sequentially reads a file written through the first.

use std::os::unix::fs::FileExt;
use std::time::Instant;

use super::{CHUNK_PAGES, SharedFile, for_reading};
use crate::error::{BenchError, io_error};
use crate::mapped::{Access, Mapping};
use crate::sweep::{Measurement, PAGE_BYTES, check, expected, per_byte, read_all};

pub(super) fn by_read(shared: &SharedFile<'_>) -> Result<Measurement, BenchError> {
    let file = shared.second(&for_reading())?;
    let mut chunk = vec![0; CHUNK_PAGES * PAGE_BYTES];
    let started = Instant::now();
    for first in (0..shared.pages).step_by(CHUNK_PAGES) {
        let pages = CHUNK_PAGES.min(shared.pages - first);
        let bytes = &mut chunk[..pages * PAGE_BYTES];
        file.read_exact_at(bytes, (first * PAGE_BYTES) as u64).map_err(io_error("read"))?;
        for (page, bytes) in (first..).zip(bytes.chunks_exact(PAGE_BYTES)) {
            let found = bytes.first_chunk().map_or(0, |word| u64::from_ne_bytes(*word));
            check(page, found, expected(page, 0))?;
        }
    }
    Ok(per_byte(started, shared.pages))
}

pub(super) fn by_map(shared: &SharedFile<'_>) -> Result<Measurement, BenchError> {
    let file = shared.second(&for_reading())?;
    let mapped = Mapping::new(&file, shared.pages, Access::Read).map_err(io_error("mmap"))?;
    let started = Instant::now();
    read_all(&mapped, 0..shared.pages, 0)?;
    Ok(per_byte(started, shared.pages))
}
