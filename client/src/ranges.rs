//! The address ranges at which this process maps SciFS files.
//!
//! `scifs exec` consults the table in every pthread call, including those from malloc and from signal
//! handlers. Lookups therefore neither lock nor allocate: the table is a sorted array under a sequence lock.
//! The preload library exports its table, and libscifs uses that one if it is present, so each sees the
//! other's mappings.

#![allow(unsafe_code)]

use std::ffi::CStr;
use std::os::fd::BorrowedFd;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU64, AtomicUsize, fence};

use nix::sys::signal::{SigSet, SigmaskHow};
use rustix::io::Errno;

use crate::abi::FileKey;
use crate::pinned::PinnedPages;
use crate::{Error, control, sys, threads};

/// Slightly above the default `vm.max_map_count`. Unused entries occupy no memory.
const RANGES_MAX: usize = 1 << 16;
/// A function of the preload library that returns [`own_table`]. The suffix versions the table's layout.
const EXPORTED_TABLE: &CStr = c"scifs_preload_ranges_v2";

/// A file on a particular mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct File {
    pub(crate) device: u64,
    pub(crate) key: FileKey,
    /// The secret of the key that proves write access, or 0.
    pub(crate) write_secret: u64,
    pub(crate) is_lazy: bool,
}

impl File {
    /// Identifies an open file. Fails if it is not on a SciFS mount.
    pub fn of(file: BorrowedFd<'_>) -> Result<Self, Errno> {
        let (is_lazy, key) = sys::ioctl::key(file)?;
        let key = FileKey::from_bytes(&key).map_err(|_| Errno::PROTO)?;
        let write_key = sys::ioctl::write_key(file).ok().and_then(|(_, key)| FileKey::from_bytes(&key).ok());
        let write_secret = write_key.map_or(0, |key| key.secret);
        Ok(Self { device: control::identity(file)?.0, key, write_secret, is_lazy: is_lazy != 0 })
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

#[derive(Debug)]
#[repr(C)]
pub struct Table {
    /// Odd during a change.
    version: AtomicU64,
    count: AtomicUsize,
    /// Held by a writer, and across fork.
    is_locked: AtomicBool,
    /// Consulted only for lazy ranges, and cleared before one is inserted.
    pinned: PinnedPages,
    /// Sorted by descending address, the order in which the kernel tends to place mappings.
    entries: [[AtomicU64; 8]; RANGES_MAX],
}

static OWN: Table = Table {
    version: AtomicU64::new(0),
    count: AtomicUsize::new(0),
    is_locked: AtomicBool::new(false),
    pinned: PinnedPages::new(),
    entries: [const { [const { AtomicU64::new(0) }; 8] }; RANGES_MAX],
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
pub(crate) fn init() {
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

/// Returns the range that must contain the address.
#[inline]
pub(crate) fn require(address: usize) -> Result<Range, Error> {
    let retry = || {
        // A process that has mapped nothing through libscifs has not switched to the preload library's table.
        threads::init();
        find(address)
    };
    find(address).or_else(retry).ok_or(Error::NotMapped { address })
}

/// Returns any range that satisfies the predicate, which may be called on inconsistent data.
pub(crate) fn search(predicate: impl Fn(&Range) -> bool) -> Option<Range> {
    let table = table();
    table.read(|| (0..).map_while(|index| table.get(index)).find(&predicate))
}

/// Records a new mapping, which replaces any that it overlaps. Fails with ENOMEM if the table is full.
pub fn insert(range: Range) -> Result<(), Errno> {
    threads::init();
    if range.file.is_lazy {
        pinned().clear();
    }
    replace(range.start, range.end, Some(range))
}

/// Forgets an address range. Call it before unmapping, because another thread may then reuse the addresses.
pub fn remove(start: usize, end: usize) -> Result<(), Errno> {
    if overlapping(start, end).is_some() { replace(start, end, None) } else { Ok(()) }
}

fn replace(start: usize, end: usize, new: Option<Range>) -> Result<(), Errno> {
    // A signal handler that looked up an address would wait for ever for the change to finish.
    let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK);
    let result = table().replace(start, end, new);
    let _ = mask.and_then(|mask| mask.thread_set_mask());
    result
}

impl Table {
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
    fn used(&self) -> &[[AtomicU64; 8]] {
        &self.entries[..self.count.load(Relaxed).min(RANGES_MAX)]
    }

    /// Returns the index of the first range that starts below `address`.
    #[inline]
    fn position(&self, address: usize) -> usize {
        self.used().partition_point(|[start, ..]| start.load(Relaxed) >= address as u64)
    }

    #[inline]
    fn get(&self, index: usize) -> Option<Range> {
        let [start, end, offset, device, inode, secret, write_secret, is_lazy] =
            self.used().get(index)?.each_ref().map(|word| word.load(Relaxed));
        let file = File { device, key: FileKey { inode, secret }, write_secret, is_lazy: is_lazy != 0 };
        Some(Range { start: start as usize, end: end as usize, offset, file })
    }

    fn set(&self, index: usize, Range { start, end, offset, file }: Range) {
        let words = [
            start as u64,
            end as u64,
            offset,
            file.device,
            file.key.inode,
            file.key.secret,
            file.write_secret,
            file.is_lazy.into(),
        ];
        self.entries[index].iter().zip(words).for_each(|(entry, word)| entry.store(word, Relaxed));
    }

    pub(crate) fn lock(&self) {
        while self.is_locked.swap(true, Acquire) {
            std::thread::yield_now();
        }
    }

    pub(crate) fn unlock(&self) {
        self.is_locked.store(false, Release);
    }

    fn replace(&self, start: usize, end: usize, new: Option<Range>) -> Result<(), Errno> {
        self.lock();
        let (first, count) = (self.position(end), self.used().len());
        let overlapped = || (first..).map_while(|index| self.get(index).filter(|range| range.end > start));
        let above = overlapped().next().filter(|range| range.end > end);
        let above = above.map(|range| Range { start: end, offset: range.offset_of(end), ..range });
        let below = overlapped().last().filter(|range| range.start < start);
        let added = [above, new, below.map(|range| Range { end: start, ..range })].into_iter().flatten();
        let (old_tail, new_tail) = (first + overlapped().count(), first + added.clone().count());
        let fits = count - old_tail + new_tail <= RANGES_MAX;
        if fits {
            self.version.fetch_add(1, AcqRel);
            let shift = |index: usize| {
                let (from, to) = (&self.entries[old_tail + index], &self.entries[new_tail + index]);
                from.iter().zip(to).for_each(|(from, to)| to.store(from.load(Relaxed), Relaxed));
            };
            let tail = 0..count - old_tail;
            if new_tail > old_tail {
                tail.rev().for_each(shift)
            } else {
                tail.for_each(shift)
            }
            added.enumerate().for_each(|(index, range)| self.set(first + index, range));
            self.count.store(count - old_tail + new_tail, Relaxed);
            self.version.fetch_add(1, Release);
        }
        self.unlock();
        if fits { Ok(()) } else { Err(Errno::NOMEM) }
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
            let file = File { device: 1, key: FileKey { inode, secret: 2 }, write_secret: 3, is_lazy: false };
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
}
