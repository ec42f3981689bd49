//! Identifiers used as table keys and in messages.

use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::limits::EXTENT_PAGES;
use crate::peers::mix;

/// Identifies a segment: the pages of one generation of one file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SegmentId(pub u64);

/// A page within a segment. With 4 KiB pages, a segment spans up to 16 TiB.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PageId {
    pub segment: SegmentId,
    pub index: u32,
}

/// An aligned group of `EXTENT_PAGES` pages with the same home and shard. A run of pages within an extent
/// needs only one message and one lock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ExtentId {
    pub segment: SegmentId,
    pub index: u32,
}

/// A range of whole segments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Segments {
    first: SegmentId,
    last: SegmentId,
}

/// A local user of pages: the page cache, the fast-path processes or the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MapperId(pub u32);

/// The driver's identifier for a request. Opaque to the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// An access mode. `Write` includes `Read`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mode {
    Read,
    Write,
}

impl PageId {
    pub fn extent(self) -> ExtentId {
        ExtentId { segment: self.segment, index: self.index / EXTENT_PAGES }
    }

    /// Returns the page `n` pages after this one, if it is in the same extent.
    pub fn offset_in_extent(self, n: u32) -> Option<Self> {
        let next = Self { segment: self.segment, index: self.index.checked_add(n)? };
        (next.extent() == self.extent()).then_some(next)
    }

    /// Iterates over `pages` consecutive pages from this one, but not beyond the end of its extent.
    pub(super) fn run(self, pages: u16) -> impl Iterator<Item = Self> {
        (0..u32::from(pages)).map_while(move |n| self.offset_in_extent(n))
    }

    /// Returns the page's position in its extent.
    pub(super) fn offset(self) -> u16 {
        (self.index % EXTENT_PAGES) as u16
    }
}

impl ExtentId {
    pub fn first(self) -> PageId {
        PageId { segment: self.segment, index: self.index.saturating_mul(EXTENT_PAGES) }
    }

    pub fn last(self) -> PageId {
        PageId { segment: self.segment, index: self.first().index.saturating_add(EXTENT_PAGES - 1) }
    }

    pub(super) fn pages(self) -> RangeInclusive<PageId> {
        self.first()..=self.last()
    }

    /// Hashes the extent to select its registrar and shard. Part of the protocol: all nodes must agree on it.
    pub fn hash(self) -> u64 {
        let index = u64::from(self.index);
        let index_in_both_halves = (index << 32) | index;
        mix(self.segment.0 ^ index_in_both_halves.rotate_left(17))
    }
}

impl Segments {
    pub(super) fn pages(self) -> RangeInclusive<PageId> {
        PageId { segment: self.first, index: 0 }..=PageId { segment: self.last, index: u32::MAX }
    }

    pub(super) fn extents(self) -> RangeInclusive<ExtentId> {
        ExtentId { segment: self.first, index: 0 }..=ExtentId { segment: self.last, index: u32::MAX }
    }
}

impl From<RangeInclusive<SegmentId>> for Segments {
    fn from(range: RangeInclusive<SegmentId>) -> Self {
        Self { first: *range.start(), last: *range.end() }
    }
}

impl MapperId {
    /// The page cache of the FUSE mount. It holds a private copy of the frame.
    pub const FILE: Self = Self(0);
    /// All local processes that map frames directly (the userfaultfd fast path).
    pub const VM: Self = Self(1);
    /// The spill file. The frame may lack the page's contents, so every other use revokes this mapper.
    pub const DISK: Self = Self(u32::MAX - 2);
    /// Fetches pages for a later access. Unlike `DIRECT`, it accepts a shared copy for a lazy write.
    pub const PREFETCH: Self = Self(u32::MAX - 1);
    /// A single access by the daemon itself (`read` or `write`).
    pub const DIRECT: Self = Self(u32::MAX);

    /// Returns whether an access by this mapper leaves no mapping behind.
    pub fn is_transient(self) -> bool {
        self == Self::DIRECT || self == Self::PREFETCH
    }

    /// Returns whether this mapper works on a private copy instead of the shared frame.
    pub fn has_private_copy(self) -> bool {
        self == Self::FILE
    }
}

impl fmt::Debug for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s{:x}", self.0)
    }
}

impl fmt::Debug for PageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}:{}", self.segment, self.index)
    }
}

impl fmt::Debug for ExtentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}:x{}", self.segment, self.index)
    }
}

/// The pages that readahead asks for. Unless that is all, the request is *tentative*, and the home declines
/// the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Wanted {
    All,
    /// The pages that no other member holds.
    Unheld,
    /// The pages that are not holes.
    Written,
}

impl Wanted {
    pub(super) fn union(self, other: Self) -> Self {
        if self == other { self } else { Self::All }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_end_with_their_extent() {
        let page = PageId { segment: SegmentId(1), index: EXTENT_PAGES - 2 };
        assert_eq!(page.offset_in_extent(1).map(|p| p.index), Some(EXTENT_PAGES - 1));
        assert_eq!(page.offset_in_extent(2), None);
        assert_eq!(page.extent().last().index, EXTENT_PAGES - 1);
        let last = PageId { segment: SegmentId(1), index: u32::MAX };
        assert_eq!(last.offset_in_extent(1), None);
        assert_eq!(last.extent().last(), last);
    }
}
