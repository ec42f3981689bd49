//! Scans the page directories of all members. No page moves, and each request does a bounded amount of work.

use std::iter::successors;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use scios::rpc::{Bounded, Request};
use scios::{Nanos, NodeId};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::coherence::{Engine, Holders, PageId, SegmentId, Unwitnessed};
use crate::namespace::Layout;
use crate::pager::file::{File, inode_of, pages_in_generation};
use crate::pager::limits::{QUERY_RETRY_DELAY, SCAN_PAGES_MAX, SCAN_RANGES_MAX, SCAN_RUNS_MAX, SHARDS};
use crate::pager::shard::{Shards, shard_of};
use crate::peers::{MessageKind, Peers};

pub(super) type Pages = RangeInclusive<PageId>;

/// A filter makes at most two passes over each shard, and one over the forgotten extents.
const REPLY_RUNS_MAX: usize = (2 * SHARDS + 1) * SCAN_RUNS_MAX;

const LAST_PAGE: PageId = PageId { segment: SegmentId(u64::MAX), index: u32::MAX };

/// Selects the pages that a scan returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Filter {
    /// Pages that are not known to be holes, which includes the unavailable ones.
    Data,
    /// Pages that are lost, or of which the member holds a poisoned copy.
    Unavailable,
    /// At least one unavailable page of each segment that has any.
    DamagedSegments,
    /// Like `Data`, but without the pages that were only read and therefore have no memory of their own.
    Written,
}

/// Asks a member for the matching pages whose home it is, or which it has poisoned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DirectoryQuery {
    filter: Filter,
    /// Disjoint ranges in ascending order.
    #[serde(with = "PageRanges::<SCAN_RANGES_MAX>")]
    ranges: Vec<Pages>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DirectoryReply {
    epoch: u64,
    /// Whether the whole directory was accurate for `epoch`. During recovery it lacks entries.
    settled: bool,
    /// The last page that the reply covers.
    complete_to: PageId,
    #[serde(with = "PageRanges::<REPLY_RUNS_MAX>")]
    runs: Vec<Pages>,
}

/// The first matching pages of some ranges.
pub(super) struct Prefix {
    /// In ascending order of their first pages.
    pub(super) runs: Vec<Pages>,
    /// The last page that the runs account for.
    pub(super) complete_to: PageId,
}

/// Returns the pages that a file has at some indexes according to `layout`, in the order of the indexes.
pub(super) fn current_ranges(inode: u64, layout: &Layout, indexes: RangeInclusive<u32>) -> Vec<Pages> {
    layout.runs(indexes).map(|(generation, run)| pages_in_generation(inode, generation, &run)).collect()
}

/// A sequence of queries to all members. A member that misses one deadline is not asked again.
pub(super) struct DirectoryScan<'a> {
    shards: &'a Shards,
    peers: &'a Peers,
    timeout: Duration,
    /// If set, a query is repeated until this long after the last epoch change, instead of for `timeout`.
    recovery_timeout: Option<Duration>,
    silent: Vec<NodeId>,
}

impl<'a> DirectoryScan<'a> {
    pub(super) fn new(shards: &'a Shards, peers: &'a Peers, timeout: Duration) -> Self {
        Self { shards, peers, timeout, recovery_timeout: None, silent: Vec::new() }
    }

    /// Makes the scan wait until failed members are expelled and the directory is rebuilt.
    pub(super) fn outlasting_recovery(self, timeout: Duration) -> Self {
        Self { recovery_timeout: Some(timeout), ..self }
    }

    /// Returns the members whose pages are missing from the results.
    pub(super) fn silent(&self) -> &[NodeId] {
        &self.silent
    }

    /// Returns all matching runs within `ranges`, which must be disjoint and ascending. Blocks.
    pub(super) fn all(&mut self, filter: Filter, ranges: &[Pages]) -> Vec<Pages> {
        let mut all = Vec::new();
        for mut ranges in ranges.chunks(SCAN_RANGES_MAX).map(<[Pages]>::to_vec) {
            while !ranges.is_empty() {
                let Prefix { runs, complete_to } = self.prefix(filter, ranges.clone());
                all.extend(runs);
                ranges.retain(|range| *range.end() > complete_to);
                if let Some(range) = ranges.first_mut()
                    && let Some(next) = next_page(complete_to)
                {
                    *range = next.max(*range.start())..=*range.end();
                }
            }
        }
        all
    }

    /// Returns as many matching runs as one query yields. Blocks.
    pub(super) fn prefix(&mut self, filter: Filter, ranges: Vec<Pages>) -> Prefix {
        let first = ranges.first().map_or(LAST_PAGE, |range| *range.start());
        let replies = self.settled_replies(&DirectoryQuery { filter, ranges });
        let complete_to = replies.iter().map(|reply| reply.complete_to).min().unwrap_or(LAST_PAGE).max(first);
        let runs = replies.into_iter().flat_map(|reply| reply.runs);
        let clipped = runs.map(|run| first.max(*run.start())..=complete_to.min(*run.end()));
        let mut runs: Vec<_> = clipped.filter(|run| !run.is_empty()).collect();
        runs.sort_unstable_by_key(|run| *run.start());
        Prefix { runs, complete_to }
    }

    /// Repeats a query until all replies describe the current epoch. Extents change homes between epochs, so
    /// a mix of replies could omit some.
    fn settled_replies(&mut self, query: &DirectoryQuery) -> Vec<DirectoryReply> {
        let mut deadline = Nanos::monotonic() + self.recovery_timeout.unwrap_or(self.timeout);
        let mut previous_epoch = self.peers.epoch();
        loop {
            let mut skipped = self.silent.clone();
            if matches!(query.filter, Filter::Data | Filter::Written) {
                // Only homes know these pages.
                skipped.extend(self.peers.roster().clients());
            }
            let local = query.evaluate(self.shards);
            let mut replies = self.peers.query(query, &skipped, self.timeout);
            if !self.silent.contains(&self.peers.local_id()) {
                replies.push((self.peers.local_id(), Some(local)));
            }
            let epoch = self.peers.epoch();
            if let Some(timeout) = self.recovery_timeout
                && epoch != previous_epoch
            {
                deadline = Nanos::monotonic() + timeout;
                previous_epoch = epoch;
            }
            let (settled, missing): (Vec<_>, Vec<_>) = replies.into_iter().partition(|(_, reply)| {
                reply.as_ref().is_some_and(|reply| reply.settled && reply.epoch == epoch)
            });
            if missing.is_empty() || Nanos::monotonic() >= deadline {
                self.silent.extend(missing.into_iter().map(|(node, _)| node));
                return settled.into_iter().filter_map(|(_, reply)| reply).collect();
            }
            scios::sync::sleep(QUERY_RETRY_DELAY);
        }
    }
}

impl DirectoryQuery {
    /// Computes this node's reply.
    pub(crate) fn evaluate(&self, shards: &Shards) -> DirectoryReply {
        let epoch = shards.inspect(0, |engine| engine.epoch().0).unwrap_or_default();
        let mut reply = DirectoryReply { epoch, settled: true, complete_to: LAST_PAGE, runs: Vec::new() };
        // A lookup moves a forgotten extent into the directory, so the opposite order could miss it.
        reply.scan_forgotten(shards, self.filter, &self.ranges);
        let mut by_shard = vec![Vec::new(); SHARDS];
        for range in &self.ranges {
            if range.start().extent() == range.end().extent() {
                by_shard[shard_of(*range.start())].push(range.clone());
            } else {
                for ranges in &mut by_shard {
                    ranges.push(range.clone());
                }
            }
        }
        for (index, ranges) in by_shard.iter().enumerate() {
            let is_scanned = shards.inspect(index, |engine| {
                let is_settled = engine.epoch().0 == epoch && !engine.recovering();
                if is_settled {
                    reply.scan(engine, self.filter, ranges);
                }
                is_settled
            });
            if is_scanned != Some(true) {
                reply.settled = false;
                break;
            }
        }
        if matches!(self.filter, Filter::Unavailable | Filter::DamagedSegments) {
            let mut files = shards.files().all();
            files.retain(|file| file.frames().has_poisoned_pages());
            files.sort_unstable_by_key(|file| file.inode());
            reply.add(self.ranges.iter().flat_map(|range| poisoned_copies(shards, &files, range)));
        }
        reply
    }
}

/// Iterates over the poisoned pages of which this node has a valid copy. `files` must be in ascending order.
fn poisoned_copies(shards: &Shards, files: &[Arc<File>], range: &Pages) -> impl Iterator<Item = PageId> {
    let last = *range.end();
    let from = files.partition_point(|file| file.inode() < inode_of(*range.start()));
    let files = files[from..].iter().take_while(move |file| file.inode() <= inode_of(last));
    let poisoned = files.flat_map(move |file| {
        successors(file.frames().first_poisoned_in(range.clone()), move |page| {
            file.frames().first_poisoned_in(next_page(*page).filter(|next| *next <= last)?..=last)
        })
    });
    poisoned.filter(|page| {
        let is_valid = |engine: &Engine| engine.page(*page).is_some_and(|view| view.state.has_frame());
        shards.inspect(shard_of(*page), is_valid) == Some(true)
    })
}

impl DirectoryReply {
    fn scan(&mut self, engine: &Engine, filter: Filter, ranges: &[Pages]) {
        let ranges = || ranges.iter().cloned();
        if filter == Filter::DamagedSegments {
            self.add(ranges().flat_map(|range| first_unavailable_per_segment(engine, range)));
            return;
        }
        self.add(ranges().flat_map(|range| engine.unavailable_in(range)));
        if filter != Filter::Unavailable {
            let homes = ranges().flat_map(|range| engine.homes_in(range));
            let homes = homes.filter(|home| match filter {
                Filter::Written => home.was_written(),
                _ => *home.holders != Holders::Untouched,
            });
            self.add(homes.map(|home| home.page));
        }
    }

    /// Adds the lost extents that have no home, because all members that knew of them have failed.
    fn scan_forgotten(&mut self, shards: &Shards, filter: Filter, ranges: &[Pages]) {
        let Some(replicas) = shards.inspect(0, |engine| Arc::clone(&engine.config().replicas)) else {
            return;
        };
        let mut examined = 0;
        for range in ranges {
            let mut next = Some(*range.start());
            while let Some(from) = next.filter(|from| from <= range.end())
                && let Some(Unwitnessed { extent, .. }) =
                    replicas.first_unwitnessed(from.extent()..=range.end().extent())
            {
                let is_forgotten = shards.inspect(shard_of(extent.first()), |engine| {
                    self.settled &= engine.epoch().0 == self.epoch && !engine.recovering();
                    engine.is_forgotten(extent)
                });
                let mut last = extent.last().min(*range.end());
                if is_forgotten == Some(true) {
                    self.runs.push(extent.first().max(from)..=last);
                    if filter == Filter::DamagedSegments {
                        last.index = u32::MAX;
                    }
                }
                examined += 1;
                if examined == SCAN_PAGES_MAX || self.runs.len() == SCAN_RUNS_MAX {
                    self.complete_to = last;
                    return;
                }
                next = next_page(last);
            }
        }
    }

    /// Appends ascending pages as runs. Lowers `complete_to` if they exceed the limits of one pass.
    fn add(&mut self, pages: impl Iterator<Item = PageId>) {
        let mut runs = Vec::<Pages>::new();
        let complete_to = self.complete_to;
        for (count, page) in (1..).zip(pages.take_while(|page| *page <= complete_to)) {
            match runs.last_mut() {
                Some(run) if run.end().offset_in_extent(1) == Some(page) => *run = *run.start()..=page,
                _ => runs.push(page..=page),
            }
            if count == SCAN_PAGES_MAX || runs.len() == SCAN_RUNS_MAX {
                self.complete_to = page;
                break;
            }
        }
        self.runs.extend(runs);
    }
}

fn first_unavailable_per_segment(engine: &Engine, range: Pages) -> impl Iterator<Item = PageId> {
    let last = *range.end();
    successors(engine.unavailable_in(range).next(), move |page| {
        let first = next_page(PageId { index: u32::MAX, ..*page }).filter(|first| *first <= last)?;
        engine.unavailable_in(first..=last).next()
    })
}

fn next_page(page: PageId) -> Option<PageId> {
    let (index, carry) = page.index.overflowing_add(1);
    Some(PageId { segment: SegmentId(page.segment.0.checked_add(carry.into())?), index })
}

impl Request for DirectoryQuery {
    const KIND: u16 = MessageKind::DirectoryQuery as u16;
    const IDEMPOTENT: bool = true;
    type Reply = DirectoryReply;
}

/// Encodes a list of at most `MAX` page ranges. Rejects an inverted range, with which a lookup would panic.
pub(super) struct PageRanges<const MAX: usize>;

impl<const MAX: usize> PageRanges<MAX> {
    pub(super) fn serialize<S: Serializer>(ranges: &Vec<Pages>, to: S) -> Result<S::Ok, S::Error> {
        Bounded::<MAX>::serialize(ranges, to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Pages>, D::Error> {
        let ranges: Vec<Pages> = Bounded::<MAX>::deserialize(from)?;
        if ranges.iter().any(Pages::is_empty) {
            return Err(de::Error::custom("a page range ends before it starts"));
        }
        Ok(ranges)
    }
}

#[cfg(test)]
mod tests {
    use scios::rpc::codec::from_bytes;

    use super::*;

    #[test]
    fn query_has_the_documented_format_and_rejects_invalid_fields() {
        let page = |index| PageId { segment: SegmentId(7), index };
        let query = DirectoryQuery { filter: Filter::Unavailable, ranges: vec![page(2)..=page(3)] };
        let bytes = [1, 1, 7, 2, 7, 3];
        assert_eq!(from_bytes(&bytes), Ok(query));
        // An unknown filter, and a range that starts after its end.
        for position in [0, 3] {
            let mut invalid = bytes;
            invalid[position] = 9;
            assert!(from_bytes::<DirectoryQuery>(&invalid).is_err());
        }
    }
}
