//! Gives a forked child private copies of what its parent has in the file. The kernel copies the rest.

use std::ops::Range;

use rustix::io::{Errno, Result};
use rustix::mm::{self, Advice, MapFlags, MremapFlags, ProtFlags};

use super::file::ClusterFile;
use super::{EXTENT_BYTES, HEADER, Part, Shared, Stage, budget, is_on_cluster};
use crate::report::OrFail;

impl Shared {
    /// Takes the lock that a forked child needs.
    pub(crate) fn lock_for_fork(&self) -> impl Sized {
        self.file.write().expect("a panic ends the process")
    }

    /// Copies the file's data into private memory, for a child. Fails unless this machine has room for the
    /// program's part of it.
    pub(crate) fn snapshot(&self) -> Result<Vec<Snapshot>> {
        let parts: Vec<_> = self.parts().filter(|part| is_on_cluster(part.addresses.start)).collect();
        if parts.is_empty() {
            return Ok(Vec::new());
        }
        // A host whose processes are paging has no room at most times, but its reserve covers the header.
        let mut room = budget::room_of_host().max(0) as usize + HEADER.addresses.len();
        self.with_file(|file| parts.iter().map(|part| Snapshot::take(file, part, &mut room)).collect())
    }

    /// Puts the copies in the place of the file, in a forked child. `report::leave_job` closes its
    /// descriptor.
    pub(crate) fn replace_by(&self, snapshots: Vec<Snapshot>) {
        std::mem::forget(self.file.write().expect("a panic ends the process").take());
        Stage::Private.enter();
        for snapshot in snapshots {
            let bytes = snapshot.addresses.len();
            let target = snapshot.addresses.start as *mut _;
            // SAFETY: the new memory has the same contents.
            unsafe { mm::mremap_fixed(snapshot.copy as *mut _, bytes, bytes, MremapFlags::MAYMOVE, target) }
                .or_fail("give a child its memory");
            std::mem::forget(snapshot);
        }
    }
}

#[derive(Debug)]
pub(crate) struct Snapshot {
    addresses: Range<usize>,
    copy: usize,
}

impl Snapshot {
    /// Copies the data of a part, and deducts it from `room`.
    fn take(file: &ClusterFile, part: &Part, room: &mut usize) -> Result<Self> {
        let length = part.addresses.len();
        let protection = ProtFlags::READ | ProtFlags::WRITE;
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
        // SAFETY: the mapping replaces no other.
        let copy = unsafe { mm::mmap_anonymous(std::ptr::null_mut(), length, protection, flags) }?;
        let snapshot = Self { addresses: part.addresses.clone(), copy: copy as usize };
        // SAFETY: the advice changes no data.
        unsafe { mm::madvise(copy, length, Advice::LinuxDontDump) }?;
        // SAFETY: the mapping is writable, and nothing else refers to it yet.
        let bytes = unsafe { std::slice::from_raw_parts_mut(copy.cast::<u8>(), length) };

        let mut next = part.offset;
        while let Some(data) = file.next_data(next..part.offset + length)? {
            *room = room.checked_sub(data.len()).ok_or(Errno::NOMEM)?;
            next = data.start;
            while next < data.end {
                let step = EXTENT_BYTES.min(data.end - next);
                match file.read(&mut bytes[next - part.offset..][..step], next)? {
                    0 => return Err(Errno::IO),
                    count => next += count,
                }
            }
        }
        Ok(snapshot)
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        // SAFETY: the mapping belongs to this value.
        unsafe { mm::munmap(self.copy as *mut _, self.addresses.len()) }.or_fail("unmap a child's memory");
    }
}
