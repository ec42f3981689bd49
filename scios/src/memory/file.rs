//! A sparse memfd that backs regions and can be shared with other processes.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, MemfdFlags, OFlags, SealFlags, SeekFrom};
use rustix::io::Errno;
use rustix::pipe::{PipeFlags, SpliceFlags, pipe_with, splice};

use super::MemoryError;
use super::huge_tmpfs::{HugeTmpfs, NoHugeFolios, allocate_and_split};
use crate::limits::{HUGE_FOLIO_BYTES, MEMFD_START, PAGE_BYTES, SEGMENT_BYTES_MAX};
use crate::simulation;

/// Empty pipes, which pin pages while [`MemoryFile::take`] punches them. Each is in use only for microseconds.
static SPARE_PIPES: Mutex<Vec<(OwnedFd, OwnedFd)>> = Mutex::new(Vec::new());
const SPARE_PIPES_MAX: usize = 2;

/// The tmpfs for the files of segments, if a trial has shown that it works.
static TMPFS: LazyLock<Result<HugeTmpfs, NoHugeFolios>> = LazyLock::new(|| {
    let tmpfs = HugeTmpfs::mount().map_err(NoHugeFolios::Mount)?;
    let file = MemoryFile::from_fd(tmpfs.create("probe", HUGE_FOLIO_BYTES).map_err(NoHugeFolios::Landlock)?);
    // A split fails if the kernel happens to be looking at the folio.
    if (0..3).any(|_| file.allocate_in_bulk(0)) { Ok(tmpfs) } else { Err(NoHugeFolios::NotAllocated) }
});

/// Returns whether segments can get their frames from huge folios. The first call finds out by trying.
pub fn check_huge_folios() -> Result<(), NoHugeFolios> {
    TMPFS.as_ref().map(drop).map_err(|error| *error)
}

/// A memfd. Its memory is freed when the last descriptor and mapping are gone.
#[derive(Debug)]
pub(super) struct MemoryFile {
    fd: OwnedFd,
    /// The unused bytes at the start of the memfd. The offsets of all methods exclude them.
    start: u64,
    may_have_huge_pages: AtomicBool,
    is_on_huge_tmpfs: bool,
}

impl MemoryFile {
    /// Creates a memfd that appears as `name` in /proc. Its size is sealed, because a client that shrank it
    /// would cause SIGBUS in every process that maps it.
    pub(super) fn new(name: &str, start: u64, bytes: u64) -> Result<Self, MemoryError> {
        let create = |source| MemoryError::Create { bytes, source };
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let file = rustix::fs::memfd_create(name, flags).map_err(create)?;
        rustix::fs::ftruncate(&file, start + bytes).map_err(create)?;
        let seals = SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL;
        rustix::fs::fcntl_add_seals(&file, seals).map_err(create)?;
        Ok(Self { start, ..Self::from_fd(file) })
    }

    /// Creates the file of a segment, with support for huge folios if this process can have them.
    pub(super) fn for_segment(name: &str) -> Result<Self, MemoryError> {
        let bytes = SEGMENT_BYTES_MAX;
        // Whether the kernel has a huge folio depends on the whole machine, so a simulation could not be
        // repeated.
        let tmpfs = if simulation::is_active() { None } else { TMPFS.as_ref().ok() };
        let Some(tmpfs) = tmpfs else { return Self::new(name, MEMFD_START, bytes) };
        let file = tmpfs
            .create(name, MEMFD_START + bytes)
            .map_err(|source| MemoryError::Create { bytes, source })?;
        Ok(Self { start: MEMFD_START, is_on_huge_tmpfs: true, ..Self::from_fd(file) })
    }

    pub(super) fn from_fd(fd: OwnedFd) -> Self {
        Self { fd, start: 0, may_have_huge_pages: AtomicBool::new(false), is_on_huge_tmpfs: false }
    }

    pub(super) fn is_on_huge_tmpfs(&self) -> bool {
        self.is_on_huge_tmpfs
    }

    /// Undoes a truncation of a segment's file. Returns whether the byte at `offset` is accessible now, which it
    /// is not after a failure of memory or swap. This is async-signal-safe.
    pub(super) fn restore_size(&self, offset: u64) -> bool {
        // Our own descriptor does not permit ftruncate(2) either.
        let allocate = |offset| {
            rustix::fs::fallocate(&self.fd, FallocateFlags::empty(), self.position(offset), 1).is_ok()
        };
        allocate(SEGMENT_BYTES_MAX)
            && allocate(offset)
            && rustix::io::pread(&self.fd, &mut [0], self.position(offset)).is_ok()
    }

    /// Gives the unused range of one huge folio zeroed frames of 4 KiB, except for its first page. Returns false
    /// if it has left a hole instead. Calls must not be concurrent.
    pub(super) fn allocate_in_bulk(&self, offset: u64) -> bool {
        let try_allocate = || {
            // A stray frame would pass the test below.
            self.punch(offset, HUGE_FOLIO_BYTES).ok()?;
            let on_timeout = || {
                tracing::warn!("khugepaged is holding a file, so revoking its pages will take longer");
                self.expect_huge_pages();
            };
            allocate_and_split(self.fd.as_fd(), self.position(offset), on_timeout).ok()?;
            // The kernel does not report a failure. But the first page exists only if the folio was huge, and
            // can be removed while a pipe holds it only if it is a folio of its own.
            self.has_page(offset).then(|| self.take_through_pipe(offset, &mut [0; PAGE_BYTES]))?.ok()?;
            Some(!self.has_page(offset))
        };
        let is_allocated = try_allocate() == Some(true);
        if !is_allocated && self.punch(offset, HUGE_FOLIO_BYTES).is_err() {
            self.expect_huge_pages();
        }
        is_allocated
    }

    /// Returns the offset for system calls on the descriptor.
    pub(super) fn position(&self, offset: u64) -> u64 {
        self.start + offset
    }

    pub(super) fn may_have_huge_pages(&self) -> bool {
        self.may_have_huge_pages.load(Ordering::Acquire)
    }

    pub(super) fn expect_huge_pages(&self) {
        self.may_have_huge_pages.store(true, Ordering::Release);
    }

    /// Writes with pwrite, which avoids faulting the pages into this process.
    pub(super) fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), MemoryError> {
        let failed = |source| MemoryError::Write { offset, source };
        // Clients share this open file. If one has set O_APPEND, Linux would ignore the offset from then on.
        rustix::fs::fcntl_setfl(&self.fd, OFlags::empty()).map_err(failed)?;
        match rustix::io::pwrite(&self.fd, bytes, self.position(offset)).map_err(failed)? {
            written if written == bytes.len() => Ok(()),
            _ => Err(failed(Errno::NOSPC)),
        }
    }

    /// Reads pages. The caller must ensure that no process can still store to them.
    pub(super) fn read(&self, offset: u64, bytes: &mut [u8]) -> Result<(), MemoryError> {
        let failed = |source| MemoryError::Read { offset, source };
        match rustix::io::pread(&self.fd, &mut *bytes, self.position(offset)).map_err(failed)? {
            read if read == bytes.len() => Ok(()),
            _ => Err(failed(Errno::IO)),
        }
    }

    /// Removes pages from the file, which unmaps them from every process, and copies their final contents
    /// into `bytes`. Returns the bytes removed: at least one page, and at most the capacity of `bytes` or of
    /// a pipe.
    ///
    /// If the file may have huge pages, the caller must first stop all stores to the range.
    pub(super) fn take(&self, offset: u64, bytes: &mut [u8]) -> Result<usize, MemoryError> {
        if !self.may_have_huge_pages() {
            return self.take_through_pipe(offset, bytes);
        }
        // A punch cannot remove part of a huge page that the pipe has pinned. It zeroes that part instead.
        let mut earlier = vec![0; bytes.len()];
        self.read(offset, &mut earlier)?;
        let taken = self.take_through_pipe(offset, bytes)?;
        let mut has_zeroed_pages = false;
        for at in (0..taken).step_by(PAGE_BYTES) {
            if self.has_page(offset + at as u64) {
                bytes[at..at + PAGE_BYTES].copy_from_slice(&earlier[at..at + PAGE_BYTES]);
                has_zeroed_pages = true;
            }
        }
        // Now that the pipe is empty, the kernel can split the huge page and free them.
        if has_zeroed_pages && let Err(error) = self.punch(offset, taken as u64) {
            tracing::warn!(%error, "failed to free part of a huge page");
        }
        Ok(taken)
    }

    fn has_page(&self, offset: u64) -> bool {
        let position = self.position(offset);
        rustix::fs::seek(&self.fd, SeekFrom::Data(position)) == Ok(position)
    }

    /// Splices pages into a pipe, punches them, and only then reads them, so the copy includes every store.
    /// This requires that a concurrent fault cannot allocate a new page, which userfaultfd guarantees.
    fn take_through_pipe(&self, offset: u64, bytes: &mut [u8]) -> Result<usize, MemoryError> {
        let failed = |source| MemoryError::Read { offset, source };
        // After an error the pipe may hold data, so it is cached again only on success.
        let spare = SPARE_PIPES.lock().pop();
        let pipe = spare.map_or_else(|| pipe_with(PipeFlags::CLOEXEC), Ok);
        let (out, into) = pipe.map_err(failed)?;
        let spliced = splice(
            &self.fd,
            Some(&mut self.position(offset)),
            &into,
            None,
            bytes.len(),
            SpliceFlags::empty(),
        );
        let spliced = spliced.map_err(failed)?;
        if spliced == 0 || !spliced.is_multiple_of(PAGE_BYTES) {
            return Err(failed(Errno::IO));
        }
        let mut rest = bytes.get_mut(..spliced).ok_or_else(|| failed(Errno::IO))?;
        self.punch(offset, spliced as u64)?;
        while !rest.is_empty() {
            let read = rustix::io::read(&out, &mut *rest).map_err(failed)?;
            if read == 0 {
                return Err(failed(Errno::IO));
            }
            rest = rest.get_mut(read..).ok_or_else(|| failed(Errno::IO))?;
        }
        let mut spares = SPARE_PIPES.lock();
        if spares.len() < SPARE_PIPES_MAX {
            spares.push((out, into));
        }
        Ok(spliced)
    }

    /// Frees a range's memory. All mappings read zeros there afterwards.
    pub(super) fn punch(&self, offset: u64, bytes: u64) -> Result<(), MemoryError> {
        self.punch_at(self.position(offset), bytes)
    }

    /// Unmaps all pages from every process, without changing them or taking any process's mmap lock.
    ///
    /// Linux has no call for this. But if a hole ends within the first page of a file, `shmem_fallocate`
    /// passes a length of 0 to `unmap_mapping_range`, which means the whole file.
    pub(super) fn unmap_all(&self) -> Result<(), MemoryError> {
        assert!(self.start > 0, "the first byte of the memfd is in use");
        self.punch_at(0, 1)
    }

    fn punch_at(&self, offset: u64, bytes: u64) -> Result<(), MemoryError> {
        simulation::with_scheduler(|scheduler| scheduler.before_punch(self.as_fd(), offset..offset + bytes));
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        rustix::fs::fallocate(&self.fd, flags, offset, bytes).map_err(|source| MemoryError::Punch {
            offset,
            bytes,
            source: source.into(),
        })
    }
}

impl AsFd for MemoryFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}
