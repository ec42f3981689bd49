//! Implements `SEEK_DATA` and `SEEK_HOLE` by asking every home which of its pages were ever touched.
//! Unavailable pages count as data, so that a copy fails instead of replacing them with zeros.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use roaring::RoaringBitmap;

use super::Queries;
use super::directory::{DirectoryScan, Filter, current_ranges};
use crate::pager::error::PagerError;
use crate::pager::file::{File, inode_of, pages_in_generation};
use crate::pager::limits::QUERY_TIMEOUT;

/// The target is usually near and each member scans the whole queried range, so the search window starts
/// small and grows geometrically.
const WINDOW_PAGES: u32 = 512;
const WINDOW_GROWTH: u32 = 8;

/// The data at the start of a search window.
struct DataRuns {
    /// In ascending order of their first pages.
    runs: Vec<RangeInclusive<u32>>,
    /// The last page that all replies cover.
    complete_to: u32,
}

impl Queries {
    /// Returns the first page in `page..=last` that holds data. Blocks.
    pub fn next_data(&self, file: &File, page: u32, last: u32) -> Result<Option<u32>, PagerError> {
        let mut from = page;
        let mut window = WINDOW_PAGES;
        loop {
            let data = self.data_runs(file, from, last.min(from.saturating_add(window)))?;
            if let Some(run) = data.runs.first() {
                return Ok(Some(from.max(*run.start())));
            }
            if data.complete_to >= last {
                return Ok(None);
            }
            from = data.complete_to + 1;
            window = window.saturating_mul(WINDOW_GROWTH);
        }
    }

    /// Returns the first hole in `page..=last`, or `last + 1` if there is none. Blocks.
    pub fn next_hole(&self, file: &File, page: u32, last: u32) -> Result<u64, PagerError> {
        let mut from = page;
        let mut window = WINDOW_PAGES;
        loop {
            let data = self.data_runs(file, from, last.min(from.saturating_add(window)))?;
            let mut data_end = u64::from(from);
            for run in data.runs {
                if u64::from(*run.start()) > data_end {
                    break;
                }
                data_end = data_end.max(u64::from(*run.end()) + 1);
            }
            if data_end > u64::from(last) {
                return Ok(u64::from(last) + 1);
            }
            if data_end <= u64::from(data.complete_to) {
                file.readahead().on_hole_found(data_end as u32);
                return Ok(data_end);
            }
            // The data may continue beyond the replies.
            from = data_end as u32;
            window = window.saturating_mul(WINDOW_GROWTH);
        }
    }

    /// Returns the pages that are not holes in some disjoint ranges, by inode. Blocks.
    pub fn data_pages(
        &self,
        ranges: &[(Arc<File>, RangeInclusive<u32>)],
    ) -> Result<BTreeMap<u64, RoaringBitmap>, PagerError> {
        self.find(Filter::Data, ranges)
    }

    /// Returns the pages in a range that have no memory of their own. Blocks.
    pub fn unallocated_pages(
        &self,
        file: &Arc<File>,
        pages: RangeInclusive<u32>,
    ) -> Result<RoaringBitmap, PagerError> {
        let mut unallocated = RoaringBitmap::new();
        unallocated.insert_range(pages.clone());
        for written in self.find(Filter::Written, &[(Arc::clone(file), pages)])?.values() {
            unallocated -= written;
        }
        Ok(unallocated)
    }

    fn find(
        &self,
        filter: Filter,
        ranges: &[(Arc<File>, RangeInclusive<u32>)],
    ) -> Result<BTreeMap<u64, RoaringBitmap>, PagerError> {
        let mut pieces = Vec::new();
        for (file, pages) in ranges {
            pieces.extend(current_ranges(file.inode(), &file.generations().layout(), pages.clone()));
        }
        pieces.sort_unstable_by_key(|piece| *piece.start());
        let mut scan = DirectoryScan::new(self.shards(), &self.peers, QUERY_TIMEOUT)
            .outlasting_recovery(self.recovery_timeout);
        let mut data = BTreeMap::<_, RoaringBitmap>::new();
        for run in scan.all(filter, &pieces) {
            data.entry(inode_of(*run.start())).or_default().insert_range(run.start().index..=run.end().index);
        }
        if scan.silent().is_empty() { Ok(data) } else { Err(PagerError::MembershipEnded) }
    }

    /// Merges the data runs of all members, as far as the pages have the generation of the first.
    fn data_runs(&self, file: &File, first: u32, last: u32) -> Result<DataRuns, PagerError> {
        let layout = file.generations().layout();
        let last = last.min(layout.piece_end(first)).max(first);
        let range = pages_in_generation(file.inode(), layout.generation(first), &(first..=last));
        let mut scan = DirectoryScan::new(self.shards(), &self.peers, QUERY_TIMEOUT)
            .outlasting_recovery(self.recovery_timeout);
        let prefix = scan.prefix(Filter::Data, vec![range.clone()]);
        if !scan.silent().is_empty() {
            return Err(PagerError::MembershipEnded);
        }
        Ok(DataRuns {
            runs: prefix.runs.iter().map(|run| run.start().index..=run.end().index).collect(),
            complete_to: prefix.complete_to.min(*range.end()).index,
        })
    }
}
