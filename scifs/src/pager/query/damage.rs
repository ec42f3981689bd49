//! Finds the parts of files that cannot be read because their pages are lost or poisoned.

use std::collections::{BTreeMap, BTreeSet};

use scios::NodeId;
use scios::limits::PAGE_BYTES;

use super::directory::{DirectoryScan, Filter, Pages};
use crate::coherence::{PageId, SegmentId};
use crate::namespace::{FileInfo, Inode, pages};
use crate::pager::file::{inode_of, segment, segments};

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

/// Finds the damaged files, then the unavailable pages within their sizes and layouts. The directory alone
/// would overstate the damage: it marks whole extents, and keeps the entries of truncated pages.
pub(crate) fn damage(
    mut scan: DirectoryScan<'_>,
    only: Option<Inode>,
    file_info: impl Fn(Inode) -> Option<FileInfo>,
) -> Damage {
    let (first, last) = only.map_or(SegmentId(0)..=SegmentId(u64::MAX), segments).into_inner();
    let scope = PageId { segment: first, index: 0 }..=PageId { segment: last, index: u32::MAX };
    let samples = scan.all(Filter::DamagedSegments, &[scope]);
    let inodes: BTreeSet<_> = samples.into_iter().map(|run| inode_of(*run.start())).collect();

    let (mut sizes, mut live) = (BTreeMap::new(), Vec::new());
    for info in inodes.into_iter().filter_map(file_info) {
        sizes.insert(info.attr.inode, info.attr.size);
        live.extend(live_pages(&info));
    }
    live.sort_unstable_by_key(|range| *range.start());

    let in_bytes = |run: Pages| {
        let inode = inode_of(*run.start());
        let start = u64::from(run.start().index) * PAGE_BYTES as u64;
        let end = ((u64::from(run.end().index) + 1) * PAGE_BYTES as u64).min(*sizes.get(&inode)?);
        (start < end).then_some((inode, start, end))
    };
    let mut ranges: Vec<_> = scan.all(Filter::Unavailable, &live).into_iter().filter_map(in_bytes).collect();
    ranges.sort_unstable();
    ranges.dedup_by(|(inode, start, end), (previous_inode, _, previous_end)| {
        // Several members may have poisoned copies of a page.
        let touches = inode == previous_inode && start <= previous_end;
        if touches {
            *previous_end = (*previous_end).max(*end);
        }
        touches
    });
    Damage { ranges, silent: scan.silent().to_vec() }
}

/// Returns the pages that make up a file's current contents.
fn live_pages(info: &FileInfo) -> impl Iterator<Item = Pages> {
    let last = pages(info.attr.size).checked_sub(1).and_then(|last| u32::try_from(last).ok());
    last.into_iter().flat_map(|last| info.layout.runs(0..=last)).map(|(generation, run)| {
        let page = |index| PageId { segment: segment(info.attr.inode, generation), index };
        page(*run.start())..=page(*run.end())
    })
}
