//! Operations that the standard library's B-trees lack.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::ids::PageId;

/// Removes the entries whose keys are in `range`.
pub(super) fn remove_keys<K: Ord, V>(map: &mut BTreeMap<K, V>, range: RangeInclusive<K>) {
    // The iterator removes only the entries that it yields.
    for _ in map.extract_if(range, |_, _| true) {}
}

/// Removes the items in `range`.
pub(super) fn remove_items<K: Ord>(set: &mut BTreeSet<K>, range: RangeInclusive<K>) {
    for _ in set.extract_if(range, |_| true) {}
}

/// Estimates the heap memory of a B-tree. Insertion in key order leaves its nodes half full.
pub(super) fn btree_bytes<K, V>(map: &BTreeMap<K, V>) -> usize {
    2 * map.len() * size_of::<(K, V)>()
}

/// Makes the pages of a run members of `set` if the first one is, and removes them otherwise. All others must
/// be alike.
pub(super) fn copy_membership(set: &mut BTreeSet<PageId>, first: PageId, pages: u16) {
    let is_member = set.contains(&first);
    if first.offset_in_extent(1).is_none_or(|second| set.contains(&second) == is_member) {
        return;
    }
    for page in first.run(pages) {
        if is_member {
            set.insert(page);
        } else {
            set.remove(&page);
        }
    }
}
