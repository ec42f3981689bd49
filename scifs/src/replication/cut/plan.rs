//! Decides where a cut stores each page, and what it commits. Performs no I/O.

use roaring::RoaringBitmap;

use crate::namespace::Layout;
use crate::namespace::cuts::{FileCuts, GROUP_PAGES, PageGroup, PageGroups, group_pages};

/// The differences between the saved cut of a file and the one that is being taken.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    /// The layout that the copied pages belong to.
    layout: Layout,
    /// Nothing is taken over from the saved cut.
    is_full: bool,
    copied: RoaringBitmap,
    /// The copied pages that consist of zeros.
    zeros: RoaringBitmap,
}

impl Plan {
    pub(super) fn new(cuts: &FileCuts, layout: Layout) -> Self {
        Self { layout, is_full: !cuts.is_tracked, copied: RoaringBitmap::new(), zeros: RoaringBitmap::new() }
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_full
    }

    pub(super) fn generation(&self) -> u32 {
        self.layout.newest()
    }

    /// Follows truncations and holes. Returns the pages that must be copied again.
    pub(super) fn update_layout(&mut self, layout: Layout) -> RoaringBitmap {
        let mut outdated = RoaringBitmap::new();
        for (first, last) in layout.changes(&self.layout) {
            outdated.extend(self.copied.range(first..=last));
        }
        self.layout = layout;
        outdated
    }

    /// Records that a page has been read, and returns the slot to write it to, if any.
    pub(super) fn add(&mut self, cuts: &FileCuts, page: u32, is_zero: bool) -> Option<usize> {
        self.copied.insert(page);
        if is_zero {
            self.zeros.insert(page);
        } else {
            self.zeros.remove(page);
        }
        self.slot_of(cuts, page)
    }

    /// Returns the new slot of a copied page. The saved cut must stay intact until the commit.
    fn slot_of(&self, cuts: &FileCuts, page: u32) -> Option<usize> {
        let spare = if cuts.slot_of(page) == Some(0) { 1 } else { 0 };
        (!self.zeros.contains(page)).then_some(spare)
    }

    /// Returns the groups that differ from the saved cut. A later result has all groups of an earlier one, so
    /// it replaces what has been staged.
    pub(super) fn groups(&self, cuts: &FileCuts) -> Vec<(u32, PageGroup)> {
        let discarded = match cuts.saved {
            Some(saved) if !self.is_full => self.layout.changes_since(saved.generation),
            _ => vec![(0, u32::MAX)],
        };
        let mut groups = PageGroups::new();
        for (first, last) in discarded {
            for (&number, &saved) in cuts.groups.range(first / GROUP_PAGES..=last / GROUP_PAGES) {
                let group = groups.entry(number).or_insert(saved);
                for page in group_pages(number).filter(|page| (first..=last).contains(page)) {
                    group.set_slot(page, None);
                }
            }
        }
        for page in &self.copied {
            let number = page / GROUP_PAGES;
            let saved = || cuts.groups.get(&number).copied().unwrap_or_default();
            groups.entry(number).or_insert_with(saved).set_slot(page, self.slot_of(cuts, page));
        }
        groups.into_iter().collect()
    }
}
