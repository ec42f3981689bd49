//! Allocates each file's range in the cluster-wide virtual address space. Ranges never overlap or move.
//!
//! A new range starts in the middle of the largest gap, so that both it and its predecessor can grow: with a
//! hundred files, each has hundreds of GiB of headroom. Only a file's current size is reserved.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::attr::Inode;
use super::error::FsError;
use super::limits::{ADDRESS_END, ADDRESS_FIRST, ADDRESS_UNIT};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Addresses {
    /// The allocated ranges by their start.
    ranges: BTreeMap<u64, Allocation>,
    /// The last gap is the largest, with ties going to the lowest address.
    gaps: BTreeSet<Gap>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Allocation {
    end: u64,
    inode: Inode,
}

/// A free range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Gap {
    length: u64,
    start: Reverse<u64>,
}

impl Gap {
    fn new(start: u64, end: u64) -> Self {
        Self { length: end - start, start: Reverse(start) }
    }
}

/// Returns the address space needed for `size` bytes. An empty file gets one unit, so its address is unique.
pub(super) fn span(size: u64) -> u64 {
    size.max(1).next_multiple_of(ADDRESS_UNIT)
}

impl Addresses {
    pub(super) fn new() -> Self {
        let all = Gap::new(ADDRESS_FIRST, ADDRESS_END);
        Self { ranges: BTreeMap::new(), gaps: BTreeSet::from([all]) }
    }

    /// Allocates a range for a file of `size` bytes and returns its start.
    pub(super) fn allocate(&mut self, inode: Inode, size: u64) -> Result<u64, FsError> {
        let span = span(size);
        let Gap { length, start: Reverse(start) } = *self.gaps.last().ok_or(FsError::NoAddress)?;
        if length < span {
            return Err(FsError::NoAddress);
        }
        let half = length / 2;
        let offset = if span <= length - half { half } else { (length - span) / 2 };
        let address = start + offset / ADDRESS_UNIT * ADDRESS_UNIT;
        self.claim(inode, address, size)?;
        Ok(address)
    }

    /// Reserves a range at a fixed address.
    pub(super) fn claim(&mut self, inode: Inode, address: u64, size: u64) -> Result<(), FsError> {
        let end = self.check(address, size, None)?;
        let (free_from, free_to) = self.gap_around(address);
        self.remove_gap(free_from, free_to);
        self.add_gap(free_from, address);
        self.add_gap(end, free_to);
        self.ranges.insert(address, Allocation { end, inode });
        Ok(())
    }

    /// Checks that a range is valid and free, ignoring the one that starts at `except`. Returns its end.
    pub(super) fn check(&self, address: u64, size: u64, except: Option<u64>) -> Result<u64, FsError> {
        let end = address.checked_add(span(size)).ok_or(FsError::BadAddress)?;
        if !address.is_multiple_of(ADDRESS_UNIT) || address < ADDRESS_FIRST || end > ADDRESS_END {
            return Err(FsError::BadAddress);
        }
        // Ranges are disjoint, so only the last one that starts before `end` can overlap.
        let previous = self.ranges.range(..end).rev().find(|(start, _)| Some(**start) != except);
        match previous {
            Some((&start, other)) if other.end > address => {
                Err(FsError::Overlaps { address: start, inode: other.inode })
            }
            _ => Ok(end),
        }
    }

    /// Resizes the range that starts at `address` in place.
    pub(super) fn resize(&mut self, address: u64, size: u64) -> Result<(), FsError> {
        let Some(Allocation { end: old_end, inode }) = self.ranges.get(&address).copied() else {
            return Ok(());
        };
        let end = address.saturating_add(span(size));
        if end == old_end {
            return Ok(());
        }
        let next = self.next_start(old_end);
        if end > next {
            return Err(match self.ranges.get(&next) {
                Some(other) => FsError::GrowthBlocked { address: next, inode: other.inode },
                None => FsError::EndOfAddresses,
            });
        }
        self.remove_gap(old_end, next);
        self.add_gap(end, next);
        self.ranges.insert(address, Allocation { end, inode });
        Ok(())
    }

    pub(super) fn release(&mut self, address: u64) {
        let Some(Allocation { end, .. }) = self.ranges.remove(&address) else { return };
        let (free_from, free_to) = self.gap_around(address);
        self.remove_gap(free_from, address);
        self.remove_gap(end, free_to);
        self.add_gap(free_from, free_to);
    }

    /// Returns the bounds of the gap that contains an unallocated address.
    fn gap_around(&self, address: u64) -> (u64, u64) {
        let before = self.ranges.range(..address).next_back().map_or(ADDRESS_FIRST, |(_, range)| range.end);
        (before, self.next_start(address))
    }

    fn next_start(&self, from: u64) -> u64 {
        self.ranges.range(from..).next().map_or(ADDRESS_END, |(start, _)| *start)
    }

    fn add_gap(&mut self, from: u64, to: u64) {
        if from < to {
            self.gaps.insert(Gap::new(from, to));
        }
    }

    fn remove_gap(&mut self, from: u64, to: u64) {
        if from < to {
            self.gaps.remove(&Gap::new(from, to));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// Asserts that the ranges and gaps partition the address space.
    fn check(addresses: &Addresses) {
        let gaps = addresses.gaps.iter().map(|gap| (gap.start.0, gap.start.0 + gap.length));
        let ranges = addresses.ranges.iter().map(|(start, range)| (*start, range.end));
        let mut all: Vec<_> = gaps.chain(ranges).collect();
        all.sort_unstable();
        let mut at = ADDRESS_FIRST;
        for (start, end) in all {
            assert_eq!(start, at, "ranges and gaps must be contiguous");
            assert!(end > start && end.is_multiple_of(ADDRESS_UNIT));
            at = end;
        }
        assert_eq!(at, ADDRESS_END);
    }

    #[test]
    fn a_hundred_files_have_hundreds_of_gib_each() {
        let mut addresses = Addresses::new();
        let starts: Vec<u64> = (1..=100).map(|inode| addresses.allocate(inode, 0).unwrap()).collect();
        check(&addresses);
        for start in starts {
            addresses.resize(start, 200 * GIB).unwrap();
        }
        check(&addresses);
    }

    #[test]
    fn the_first_file_has_room_for_the_largest_size() {
        let mut addresses = Addresses::new();
        let start = addresses.allocate(1, 0).unwrap();
        assert_eq!(start, 0x3000_0000_0000);
        addresses.resize(start, crate::namespace::limits::FILE_BYTES_MAX).unwrap();
        check(&addresses);
    }

    #[test]
    fn a_million_files_have_addresses() {
        let mut addresses = Addresses::new();
        let mut starts = BTreeSet::new();
        for inode in 1..=1_000_000 {
            assert!(starts.insert(addresses.allocate(inode, 4096).unwrap()));
        }
        check(&addresses);
    }

    #[test]
    fn overlap_error_names_the_conflicting_inode() {
        let mut addresses = Addresses::new();
        let at = ADDRESS_FIRST + 64 * GIB;
        addresses.claim(7, at, GIB).unwrap();
        let taken = FsError::Overlaps { address: at, inode: 7 };
        assert_eq!(addresses.claim(8, at, 0), Err(taken.clone()));
        assert_eq!(addresses.claim(8, at + GIB - ADDRESS_UNIT, 0), Err(taken.clone()));
        assert_eq!(addresses.claim(8, at - ADDRESS_UNIT, ADDRESS_UNIT + 1), Err(taken));
        addresses.claim(8, at + GIB, 0).unwrap();
        addresses.claim(9, at - ADDRESS_UNIT, ADDRESS_UNIT).unwrap();
        assert_eq!(
            addresses.resize(at, GIB + 1),
            Err(FsError::GrowthBlocked { address: at + GIB, inode: 8 })
        );
        check(&addresses);
    }

    #[test]
    fn unaligned_or_out_of_range_address_is_rejected() {
        let mut addresses = Addresses::new();
        for bad in [0, ADDRESS_FIRST - ADDRESS_UNIT, ADDRESS_FIRST + 4096, ADDRESS_END, u64::MAX / 2 + 1] {
            assert_eq!(addresses.claim(1, bad, 1), Err(FsError::BadAddress), "{bad:#x}");
        }
        addresses.claim(1, ADDRESS_END - ADDRESS_UNIT, 1).unwrap();
        assert_eq!(
            addresses.resize(ADDRESS_END - ADDRESS_UNIT, ADDRESS_UNIT + 1),
            Err(FsError::EndOfAddresses)
        );
        check(&addresses);
    }

    #[test]
    fn released_ranges_are_coalesced() {
        let mut addresses = Addresses::new();
        let starts: Vec<u64> =
            (1..=64).map(|inode| addresses.allocate(inode, inode * GIB).unwrap()).collect();
        for start in starts {
            addresses.release(start);
            check(&addresses);
        }
        assert_eq!(addresses, Addresses::new());
    }
}
