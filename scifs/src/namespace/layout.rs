//! Maps the pages of a file to generations.
//!
//! Truncation and hole punching assign a range to a new generation, whose pages initially read as zeros. A
//! sparse file may have millions of pieces, and every change, query and open passes its layout on. Clones
//! therefore share their memory, and no operation visits pieces that it does not concern.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::LazyLock;

use imbl::OrdSet;
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::fields;
use super::limits::{LAYOUT_HEAP_BYTES, PIECE_HEAP_BYTES};

/// A range of pages with the same generation. It extends to the start of the next piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Piece {
    pub first_page: u32,
    pub generation: u32,
}

/// The pieces of a file. The first starts at page 0.
#[derive(Clone)]
pub struct Layout {
    /// The first page and the generation of each piece, as one key.
    by_page: OrdSet<u64>,
    /// The same with the halves of the key swapped.
    by_generation: OrdSet<u64>,
}

impl Default for Layout {
    fn default() -> Self {
        // Most files are never truncated, so they can all share one layout.
        static WHOLE: LazyLock<Layout> = LazyLock::new(|| Layout::new(&[]));
        WHOLE.clone()
    }
}

impl Layout {
    /// Creates a layout from pieces with distinct first pages. Pages before them belong to generation 0.
    pub fn new(pieces: &[Piece]) -> Self {
        let mut layout = Self { by_page: OrdSet::new(), by_generation: OrdSet::new() };
        for piece in pieces {
            layout.insert(*piece);
        }
        if pieces.iter().all(|piece| piece.first_page > 0) {
            layout.insert(Piece { first_page: 0, generation: 0 });
        }
        layout
    }

    pub fn piece_count(&self) -> usize {
        self.by_page.len()
    }

    /// Estimates the heap memory that the weight of the pieces does not cover.
    pub(super) fn extra_heap_bytes(&self) -> usize {
        if self.newest() == 0 { 0 } else { LAYOUT_HEAP_BYTES + self.piece_count() * PIECE_HEAP_BYTES }
    }

    /// Iterates over the pieces in ascending order.
    pub fn pieces(&self) -> impl Iterator<Item = Piece> {
        self.pieces_from(0)
    }

    fn pieces_from(&self, page: u32) -> impl Iterator<Item = Piece> {
        let piece = |key| Piece { first_page: high(key), generation: low(key) };
        self.by_page.range(key(page, 0)..).map(piece)
    }

    /// Returns the generation of a page.
    pub fn generation(&self, page: u32) -> u32 {
        self.by_page.get_prev(&key(page, u32::MAX)).map_or(0, low)
    }

    /// Returns the last page of the piece that contains `page`.
    pub fn piece_end(&self, page: u32) -> u32 {
        let next = page.checked_add(1).and_then(|next| self.by_page.get_next(&key(next, 0)));
        next.map_or(u32::MAX, |next| high(next) - 1)
    }

    /// Splits a non-empty range of pages at the boundaries of pieces, and returns each part with its
    /// generation.
    pub fn runs(&self, pages: RangeInclusive<u32>) -> impl Iterator<Item = (u32, RangeInclusive<u32>)> {
        let last = *pages.end();
        let run = move |page| (self.generation(page), page..=self.piece_end(page).min(last));
        std::iter::successors(Some(run(*pages.start())), move |(_, previous)| {
            (*previous.end() < last).then(|| run(previous.end() + 1))
        })
    }

    /// Iterates over the pieces by generation and then by page, from page `page` of `generation` on. The first
    /// piece is cut off before that page.
    pub(super) fn pieces_by_generation(&self, generation: u32, page: u32) -> impl Iterator<Item = Piece> {
        let partial = (self.generation(page) == generation).then_some(Piece { first_page: page, generation });
        let later = self.by_generation.range(key(generation, page) + 1..);
        partial.into_iter().chain(later.map(|key| Piece { first_page: low(key), generation: high(key) }))
    }

    /// Returns the highest generation, which grows with every change.
    pub fn newest(&self) -> u32 {
        self.by_generation.get_max().map_or(0, high)
    }

    /// Returns whether any page belongs to a generation.
    pub fn has(&self, generation: u32) -> bool {
        self.by_generation.get_prev(&key(generation, u32::MAX)).map(high) == Some(generation)
    }

    /// Returns the inclusive page ranges whose generation differs from an earlier layout of the file.
    pub fn changes(&self, before: &Self) -> Vec<(u32, u32)> {
        self.changes_since(before.newest())
    }

    /// Works like `changes`, given the newest generation of the earlier layout.
    pub fn changes_since(&self, generation: u32) -> Vec<(u32, u32)> {
        // Each change assigns a generation that exceeds all earlier ones.
        let newer = self.by_generation.range(key(generation.saturating_add(1), 0)..);
        let mut first_pages: Vec<u32> = newer.map(low).collect();
        first_pages.sort_unstable();
        let mut changes: Vec<(u32, u32)> = Vec::new();
        for first in first_pages {
            let end = self.piece_end(first);
            match changes.last_mut() {
                Some((_, last)) if last.checked_add(1) == Some(first) => *last = end,
                _ => changes.push((first, end)),
            }
        }
        changes
    }

    /// Returns ranges of past generations without any page. They cover those that `before` still had.
    pub(super) fn dropped_since(&self, before: &Self) -> Vec<RangeInclusive<u32>> {
        let mut dropped = Vec::new();
        for (first, last) in self.changes(before) {
            for (generation, _) in before.runs(first..=last) {
                if self.has(generation) {
                    continue;
                }
                // The whole gap also covers changes that a node has skipped with a snapshot.
                let below = self.by_generation.get_prev(&key(generation, 0)).map(high);
                let above = self.by_generation.get_next(&key(generation, 0)).map(high);
                let gap_start = below.map_or(0, |below| below + 1);
                let gap_end = above.map_or(generation, |above| above - 1);
                dropped.push(gap_start..=gap_end);
            }
        }
        dropped.sort_unstable_by_key(|gap| *gap.start());
        dropped.dedup();
        dropped
    }

    /// Moves a non-empty range of pages to a generation, which must exceed all earlier ones.
    pub(super) fn assign(&mut self, pages: RangeInclusive<u32>, generation: u32) {
        if let Some(next) = pages.end().checked_add(1) {
            self.insert(Piece { first_page: next, generation: self.generation(next) });
        }
        let covered = self.pieces_from(*pages.start()).take_while(|piece| pages.contains(&piece.first_page));
        for piece in covered.collect::<Vec<_>>() {
            self.by_page.remove(&key(piece.first_page, piece.generation));
            self.by_generation.remove(&key(piece.generation, piece.first_page));
        }
        self.insert(Piece { first_page: *pages.start(), generation });
    }

    fn insert(&mut self, piece: Piece) {
        self.by_page.insert(key(piece.first_page, piece.generation));
        self.by_generation.insert(key(piece.generation, piece.first_page));
    }
}

fn key(high: u32, low: u32) -> u64 {
    u64::from(high) << u32::BITS | u64::from(low)
}

fn high(&key: &u64) -> u32 {
    (key >> u32::BITS) as u32
}

fn low(&key: &u64) -> u32 {
    key as u32
}

impl PartialEq for Layout {
    fn eq(&self, other: &Self) -> bool {
        // Only layouts that were decoded separately get as far as the comparison of all pieces.
        self.by_page.ptr_eq(&other.by_page)
            || self.newest() == other.newest() && self.pieces().eq(other.pieces())
    }
}

impl Eq for Layout {}

impl fmt::Debug for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.pieces()).finish()
    }
}

/// Encodes the list of pieces.
impl Serialize for Layout {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut list = to.serialize_seq(Some(self.piece_count()))?;
        for piece in self.pieces() {
            list.serialize_element(&piece)?;
        }
        list.end()
    }
}

impl<'de> Deserialize<'de> for Layout {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let pieces = fields::require(Vec::deserialize(from)?, |pieces: &Vec<Piece>| {
            pieces.first().is_some_and(|piece| piece.first_page == 0)
                && pieces.is_sorted_by(|a, b| a.first_page < b.first_page)
        })?;
        Ok(match pieces.as_slice() {
            [Piece { generation: 0, .. }] => Self::default(),
            pieces => Self::new(pieces),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(pieces: &[(u32, u32)]) -> Layout {
        let piece = |&(first_page, generation): &(u32, u32)| Piece { first_page, generation };
        Layout::new(&pieces.iter().map(piece).collect::<Vec<_>>())
    }

    #[test]
    fn page_belongs_to_the_piece_that_contains_it() {
        let layout = layout(&[(9, 4), (0, 2), (5, 3)]);
        let of = |page| layout.generation(page);
        assert_eq!([of(0), of(4), of(5), of(8), of(9), of(u32::MAX)], [2, 2, 3, 3, 4, 4]);
        assert_eq!((layout.piece_end(0), layout.piece_end(7), layout.piece_end(9)), (4, 8, u32::MAX));
        assert_eq!((layout.newest(), layout.has(3), layout.has(7)), (4, true, false));
        assert!(layout.runs(3..=u32::MAX).eq([(2, 3..=4), (3, 5..=8), (4, 9..=u32::MAX)]));
        assert!(layout.runs(6..=7).eq([(3, 6..=7)]));
    }

    #[test]
    fn every_clone_keeps_its_generations_while_the_original_grows_and_shrinks() {
        const PAGES: u32 = 20_011;
        let mut layout = Layout::default();
        let mut model = vec![0; PAGES as usize];
        let mut clones = Vec::new();
        for generation in 1..=PAGES {
            // The multiplier permutes the pages. Long ranges at the end remove most pieces again.
            let first = generation * 7919 % PAGES;
            let last = if generation < 17_900 { first } else { (first + 99).min(PAGES - 1) };
            layout.assign(first..=last, generation);
            model[first as usize..=last as usize].fill(generation);
            assert_eq!(layout.changes_since(generation - 1), [(first, last)]);
            if generation % 2000 == 0 {
                clones.push((layout.clone(), model.clone()));
            }
        }
        for (layout, model) in clones {
            let runs = layout.runs(0..=PAGES - 1);
            assert!(runs.flat_map(|(generation, pages)| pages.map(move |_| generation)).eq(model));
            assert_eq!(layout.pieces().count(), layout.piece_count());
        }
    }

    #[test]
    fn adjacent_changes_are_merged() {
        let before = layout(&[(0, 1)]);
        assert_eq!(layout(&[(0, 1), (7, 2)]).changes(&before), [(7, u32::MAX)]);
        assert_eq!(layout(&[(0, 1), (7, 2), (9, 1)]).changes(&before), [(7, 8)]);
        assert_eq!(layout(&[(0, 1), (7, 3), (9, 2), (12, 1)]).changes(&before), [(7, 11)]);
        assert!(before.changes(&before).is_empty());
    }

    #[test]
    fn a_change_drops_only_the_gaps_around_the_generations_that_it_replaces() {
        let before = layout(&[(0, 4), (3, 2), (9, 6), (20, 8), (30, 2)]);
        let dropped = |pages| {
            let mut after = before.clone();
            after.assign(pages, 9);
            after.dropped_since(&before)
        };
        assert_eq!(dropped(3..=8), []);
        assert_eq!(dropped(9..=19), [RangeInclusive::new(5, 7)]);
        assert_eq!(dropped(3..=u32::MAX), [0..=3, 5..=8]);
    }

    #[test]
    fn decoding_rejects_pieces_that_do_not_start_at_zero_and_ascend() {
        let decode = |bytes: &[u8]| postcard::from_bytes::<Layout>(bytes).ok();
        assert_eq!(decode(&[2, 0, 0, 5, 1]), Some(layout(&[(0, 0), (5, 1)])));
        for bytes in [&[0][..], &[1, 1, 0], &[2, 0, 0, 0, 1], &[0xff, 0xff, 0xff, 0xff, 0x0f, 0, 0]] {
            assert_eq!(decode(bytes), None, "{bytes:?}");
        }
    }
}
