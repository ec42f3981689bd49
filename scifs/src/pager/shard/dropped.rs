//! Remembers the segments that truncations have dropped, so that late messages do not bring them back.
//!
//! The layout of a file cannot tell on every node. A registrar, anchor or home may have no state for the file,
//! or one that it has created for a grant and that has no layout yet.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use crate::coherence::SegmentId;
use crate::pager::limits::DROPPED_RANGES_MAX;

#[derive(Default)]
pub(super) struct DroppedSegments {
    /// Maps the first segment of each range to its last. The ranges are disjoint.
    ranges: BTreeMap<SegmentId, SegmentId>,
    /// The ranges, oldest first. Some have since become part of a later one.
    in_order: VecDeque<(SegmentId, SegmentId)>,
}

impl DroppedSegments {
    pub(super) fn contains(&self, segment: SegmentId) -> bool {
        self.ranges.range(..=segment).next_back().is_some_and(|(_, last)| segment <= *last)
    }

    pub(super) fn insert(&mut self, segments: RangeInclusive<SegmentId>) {
        let (mut first, mut last) = segments.into_inner();
        while let Some((&other_first, &other_last)) = self.ranges.range(..=last).next_back()
            && other_last >= first
        {
            self.ranges.remove(&other_first);
            first = first.min(other_first);
            last = last.max(other_last);
        }
        self.ranges.insert(first, last);
        self.in_order.push_back((first, last));
        if self.in_order.len() > DROPPED_RANGES_MAX
            && let Some((first, last)) = self.in_order.pop_front()
            && self.ranges.get(&first) == Some(&last)
        {
            self.ranges.remove(&first);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_ranges_merge_and_the_oldest_are_forgotten() {
        let mut dropped = DroppedSegments::default();
        for (first, last) in [(3, 3), (1, 5), (2, 2), (7, 7)] {
            dropped.insert(SegmentId(first)..=SegmentId(last));
        }
        let known: Vec<_> = (0..9).filter(|segment| dropped.contains(SegmentId(*segment))).collect();
        assert_eq!(known, [1, 2, 3, 4, 5, 7]);
        for segment in (10..).take(DROPPED_RANGES_MAX) {
            dropped.insert(SegmentId(segment)..=SegmentId(segment));
        }
        assert_eq!(dropped.ranges.len(), DROPPED_RANGES_MAX);
    }
}
