//! Runs of consecutive pages, the unit in which requests and revocations are batched.

use std::ops::Range;

use smallvec::SmallVec;

use crate::coherence::PageId;
use crate::coherence::limits::RUN_PAGES_MAX;

/// Consecutive pages within one extent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    pub(crate) first: PageId,
    pub(crate) pages: u16,
}

impl Run {
    pub(crate) fn single(page: PageId) -> Self {
        Self { first: page, pages: 1 }
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = PageId> {
        (0..u32::from(self.pages)).filter_map(move |n| self.first.offset_in_extent(n))
    }

    /// Returns the run's frame indexes within its file.
    pub(crate) fn frames(self) -> Range<u64> {
        let first = u64::from(self.first.index);
        first..first + u64::from(self.pages)
    }

    fn from_slice(pages: &[PageId]) -> Option<Self> {
        Some(Self { first: *pages.first()?, pages: pages.len() as u16 })
    }
}

fn are_adjacent(a: &PageId, b: &PageId) -> bool {
    a.offset_in_extent(1) == Some(*b)
}

/// Sorts pages and merges them into runs.
pub(crate) fn coalesce(mut pages: impl AsMut<[PageId]>) -> SmallVec<[Run; 1]> {
    let pages = pages.as_mut();
    pages.sort_unstable();
    pages.chunk_by(are_adjacent).filter_map(Run::from_slice).collect()
}

/// Splits sorted pages into runs that each fit in one message.
pub(crate) fn message_runs(pages: &[PageId]) -> impl Iterator<Item = Run> {
    pages.chunk_by(are_adjacent).flat_map(|run| run.chunks(RUN_PAGES_MAX.into())).filter_map(Run::from_slice)
}
