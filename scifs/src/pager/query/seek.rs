//! Implements `SEEK_DATA` and `SEEK_HOLE` by asking every home which of its pages were ever touched.

use scios::rpc::codec::{DecodeError, Message, Reader, Request, Writer};

use crate::coherence::{Holders, PageId, SegmentId};
use crate::pager::error::PagerError;
use crate::pager::file::{File, segment};
use crate::pager::net::Peers;
use crate::pager::shard::Shards;

/// The maximum number of ranges in one reply.
const RUNS_MAX: usize = 2048;

/// The target is usually near and each member scans the whole queried range, so the search window starts
/// small and grows geometrically.
const WINDOW_PAGES: u32 = 512;
const WINDOW_GROWTH: u32 = 8;

/// Asks a member for the touched pages in a range whose home it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DataQuery {
    segment: SegmentId,
    first: u32,
    last: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DataRanges {
    /// Inclusive page ranges in ascending order.
    runs: Vec<(u32, u32)>,
    /// The last page that the reply covers.
    complete_to: u32,
}

impl Message for DataQuery {
    const KIND: u16 = 257;
    const FENCED: bool = false;

    fn encode(&self, to: &mut Writer) {
        to.u64(self.segment.0);
        to.u32(self.first);
        to.u32(self.last);
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { segment: SegmentId(from.u64()?), first: from.u32()?, last: from.u32()? })
    }
}

impl Message for DataRanges {
    const KIND: u16 = 258;
    const FENCED: bool = false;

    fn encode(&self, to: &mut Writer) {
        to.u32(self.complete_to);
        to.list("page runs", &self.runs, RUNS_MAX, |to, (first, last)| {
            to.u32(*first);
            to.u32(*last);
        });
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let complete_to = from.u32()?;
        let runs = from.list("page runs", RUNS_MAX, |from| Ok((from.u32()?, from.u32()?)))?;
        Ok(Self { runs, complete_to })
    }
}

impl Request for DataQuery {
    type Reply = DataRanges;
    const IDEMPOTENT: bool = true;
}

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

    /// Merges the data ranges of all members. Also returns the last page that all replies cover.
    fn data_ranges(&self, file: &File, page: u32, last: u32) -> Result<(Vec<(u32, u32)>, u32), PagerError> {
        let layout = file.layout();
        let query = DataQuery {
            segment: segment(file.inode(), layout.generation(page)),
            first: page,
            last: last.min(layout.piece_end(page)),
        };
        let local = query.evaluate(self.shards);
        let (mut runs, mut complete_to) = (local.runs, local.complete_to);
        for (_, reply) in self.peers.query_all(&query) {
            let reply = reply.ok_or(PagerError::MembershipEnded)?;
            runs.extend(reply.runs);
            complete_to = complete_to.min(reply.complete_to);
        }
        runs.retain(|(first, last)| first <= last && *first <= complete_to && *last >= page);
        runs.sort_unstable();
        Ok((runs, complete_to))
    }
}

impl DataQuery {
    /// Computes this node's reply.
    pub(crate) fn evaluate(&self, shards: &Shards) -> DataRanges {
        let page = |index| PageId { segment: self.segment, index };
        let mut runs = Vec::new();
        let mut complete_to = self.last;
        if self.first > self.last {
            return DataRanges { runs: Vec::new(), complete_to };
        }
        shards.for_each_engine(|engine| {
            let homes = engine.homes_in(page(self.first)..=page(self.last));
            let mut count = 0;
            let mut run: Option<(u32, u32)> = None;
            for home in homes.filter(|home| *home.holders != Holders::Untouched) {
                let index = home.page.index;
                match &mut run {
                    Some((_, last)) if last.checked_add(1) == Some(index) => *last = index,
                    _ => {
                        runs.extend(run.replace((index, index)));
                        count += 1;
                    }
                }
                if count > RUNS_MAX {
                    complete_to = complete_to.min(index.saturating_sub(1));
                    break;
                }
            }
            runs.extend(run);
        });
        runs.sort_unstable();
        runs.retain(|(first, _)| *first <= complete_to);
        if let Some((first, _)) = runs.get(RUNS_MAX).copied() {
            complete_to = complete_to.min(first.saturating_sub(1));
            runs.truncate(RUNS_MAX);
        }
        DataRanges { runs, complete_to }
    }
}
