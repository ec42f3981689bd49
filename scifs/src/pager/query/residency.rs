//! Counts the pages of a file on each member, for `scifs stat` and the dashboard.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use scios::NodeId;
use scios::rpc::Request;
use serde::{Deserialize, Serialize};

use super::Queries;
use super::directory::{PageRanges, Pages, current_ranges};
use crate::coherence::{Holders, PageState};
use crate::pager::file::{File, page_range};
use crate::pager::limits::{QUERY_TIMEOUT, SCAN_RANGES_MAX};
use crate::pager::shard::Shards;
use crate::peers::MessageKind;

/// Asks a member for its page counts in some ranges.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ResidencyQuery {
    #[serde(with = "PageRanges::<SCAN_RANGES_MAX>")]
    ranges: Vec<Pages>,
}

/// One member's page counts for a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileStat {
    pub pages_exclusive: u64,
    pub pages_shared: u64,
    /// Pages in transit to or from the member.
    pub pages_moving: u64,
    /// Touched pages whose home is the member.
    pub pages_home: u64,
}

impl FileStat {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn plus(self, other: Self) -> Self {
        Self {
            pages_exclusive: self.pages_exclusive.saturating_add(other.pages_exclusive),
            pages_shared: self.pages_shared.saturating_add(other.pages_shared),
            pages_moving: self.pages_moving.saturating_add(other.pages_moving),
            pages_home: self.pages_home.saturating_add(other.pages_home),
        }
    }
}

impl Request for ResidencyQuery {
    const KIND: u16 = MessageKind::ResidencyQuery as u16;
    const IDEMPOTENT: bool = true;
    type Reply = FileStat;
}

impl Queries {
    /// Returns each member's page counts for a file, or `None` if it did not reply in time. Blocks.
    pub fn stat(&self, file: &File) -> Vec<(NodeId, Option<FileStat>)> {
        self.stat_pages(file, 0..=u32::MAX)
    }

    /// Works like [`Self::stat`] on a byte range. Returns `None` if that is empty or out of bounds.
    pub fn stat_range(
        &self,
        file: &File,
        offset: u64,
        bytes: u64,
    ) -> Option<Vec<(NodeId, Option<FileStat>)>> {
        Some(self.stat_pages(file, page_range(offset, bytes)?))
    }

    fn stat_pages(&self, file: &File, indexes: RangeInclusive<u32>) -> Vec<(NodeId, Option<FileStat>)> {
        let ranges = current_ranges(file.inode(), &file.generations().layout(), indexes);
        let mut totals = BTreeMap::new();
        let mut silent = Vec::new();
        for ranges in ranges.chunks(SCAN_RANGES_MAX) {
            let query = ResidencyQuery { ranges: ranges.to_vec() };
            let mut replies = self.peers.query(&query, &silent, QUERY_TIMEOUT);
            replies.push((self.peers.local_id(), Some(query.evaluate(self.shards()))));
            for (node, reply) in replies {
                let Some(reply) = reply else {
                    // A partial sum would be misleading.
                    totals.insert(node, None);
                    silent.push(node);
                    continue;
                };
                if let Some(total) = totals.entry(node).or_insert(Some(FileStat::default())) {
                    *total = total.plus(reply);
                }
            }
        }
        totals.into_iter().collect()
    }

    /// Counts this node's pages in each of the first `buckets` parts of a file, without visiting them.
    pub fn page_map(&self, inode: u64, bucket_pages: NonZeroU32, buckets: usize) -> Vec<u64> {
        let Some(file) = self.shards().files().get(inode) else { return vec![0; buckets] };
        let spare = self.dispatcher.with_each_shard(|shard| shard.frames().spare_indexes(&file)).concat();
        let width = u64::from(bucket_pages.get());
        let frames_in = |bucket| file.memory().resident_pages_in(bucket * width..(bucket + 1) * width);
        let mut counts: Vec<_> = (0..buckets as u64).map(frames_in).collect();
        // A spare frame is resident, but its page has left.
        for index in spare {
            if let Some(count) = counts.get_mut((index / bucket_pages) as usize)
                && file.memory().is_resident(index.into())
            {
                *count = count.saturating_sub(1);
            }
        }
        counts
    }
}

impl ResidencyQuery {
    /// Computes this node's reply.
    pub(crate) fn evaluate(&self, shards: &Shards) -> FileStat {
        let mut stat = FileStat::default();
        shards.for_each_engine(|engine| {
            for range in &self.ranges {
                for page in engine.pages_in(range.clone()) {
                    match page.state {
                        PageState::Exclusive => stat.pages_exclusive += 1,
                        PageState::Shared => stat.pages_shared += 1,
                        _ => stat.pages_moving += 1,
                    }
                }
                let touched =
                    engine.homes_in(range.clone()).filter(|home| *home.holders != Holders::Untouched);
                stat.pages_home += touched.count() as u64;
            }
        });
        stat
    }
}

#[cfg(test)]
mod tests {
    use scios::rpc::codec::from_bytes;

    use super::*;
    use crate::coherence::{PageId, SegmentId};

    #[test]
    fn query_has_the_documented_format() {
        let page = |index| PageId { segment: SegmentId(7), index };
        let bytes = [1, 7, 2, 7, 3];
        assert_eq!(from_bytes(&bytes), Ok(ResidencyQuery { ranges: vec![page(2)..=page(3)] }));
    }
}
