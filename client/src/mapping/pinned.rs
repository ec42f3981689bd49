//! Remembers which pages of lazy mappings this process has pinned, so that locking needs no system call.
//!
//! The cache is direct-mapped and lock-free. A miss only repeats the request, which is idempotent.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

/// The unit of coherence.
pub(crate) const PAGE_BYTES: usize = 4096;
/// Covers 2 GiB of adjacent addresses without a conflict. Unused entries occupy no memory.
const ENTRIES: usize = 1 << 14;
const PAGES_PER_ENTRY: usize = 32;
/// Separates files whose addresses differ by a power of two.
const STRIDE: usize = 10_127;

/// Each entry holds a tag in its high half, and a bitmap of adjacent pages in its low half.
#[derive(Debug)]
#[repr(transparent)]
pub(crate) struct PinnedPages([AtomicU64; ENTRIES]);

/// Where the cache records one page.
struct Slot<'cache> {
    entry: &'cache AtomicU64,
    tag: u64,
    bit: u64,
}

impl PinnedPages {
    pub(crate) const fn new() -> Self {
        Self([const { AtomicU64::new(0) }; ENTRIES])
    }

    #[inline]
    fn locate(&self, address: usize) -> Slot<'_> {
        let page = address / PAGE_BYTES;
        let group = page / PAGES_PER_ENTRY;
        let tag = group / ENTRIES;
        let entry = &self.0[(group + tag * STRIDE) % ENTRIES];
        Slot { entry, tag: tag as u64, bit: 1 << (page % PAGES_PER_ENTRY) }
    }

    #[inline]
    pub(crate) fn contains(&self, address: usize) -> bool {
        let Slot { entry, tag, bit } = self.locate(address);
        let entry = entry.load(Acquire);
        entry >> 32 == tag && entry & bit != 0
    }

    pub(crate) fn insert(&self, address: usize) {
        let Slot { entry, tag, bit } = self.locate(address);
        let add = |old: u64| Some(if old >> 32 == tag { old } else { tag << 32 } | bit);
        let _ = entry.try_update(Release, Relaxed, add);
    }

    pub(crate) fn clear(&self) {
        for entry in &self.0 {
            // A store to every entry would make the kernel allocate the whole array.
            if entry.load(Relaxed) != 0 {
                entry.store(0, Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conflict_evicts_pages_and_never_adds_any() {
        static PAGES: PinnedPages = PinnedPages::new();
        let first = 0x2000_0000_0000;
        let conflicting = first + (ENTRIES - STRIDE + ENTRIES) * PAGES_PER_ENTRY * PAGE_BYTES;
        PAGES.insert(first);
        PAGES.insert(first + 2 * PAGE_BYTES);
        let present = |base: usize| [0, 1, 2].map(|page| PAGES.contains(base + page * PAGE_BYTES + 8));
        assert_eq!((present(first), present(conflicting)), ([true, false, true], [false; 3]));
        PAGES.insert(conflicting + PAGE_BYTES);
        assert_eq!((present(first), present(conflicting)), ([false; 3], [false, true, false]));
        PAGES.clear();
        assert_eq!(present(conflicting), [false; 3]);
    }
}
