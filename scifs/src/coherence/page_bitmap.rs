//! An ordered set of pages that adds or removes a run with one operation for every 64 pages.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::RangeInclusive;

use super::ids::{PageId, Segments};

const WORD_PAGES: u32 = u64::BITS;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct PageBitmap {
    /// The key is the page of a word's lowest bit. No word is zero, so equal sets have equal maps.
    words: BTreeMap<PageId, u64>,
    len: usize,
}

impl PageBitmap {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn contains(&self, page: PageId) -> bool {
        self.words.get(&word_of(page)).is_some_and(|word| word & bit_of(page) != 0)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = PageId> {
        self.words.iter().flat_map(|(first, word)| pages_of(*first, *word))
    }

    pub(super) fn range(&self, pages: RangeInclusive<PageId>) -> impl Iterator<Item = PageId> {
        let words = self.words.range(word_of(*pages.start())..=*pages.end());
        words.flat_map(|(first, word)| pages_of(*first, *word)).filter(move |page| pages.contains(page))
    }

    pub(super) fn insert(&mut self, page: PageId) {
        self.set_bits(word_of(page), bit_of(page));
    }

    pub(super) fn remove(&mut self, page: PageId) {
        self.clear_bits(word_of(page), bit_of(page));
    }

    /// Adds `pages` pages of one extent if the first one is in the set, and removes them otherwise.
    pub(super) fn copy_first(&mut self, first: PageId, pages: u16) {
        let is_member = self.contains(first);
        let pages = u32::from(pages);
        let mut done = 0;
        while done < pages {
            let page = PageId { index: first.index + done, ..first };
            let shift = page.index % WORD_PAGES;
            let count = (pages - done).min(WORD_PAGES - shift);
            let bits = (u64::MAX >> (WORD_PAGES - count)) << shift;
            if is_member {
                self.set_bits(word_of(page), bits);
            } else {
                self.clear_bits(word_of(page), bits);
            }
            done += count;
        }
    }

    pub(super) fn forget(&mut self, segments: Segments) {
        for (_, word) in self.words.extract_if(segments.pages(), |_, _| true) {
            self.len -= word.count_ones() as usize;
        }
    }

    fn set_bits(&mut self, first: PageId, bits: u64) {
        let word = self.words.entry(first).or_default();
        self.len += (bits & !*word).count_ones() as usize;
        *word |= bits;
    }

    fn clear_bits(&mut self, first: PageId, bits: u64) {
        let Entry::Occupied(mut word) = self.words.entry(first) else { return };
        self.len -= (bits & word.get()).count_ones() as usize;
        *word.get_mut() &= !bits;
        if *word.get() == 0 {
            word.remove();
        }
    }
}

fn word_of(page: PageId) -> PageId {
    PageId { index: page.index - page.index % WORD_PAGES, ..page }
}

fn bit_of(page: PageId) -> u64 {
    1 << (page.index % WORD_PAGES)
}

fn pages_of(first: PageId, word: u64) -> impl Iterator<Item = PageId> {
    let bits = word.trailing_zeros()..WORD_PAGES - word.leading_zeros();
    bits.filter(move |bit| word & (1 << bit) != 0)
        .map(move |bit| PageId { index: first.index + bit, ..first })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coherence::SegmentId;

    #[test]
    fn runs_span_words_and_leave_no_trace_when_removed() {
        // The last extent of a segment would reveal an overflow.
        let page = |offset| PageId { segment: SegmentId(1), index: u32::MAX - 511 + offset };
        let mut set = PageBitmap::default();
        set.insert(page(60));
        set.copy_first(page(60), 452);
        set.remove(page(63));
        set.copy_first(page(63), 130);
        assert!(set.iter().eq((60..63).chain(193..512).map(page)));
        assert!(set.range(page(62)..=page(194)).eq([62, 193, 194].map(page)));
        assert_eq!(set.len(), set.iter().count());

        let mut forgotten = set.clone();
        forgotten.forget((SegmentId(1)..=SegmentId(1)).into());
        assert_eq!(forgotten, PageBitmap::default());
        set.copy_first(page(0), 512);
        assert_eq!(set, PageBitmap::default());
    }
}
