//! Maps the pages of a file to coherence segments.
//!
//! A segment is one generation of one inode. Truncation and hole punching assign a range to a new generation,
//! so it reads as zeros on every node without any old page being touched. Generations only increase: if two
//! segments claim a page, the higher generation wins.

use std::ops::RangeInclusive;

use crate::coherence::{PageId, SegmentId};
use crate::namespace;

/// The low bits of a segment ID hold the generation, and the rest hold the inode.
const GENERATION_BITS: u32 = 24;

/// Assigns the pages from `first_page` up to the next piece to `generation`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Piece {
    pub first_page: u32,
    pub generation: u32,
}

/// The pieces of a file in ascending order, starting at page 0.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Layout(Vec<Piece>);

impl Default for Layout {
    fn default() -> Self {
        Self(vec![Piece { first_page: 0, generation: 0 }])
    }
}

impl From<&namespace::Layout> for Layout {
    fn from(layout: &namespace::Layout) -> Self {
        let piece = |&namespace::Piece { first_page, generation }| Piece { first_page, generation };
        Self::new(layout.pieces.iter().map(piece).collect())
    }
}

impl Layout {
    /// Sorts the pieces. Pages before the first piece belong to generation 0.
    pub fn new(mut pieces: Vec<Piece>) -> Self {
        pieces.sort_by_key(|piece| piece.first_page);
        if pieces.first().is_none_or(|piece| piece.first_page > 0) {
            pieces.insert(0, Piece { first_page: 0, generation: 0 });
        }
        Self(pieces)
    }

    pub fn pieces(&self) -> &[Piece] {
        &self.0
    }

    pub fn generation(&self, page: u32) -> u32 {
        let after = self.0.partition_point(|piece| piece.first_page <= page);
        after.checked_sub(1).and_then(|at| self.0.get(at)).map_or(0, |piece| piece.generation)
    }

    /// Returns the last page of the piece that contains `page`.
    pub fn piece_end(&self, page: u32) -> u32 {
        let after = self.0.partition_point(|piece| piece.first_page <= page);
        self.0.get(after).map_or(u32::MAX, |piece| piece.first_page - 1)
    }

    /// Splits a range of pages at the boundaries of pieces, and returns each part with its generation.
    pub(crate) fn runs(
        &self,
        pages: RangeInclusive<u32>,
    ) -> impl Iterator<Item = (u32, RangeInclusive<u32>)> {
        let (first, last) = pages.into_inner();
        let next = move |page: &u32| self.piece_end(*page).checked_add(1).filter(|next| *next <= last);
        let run = move |page| (self.generation(page), page..=self.piece_end(page).min(last));
        std::iter::successors(Some(first), next).map(run)
    }

    pub fn newest(&self) -> u32 {
        self.0.iter().map(|piece| piece.generation).max().unwrap_or(0)
    }

    pub fn has(&self, generation: u32) -> bool {
        self.0.iter().any(|piece| piece.generation == generation)
    }

    /// Returns the past segments of the file that no longer contain any page.
    pub(crate) fn dropped(&self, inode: u64) -> Vec<RangeInclusive<SegmentId>> {
        let mut live: Vec<u32> = self.0.iter().map(|piece| piece.generation).collect();
        live.sort_unstable();
        let (mut dropped, mut next) = (Vec::new(), 0);
        for generation in live {
            if generation > next {
                dropped.push(segment(inode, next)..=segment(inode, generation - 1));
            }
            next = generation + 1;
        }
        dropped
    }

    /// Returns the inclusive page ranges whose generation differs from `before`.
    pub fn changes(&self, before: &Self) -> Vec<(u32, u32)> {
        let mut changes: Vec<(u32, u32)> = Vec::new();
        let mut page = 0;
        loop {
            let end = self.piece_end(page).min(before.piece_end(page));
            if self.generation(page) != before.generation(page) {
                match changes.last_mut() {
                    Some((_, last)) if last.checked_add(1) == Some(page) => *last = end,
                    _ => changes.push((page, end)),
                }
            }
            let Some(next) = end.checked_add(1) else { return changes };
            page = next;
        }
    }
}

pub(crate) fn segment(inode: u64, generation: u32) -> SegmentId {
    SegmentId(inode << GENERATION_BITS | u64::from(generation))
}

/// Returns the range of all possible segments of a file.
pub(crate) fn segments(inode: u64) -> std::ops::RangeInclusive<SegmentId> {
    segment(inode, 0)..=segment(inode, (1 << GENERATION_BITS) - 1)
}

pub(crate) fn pages_of(segments: &RangeInclusive<SegmentId>) -> RangeInclusive<PageId> {
    PageId { segment: *segments.start(), index: 0 }..=PageId { segment: *segments.end(), index: u32::MAX }
}

pub(crate) fn inode_of(page: PageId) -> u64 {
    page.segment.0 >> GENERATION_BITS
}

pub(crate) fn generation_of(page: PageId) -> u32 {
    (page.segment.0 & ((1 << GENERATION_BITS) - 1)) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(pieces: &[(u32, u32)]) -> Layout {
        Layout::new(
            pieces
                .iter()
                .map(|(first_page, generation)| Piece { first_page: *first_page, generation: *generation })
                .collect(),
        )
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
    fn adjacent_changes_are_merged() {
        let before = layout(&[(0, 1)]);
        assert_eq!(layout(&[(0, 1), (7, 2)]).changes(&before), [(7, u32::MAX)]);
        assert_eq!(layout(&[(0, 1), (7, 2), (9, 1)]).changes(&before), [(7, 8)]);
        assert_eq!(layout(&[(0, 1), (7, 2), (9, 3), (12, 1)]).changes(&before), [(7, 11)]);
        assert!(before.changes(&before).is_empty());
    }

    #[test]
    fn unreferenced_generations_are_dropped() {
        let segments = |from, to| segment(7, from)..=segment(7, to);
        assert_eq!(layout(&[(0, 5), (3, 2), (9, 5)]).dropped(7), [segments(0, 1), segments(3, 4)]);
        assert!(layout(&[(0, 0), (3, 1)]).dropped(7).is_empty());
    }

    #[test]
    fn segment_id_encodes_inode_and_generation() {
        let page = PageId { segment: segment(77, 5), index: 3 };
        assert_eq!((inode_of(page), generation_of(page)), (77, 5));
        assert!(segments(77).contains(&page.segment) && !segments(76).contains(&page.segment));
    }
}
