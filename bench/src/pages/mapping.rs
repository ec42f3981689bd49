//! A shared file mapping that other processes may modify concurrently, exposed only as 64-bit atomics.
#![allow(unsafe_code)]

use std::fs::File;
use std::path::Path;
use std::sync::atomic::AtomicU64;

use memmap2::{MmapOptions, MmapRaw};
use scifs_client::{Access, Segment};

use crate::error::{BenchError, io_error};

pub(super) enum Mapping {
    Mmap(MmapRaw),
    Libscifs(Segment),
}

impl Mapping {
    pub(super) fn with_mmap(file: &File, access: Access) -> Result<Self, BenchError> {
        let map = match access {
            Access::Read => MmapOptions::new().map_raw_read_only(file),
            Access::ReadWrite => MmapOptions::new().map_raw(file),
        };
        Ok(Self::Mmap(map.map_err(io_error("map the file"))?))
    }

    pub(super) fn with_libscifs(path: &Path, access: Access) -> Result<Self, BenchError> {
        let segment = Segment::map(path, access)?;
        match segment.by_kernel() {
            Some(why) => Err(BenchError::NotFastPath(why)),
            None => Ok(Self::Libscifs(segment)),
        }
    }

    pub(super) fn words(&self) -> &[AtomicU64] {
        let (start, bytes) = match self {
            Self::Mmap(map) => (map.as_mut_ptr(), map.len()),
            Self::Libscifs(segment) => (segment.as_ptr(), segment.length()),
        };
        // SAFETY: the words are aligned and inside the mapping, which outlives the returned borrow. This
        // process accesses them only atomically, and makes only relaxed loads from a read-only mapping.
        unsafe { std::slice::from_raw_parts(start.cast(), bytes / size_of::<u64>()) }
    }
}
