//! Which places of a process's file are in use, and through which node each is written.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::memory::EXTENT_BYTES;
use crate::memory::paging::UNIT_BYTES;

/// The place for one unit, by its index in the file.
pub(super) type Slot = usize;

/// All slots of an extent are on one node, which becomes its home.
const SLOTS_PER_EXTENT: usize = EXTENT_BYTES / UNIT_BYTES;
/// So many free slots keep their memory, because punching a hole involves all nodes.
const FREE_SLOTS_KEPT: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Slots {
    /// The member of each extent.
    members: Vec<u32>,
    /// The extents that are holes again.
    vacant: Vec<usize>,
    free: BTreeSet<Slot>,
    /// The number of free slots after the last trim.
    trimmed_to: usize,
    /// The slots that only children may still read, by the first and the end of the forks that they have
    /// seen.
    bequeathed: BTreeMap<(u64, u64), Vec<Slot>>,
    /// How many have been added to those since the last recovery.
    newly_bequeathed: usize,
}

impl Slots {
    /// Returns a free slot and its member.
    pub(super) fn take(&mut self) -> Option<(Slot, u32)> {
        let slot = self.free.pop_first()?;
        self.trimmed_to = self.trimmed_to.min(self.free.len());
        Some((slot, self.members[slot / SLOTS_PER_EXTENT]))
    }

    /// Adds the slots of another extent, and returns the offset at which that ends.
    pub(super) fn grow(&mut self, member: u32) -> usize {
        let extent = self.vacant.pop().unwrap_or_else(|| {
            self.members.push(member);
            self.members.len() - 1
        });
        self.members[extent] = member;
        self.free.extend(slots_of(extent));
        (extent + 1) * EXTENT_BYTES
    }

    /// Frees a slot as soon as the children of these forks no longer need it.
    pub(super) fn release(&mut self, slot: Slot, forks: Range<u64>) {
        if forks.is_empty() {
            self.free.insert(slot);
        } else {
            self.bequeathed.entry((forks.start, forks.end)).or_default().push(slot);
            self.newly_bequeathed += 1;
        }
    }

    pub(super) fn has_much_to_recover(&self) -> bool {
        self.newly_bequeathed >= FREE_SLOTS_KEPT
    }

    /// Frees the slots whose heirs are gone.
    pub(super) fn recover(&mut self, has_heirs: impl Fn(Range<u64>) -> bool) {
        self.newly_bequeathed = 0;
        for (_, slots) in self.bequeathed.extract_if(.., |(first, end), _| !has_heirs(*first..*end)) {
            self.free.extend(slots);
        }
    }

    /// Gives up the free extents if they are many, and returns their offsets, where the caller must punch
    /// holes.
    pub(super) fn trim(&mut self) -> Vec<Range<usize>> {
        let mut holes = Vec::<Range<usize>>::new();
        if self.free.len() < self.trimmed_to + FREE_SLOTS_KEPT.max(self.members.len() * SLOTS_PER_EXTENT / 8)
        {
            return holes;
        }
        for extent in 0..self.members.len() {
            if self.free.range(slots_of(extent)).count() < SLOTS_PER_EXTENT {
                continue;
            }
            for slot in slots_of(extent) {
                self.free.remove(&slot);
            }
            self.vacant.push(extent);
            let start = extent * EXTENT_BYTES;
            match holes.last_mut() {
                Some(last) if last.end == start => last.end += EXTENT_BYTES,
                _ => holes.push(start..start + EXTENT_BYTES),
            }
        }
        self.trimmed_to = self.free.len();
        holes
    }
}

fn slots_of(extent: usize) -> Range<Slot> {
    extent * SLOTS_PER_EXTENT..(extent + 1) * SLOTS_PER_EXTENT
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(extents: usize) -> Slots {
        let mut slots = Slots::default();
        for _ in 0..extents {
            slots.grow(1);
        }
        while slots.take().is_some() {}
        slots
    }

    #[test]
    fn a_slot_is_not_reused_while_a_child_may_read_it() {
        let mut slots = filled(1);
        slots.release(3, 0..2);
        slots.release(5, 2..3);
        slots.recover(|forks| forks.contains(&1));
        assert_eq!([slots.take(), slots.take()], [Some((5, 1)), None]);
        slots.recover(|_| false);
        assert_eq!(slots.take(), Some((3, 1)));
    }

    #[test]
    fn only_extents_without_any_used_slot_become_holes_and_can_then_change_their_node() {
        let mut slots = filled(40);
        for slot in (0..40 * SLOTS_PER_EXTENT).filter(|slot| *slot != 2 * SLOTS_PER_EXTENT + 1) {
            slots.release(slot, 0..0);
        }
        assert_eq!(slots.trim(), [0..2 * EXTENT_BYTES, 3 * EXTENT_BYTES..40 * EXTENT_BYTES]);
        while slots.take().is_some() {}
        assert_eq!(slots.grow(2), 40 * EXTENT_BYTES);
        assert_eq!(slots.take(), Some((39 * SLOTS_PER_EXTENT, 2)));
    }
}
