//! The pages that the workers of a rank have in common, such as those of a library or of a parent's memory.
//!
//! Each *source* has a sparse memfd, which the [broker](crate::broker) hands out. It has a *slot* for each page
//! of the source, at that page's position, and an index with the digest of each slot. A slot is filled once and
//! never changes, so workers can map it privately.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use scifs_spread_abi::PAGE_BYTES;
use zerocopy::IntoBytes;

use crate::cpu::Call;
use crate::wire::Digest;

/// The slots end here, and the index begins.
pub(crate) const POSITIONS_END: usize = 1 << 47;
pub(crate) const FILE_BYTES: usize = 2 * POSITIONS_END;
/// The index has these for a slot that is not filled yet, and for one that holds zeros for good.
pub(super) const EMPTY: Digest = [0; _];
pub(super) const ZEROS: Digest = [0xff; _];
/// The process whose worker is filling some slots may have been stopped. Others then do without those.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_INTERVAL: Duration = Duration::from_micros(500);

/// Some slots that no other worker can fill for as long as this exists. Workers that need the same pages at the
/// same time thus fetch them once.
pub(super) struct Slots {
    file: std::rc::Rc<File>,
    positions: Range<usize>,
    pub(super) digests: Vec<Digest>,
}

impl Slots {
    pub(super) fn lock(file: std::rc::Rc<File>, positions: Range<usize>) -> io::Result<Self> {
        let deadline = Instant::now() + LOCK_TIMEOUT;
        while let Err(errno) = set_lock(&file, &positions, libc::F_WRLCK) {
            if errno != rustix::io::Errno::AGAIN || Instant::now() > deadline {
                return Err(errno.into());
            }
            std::thread::sleep(LOCK_INTERVAL);
        }
        let mut slots = Self { digests: vec![EMPTY; positions.len() / PAGE_BYTES], file, positions };
        let index = slots.index_offset();
        slots.file.read_exact_at(slots.digests.as_mut_bytes(), index)?;
        Ok(slots)
    }

    fn index_offset(&self) -> u64 {
        (POSITIONS_END + self.positions.start / PAGE_BYTES * size_of::<Digest>()) as u64
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// Writes the data of consecutive slots. They count as filled only after [`Self::publish`].
    pub(super) fn fill(&self, first: usize, pages: &[u8]) -> io::Result<()> {
        self.file.write_all_at(pages, (self.positions.start + first * PAGE_BYTES) as u64)
    }

    /// Discards what a worker that was killed may have written to a slot without publishing it.
    pub(super) fn clear(&self, slots: Range<usize>) -> io::Result<()> {
        use rustix::fs::FallocateFlags;
        let start = (self.positions.start + slots.start * PAGE_BYTES) as u64;
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(rustix::fs::fallocate(&*self.file, flags, start, (slots.len() * PAGE_BYTES) as u64)?)
    }

    pub(super) fn publish(&self) -> io::Result<()> {
        self.file.write_all_at(self.digests.as_bytes(), self.index_offset())
    }
}

impl Drop for Slots {
    fn drop(&mut self) {
        // At worst the lock ends with this process.
        let _ = set_lock(&self.file, &self.positions, libc::F_UNLCK);
    }
}

/// A POSIX lock belongs to a process, and so also excludes a forked worker that shares the description.
fn set_lock(file: &File, positions: &Range<usize>, kind: i32) -> rustix::io::Result<()> {
    let lock = libc::flock {
        l_type: kind as i16,
        l_whence: libc::SEEK_SET as i16,
        l_start: positions.start as i64,
        l_len: positions.len() as i64,
        l_pid: 0,
    };
    let arguments = [file.as_raw_fd() as usize, libc::F_SETLK as usize, &raw const lock as usize];
    Call::new(libc::SYS_fcntl, &arguments).make().map(drop)
}
