//! The block device operations on one file, as opened by one connection.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::{FallocateFlags, SeekFrom};
use rustix::io::Errno;

use crate::mapping::Mapping;

/// The unit in which memory is freed. The daemon implements a smaller hole by writing zeros. Aligning holes
/// also limits the pieces of the file's layout, however scattered the requests are.
const HOLE_BYTES: u64 = 2 << 20;

pub(crate) struct Export {
    file: File,
    size: u64,
    is_writable: bool,
    mapping: Option<Mapping>,
}

impl Export {
    /// Exports `file`, which `path` must refer to.
    pub(crate) fn new(file: File, path: &str, is_writable: bool) -> io::Result<Self> {
        let size = file.metadata()?.len();
        let mapping = if size == 0 { None } else { Mapping::new(path) };
        Ok(Self { file, size, is_writable, mapping })
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn is_writable(&self) -> bool {
        self.is_writable
    }

    /// Reads through the mapping. If that fails, pread(2) either succeeds or reports the exact error.
    pub(crate) fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if self.mapping.as_ref().is_some_and(|mapping| mapping.read(buffer, offset)) {
            return Ok(());
        }
        self.file.read_exact_at(buffer, offset)
    }

    /// Writes with pwrite(2), which unlike a store is visible on all nodes at once even in a lazy file, and
    /// tells the daemon the whole range in one request.
    pub(crate) fn write(&self, buffer: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(buffer, offset)
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    /// Frees what it can of a range. A trim is only a hint, so a full layout is not an error.
    pub(crate) fn discard(&self, range: Range<u64>) -> io::Result<()> {
        let [_, aligned, _] = split(range);
        self.try_punch(&aligned).map(drop)
    }

    /// Zeroes a range, and frees what it can of it.
    pub(crate) fn punch(&self, range: Range<u64>) -> io::Result<()> {
        for mut part in split(range) {
            if self.try_punch(&part)? {
                continue;
            }
            // Skipping the holes needs no more memory than the file already has.
            while !part.is_empty() {
                let data = self.next_data(part.clone())?;
                part.start = data.end;
                self.write_zeros(data)?;
            }
        }
        Ok(())
    }

    /// Punches a hole. Returns false if the file's layout has no room for it.
    fn try_punch(&self, range: &Range<u64>) -> io::Result<bool> {
        if range.is_empty() {
            return Ok(true);
        }
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        match rustix::fs::fallocate(&self.file, flags, range.start, range.end - range.start) {
            Ok(()) => Ok(true),
            Err(Errno::NOSPC) => Ok(false),
            Err(errno) => Err(errno.into()),
        }
    }

    pub(crate) fn write_zeros(&self, range: Range<u64>) -> io::Result<()> {
        let zeros = vec![0; HOLE_BYTES.min(range.end - range.start) as usize];
        let mut offsets = range.clone().step_by(HOLE_BYTES as usize);
        offsets.try_for_each(|at| self.write(&zeros[..HOLE_BYTES.min(range.end - at) as usize], at))
    }

    /// Returns the first run of data in a range, or an empty run at its end.
    pub(crate) fn next_data(&self, range: Range<u64>) -> io::Result<Range<u64>> {
        let start = match rustix::fs::seek(&self.file, SeekFrom::Data(range.start)) {
            Ok(start) if start < range.end => start,
            // The part that was truncated is not a hole: reading it fails.
            Err(Errno::NXIO) if self.file.metadata()?.len() < range.end => return Err(Errno::IO.into()),
            Ok(_) | Err(Errno::NXIO) => return Ok(range.end..range.end),
            Err(errno) => return Err(errno.into()),
        };
        let end = rustix::fs::seek(&self.file, SeekFrom::Hole(start))?;
        // The run may have been punched out between the two calls. Reporting a hole as data is harmless.
        Ok(start..if end > start { end.min(range.end) } else { range.end })
    }
}

/// Splits a range into a head, an aligned middle and a tail, any of which may be empty.
fn split(Range { start, end }: Range<u64>) -> [Range<u64>; 3] {
    let first = start.next_multiple_of(HOLE_BYTES).min(end);
    let last = (end / HOLE_BYTES * HOLE_BYTES).max(first);
    [start..first, first..last, last..end]
}
