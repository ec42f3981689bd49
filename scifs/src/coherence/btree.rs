//! Operations that the standard library's B-trees lack.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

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
