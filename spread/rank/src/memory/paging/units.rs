//! The table of a process's units, and the order in which they are evicted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::UNIT_BYTES;
use super::frames::Frame;
use super::store::Backing;

/// Whether a fork may have left the pages of a mapped unit to another process too. A store then needs new
/// memory, and an eviction frees none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sharing {
    Own,
    /// This process is the parent, and still counts the pages as its own.
    Bequeathed,
    Inherited,
}

#[derive(Debug)]
pub(super) enum Place {
    /// The program can access it. Unless it is dirty and its own, stores trap.
    Mapped(Sharing),
    /// It is mapped, but a stream has fetched it and has only read it. Such units go first, so that a loop
    /// over more data than fits keeps a part of that.
    Scanned,
    /// It is in memory but not mapped, so a fault shows that it is in use.
    Parked(Frame),
    /// The store has its frame.
    Leaving,
    Arriving,
    Far,
}

/// Adjacent pages that are evicted and fetched together.
#[derive(Debug)]
pub(super) struct Unit {
    pub(super) bytes: usize,
    pub(super) place: Place,
    /// Where a node has the present contents. A unit without that is *dirty*.
    pub(super) backing: Option<Backing>,
    /// It is in no queue, because the kernel needs it, it cannot be read, or a thread is about to map it.
    pub(super) is_kept: bool,
    /// The position in its queue.
    pub(super) turn: u64,
    /// The number of evictions before its last one, if it has not been mapped since.
    pub(super) evicted_at: Option<u64>,
}

impl Unit {
    pub(super) fn dirty(bytes: usize, sharing: Sharing) -> Self {
        Self {
            bytes,
            place: Place::Mapped(sharing),
            backing: None,
            is_kept: false,
            turn: 0,
            evicted_at: None,
        }
    }

    pub(super) fn is_mapped(&self) -> bool {
        matches!(self.place, Place::Mapped(_) | Place::Scanned)
    }

    pub(super) fn is_far(&self) -> bool {
        matches!(self.place, Place::Far)
    }

    pub(super) fn is_shared(&self) -> bool {
        matches!(self.place, Place::Mapped(Sharing::Bequeathed | Sharing::Inherited))
    }

    /// Returns whether the program can store to it without a trap.
    pub(super) fn is_writable(&self) -> bool {
        matches!(self.place, Place::Mapped(Sharing::Own)) && self.backing.is_none()
    }

    fn queue(&self) -> Option<Queue> {
        match self.place {
            _ if self.is_kept => None,
            Place::Mapped(_) => Some(Queue::Active),
            Place::Scanned => Some(Queue::Scanned),
            Place::Parked(_) => Some(Queue::Parked),
            Place::Leaving | Place::Arriving | Place::Far => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Queue {
    Active,
    Scanned,
    Parked,
}

/// The bytes of the units in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) active: usize,
    pub(super) scanned: usize,
    pub(super) parked: usize,
    pub(super) leaving: usize,
    pub(super) arriving: usize,
    pub(super) far: usize,
    /// The kept units that are mapped, and those that threads are waiting for.
    pub(super) fixed: usize,
    pub(super) awaited: usize,
    /// These are parts of the above.
    pub(super) inherited: usize,
    pub(super) clean_and_resident: usize,
}

impl Totals {
    /// Returns what could be evicted.
    pub(super) fn resident(&self) -> usize {
        self.active + self.scanned + self.parked
    }

    pub(super) fn in_transit(&self) -> usize {
        self.leaving + self.arriving + self.awaited
    }

    pub(super) fn all(&self) -> usize {
        self.resident() + self.in_transit() + self.fixed + self.far
    }

    fn change(&mut self, unit: &Unit, change: impl Fn(&mut usize)) {
        change(match unit.place {
            _ if unit.is_kept && unit.is_mapped() => &mut self.fixed,
            _ if unit.is_kept => &mut self.awaited,
            Place::Mapped(_) => &mut self.active,
            Place::Scanned => &mut self.scanned,
            Place::Parked(_) => &mut self.parked,
            Place::Leaving => &mut self.leaving,
            Place::Arriving => &mut self.arriving,
            Place::Far => &mut self.far,
        });
        if matches!(unit.place, Place::Mapped(Sharing::Inherited)) {
            change(&mut self.inherited);
        }
        if unit.backing.is_some() && unit.queue().is_some() {
            change(&mut self.clean_and_resident);
        }
    }
}

/// A unit is changed by taking it out and putting it back, which keeps the queues and the totals right.
#[derive(Debug, Default)]
pub(super) struct Units {
    by_start: BTreeMap<usize, Unit>,
    /// The turn and the start of each unit of a [`Queue`].
    queues: [BTreeSet<(u64, usize)>; 3],
    turns: u64,
    totals: Totals,
}

impl Units {
    pub(super) fn totals(&self) -> Totals {
        self.totals
    }

    /// Returns the unit that contains an address, and its start.
    pub(super) fn find(&self, address: usize) -> Option<(usize, &Unit)> {
        let (start, unit) = self.by_start.range(..=address).next_back()?;
        (address < start + unit.bytes).then_some((*start, unit))
    }

    /// Returns the units that overlap a range, in order.
    pub(super) fn overlapping(&self, range: &Range<usize>) -> impl Iterator<Item = (Range<usize>, &Unit)> {
        let first = self.find(range.start).map_or(range.start, |(start, _)| start);
        self.by_start.range(first..range.end).map(|(start, unit)| (*start..start + unit.bytes, unit))
    }

    /// Returns the starts of those among them that meet a condition.
    pub(super) fn select(&self, range: &Range<usize>, is_wanted: impl Fn(&Unit) -> bool) -> Vec<usize> {
        self.overlapping(range).filter(|(_, unit)| is_wanted(unit)).map(|(range, _)| range.start).collect()
    }

    /// Returns the starts of the units of a queue, from the one that has waited longest.
    pub(super) fn queue(&self, queue: Queue) -> impl Iterator<Item = usize> {
        self.queues[queue as usize].iter().map(|(_, start)| *start)
    }

    pub(super) fn take(&mut self, start: usize) -> Unit {
        let unit = self.by_start.remove(&start).expect("a unit starts there");
        if let Some(queue) = unit.queue() {
            self.queues[queue as usize].remove(&(unit.turn, start));
        }
        self.totals.change(&unit, |total| *total -= unit.bytes);
        unit
    }

    /// Adds a unit at the position in its queue that it has had.
    pub(super) fn put(&mut self, start: usize, unit: Unit) {
        debug_assert!((1..=UNIT_BYTES).contains(&unit.bytes));
        debug_assert!(self.overlapping(&(start..start + unit.bytes)).next().is_none());
        debug_assert!(unit.backing.is_some() || !matches!(unit.place, Place::Far | Place::Arriving));
        if let Some(queue) = unit.queue() {
            self.queues[queue as usize].insert((unit.turn, start));
        }
        self.totals.change(&unit, |total| *total += unit.bytes);
        self.by_start.insert(start, unit);
    }

    /// Adds a unit at the end of its queue.
    pub(super) fn put_last(&mut self, start: usize, unit: Unit) {
        self.turns += 1;
        self.put(start, Unit { turn: self.turns, ..unit });
    }

    /// Puts a unit that has been kept back into its queue.
    pub(super) fn let_go(&mut self, start: usize) {
        let unit = self.take(start);
        self.put_last(start, Unit { is_kept: false, ..unit });
    }

    /// Adds writable pages, and joins them with such neighbours in their block.
    pub(super) fn put_writable(&mut self, mut range: Range<usize>) {
        let block = block_of(range.start);
        while let Some((start, unit)) = self.find(range.start - 1)
            && unit.is_writable()
            && !unit.is_kept
            && block.start <= start
            && range.end <= block.end
        {
            self.take(start);
            range.start = start;
        }
        while let Some((start, unit)) = self.find(range.end)
            && unit.is_writable()
            && !unit.is_kept
            && start + unit.bytes <= block.end
        {
            range.end += self.take(start).bytes;
        }
        self.put_last(range.start, Unit::dirty(range.len(), Sharing::Own));
    }

    /// Makes an address the boundary between two units. One that it lies within must be mapped or far.
    pub(super) fn split_at(&mut self, address: usize) {
        let Some((start, _)) = self.find(address).filter(|(start, _)| *start != address) else { return };
        let unit = self.take(start);
        let kept = address - start;
        let place = match unit.place {
            Place::Mapped(sharing) => Place::Mapped(sharing),
            Place::Scanned => Place::Scanned,
            Place::Far => Place::Far,
            _ => unreachable!("a frame cannot be split"),
        };
        let backing = unit.backing.as_ref().map(|backing| backing.after(kept));
        self.put(address, Unit { bytes: unit.bytes - kept, place, backing, ..unit });
        self.put(start, Unit { bytes: kept, ..unit });
    }
}

/// Returns the aligned range of a unit's size around an address. Units keep within those, except after
/// mremap(2).
pub(super) fn block_of(address: usize) -> Range<usize> {
    let start = address - address % UNIT_BYTES;
    start..start + UNIT_BYTES
}

#[cfg(test)]
mod tests {
    use scifs_spread_abi::PAGE_BYTES;

    use super::*;

    const BLOCK: usize = 8 * UNIT_BYTES;

    fn ranges(units: &Units) -> Vec<Range<usize>> {
        units.overlapping(&(0..usize::MAX)).map(|(range, _)| range).collect()
    }

    #[test]
    fn writable_pages_join_only_within_their_block() {
        let mut units = Units::default();
        for page in [BLOCK - PAGE_BYTES, BLOCK, BLOCK + 2 * PAGE_BYTES, BLOCK + PAGE_BYTES] {
            units.put_writable(page..page + PAGE_BYTES);
        }
        assert_eq!(ranges(&units), [BLOCK - PAGE_BYTES..BLOCK, BLOCK..BLOCK + 3 * PAGE_BYTES]);
        assert_eq!(units.totals(), Totals { active: 4 * PAGE_BYTES, ..Totals::default() });
    }

    #[test]
    fn both_halves_of_a_unit_keep_its_turn_and_its_sharing() {
        let mut units = Units::default();
        units.put_last(BLOCK, Unit::dirty(UNIT_BYTES, Sharing::Inherited));
        units.put_writable(BLOCK - UNIT_BYTES..BLOCK);
        units.split_at(BLOCK + PAGE_BYTES);
        assert_eq!(
            Vec::from_iter(units.queue(Queue::Active)),
            [BLOCK, BLOCK + PAGE_BYTES, BLOCK - UNIT_BYTES]
        );
        assert_eq!(units.totals().inherited, UNIT_BYTES);
    }
}
