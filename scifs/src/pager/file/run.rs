//! Runs of consecutive pages, the unit in which requests and revocations are batched.

use std::ops::Range;

use smallvec::SmallVec;

use crate::coherence::limits::RUN_PAGES_MAX;
use crate::coherence::{Message, PageId};

/// Consecutive pages within one extent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    pub(crate) first: PageId,
    pub(crate) pages: u16,
}

impl Run {
    pub(crate) fn single(page: PageId) -> Self {
        Self { first: page, pages: 1 }
    }

    pub(crate) fn of_message(message: &Message) -> Self {
        Self { first: message.page, pages: message.run }
    }

    /// Returns the last page, unless the run is empty.
    pub(crate) fn last(self) -> Option<PageId> {
        let offset = self.pages.checked_sub(1)?;
        Some(self.first.offset_in_extent(offset.into()).unwrap_or(self.first.extent().last()))
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = PageId> {
        (0..u32::from(self.pages)).filter_map(move |n| self.first.offset_in_extent(n))
    }

    /// Returns the run's frame indexes within its file.
    pub(crate) fn frames(self) -> Range<u64> {
        let first = u64::from(self.first.index);
        first..first + u64::from(self.pages)
    }

    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.first.segment == other.first.segment
            && self.frames().start < other.frames().end
            && other.frames().start < self.frames().end
    }

    /// Returns the index that follows the run, unless the run ends at the maximum file size.
    pub(crate) fn next_index(self) -> Option<u32> {
        self.first.index.checked_add(self.pages.into())
    }

    /// Returns what is left of the run without its first `pages` pages, if anything.
    pub(crate) fn skip(self, pages: u16) -> Option<Self> {
        if pages >= self.pages {
            return None;
        }
        Some(Self { first: self.first.offset_in_extent(pages.into())?, pages: self.pages - pages })
    }

    fn from_slice(pages: &[PageId]) -> Option<Self> {
        Some(Self { first: *pages.first()?, pages: pages.len() as u16 })
    }
}

fn are_adjacent(a: &PageId, b: &PageId) -> bool {
    a.offset_in_extent(1) == Some(*b)
}

/// Sorts pages and merges them into runs.
pub(crate) fn coalesce(mut pages: impl AsMut<[PageId]>) -> SmallVec<Run, 1> {
    let pages = pages.as_mut();
    pages.sort_unstable();
    pages.chunk_by(are_adjacent).filter_map(Run::from_slice).collect()
}

/// Splits sorted pages into runs that each fit in one message.
pub(crate) fn message_runs(pages: &[PageId]) -> impl Iterator<Item = Run> {
    pages.chunk_by(are_adjacent).flat_map(|run| run.chunks(RUN_PAGES_MAX.into())).filter_map(Run::from_slice)
}
