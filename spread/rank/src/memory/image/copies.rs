//! Lets a process that is away read a shared mapping at full speed, while nobody can write its file.
//!
//! The worker fetches a *copy* of the mapping like any absent pages. Each time rank 0 sends it a thread or data,
//! that rank proves that the file is still unchanged, or else takes the copy away. The proof has two parts. The
//! kernel grants a read lease only if nobody has the file open for writing, and an inotify watch notices any writer
//! that has come and gone. The lease is returned at once, so it hardly delays a writer. As with any lease, an
//! open(2) with `O_NONBLOCK` that meets it fails with `EAGAIN`.

use std::fs::File;
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use rangemap::RangeSet;
use rustix::fs::inotify::{self, WatchFlags};
use rustix::fs::{FileType, Mode, OFlags};

use super::{FileSource, Image, Map, Region};
use crate::cpu::{self, Call, F_SETSIG, KICK};
use crate::procfs::{self, KernelMapping};
use crate::{job, lock, report};

/// Each copy takes a descriptor, and a few microseconds of every round trip.
const COPIES_MAX: usize = 16;
const F_SETOWN_EX: i32 = 15;
const F_OWNER_TID: i32 = 0;

/// Closing any descriptor of a file releases the process's POSIX locks on it. A process that has ever taken such
/// a lock therefore gets no copies.
pub(crate) static USES_RECORD_LOCKS: AtomicBool = AtomicBool::new(false);

#[derive(Debug)]
struct Copy {
    addresses: Range<usize>,
    file: OwnedFd,
    /// The watch ends with its first event, and its number is not used again.
    watch: i32,
}

impl Copy {
    fn of(mapping: &KernelMapping) -> Option<Self> {
        if mapping.protection != libc::PROT_READ {
            return None;
        }
        let found = rustix::fs::open(mapping.path(), OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?;
        let status = rustix::fs::fstat(&found).ok()?;
        let is_suitable = (status.st_dev, status.st_ino) == mapping.identity
            && FileType::from_raw_mode(status.st_mode).is_file()
            && procfs::LOCAL_FILE_SYSTEMS.contains(&rustix::fs::fstatfs(&found).ok()?.f_type);
        if !is_suitable {
            return None;
        }
        let file = report::try_keep(&File::open(procfs::link_to(found.as_raw_fd())).ok()?).ok()?;
        let mut copy = Self { addresses: mapping.addresses.clone(), file, watch: 0 };
        copy.watch = copy.find_watch()?;
        copy.is_current().then_some(copy)
    }

    /// Returns the file's watch, which is a new one if it has none.
    fn find_watch(&self) -> Option<i32> {
        let flags = WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE | WatchFlags::ONESHOT | WatchFlags::MASK_ADD;
        inotify::add_watch(job::watcher()?, procfs::link_to(self.file.as_raw_fd()), flags).ok()
    }

    fn has_no_writer(&self) -> bool {
        let control = |command: i32, argument: usize| {
            Call::new(libc::SYS_fcntl, &[self.file.as_raw_fd() as usize, command as usize, argument])
                .make()
                .is_ok()
        };
        // A writer that opens the file just now makes the kernel send a signal, which this thread ignores.
        let owner = [F_OWNER_TID, cpu::thread_id()];
        control(F_SETOWN_EX, owner.as_ptr() as usize)
            && control(F_SETSIG, KICK as usize)
            && control(libc::F_SETLEASE, libc::F_RDLCK as usize)
            && control(libc::F_SETLEASE, libc::F_UNLCK as usize)
    }

    /// The kernel reports that a writer has closed the file before it stops counting that writer.
    fn is_current(&self) -> bool {
        self.has_no_writer() && self.find_watch() == Some(self.watch)
    }
}

impl Drop for Copy {
    fn drop(&mut self) {
        report::forget(&self.file);
    }
}

#[derive(Debug, Default)]
pub(super) struct Copies {
    held: Vec<Copy>,
    /// The mappings that have been examined in vain, such as those of semaphores.
    refused: RangeSet<usize>,
}

impl Image {
    /// Gives the worker a copy of the mapping of rank 0 at an address. Returns false if it cannot have one.
    pub(crate) fn copy_mapping(&self, address: usize) -> bool {
        let mut map = lock(&self.map);
        if map.copies.refused.contains(&address)
            || map.copies.held.len() == COPIES_MAX
            || USES_RECORD_LOCKS.load(SeqCst)
        {
            return false;
        }
        if map.regions.contains_key(&address) {
            // Another thread may just have made the copy. Otherwise this is a write, which rank 0 refuses.
            return false;
        }
        let Some(mapping) = procfs::mapping_at(address) else { return false };
        // Unlike the kernel's cache of a file, a copy cannot be evicted.
        let fits = mapping.addresses.len() <= self.peer.host.memory_bytes / 2;
        let Some(copy) = fits.then(|| Copy::of(&mapping)).flatten() else {
            map.copies.refused.insert(mapping.addresses);
            return false;
        };
        let source =
            FileSource::new(mapping.path(), mapping.identity, mapping.addresses.start, mapping.offset);
        self.reset(&mut map, mapping.addresses, Region::new(libc::PROT_READ, Some(source)));
        map.copies.held.push(copy);
        true
    }

    /// Takes away the copies whose files may have changed. This must precede each departure of a thread.
    pub(crate) fn verify_copies(&self) {
        self.verify_copies_in(&mut lock(&self.map));
    }

    pub(super) fn verify_copies_in(&self, map: &mut Map) {
        self.drop_copies_if(map, |copy| !copy.is_current());
    }

    /// Makes a call that changes mappings of rank 0 in a range.
    pub(crate) fn change_real_mappings<T>(&self, range: &Range<usize>, call: impl FnOnce() -> T) -> T {
        let mut map = lock(&self.map);
        self.drop_copies_in(&mut map, range);
        call()
    }

    pub(super) fn drop_copies_in(&self, map: &mut Map, range: &Range<usize>) {
        if !range.is_empty() {
            self.drop_copies_if(map, |copy| !super::overlap(&copy.addresses, range).is_empty());
            map.copies.refused.remove(range.clone());
        }
    }

    fn drop_copies_if(&self, map: &mut Map, condition: impl Fn(&Copy) -> bool) {
        let dropped: Vec<_> = map.copies.held.extract_if(.., |copy| condition(copy)).collect();
        for copy in dropped {
            self.remove(map, copy.addresses.clone());
        }
    }
}

/// Prepares for a call that takes a POSIX lock.
pub(crate) fn before_record_lock() {
    USES_RECORD_LOCKS.store(true, SeqCst);
    super::if_away(|image| image.change_real_mappings(&(0..usize::MAX), || ()));
}
