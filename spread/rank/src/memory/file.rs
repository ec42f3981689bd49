//! A file on the cluster that holds a process's shared memory, or what it has paged out.

use std::fs::File;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

use rustix::fs::{FallocateFlags, SeekFrom, XattrFlags};
use rustix::io::{Errno, retry_on_intr};
use rustix::mm::{self, Advice};
use rustix::process::{Resource, getrlimit};
use scifs_client::sys::duplicate_at_high_number;
use scifs_spread_abi::PAGE_BYTES;

use super::{Part, fail_unavailable};
use crate::report::{self, OrFail};

/// A file on the cluster. It has a name only until all ranks have opened it.
#[derive(Debug)]
pub(crate) struct ClusterFile {
    path: PathBuf,
    file: File,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error("cannot open {0}: {1}")]
    Open(PathBuf, std::io::Error),
    #[error("`ulimit -f` is too low for the file with the program's memory")]
    Limit,
    #[error("cannot map the program's memory: {0}")]
    Map(#[from] scifs_client::Error),
    #[error("the fast path is required, but {0}; see `scifs doctor`")]
    SlowPath(scifs_client::Why),
}

impl ClusterFile {
    pub(crate) fn create(path: PathBuf, bytes: usize) -> Result<Self, FileError> {
        if !may_have_file_of(bytes) {
            return Err(FileError::Limit);
        }
        let create = || {
            let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
            // The compiler inlines atomic instructions, which need strict pages. Replicas would be of no use,
            // because the job does not survive a failure.
            for (name, value) in [("user.scifs.consistency", "strict"), ("user.scifs.replicas", "1")] {
                rustix::fs::fsetxattr(&file, name, value.as_bytes(), XattrFlags::empty())?;
            }
            file.set_len(bytes as u64).map(|()| report::keep(&file).into())
        };
        Ok(Self { file: create().map_err(|error| FileError::Open(path.clone(), error))?, path })
    }

    pub(crate) fn open(path: PathBuf) -> Result<Self, FileError> {
        let file = File::options().read(true).write(true).open(&path);
        let file = file.map_err(|error| FileError::Open(path.clone(), error))?;
        Ok(Self { file: report::keep(&file).into(), path })
    }

    /// Returns the ID of this rank's node.
    pub(crate) fn node(&self) -> Result<u32, FileError> {
        Ok(scifs_client::node_of(self.file.as_fd())?)
    }

    pub(super) fn duplicate(&self) -> rustix::io::Result<OwnedFd> {
        duplicate_at_high_number(self.file.as_fd())
    }

    /// Maps a part without any access. The mapping keeps a [`duplicate`](Self::duplicate).
    pub(super) fn map(&self, file: OwnedFd, part: &Part) -> Result<(), FileError> {
        // No system call gets a pointer into this memory without being prepared for EFAULT.
        scifs_client::sys::allow_user_mode_only();
        report::guard(&file);
        scifs_client::raw::map_file_at(&self.path, file, part.addresses.clone(), part.offset as u64)?;
        // On the FUSE path, only one node at a time could execute a page of code.
        if let Some(why) = scifs_client::raw::by_kernel(part.addresses.start)? {
            return Err(FileError::SlowPath(why));
        }
        for advice in [Advice::LinuxDontDump, Advice::LinuxDontFork] {
            // SAFETY: the advice changes no data.
            unsafe { mm::madvise(part.addresses.start as *mut _, part.addresses.len(), advice) }
                .or_fail("configure a mapping");
        }
        Ok(())
    }

    pub(super) fn attribute(&self, name: &str, value: &mut [u8]) -> rustix::io::Result<usize> {
        rustix::fs::fgetxattr(&self.file, name, value)
    }

    /// Writes pages into a hole. Those that hold only zeros are skipped, so that they take no memory.
    pub(super) fn write_sparsely(&self, bytes: &[u8], mut offset: usize) {
        let is_zero = |page: &[u8; PAGE_BYTES]| *page == [0; PAGE_BYTES];
        let (pages, rest) = bytes.as_chunks();
        debug_assert!(rest.is_empty());
        for run in pages.chunk_by(|first, second| is_zero(first) == is_zero(second)) {
            if !is_zero(&run[0]) && self.file.write_all_at(run.as_flattened(), offset as u64).is_err() {
                fail_unavailable();
            }
            offset += run.len() * PAGE_BYTES;
        }
    }

    /// Returns the number of bytes read.
    pub(super) fn read(&self, bytes: &mut [u8], offset: usize) -> rustix::io::Result<usize> {
        retry_on_intr(|| rustix::io::pread(&self.file, &mut *bytes, offset as u64))
    }

    pub(super) fn read_exactly(&self, bytes: &mut [u8], offset: usize) {
        if self.file.read_exact_at(bytes, offset as u64).is_err() {
            fail_unavailable();
        }
    }

    pub(super) fn punch_hole(&self, offsets: Range<usize>) {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        retry_on_intr(|| {
            rustix::fs::fallocate(&self.file, flags, offsets.start as u64, offsets.len() as u64)
        })
        .or_fail("free memory");
    }

    /// Returns the first part of a range that is no hole.
    pub(super) fn next_data(&self, offsets: Range<usize>) -> rustix::io::Result<Option<Range<usize>>> {
        let seek = |position| retry_on_intr(|| rustix::fs::seek(&self.file, position));
        match seek(SeekFrom::Data(offsets.start as u64)) {
            Ok(start) if start < offsets.end as u64 => {
                Ok(Some(start as usize..offsets.end.min(seek(SeekFrom::Hole(start))? as usize)))
            }
            Ok(_) | Err(Errno::NXIO) => Ok(None),
            Err(errno) => Err(errno),
        }
    }
}

impl AsFd for ClusterFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl Drop for ClusterFile {
    fn drop(&mut self) {
        report::forget(&self.file);
    }
}

/// Returns false if the kernel would send SIGXFSZ for a file of this size.
pub(crate) fn may_have_file_of(bytes: usize) -> bool {
    getrlimit(Resource::Fsize).current.is_none_or(|limit| bytes as u64 <= limit)
}
