//! Maps the pages of a file to coherence segments.
//!
//! A segment is one generation of one inode. Truncation and hole punching assign a range to a new generation,
//! so it reads as zeros on every node without any old page being touched. Generations only increase: if two
//! segments claim a page, the higher generation wins.

use std::ops::RangeInclusive;

use crate::coherence::{PageId, SegmentId};

/// The low bits of a segment ID hold the generation, and the rest hold the inode.
const GENERATION_BITS: u32 = 24;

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

    #[test]
    fn segment_id_encodes_inode_and_generation() {
        let page = PageId { segment: segment(77, 5), index: 3 };
        assert_eq!((inode_of(page), generation_of(page)), (77, 5));
        assert!(segments(77).contains(&page.segment) && !segments(76).contains(&page.segment));
    }
}
