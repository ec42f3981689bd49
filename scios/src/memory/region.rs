//! Mappings that other threads and processes can modify at any time.
//!
//! No `&[u8]` into a region is ever created; all access goes through copies and atomics.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::{fmt, io};

use memmap2::{Advice, MmapOptions, MmapRaw, UncheckedAdvice};
use rustix::io::Errno;
use thiserror::Error;

use super::file::MemoryFile;
use super::pool::Loan;
use super::truncation::TruncationGuard;

#[derive(Debug, Error)]
pub enum MemoryError {
    #[error("cannot create a memfd of {bytes} bytes: {source}; check the open file limit (ulimit -n)")]
    Create { bytes: u64, source: rustix::io::Errno },
    #[error(
        "cannot map {bytes} bytes: {source}; lower the size or raise the address space limit (ulimit -v, sysctl vm.max_map_count)"
    )]
    Map { bytes: u64, source: io::Error },
    #[error("cannot free {bytes} bytes at offset {offset}: {source}")]
    Punch { offset: u64, bytes: u64, source: io::Error },
    #[error("cannot read memfd at offset {offset}: {source}")]
    Read { offset: u64, source: rustix::io::Errno },
    #[error("cannot write memfd at offset {offset}: {source}; the machine is out of memory")]
    Write { offset: u64, source: rustix::io::Errno },
    #[error("range {offset}+{bytes} is outside a region of {region_bytes} bytes")]
    Range { offset: u64, bytes: u64, region_bytes: u64 },
    #[error("range {offset}+{bytes} is not an aligned 8-byte word")]
    Atomic { offset: u64, bytes: u64 },
    #[error(
        "cannot allocate {needed} bytes: only {free} of memory={budget} are free and nothing can be evicted; \
         start the node with a larger memory=SIZE, add a node, or delete files"
    )]
    Full { needed: u64, free: u64, budget: u64 },
    #[error("page {page} is outside a segment of {pages} pages")]
    Page { page: u64, pages: u64 },
    #[error("{requested} bytes is more than the {limit} bytes ({:.1} GiB) that {source_name}; use a smaller size, such as 50%", *limit as f64 / (1u64 << 30) as f64)]
    LargerThanMachine { requested: u64, limit: u64, source_name: &'static str },
    #[error("{requested} bytes is too small; a node needs at least {min} bytes")]
    TooSmall { requested: u64, min: u64 },
    #[error("cannot measure the machine's memory: {0}; check that /proc and /sys are mounted")]
    Machine(io::Error),
}

/// A sparse read-write mapping. It stays mapped as long as any slice of it exists.
pub struct Region {
    /// Declared first, so that it is dropped before the mapping.
    _guard: Option<TruncationGuard>,
    mapping: MmapRaw,
    /// `None` for private anonymous memory.
    file: Option<Arc<MemoryFile>>,
    file_offset: u64,
}

impl Region {
    /// Creates and maps a memfd of `bytes` (at least 1), which appears as `name` in /proc.
    pub fn new(name: &str, bytes: u64) -> Result<Arc<Self>, MemoryError> {
        Self::window(&Arc::new(MemoryFile::new(name, 0, bytes)?), 0, bytes)
    }

    /// Maps the first `bytes` of a file.
    pub fn map(file: OwnedFd, bytes: u64) -> Result<Arc<Self>, MemoryError> {
        Self::window(&Arc::new(MemoryFile::from_fd(file)), 0, bytes)
    }

    /// Maps part of a memfd. `file_offset` must be page-aligned.
    pub(super) fn window(
        file: &Arc<MemoryFile>,
        file_offset: u64,
        bytes: u64,
    ) -> Result<Arc<Self>, MemoryError> {
        let map =
            |options: &mut MmapOptions| options.offset(file.position(file_offset)).map_raw(&file.as_fd());
        Self::mapped(bytes, map, Some(Arc::clone(file)), file_offset)
    }

    /// Maps private anonymous memory.
    pub(super) fn private(bytes: u64) -> Result<Arc<Self>, MemoryError> {
        let region = Self::mapped(bytes, |options| options.map_anon().map(MmapRaw::from), None, 0)?;
        // Stop khugepaged from refilling punched ranges. Fails harmlessly on kernels without huge pages.
        let _ = region.mapping.advise(Advice::NoHugePage);
        Ok(region)
    }

    fn mapped(
        bytes: u64,
        map: impl FnOnce(&mut MmapOptions) -> io::Result<MmapRaw>,
        file: Option<Arc<MemoryFile>>,
        file_offset: u64,
    ) -> Result<Arc<Self>, MemoryError> {
        let failed = |source| MemoryError::Map { bytes, source };
        // Unlike mmap(2), memmap2 would accept a length of zero.
        let size = usize::try_from(bytes).ok().filter(|size| *size > 0);
        let size = size.ok_or_else(|| failed(Errno::INVAL.into()))?;
        let mapping = map(MmapOptions::new().len(size).no_reserve_swap()).map_err(failed)?;
        let start = mapping.as_ptr().addr();
        let unsealed = file.as_ref().filter(|file| file.is_on_huge_tmpfs());
        let _guard = unsealed.map(|file| TruncationGuard::new(start..start + size, file, file_offset));
        Ok(Arc::new(Self { _guard, mapping, file, file_offset }))
    }

    pub fn bytes(&self) -> u64 {
        self.mapping.len() as u64
    }

    /// Returns a raw pointer to the first byte.
    pub fn base(&self) -> *mut u8 {
        self.mapping.as_mut_ptr()
    }

    pub fn slice(self: &Arc<Self>, offset: u64, bytes: usize) -> Result<RegionSlice, MemoryError> {
        Arc::clone(self).into_slice(offset, bytes)
    }

    /// Creates a slice without cloning the `Arc`.
    pub(super) fn into_slice(self: Arc<Self>, offset: u64, bytes: usize) -> Result<RegionSlice, MemoryError> {
        self.check(offset, bytes as u64)?;
        Ok(RegionSlice { region: self, offset, bytes, _loan: None })
    }

    pub fn whole(self: &Arc<Self>) -> RegionSlice {
        RegionSlice { region: Arc::clone(self), offset: 0, bytes: self.mapping.len(), _loan: None }
    }

    /// Frees the memory of a page-aligned range, which then reads as zeros. An RDMA registration keeps the
    /// old pages.
    pub fn punch(&self, offset: u64, bytes: u64) -> Result<(), MemoryError> {
        self.check(offset, bytes)?;
        if let Some(file) = &self.file {
            return file.punch(self.file_offset + offset, bytes);
        }
        // SAFETY: the range is in bounds and no references to its bytes exist.
        unsafe {
            self.mapping.unchecked_advise_range(UncheckedAdvice::DontNeed, offset as usize, bytes as usize)
        }
        .map_err(|source| MemoryError::Punch { offset, bytes, source })
    }

    fn check(&self, offset: u64, bytes: u64) -> Result<(), MemoryError> {
        match offset.checked_add(bytes) {
            Some(end) if end <= self.bytes() => Ok(()),
            _ => Err(MemoryError::Range { offset, bytes, region_bytes: self.bytes() }),
        }
    }
}

impl fmt::Debug for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Region").field("bytes", &self.bytes()).finish_non_exhaustive()
    }
}

/// A range of a region, bounds-checked at construction.
#[derive(Clone, Debug)]
pub struct RegionSlice {
    region: Arc<Region>,
    offset: u64,
    bytes: usize,
    /// Exists if this slice has been [lent](super::SegmentMemory::lend). Its parts are not.
    _loan: Option<Arc<Loan>>,
}

impl RegionSlice {
    pub(super) fn with_loan(self, loan: Loan) -> Self {
        Self { _loan: Some(Arc::new(loan)), ..self }
    }

    pub fn region(&self) -> &Arc<Region> {
        &self.region
    }

    pub fn offset(&self) -> u64 {
        self.offset
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns a raw pointer to the first byte.
    pub fn base(&self) -> *mut u8 {
        self.region.base().wrapping_add(self.offset as usize)
    }

    /// Merges two slices if `next` directly follows this one.
    pub(super) fn joined(&self, next: &Self) -> Option<Self> {
        let follows =
            Arc::ptr_eq(&self.region, &next.region) && self.offset + self.bytes as u64 == next.offset;
        follows.then(|| Self {
            region: Arc::clone(&self.region),
            offset: self.offset,
            bytes: self.bytes + next.bytes,
            _loan: None,
        })
    }

    /// Returns a subslice.
    pub fn part(&self, offset: usize, bytes: usize) -> Result<Self, MemoryError> {
        match offset.checked_add(bytes) {
            Some(end) if end <= self.bytes => Ok(Self {
                region: Arc::clone(&self.region),
                offset: self.offset + offset as u64,
                bytes,
                _loan: None,
            }),
            _ => Err(MemoryError::Range {
                offset: offset as u64,
                bytes: bytes as u64,
                region_bytes: self.bytes as u64,
            }),
        }
    }

    /// Fills `into` from the start of the slice. Fails if the slice is shorter.
    pub fn read_to(&self, into: &mut [u8]) -> Result<(), MemoryError> {
        self.fits(into.len())?;
        // SAFETY: the source is in bounds and kept mapped by the `Arc`, and `into` is exclusively borrowed. A
        // concurrent writer can tear the copy, but every bit pattern is a valid `u8`.
        unsafe { std::ptr::copy_nonoverlapping(self.base(), into.as_mut_ptr(), into.len()) };
        Ok(())
    }

    /// Copies `from` to the start of the slice.
    pub fn write_from(&self, from: &[u8]) -> Result<(), MemoryError> {
        self.write_at(0, from)
    }

    /// Copies `from` into the slice at offset `at`.
    pub fn write_at(&self, at: usize, from: &[u8]) -> Result<(), MemoryError> {
        self.fits(at.saturating_add(from.len()))?;
        // SAFETY: as in `read_to`, with the destination mapped writable.
        unsafe { std::ptr::copy_nonoverlapping(from.as_ptr(), self.base().wrapping_add(at), from.len()) };
        Ok(())
    }

    /// Copies all of `from` to the start of this slice; the two may overlap.
    pub fn copy_from(&self, from: &Self) -> Result<(), MemoryError> {
        self.fits(from.bytes)?;
        // SAFETY: both ranges are mapped and kept alive; `copy` allows overlap.
        unsafe { std::ptr::copy(from.base(), self.base(), from.bytes) };
        Ok(())
    }

    pub fn to_vec(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.bytes];
        // The lengths are equal, so this cannot fail.
        let _ = self.read_to(&mut bytes);
        bytes
    }

    /// Borrows the slice as an atomic. It must be aligned and exactly 8 bytes long.
    pub fn atomic(&self) -> Result<&AtomicU64, MemoryError> {
        if self.bytes != 8 || !self.offset.is_multiple_of(8) {
            return Err(MemoryError::Atomic { offset: self.offset, bytes: self.bytes as u64 });
        }
        // SAFETY: the word is aligned, since the region starts on a page boundary, and stays mapped while
        // `self` is borrowed. It is only ever accessed through atomics and raw copies.
        Ok(unsafe { AtomicU64::from_ptr(self.base().cast()) })
    }

    fn fits(&self, bytes: usize) -> Result<(), MemoryError> {
        if bytes <= self.bytes {
            return Ok(());
        }
        Err(MemoryError::Range { offset: 0, bytes: bytes as u64, region_bytes: self.bytes as u64 })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;

    #[test]
    fn out_of_bounds_slices_are_rejected() {
        let region = Region::new("test", 8192).unwrap();
        assert!(region.slice(8192, 0).is_ok());
        assert!(matches!(region.slice(8192, 1), Err(MemoryError::Range { .. })));
        assert!(matches!(region.slice(u64::MAX, 2), Err(MemoryError::Range { .. })));
        let slice = region.slice(4096, 4096).unwrap();
        assert!(slice.part(4096, 1).is_err());
        assert!(slice.write_from(&[0; 4097]).is_err());
    }

    #[test]
    fn punch_zeroes_written_bytes() {
        let region = Region::new("test", 8192).unwrap();
        let slice = region.slice(4096, 4096).unwrap();
        slice.write_from(b"kept").unwrap();
        let mut back = [0; 4];
        slice.read_to(&mut back).unwrap();
        assert_eq!(&back, b"kept");
        region.punch(4096, 4096).unwrap();
        slice.read_to(&mut back).unwrap();
        assert_eq!(back, [0; 4]);
    }

    #[test]
    fn unaligned_or_short_atomics_are_rejected() {
        let region = Region::new("test", 4096).unwrap();
        assert!(region.slice(4, 8).unwrap().atomic().is_err());
        assert!(region.slice(8, 4).unwrap().atomic().is_err());
        region.slice(8, 8).unwrap().atomic().unwrap().store(7, Ordering::SeqCst);
        assert_eq!(region.slice(8, 8).unwrap().to_vec(), 7u64.to_le_bytes());
    }
}
