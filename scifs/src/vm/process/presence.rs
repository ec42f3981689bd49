//! Tracks which pages may be in a process's page tables, using one bitmap per extent.
//!
//! A false positive costs a system call; a false negative would lose stores.

use rustc_hash::FxHashMap;

use crate::coherence::limits::EXTENT_PAGES;

type Bits = [u64; EXTENT_PAGES as usize / 64];

#[derive(Clone, Debug, Default)]
pub(super) struct Presence(FxHashMap<(u64, u32), Bits>);

impl Presence {
    pub(super) fn add(&mut self, inode: u64, page: u32) {
        let Position { extent, word, bit } = Position::of(page);
        let bits = self.0.entry((inode, extent)).or_default();
        if let Some(word) = bits.get_mut(word) {
            *word |= bit;
        }
    }

    pub(super) fn has(&self, inode: u64, page: u32) -> bool {
        let Position { extent, word, bit } = Position::of(page);
        let bits = self.0.get(&(inode, extent)).and_then(|bits| bits.get(word));
        bits.is_some_and(|word| word & bit != 0)
    }

    pub(super) fn remove(&mut self, inode: u64, page: u32) {
        let Position { extent, word, bit } = Position::of(page);
        let Some(bits) = self.0.get_mut(&(inode, extent)) else { return };
        if let Some(word) = bits.get_mut(word) {
            *word &= !bit;
        }
        if bits.iter().all(|word| *word == 0) {
            self.0.remove(&(inode, extent));
        }
    }

    pub(super) fn forget(&mut self, inode: u64) {
        self.0.retain(|(known, _), _| *known != inode);
    }
}

/// Where a page is recorded.
struct Position {
    extent: u32,
    word: usize,
    bit: u64,
}

impl Position {
    fn of(page: u32) -> Self {
        let within = page % EXTENT_PAGES;
        Self { extent: page / EXTENT_PAGES, word: within as usize / 64, bit: 1 << (within % 64) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_present_until_removed() {
        let mut presence = Presence::default();
        for page in [0, 63, 64, 511, 512, u32::MAX] {
            presence.add(1, page);
        }
        assert!(
            presence.has(1, 511) && presence.has(1, u32::MAX) && !presence.has(1, 1) && !presence.has(2, 0)
        );
        presence.remove(1, 511);
        presence.remove(1, 5_000);
        assert!(!presence.has(1, 511) && presence.has(1, 512));
    }

    #[test]
    fn empty_bitmaps_are_freed() {
        let mut presence = Presence::default();
        for page in 0..10_000 {
            presence.add(1, page);
        }
        for page in 0..10_000 {
            presence.remove(1, page);
        }
        presence.add(2, 7);
        presence.forget(2);
        assert!(presence.0.is_empty());
    }
}
