//! The table of the address ranges at which this process maps SciFS files. Every operation on an address
//! starts here, whether the application called mmap(2) or the library made the mapping.
//!
//! `scifs exec` consults the table in every pthread call, including those from malloc and from signal
//! handlers. Lookups therefore neither lock nor allocate: the table is a sorted array under a sequence lock.
//! The preload library exports its table, and libscifs uses that one if it is present, so each sees the
//! other's mappings.

#![allow(unsafe_code)]

use std::ffi::CStr;
use std::num::NonZeroU64;
use std::os::fd::BorrowedFd;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU64, AtomicUsize, fence};

use rustix::io::Errno;
use scifs_abi::FileKey;

use super::pinned::PinnedPages;
use crate::sys::{self, Identity};

/// Slightly above the default `vm.max_map_count`. Unused entries occupy no memory.
const RANGES_MAX: usize = 1 << 16;
/// A function of the preload library that returns [`own_table`]. The suffix versions the table's layout.
const EXPORTED_TABLE: &CStr = c"scifs_preload_ranges_v3";

/// Names what keeps a mapping's file open: the descriptor of one of the library's own mappings, or the anchor
/// of one of the application's. Handles grow with time, and are unique among all copies of the library that
/// share the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Handle(NonZeroU64);

impl Handle {
    pub(crate) fn allocate() -> Self {
        let earlier = table().handles.fetch_add(1, Relaxed);
        Self(NonZeroU64::MIN.saturating_add(earlier))
    }

    pub(crate) fn number(self) -> u64 {
        self.0.get()
    }
}

/// A file on a particular mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct File {
    pub(crate) device: u64,
    pub(crate) key: FileKey,
    /// The secret of the key that proves write access, or 0.
    pub(crate) write_secret: u64,
    pub(crate) is_lazy: bool,
    /// `None` if the application mapped the file itself, on the FUSE path.
    pub(crate) handle: Option<Handle>,
}

impl File {
    /// Identifies an open file. Fails if it is not on a SciFS mount.
    pub fn of(file: BorrowedFd<'_>) -> Result<Self, Errno> {
        let key = sys::ioctl::key(file)?;
        let write_secret = match sys::ioctl::write_key(file) {
            Ok(reply) => reply.data.secret,
            Err(Errno::INTR) => return Err(Errno::INTR),
            Err(_) => 0,
        };
        let device = Identity::of(file)?.device;
        Ok(Self { device, key: key.data, write_secret, is_lazy: key.result != 0, handle: None })
    }

    /// Returns whether the descriptor was open for writing.
    pub fn is_writable(&self) -> bool {
        self.write_secret != 0
    }
}

/// A mapping of part of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    pub start: usize,
    pub end: usize,
    /// The file offset of `start`.
    pub offset: u64,
    pub file: File,
}

impl Range {
    /// Returns the file offset of an address.
    #[inline]
    pub fn offset_of(&self, address: usize) -> u64 {
        self.offset.wrapping_add(address.wrapping_sub(self.start) as u64)
    }
}

/// A [`Range`] in atomic words, since readers race with the writer.
#[derive(Debug)]
#[repr(C)]
struct Entry {
    start: AtomicUsize,
    end: AtomicUsize,
    offset: AtomicU64,
    device: AtomicU64,
    inode: AtomicU64,
    secret: AtomicU64,
    write_secret: AtomicU64,
    /// The handle or 0, shifted left by one, and `is_lazy` in bit 0. Sharing a word keeps an entry at the
    /// size of a cache line.
    handle_and_lazy: AtomicU64,
}

impl Entry {
    const fn zeroed() -> Self {
        Self {
            start: AtomicUsize::new(0),
            end: AtomicUsize::new(0),
            offset: AtomicU64::new(0),
            device: AtomicU64::new(0),
            inode: AtomicU64::new(0),
            secret: AtomicU64::new(0),
            write_secret: AtomicU64::new(0),
            handle_and_lazy: AtomicU64::new(0),
        }
    }

    #[inline]
    fn load(&self) -> Range {
        let handle_and_lazy = self.handle_and_lazy.load(Relaxed);
        let file = File {
            device: self.device.load(Relaxed),
            key: FileKey { inode: self.inode.load(Relaxed), secret: self.secret.load(Relaxed) },
            write_secret: self.write_secret.load(Relaxed),
            is_lazy: handle_and_lazy & 1 != 0,
            handle: NonZeroU64::new(handle_and_lazy >> 1).map(Handle),
        };
        Range {
            start: self.start.load(Relaxed),
            end: self.end.load(Relaxed),
            offset: self.offset.load(Relaxed),
            file,
        }
    }

    fn store(&self, range: Range) {
        let file = range.file;
        let handle = file.handle.map_or(0, Handle::number);
        self.start.store(range.start, Relaxed);
        self.end.store(range.end, Relaxed);
        self.offset.store(range.offset, Relaxed);
        self.device.store(file.device, Relaxed);
        self.inode.store(file.key.inode, Relaxed);
        self.secret.store(file.key.secret, Relaxed);
        self.write_secret.store(file.write_secret, Relaxed);
        self.handle_and_lazy.store(handle << 1 | u64::from(file.is_lazy), Relaxed);
    }
}

#[derive(Debug)]
#[repr(C)]
pub struct Table {
    /// Odd during a change.
    version: AtomicU64,
    count: AtomicUsize,
    /// Held by a writer, and across fork.
    is_locked: AtomicBool,
    /// How many handles have been allocated.
    handles: AtomicU64,
    /// Consulted only for lazy ranges, and cleared before one is inserted.
    pinned: PinnedPages,
    /// Sorted by descending address, the order in which the kernel tends to place mappings.
    entries: [Entry; RANGES_MAX],
}

static OWN: Table = Table {
    version: AtomicU64::new(0),
    count: AtomicUsize::new(0),
    is_locked: AtomicBool::new(false),
    handles: AtomicU64::new(0),
    pinned: PinnedPages::new(),
    entries: [const { Entry::zeroed() }; RANGES_MAX],
};
static CURRENT: AtomicPtr<Table> = AtomicPtr::new((&raw const OWN).cast_mut());

pub fn own_table() -> &'static Table {
    &OWN
}

#[inline]
fn table() -> &'static Table {
    // SAFETY: the pointer refers to a static table in a library that is never unloaded.
    unsafe { &*CURRENT.load(Relaxed) }
}

/// Switches to the preload library's table, if there is one. Must precede the first change.
pub(crate) fn share_with_preload() {
    // SAFETY: the name is NUL-terminated.
    let symbol = unsafe { libc::dlsym(libc::RTLD_DEFAULT, EXPORTED_TABLE.as_ptr()) };
    // SAFETY: the preload library defines the symbol with this type, and null becomes `None`.
    let exported: Option<extern "C" fn() -> *mut Table> = unsafe { std::mem::transmute(symbol) };
    if let Some(exported) = exported {
        CURRENT.store(exported(), Relaxed);
    }
}

/// Returns a number that changes whenever the table does.
#[inline]
pub(crate) fn version() -> u64 {
    table().version.load(Acquire)
}

#[inline]
pub(crate) fn pinned() -> &'static PinnedPages {
    &table().pinned
}

/// Returns the highest range that overlaps `start..end`.
#[inline]
pub fn overlapping(start: usize, end: usize) -> Option<Range> {
    let table = table();
    if table.count.load(Relaxed) == 0 {
        return None;
    }
    table.read(|| table.get(table.position(end)).filter(|range| range.end > start))
}

/// Returns the range that contains the address.
#[inline]
pub fn find(address: usize) -> Option<Range> {
    overlapping(address, address.saturating_add(1))
}

/// Returns any range that satisfies the predicate, which may be called on inconsistent data.
pub(crate) fn search(predicate: impl Fn(&Range) -> bool) -> Option<Range> {
    let table = table();
    table.read(|| table.used().iter().map(Entry::load).find(&predicate))
}

/// Records a new mapping, which replaces any that it overlaps. Fails with ENOMEM if the table is full.
pub(crate) fn insert(range: Range) -> Result<(), Errno> {
    if range.file.is_lazy {
        // The cache is keyed by address, and an earlier mapping may have used the same addresses.
        pinned().clear();
    }
    replace(range.start, range.end, Some(range))
}

/// Forgets an address range. Call it before unmapping, because another thread may then reuse the addresses.
pub fn remove(start: usize, end: usize) -> Result<(), Errno> {
    if overlapping(start, end).is_none() {
        return Ok(());
    }
    replace(start, end, None)
}

fn replace(start: usize, end: usize, new: Option<Range>) -> Result<(), Errno> {
    // A signal handler that looked up an address would wait for ever for the change to finish.
    sys::without_signals(|| table().lock().replace(start, end, new))
}

impl Table {
    /// Repeats `read` until no change has overlapped with it.
    #[inline]
    fn read<T>(&self, read: impl Fn() -> T) -> T {
        loop {
            let version = self.version.load(Acquire);
            let result = read();
            fence(Acquire);
            if version.is_multiple_of(2) && self.version.load(Relaxed) == version {
                return result;
            }
            std::thread::yield_now();
        }
    }

    #[inline]
    fn used(&self) -> &[Entry] {
        &self.entries[..self.count.load(Relaxed).min(RANGES_MAX)]
    }

    /// Returns the index of the first range that starts below `address`.
    #[inline]
    fn position(&self, address: usize) -> usize {
        self.used().partition_point(|entry| entry.start.load(Relaxed) >= address)
    }

    #[inline]
    fn get(&self, index: usize) -> Option<Range> {
        self.used().get(index).map(Entry::load)
    }

    /// Excludes other writers. This is a spin lock because copies of the library that were built by different
    /// compilers share it, and the standard mutex has no stable layout.
    pub(crate) fn lock(&self) -> Writer<'_> {
        while self.is_locked.swap(true, Acquire) {
            std::thread::yield_now();
        }
        Writer(self)
    }
}

/// The right to change a table. Readers continue while it is held.
pub(crate) struct Writer<'table>(&'table Table);

impl Writer<'_> {
    /// Cuts `start..end` out of the existing ranges, and puts `new` in its place.
    fn replace(&self, start: usize, end: usize, new: Option<Range>) -> Result<(), Errno> {
        let table = self.0;
        let count = table.used().len();

        // The entries `first..old_tail` overlap the cut. The outermost ones may extend beyond it.
        let first = table.position(end);
        let mut old_tail = first;
        let mut above = None;
        let mut below = None;
        while let Some(range) = table.get(old_tail)
            && range.end > start
        {
            if range.end > end {
                above = Some(Range { start: end, offset: range.offset_of(end), ..range });
            }
            if range.start < start {
                below = Some(Range { end: start, ..range });
            }
            old_tail += 1;
        }

        let added = [above, new, below];
        let new_tail = first + added.iter().flatten().count();
        let tail_length = count - old_tail;
        if new_tail + tail_length > RANGES_MAX {
            return Err(Errno::NOMEM);
        }

        table.version.fetch_add(1, AcqRel);
        self.move_entries(old_tail, new_tail, tail_length);
        for (index, range) in added.into_iter().flatten().enumerate() {
            table.entries[first + index].store(range);
        }
        table.count.store(new_tail + tail_length, Relaxed);
        table.version.fetch_add(1, Release);
        Ok(())
    }

    /// Works like memmove(3).
    fn move_entries(&self, from: usize, to: usize, count: usize) {
        let entries = &self.0.entries;
        if to > from {
            for index in (0..count).rev() {
                entries[to + index].store(entries[from + index].load());
            }
        } else {
            for index in 0..count {
                entries[to + index].store(entries[from + index].load());
            }
        }
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        self.0.is_locked.store(false, Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookups_agree_with_a_model_after_overlapping_changes() {
        const BASE: usize = 1 << 60;
        let mut model = [None; 40];
        let mut random = 1_usize;
        let mut below = |bound: usize| {
            random = random.wrapping_mul(6364136223846793005).wrapping_add(1);
            (random >> 33) % bound
        };
        for inode in 0..2000 {
            let start = below(model.len());
            let end = start + 1 + below((model.len() - start).min(9));
            let file = File {
                device: 1,
                key: FileKey { inode, secret: 2 },
                write_secret: 3,
                is_lazy: false,
                handle: None,
            };
            let is_mapping = below(3) > 0;
            let range = Range { start: BASE + start, end: BASE + end, offset: 100, file };
            if is_mapping { insert(range) } else { remove(range.start, range.end) }.unwrap();
            for (entry, offset) in model[start..end].iter_mut().zip(100..) {
                *entry = is_mapping.then_some((inode, offset));
            }
            for (at, expected) in model.iter().enumerate() {
                let found = find(BASE + at).map(|range| (range.file.key.inode, range.offset_of(BASE + at)));
                assert_eq!(found, *expected, "address {at} after change {inode}");
            }
        }
    }

    #[test]
    fn both_parts_of_a_split_range_keep_its_handle() {
        const BASE: usize = 1 << 61;
        let key = FileKey { inode: 1, secret: 2 };
        let file = File { device: 1, key, write_secret: 3, is_lazy: true, handle: Some(Handle::allocate()) };
        insert(Range { start: BASE, end: BASE + 30, offset: 0, file }).unwrap();
        remove(BASE + 10, BASE + 20).unwrap();
        assert_eq!(find(BASE), Some(Range { start: BASE, end: BASE + 10, offset: 0, file }));
        assert_eq!(find(BASE + 10), None);
        assert_eq!(find(BASE + 20), Some(Range { start: BASE + 20, end: BASE + 30, offset: 20, file }));
    }
}
