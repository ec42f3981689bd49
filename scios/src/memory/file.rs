//! A sealed, sparse memfd that backs regions and can be shared with other processes.

use std::cell::Cell;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::fs::{FallocateFlags, MemfdFlags, SealFlags};
use rustix::io::Errno;
use rustix::pipe::{PipeFlags, SpliceFlags, pipe_with, splice};

use super::MemoryError;
use crate::limits::PAGE_BYTES;

thread_local! {
    /// A cached pipe that pins pages while [`MemoryFile::take`] punches them.
    static PIPE: Cell<Option<(OwnedFd, OwnedFd)>> = const { Cell::new(None) };
}

/// A memfd. Its memory is freed when the last descriptor and mapping are gone.
#[derive(Debug)]
pub(super) struct MemoryFile(OwnedFd);

impl MemoryFile {
    /// Creates a memfd that appears as `name` in /proc. Its size is sealed, because a client that shrank it
    /// would cause SIGBUS in every process that maps it.
    pub(super) fn new(name: &str, bytes: u64) -> Result<Self, MemoryError> {
        let create = |source| MemoryError::Create { bytes, source };
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let file = rustix::fs::memfd_create(name, flags).map_err(create)?;
        rustix::fs::ftruncate(&file, bytes).map_err(create)?;
        let seals = SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL;
        rustix::fs::fcntl_add_seals(&file, seals).map_err(create)?;
        Ok(Self(file))
    }

    pub(super) fn from_fd(file: OwnedFd) -> Self {
        Self(file)
    }

    /// Writes with pwrite, which avoids faulting the pages into this process.
    pub(super) fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), MemoryError> {
        let failed = |source| MemoryError::Write { offset, source };
        match rustix::io::pwrite(&self.0, bytes, offset).map_err(failed)? {
            written if written == bytes.len() => Ok(()),
            _ => Err(failed(Errno::NOSPC)),
        }
    }

    /// Reads pages. The caller must ensure that no process can still store to them.
    pub(super) fn read(&self, offset: u64, bytes: &mut [u8]) -> Result<(), MemoryError> {
        let failed = |source| MemoryError::Read { offset, source };
        match rustix::io::pread(&self.0, &mut *bytes, offset).map_err(failed)? {
            read if read == bytes.len() => Ok(()),
            _ => Err(failed(Errno::IO)),
        }
    }

    /// Removes pages from the file, which unmaps them from every process, and copies their final contents
    /// into `bytes`. Returns the bytes removed: at least one page, and at most the capacity of `bytes` or of
    /// a pipe.
    ///
    /// The pages are spliced into a pipe, punched, and only then read, so the copy includes every store. This
    /// requires that a concurrent fault cannot allocate a new page, which userfaultfd guarantees.
    pub(super) fn take(&self, offset: u64, bytes: &mut [u8]) -> Result<usize, MemoryError> {
        let failed = |source| MemoryError::Read { offset, source };
        // After an error the pipe may hold data, so it is cached again only on success.
        let pipe = PIPE.take().map_or_else(|| pipe_with(PipeFlags::CLOEXEC), Ok);
        let (out, into) = pipe.map_err(failed)?;
        let spliced = splice(&self.0, Some(&mut { offset }), &into, None, bytes.len(), SpliceFlags::empty());
        let spliced = spliced.map_err(failed)?;
        let spliced_bytes =
            bytes.get_mut(..spliced).filter(|_| spliced > 0 && spliced.is_multiple_of(PAGE_BYTES));
        let mut rest = spliced_bytes.ok_or_else(|| failed(Errno::IO))?;
        self.punch(offset, spliced as u64)?;
        while !rest.is_empty() {
            let read = rustix::io::read(&out, &mut *rest).map_err(failed)?;
            rest = rest.get_mut(read..).filter(|_| read > 0).ok_or_else(|| failed(Errno::IO))?;
        }
        PIPE.set(Some((out, into)));
        Ok(spliced)
    }

    /// Frees a range's memory. All mappings read zeros there afterwards.
    pub(super) fn punch(&self, offset: u64, bytes: u64) -> Result<(), MemoryError> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        rustix::fs::fallocate(&self.0, flags, offset, bytes).map_err(|source| MemoryError::Punch {
            offset,
            bytes,
            source: source.into(),
        })
    }
}

impl AsFd for MemoryFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
