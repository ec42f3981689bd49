//! The ranges that one owner has locked in one file. Ranges are disjoint, and adjacent ranges of the same
//! kind are merged. An update costs O(log n) per range it touches.

use std::collections::BTreeMap;

use super::ids::{Kind, Range};

/// Maps the start of each range to its inclusive end and lock kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Ranges(BTreeMap<u64, (u64, Kind)>);

impl Ranges {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = (Range, Kind)> + '_ {
        self.0.iter().map(|(start, (end, kind))| (Range { start: *start, end: *end }, *kind))
    }

    /// Returns the unclipped ranges that overlap `range`, in ascending order.
    pub fn overlapping(&self, range: Range) -> impl Iterator<Item = (Range, Kind)> + '_ {
        let before = self.0.range(..range.start).next_back().filter(|(_, (end, _))| *end >= range.start);
        let from = before.map_or(range.start, |(start, _)| *start);
        self.0.range(from..=range.end).map(|(start, (end, kind))| (Range { start: *start, end: *end }, *kind))
    }

    /// Returns the first range that conflicts with another owner's lock of `kind` on `range`.
    pub fn conflict(&self, range: Range, kind: Kind) -> Option<(Range, Kind)> {
        self.overlapping(range).find(|(_, held)| held.conflicts(kind))
    }

    /// Returns whether all of `range` is locked at least as strongly as `kind`.
    pub fn covers(&self, range: Range, kind: Kind) -> bool {
        let mut next = Some(range.start);
        for (entry, held) in self.overlapping(range) {
            if held < kind || next.is_none_or(|next| entry.start > next) {
                return false;
            }
            next = entry.end.checked_add(1);
            if entry.end >= range.end {
                return true;
            }
        }
        false
    }

    /// Returns whether any part of `range` is locked more strongly than `kind`.
    pub fn exceeds(&self, range: Range, kind: Option<Kind>) -> bool {
        self.overlapping(range).any(|(_, held)| Some(held) > kind)
    }

    /// Upgrades all of `range` to at least `kind`.
    pub fn upgrade(&mut self, range: Range, kind: Kind) {
        let mut next = Some(range.start);
        for (entry, held) in self.extract(range) {
            if let Some(gap) = next
                && gap < entry.start
            {
                self.insert_merging(Range { start: gap, end: entry.start - 1 }, kind);
            }
            self.insert_merging(entry, held.max(kind));
            next = entry.end.checked_add(1);
        }
        if let Some(start) = next
            && start <= range.end
        {
            self.insert_merging(Range { start, end: range.end }, kind);
        }
        self.merge_right(range);
    }

    /// Downgrades all of `range` to at most `kind`; `None` unlocks it.
    pub fn downgrade(&mut self, range: Range, kind: Option<Kind>) {
        for (entry, held) in self.extract(range) {
            if let Some(left) = kind.map(|kind| kind.min(held)) {
                self.insert_merging(entry, left);
            }
        }
        self.merge_right(range);
    }

    /// Removes and returns the locked parts of `range`, splitting entries that cross its boundaries.
    fn extract(&mut self, range: Range) -> Vec<(Range, Kind)> {
        let entries: Vec<_> = self.overlapping(range).collect();
        for (entry, kind) in &entries {
            self.0.remove(&entry.start);
            if entry.start < range.start {
                self.0.insert(entry.start, (range.start - 1, *kind));
            }
            if entry.end > range.end {
                self.0.insert(range.end + 1, (entry.end, *kind));
            }
        }
        let inside =
            |entry: Range| Range { start: entry.start.max(range.start), end: entry.end.min(range.end) };
        entries.into_iter().map(|(entry, kind)| (inside(entry), kind)).collect()
    }

    /// Inserts a range and merges it with its left neighbour. Callers insert in ascending order.
    fn insert_merging(&mut self, entry: Range, kind: Kind) {
        if let Some((_, (end, left))) = self.0.range_mut(..entry.start).next_back()
            && *left == kind
            && end.checked_add(1) == Some(entry.start)
        {
            *end = entry.end;
        } else {
            self.0.insert(entry.start, (entry.end, kind));
        }
    }

    /// Merges the entries on both sides of the end of `range`, if possible.
    fn merge_right(&mut self, range: Range) {
        let Some(right) = range.end.checked_add(1) else { return };
        if let Some((end, kind)) = self.0.remove(&right) {
            self.insert_merging(Range { start: right, end }, kind);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: u64 = 24;

    /// The reference model: one lock kind per byte.
    type Model = [Option<Kind>; BYTES as usize];

    fn entries(model: &Model) -> Vec<(Range, Kind)> {
        let mut entries: Vec<(Range, Kind)> = Vec::new();
        for (at, kind) in (0..).zip(model) {
            match (kind, entries.last_mut()) {
                (Some(kind), Some((last, held))) if held == kind && last.end + 1 == at => last.end = at,
                (Some(kind), _) => entries.push((Range { start: at, end: at }, *kind)),
                (None, _) => {}
            }
        }
        entries
    }

    fn random(state: &mut u64, below: u64) -> u64 {
        *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (*state >> 33) % below
    }

    #[test]
    fn ranges_match_a_per_byte_model() {
        for seed in 0..400 {
            let mut state = seed;
            let mut ranges = Ranges::default();
            let mut model = [None; BYTES as usize];
            for _ in 0..60 {
                let a = random(&mut state, BYTES);
                let b = random(&mut state, BYTES);
                let range = Range { start: a.min(b), end: a.max(b) };
                let kind = [None, Some(Kind::Read), Some(Kind::Write)][random(&mut state, 3) as usize];
                let bytes = &mut model[range.start as usize..=range.end as usize];
                if let (Some(want), true) = (kind, random(&mut state, 2) == 0) {
                    assert_eq!(ranges.covers(range, want), bytes.iter().all(|held| *held >= kind), "{seed}");
                    ranges.upgrade(range, want);
                    for byte in bytes.iter_mut() {
                        *byte = (*byte).max(kind);
                    }
                } else {
                    assert_eq!(ranges.exceeds(range, kind), bytes.iter().any(|held| *held > kind), "{seed}");
                    ranges.downgrade(range, kind);
                    for byte in bytes.iter_mut() {
                        *byte = (*byte).min(kind);
                    }
                }
                assert_eq!(ranges.iter().collect::<Vec<_>>(), entries(&model), "seed {seed}");
                let conflict =
                    entries(&model).into_iter().find(|(r, k)| r.overlaps(range) && k.conflicts(Kind::Read));
                assert_eq!(ranges.conflict(range, Kind::Read), conflict, "seed {seed}");
            }
        }
    }

    #[test]
    fn extreme_offsets_do_not_overflow() {
        let mut ranges = Ranges::default();
        ranges.upgrade(Range::ALL, Kind::Write);
        assert!(ranges.covers(Range::ALL, Kind::Write));
        ranges.downgrade(Range { start: u64::MAX, end: u64::MAX }, Some(Kind::Read));
        ranges.downgrade(Range { start: 0, end: 0 }, None);
        let held: Vec<_> = ranges.iter().map(|(r, k)| (r.start, r.end, k)).collect();
        assert_eq!(held, [(1, u64::MAX - 1, Kind::Write), (u64::MAX, u64::MAX, Kind::Read)]);
        ranges.upgrade(Range { start: u64::MAX - 1, end: u64::MAX }, Kind::Write);
        assert_eq!(ranges.len(), 1);
        ranges.downgrade(Range::ALL, None);
        assert!(ranges.is_empty());
    }
}
