//! Finds the pages that no member can supply.

use std::ops::RangeInclusive;

use super::directory::Entry;
use super::engine::Engine;
use super::ids::PageId;
use super::protocol::Holders;

impl Engine {
    /// Iterates in order over the unavailable pages in `range` that are homed on this node. The range must
    /// not be empty, and the result is accurate only outside recovery.
    pub fn unavailable_in(&self, range: RangeInclusive<PageId>) -> impl Iterator<Item = PageId> {
        let (start, end) = range.into_inner();
        let is_lost = |entry: &Entry| entry.holders == Holders::Lost;
        let extents = self.extents.range(start.extent()..=end.extent());
        extents.filter(|(_, extent)| extent.home == Some(self.me)).flat_map(move |(id, extent)| {
            let (first, last) = (id.first().max(start), id.last().min(end));
            let has_lost = || self.directory.range(first..=last).any(|(_, entry)| is_lost(entry));
            let damaged = extent.doubt.is_some_and(|doubt| doubt.lost || has_lost());
            let indices = damaged.then_some(first.index..=last.index).into_iter().flatten();
            indices
                .map(move |index| PageId { index, ..first })
                .filter(move |page| self.directory.get(page).map_or(extent.is_lost(), is_lost))
        })
    }
}
