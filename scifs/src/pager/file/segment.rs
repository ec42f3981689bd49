//! Names the pages of a file for the coherence engine, which only knows segments.
//!
//! A segment is one generation of one inode. Truncation and hole punching assign a range to a new generation,
//! so it reads as zeros on every node without any old page being touched. Generations only increase: if two
//! segments claim a page, the higher generation wins.

use std::ops::RangeInclusive;

use scios::limits::PAGE_BYTES;

use crate::coherence::{PageId, SegmentId};

/// The maximum file size in pages, limited by the 32-bit page index.
pub(crate) const FILE_PAGES: u64 = 1 << 32;

pub(crate) const ALL_SEGMENTS: RangeInclusive<SegmentId> = SegmentId(0)..=SegmentId(u64::MAX);

/// The low bits of a segment ID hold the generation, and the rest hold the inode.
const GENERATION_BITS: u32 = 24;
const GENERATION_MAX: u32 = (1 << GENERATION_BITS) - 1;

pub fn segment(inode: u64, generation: u32) -> SegmentId {
    SegmentId(inode << GENERATION_BITS | u64::from(generation))
}

/// Returns the range of all possible segments of a file.
pub(crate) fn segments(inode: u64) -> RangeInclusive<SegmentId> {
    segment(inode, 0)..=segment(inode, GENERATION_MAX)
}

pub(crate) fn pages_of(segments: &RangeInclusive<SegmentId>) -> RangeInclusive<PageId> {
    PageId { segment: *segments.start(), index: 0 }..=PageId { segment: *segments.end(), index: u32::MAX }
}

/// Returns the pages that one generation of a file has at some indexes.
pub(crate) fn pages_in_generation(
    inode: u64,
    generation: u32,
    indexes: &RangeInclusive<u32>,
) -> RangeInclusive<PageId> {
    let segment = segment(inode, generation);
    PageId { segment, index: *indexes.start() }..=PageId { segment, index: *indexes.end() }
}

pub(crate) fn inode_of(page: PageId) -> u64 {
    page.segment.0 >> GENERATION_BITS
}

pub(crate) fn generation_of(page: PageId) -> u32 {
    (page.segment.0 & u64::from(GENERATION_MAX)) as u32
}

/// Returns the indexes of the pages that a byte range touches, or `None` if it is empty or out of bounds.
pub(crate) fn page_range(offset: u64, bytes: u64) -> Option<RangeInclusive<u32>> {
    if bytes == 0 {
        return None;
    }
    let last_byte = offset.checked_add(bytes)? - 1;
    let first = u32::try_from(offset / PAGE_BYTES as u64).ok()?;
    let last = u32::try_from(last_byte / PAGE_BYTES as u64).ok()?;
    Some(first..=last)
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
