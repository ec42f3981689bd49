//! Finds the parts of files that cannot be read because their pages are lost or poisoned.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use scifs_control::reports::damage::ScrubProgress;
use scios::NodeId;
use scios::limits::PAGE_BYTES;

use super::Queries;
use super::directory::{DirectoryScan, Filter, current_ranges};
use crate::namespace::{FileInfo, Inode, pages};
use crate::pager::file::{ALL_SEGMENTS, inode_of, pages_of, segments};
use crate::pager::limits::QUERY_TIMEOUT;
use crate::pager::net::repair::ScrubQuery;

#[derive(Debug)]
pub struct Damage {
    /// The inode, first byte and end of each unavailable range, in ascending order.
    pub ranges: Vec<(Inode, u64, u64)>,
    /// Members that did not reply in time. The pages whose home they are may be unavailable too.
    pub silent: Vec<NodeId>,
}

impl Damage {
    pub fn pages(&self) -> u64 {
        self.ranges.iter().map(|(_, start, end)| pages(end - start)).sum()
    }
}

impl Queries {
    /// Finds the unavailable pages of one file or of all files, ignoring those for which `file_info` returns
    /// `None`. Blocks, and gives up on a member that does not reply within `timeout`.
    pub fn damage(
        &self,
        only: Option<Inode>,
        timeout: Duration,
        file_info: impl Fn(Inode) -> Option<FileInfo>,
    ) -> Damage {
        let mut scan = DirectoryScan::new(self.shards(), &self.peers, timeout);
        let scope = pages_of(&only.map_or(ALL_SEGMENTS, segments));
        let samples = scan.all(Filter::DamagedSegments, &[scope]);
        let inodes: BTreeSet<_> = samples.into_iter().map(|run| inode_of(*run.start())).collect();

        // The directory alone would overstate the damage: it marks whole extents, and keeps the entries of
        // truncated pages. So ask again, for only the pages within the sizes and layouts of these files.
        let mut sizes = BTreeMap::new();
        let mut live = Vec::new();
        for info in inodes.into_iter().filter_map(file_info) {
            sizes.insert(info.attr.inode, info.attr.size);
            if let Some(last) = pages(info.attr.size).checked_sub(1)
                && let Ok(last) = u32::try_from(last)
            {
                live.extend(current_ranges(info.attr.inode, &info.layout, 0..=last));
            }
        }
        live.sort_unstable_by_key(|range| *range.start());

        let mut ranges = Vec::new();
        for run in scan.all(Filter::Unavailable, &live) {
            let inode = inode_of(*run.start());
            let Some(&size) = sizes.get(&inode) else { continue };
            let start = u64::from(run.start().index) * PAGE_BYTES as u64;
            let end = size.min((u64::from(run.end().index) + 1) * PAGE_BYTES as u64);
            if start < end {
                ranges.push((inode, start, end));
            }
        }
        Damage { ranges: merge(ranges), silent: scan.silent().to_vec() }
    }

    /// Returns how far each member has scrubbed its spill file, or `None` if it did not reply in time. With
    /// `start`, requests another scrub from each first. Blocks, but not for the scrubs.
    pub fn scrub(&self, start: bool) -> Vec<(NodeId, Option<ScrubProgress>)> {
        let query = ScrubQuery { start };
        let mut replies = self.peers.query(&query, &[], QUERY_TIMEOUT);
        replies.push((self.peers.local_id(), Some(self.dispatcher.scrub(query))));
        replies
    }
}

/// Sorts ranges and joins those that touch. They can overlap, because several members may have poisoned
/// copies of a page.
fn merge(mut ranges: Vec<(Inode, u64, u64)>) -> Vec<(Inode, u64, u64)> {
    ranges.sort_unstable();
    let mut merged: Vec<(Inode, u64, u64)> = Vec::new();
    for (inode, start, end) in ranges {
        match merged.last_mut() {
            Some((last_inode, _, last_end)) if *last_inode == inode && start <= *last_end => {
                *last_end = end.max(*last_end);
            }
            _ => merged.push((inode, start, end)),
        }
    }
    merged
}
