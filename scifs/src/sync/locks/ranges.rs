//! The ranges that one owner has locked in one file. Ranges are disjoint, and adjacent ranges of the same
//! kind are merged. An update costs O(log n) per range it touches.

use std::ops::RangeInclusive;

use rangemap::RangeInclusiveMap;

use super::ids::{Kind, Range};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Ranges(RangeInclusiveMap<u64, Kind>);

impl Ranges {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = (Range, Kind)> + '_ {
        self.0.iter().map(entry)
    }

    /// Returns the unclipped ranges that overlap `range`, in ascending order.
    pub fn overlapping(&self, range: Range) -> impl Iterator<Item = (Range, Kind)> + '_ {
        self.0.overlapping(bytes(range)).map(entry)
    }

    /// Returns the first range that conflicts with another owner's lock of `kind` on `range`.
    pub fn conflict(&self, range: Range, kind: Kind) -> Option<(Range, Kind)> {
        self.overlapping(range).find(|(_, held)| held.conflicts(kind))
    }

    /// Returns whether all of `range` is locked at least as strongly as `kind`.
    pub fn covers(&self, range: Range, kind: Kind) -> bool {
        self.0.gaps(&bytes(range)).next().is_none() && self.overlapping(range).all(|(_, held)| held >= kind)
    }

    /// Returns whether any part of `range` is locked more strongly than `kind`.
    pub fn exceeds(&self, range: Range, kind: Option<Kind>) -> bool {
        self.overlapping(range).any(|(_, held)| Some(held) > kind)
    }

    /// Upgrades all of `range` to at least `kind`.
    pub fn upgrade(&mut self, range: Range, kind: Kind) {
        match kind {
            Kind::Write => self.0.insert(bytes(range), kind),
            Kind::Read => {
                let gaps: Vec<_> = self.0.gaps(&bytes(range)).collect();
                for gap in gaps {
                    self.0.insert(gap, kind);
                }
            }
        }
    }

    /// Downgrades all of `range` to at most `kind`; `None` unlocks it.
    pub fn downgrade(&mut self, range: Range, kind: Option<Kind>) {
        let Some(kind) = kind else { return self.0.remove(bytes(range)) };
        let stronger: Vec<_> = self.overlapping(range).filter(|(_, held)| *held > kind).collect();
        for (held, _) in stronger {
            self.0.insert(held.start.max(range.start)..=held.end.min(range.end), kind);
        }
    }
}

fn bytes(range: Range) -> RangeInclusive<u64> {
    range.start..=range.end
}

fn entry((bytes, kind): (&RangeInclusive<u64>, &Kind)) -> (Range, Kind) {
    (Range { start: *bytes.start(), end: *bytes.end() }, *kind)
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
