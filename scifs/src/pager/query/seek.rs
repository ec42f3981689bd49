//! Implements `SEEK_DATA` and `SEEK_HOLE` by asking every home which of its pages were ever touched.
//! Unavailable pages count as data, so that a copy fails instead of replacing them with zeros.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use roaring::RoaringBitmap;

use super::directory::{DirectoryScan, Filter};
use crate::coherence::PageId;
use crate::pager::error::PagerError;
use crate::pager::file::{File, inode_of, segment};
use crate::pager::limits::QUERY_TIMEOUT;
use crate::pager::shard::Shards;
use crate::peers::Peers;

/// The target is usually near and each member scans the whole queried range, so the search window starts
/// small and grows geometrically.
const WINDOW_PAGES: u32 = 512;
const WINDOW_GROWTH: u32 = 8;

/// Searches a file for data or holes. Its methods block until all members have replied.
pub(crate) struct Seeker<'a> {
    shards: &'a Shards,
    peers: &'a Peers,
}

impl<'a> Seeker<'a> {
    pub(crate) fn new(shards: &'a Shards, peers: &'a Peers) -> Self {
        Self { shards, peers }
    }

    /// Returns the first page in `page..=last` that holds data.
    pub(crate) fn next_data(&self, file: &File, page: u32, last: u32) -> Result<Option<u32>, PagerError> {
        let (mut at, mut window) = (page, WINDOW_PAGES);
        loop {
            let (runs, complete_to) = self.data_ranges(file, at, last.min(at.saturating_add(window)))?;
            window = window.saturating_mul(WINDOW_GROWTH);
            if let Some((first, _)) = runs.first() {
                return Ok(Some((*first).max(at)));
            }
            match complete_to.checked_add(1).filter(|next| *next <= last) {
                Some(next) => at = next,
                None => return Ok(None),
            }
        }
    }

    /// Returns the first hole in `page..=last`, or `last + 1` if there is none.
    pub(crate) fn next_hole(&self, file: &File, page: u32, last: u32) -> Result<u64, PagerError> {
        let (mut at, mut window) = (page, WINDOW_PAGES);
        loop {
            let (runs, complete_to) = self.data_ranges(file, at, last.min(at.saturating_add(window)))?;
            window = window.saturating_mul(WINDOW_GROWTH);
            let mut end = u64::from(at);
            for (first, last) in runs {
                if u64::from(first) > end {
                    break;
                }
                end = end.max(u64::from(last) + 1);
            }
            match u32::try_from(end).ok().filter(|end| *end <= last) {
                Some(next) if next > complete_to => at = next,
                _ => return Ok(end.min(u64::from(last) + 1)),
            }
        }
    }

    /// Returns the pages that hold data in some disjoint ranges, by inode.
    pub(crate) fn data_pages(
        &self,
        ranges: &[(Arc<File>, RangeInclusive<u32>)],
    ) -> Result<BTreeMap<u64, RoaringBitmap>, PagerError> {
        self.find(Filter::Data, ranges)
    }

    /// Returns the pages in a range for which no member has to keep a frame.
    pub(crate) fn unwritten_pages(
        &self,
        file: &Arc<File>,
        pages: RangeInclusive<u32>,
    ) -> Result<RoaringBitmap, PagerError> {
        let mut unwritten = RoaringBitmap::new();
        unwritten.insert_range(pages.clone());
        self.find(Filter::Written, &[(Arc::clone(file), pages)])?
            .values()
            .for_each(|written| unwritten -= written);
        Ok(unwritten)
    }

    fn find(
        &self,
        filter: Filter,
        ranges: &[(Arc<File>, RangeInclusive<u32>)],
    ) -> Result<BTreeMap<u64, RoaringBitmap>, PagerError> {
        let mut pieces = Vec::new();
        for (file, pages) in ranges {
            for (generation, run) in file.layout().runs(pages.clone()) {
                let page = |index| PageId { segment: segment(file.inode(), generation), index };
                pieces.push(page(*run.start())..=page(*run.end()));
            }
        }
        pieces.sort_unstable_by_key(|piece| *piece.start());
        let mut scan = DirectoryScan::new(self.shards, self.peers, QUERY_TIMEOUT);
        let mut data = BTreeMap::<_, RoaringBitmap>::new();
        for run in scan.all(filter, &pieces) {
            data.entry(inode_of(*run.start())).or_default().insert_range(run.start().index..=run.end().index);
        }
        if scan.silent().is_empty() { Ok(data) } else { Err(PagerError::MembershipEnded) }
    }

    /// Merges the data ranges of all members. Also returns the last page that all replies cover.
    fn data_ranges(&self, file: &File, page: u32, last: u32) -> Result<(Vec<(u32, u32)>, u32), PagerError> {
        let layout = file.layout();
        let segment = segment(file.inode(), layout.generation(page));
        let last = PageId { segment, index: last.min(layout.piece_end(page)).max(page) };
        let mut scan = DirectoryScan::new(self.shards, self.peers, QUERY_TIMEOUT);
        let (runs, complete_to) = scan.prefix(Filter::Data, vec![PageId { segment, index: page }..=last]);
        if !scan.silent().is_empty() {
            return Err(PagerError::MembershipEnded);
        }
        let runs = runs.iter().map(|run| (run.start().index, run.end().index));
        Ok((runs.collect(), complete_to.min(last).index))
    }
}
