//! Chooses the pages of a cut, and the member that supplies each.

use std::collections::BTreeMap;

use scios::limits::PAGE_BYTES;

use super::access::find;
use super::wire::Pages;
use crate::checkpoint::source::{ExportedBody, ExportedInode, Inode, PageRange};
use crate::coherence::limits::EXTENT_PAGES;
use crate::namespace::{Layout, pages};
use crate::pager::{Extent, Holding, PageMask};

/// The sizes of the inodes of a cut, in ascending order of inodes.
pub(super) struct Sizes(Vec<(Inode, u64)>);

impl Sizes {
    pub(super) fn of(tree: &[ExportedInode]) -> Self {
        Self(tree.iter().map(|node| (node.attr.inode, node.attr.size)).collect())
    }

    fn get(&self, inode: Inode) -> u64 {
        self.0.binary_search_by_key(&inode, |(inode, _)| *inode).map_or(0, |at| self.0[at].1)
    }
}

/// Divides the pages of a cut among the members.
pub(super) struct Plan<'a> {
    tree: &'a [ExportedInode],
    /// The sizes in the base, if the cut is incremental.
    base: Option<&'a Sizes>,
    changed: BTreeMap<Extent, PageMask>,
    assigned: BTreeMap<Extent, PageMask>,
}

impl<'a> Plan<'a> {
    pub(super) fn new<'b>(
        tree: &'a [ExportedInode],
        base: Option<&'a Sizes>,
        holdings: impl Iterator<Item = &'b (Extent, Holding)>,
    ) -> Self {
        let mut changed = BTreeMap::<_, PageMask>::new();
        for (extent, holding) in holdings.filter(|(_, holding)| !holding.changed.is_empty()) {
            let pages = changed.entry(*extent).or_default();
            *pages = *pages | holding.changed;
        }
        Self { tree, base, changed, assigned: BTreeMap::new() }
    }

    /// Gives a member the wanted pages that no earlier one holds. Returns their number, and its other pages.
    pub(super) fn assign(&mut self, inventory: &[(Extent, Holding)]) -> (u64, Pages) {
        let mut count = 0;
        let mut skip = Pages::new();
        for &(extent, Holding { held, .. }) in inventory {
            let wanted = self.wanted(extent);
            let assigned = self.assigned.entry(extent).or_default();
            let own = held & wanted & !*assigned;
            *assigned = *assigned | own;
            count += own.len() as u64;
            skip.extend((own != held).then_some((extent, held & !own)));
        }
        (count, skip)
    }

    /// Returns whether every changed page has a supplier.
    pub(super) fn is_complete(&self) -> bool {
        self.changed.iter().all(|(extent, changed)| {
            let assigned = self.assigned.get(extent).copied().unwrap_or_default();
            (*changed & self.wanted(*extent) & !assigned).is_empty()
        })
    }

    /// Returns the pages of an extent that belong in the cut, unless they are holes.
    fn wanted(&self, extent: Extent) -> PageMask {
        let Some(ExportedInode { attr, body: ExportedBody::File { layout, .. }, .. }) =
            find(self.tree, extent.inode)
        else {
            return PageMask::default();
        };
        let visible = current_pages(layout, extent) & PageMask::of_range(extent, 0..pages(attr.size));
        let Some(old_size) = self.base.map(|base| base.get(extent.inode)) else { return visible };
        // An append stores its data before it commits the size, so the base may have omitted unchanged bytes.
        let first_new = if attr.size > old_size { old_size / PAGE_BYTES as u64 } else { u64::MAX };
        let changed = self.changed.get(&extent).copied().unwrap_or_default();
        visible & (changed | PageMask::of_range(extent, first_new..u64::MAX))
    }
}

/// Returns the pages of a tree that some member has to retain, in ascending order.
pub(super) fn allocated_pages<'a>(
    tree: &[ExportedInode],
    holdings: impl Iterator<Item = &'a (Extent, Holding)>,
) -> Vec<PageRange> {
    // The masks by inode and first page, which merges the members and the generations.
    let mut masks = BTreeMap::<_, PageMask>::new();
    for (extent, holding) in holdings {
        if let Some(ExportedInode { body: ExportedBody::File { layout, .. }, .. }) = find(tree, extent.inode)
        {
            let mask = masks.entry((extent.inode, extent.first_page())).or_default();
            *mask = *mask | (holding.held & !holding.holes & current_pages(layout, *extent));
        }
    }
    let mut ranges = Vec::<PageRange>::new();
    for ((inode, start), mask) in masks {
        for run in mask.runs() {
            let range = PageRange { inode, first: start + run.start, last: start + (run.end - 1) };
            match ranges.last_mut() {
                Some(previous) if previous.inode == inode && previous.last + 1 == range.first => {
                    previous.last = range.last;
                }
                _ => ranges.push(range),
            }
        }
    }
    ranges
}

/// Returns the pages of an extent that have been neither truncated nor punched out.
fn current_pages(layout: &Layout, extent: Extent) -> PageMask {
    let first = extent.first_page();
    let mut current = PageMask::default();
    for (generation, run) in layout.runs(first..=first + (EXTENT_PAGES - 1)) {
        if generation == extent.generation {
            current =
                current | PageMask::of_range(extent, u64::from(*run.start())..u64::from(*run.end()) + 1);
        }
    }
    current
}
