//! Resolves the faults of a watched process, and decides which units leave.

use std::ops::Range;

use rangemap::RangeMap;
use scifs_spread_abi::PAGE_BYTES;

use super::frames::{self, Frame, Frames};
use super::store::{Event, Store};
use super::streams::Streams;
use super::units::{Place, Queue, Sharing, Unit, Units, block_of};
use super::{Fault, RESIDENT_BYTES_MIN, UNIT_BYTES, pins, wait};
use crate::memory::budget::{self, Account, Holding};
use crate::memory::{costs, overlap};
use crate::report::OrFail;
use crate::{curfew, runners};

/// One such part of the resident memory is parked, and so gets its chance to stay.
const PARKED_PARTS: usize = 8;
/// Scanned units go first once they exceed one such part of it.
const SCANNED_PARTS: usize = 16;
/// One in so many blocks of a scan is treated as active, so that what stays follows the program's phases.
const SCAN_SAMPLE: usize = 32;
/// A stream fetches ahead, and frames are kept ready, up to one such part of it.
const PIPELINE_PARTS: usize = 16;
const WINDOW_UNITS_MAX: usize = 8;
const READY_BYTES_MAX: usize = 16 * UNIT_BYTES;
const LEAVING_BYTES_MAX: usize = 32 * UNIT_BYTES;
/// A first touch gets only its own page, unless so much beside it is in use. It then gets the whole block.
const DENSE_BYTES_MIN: usize = 8 * PAGE_BYTES;
/// Threads that fault at once may wait for one such part of it, or they would evict each other's units
/// unused.
const AWAITED_PARTS: usize = 4;
/// No fault takes more steps towards eviction than this.
const ATTEMPTS_MAX: usize = 1024;

/// What a forked child gets of a mapping.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Inheritance {
    pub(super) is_withheld: bool,
    pub(super) is_wiped: bool,
}

#[derive(Debug)]
pub(super) struct Pager {
    /// The private, anonymous mappings. Their pages without a unit are zeros.
    pub(super) watched: RangeMap<usize, Inheritance>,
    pub(super) units: Units,
    pub(super) frames: Frames,
    pub(super) store: Store,
    pub(super) account: Account,
    /// What was far when a fork created the process. Its parent counts that.
    pub(super) inherited_far_bytes: usize,
    streams: Streams,
    evictions: u64,
}

/// What lasts from one attempt at a fault to the next.
#[derive(Debug, Default)]
pub(super) struct Attempt {
    /// Whether the fault belongs to a stream, once the streams have seen it.
    is_streaming: Option<bool>,
}

impl Pager {
    pub(super) fn new(frames: Frames) -> Self {
        Self {
            watched: RangeMap::new(),
            units: Units::default(),
            frames,
            store: Store::default(),
            account: Account::default(),
            inherited_far_bytes: 0,
            streams: Streams::default(),
            evictions: 0,
        }
    }

    pub(super) fn holding(&self) -> Holding {
        let totals = self.units.totals();
        let own_bytes =
            totals.active + totals.scanned + totals.fixed - totals.inherited + self.frames.populated_bytes();
        Holding {
            own_bytes,
            resident_bytes: totals.resident(),
            far_bytes: totals.far.saturating_sub(self.inherited_far_bytes),
        }
    }

    /// Returns how much more memory the job may take on this host.
    pub(super) fn room(&mut self) -> i64 {
        self.account.publish(self.holding());
        budget::room()
    }

    /// Returns whether the process may allocate so much more. One that is small, or that has outlived its
    /// cluster, has no choice.
    fn may_grow(&mut self, bytes: usize) -> bool {
        let totals = self.units.totals();
        let is_small = totals.resident() + totals.in_transit() < RESIDENT_BYTES_MIN;
        self.room() >= bytes as i64 || is_small || curfew::has_begun()
    }

    /// Returns whether a frame can be taken now, without any eviction.
    fn has_frame(&mut self) -> bool {
        (self.frames.spare_bytes() > 0 && self.room() >= 0) || self.may_grow(UNIT_BYTES)
    }

    /// Makes progress with a fault in a watched mapping. Returns false if it has to wait for the store.
    pub(super) fn resolve(&mut self, fault: Fault, attempt: &mut Attempt) -> bool {
        self.collect();
        let is_resolved = match self.units.find(fault.address) {
            None => self.fill(fault.address),
            Some((_, unit)) if unit.is_mapped() => self.touch(fault),
            Some((start, _)) => self.bring_in(start, fault, attempt),
        };
        self.store.flush();
        self.reclaim(self.ready_bytes());
        is_resolved
    }

    /// Returns whether so much may be allocated. Otherwise evictions that make room are under way.
    fn make_room(&mut self, bytes: usize) -> bool {
        loop {
            if self.may_grow(bytes) {
                return true;
            }
            if !self.frames.release_spare() && !self.reclaim(self.ready_bytes()) {
                return self.store.is_idle();
            }
        }
    }

    fn make_frame(&mut self) -> bool {
        while !self.has_frame() {
            if !self.reclaim(self.ready_bytes()) {
                return self.store.is_idle();
            }
        }
        true
    }

    /// Gives memory to a page that has never been touched.
    fn fill(&mut self, address: usize) -> bool {
        let page = address - address % PAGE_BYTES;
        let (mapping, _) = self.watched.get_key_value(&address).expect("the address is watched");
        let block = overlap(&block_of(address), mapping);
        let used: usize = self.units.overlapping(&block).map(|(range, _)| range.len()).sum();
        let is_large =
            |address| self.units.find(address).is_some_and(|(_, unit)| unit.bytes >= DENSE_BYTES_MIN);
        let is_dense = used >= DENSE_BYTES_MIN || is_large(page - 1) || is_large(page + PAGE_BYTES);
        let wanted = if is_dense { block } else { page..page + PAGE_BYTES };

        let takes_frame = wanted.len() == UNIT_BYTES && used == 0 && self.frames.userfault.can_move;
        if !(if takes_frame { self.make_frame() } else { self.make_room(wanted.len()) }) {
            return false;
        }
        let mut gaps = Vec::new();
        let mut next = wanted.start;
        for (range, _) in self.units.overlapping(&wanted) {
            gaps.push(next..range.start);
            next = range.end;
        }
        gaps.push(next..wanted.end);
        for gap in gaps.into_iter().filter(|gap| !gap.is_empty()) {
            self.frames.attach_zeros(gap.clone());
            self.units.put_writable(gap);
        }
        true
    }

    /// Resolves a fault on a mapped unit. Another thread may have done that already.
    fn touch(&mut self, fault: Fault) -> bool {
        let (_, unit) = self.units.find(fault.address).expect("the unit exists");
        if unit.is_shared() && fault.is_write && !self.make_room(unit.bytes) {
            return false;
        }
        // Making room may have split the unit, or evicted it. The thread then faults again.
        let Some((start, unit)) = self.units.find(fault.address).filter(|(_, unit)| unit.is_mapped()) else {
            return true;
        };
        let bytes = unit.bytes;
        // The kernel takes pages that have had `MADV_FREE` before the process was watched.
        let was_hole =
            !fault.is_present && self.frames.userfault.fill_hole(fault.address - fault.address % PAGE_BYTES);
        if fault.is_write || was_hole {
            let mut unit = self.take_counting_copies(start);
            self.release_backing(&mut unit);
            self.frames.userfault.protect(start..start + bytes, false).or_fail("unprotect memory");
            self.units.put_writable(start..start + bytes);
        }
        true
    }

    /// Takes a unit whose pages are about to be copied on write or dropped. The account of a parent does not
    /// change in the way in which the host's free memory does then, unless the child is gone.
    fn take_counting_copies(&mut self, start: usize) -> Unit {
        let unit = self.units.take(start);
        if matches!(unit.place, Place::Mapped(Sharing::Bequeathed)) {
            self.account.suspect(unit.bytes);
        }
        unit
    }

    pub(super) fn release_backing(&mut self, unit: &mut Unit) {
        if let Some(backing) = unit.backing.take() {
            self.store.release(backing);
        }
    }

    fn bring_in(&mut self, start: usize, fault: Fault, attempt: &mut Attempt) -> bool {
        if self.units.find(start).is_some_and(|(_, unit)| unit.is_far()) {
            let totals = self.units.totals();
            let is_crowded = totals.awaited > totals.resident() / AWAITED_PARTS && !self.store.is_idle();
            if is_crowded || !self.make_frame() {
                return false;
            }
            self.fetch(start, true);
            self.store.flush();
        }
        let is_streaming = *attempt.is_streaming.get_or_insert_with(|| self.read_ahead(fault.address));
        if !matches!(self.units.find(start), Some((_, Unit { place: Place::Parked(_), .. }))) {
            return false;
        }
        let mut unit = self.units.take(start);
        let range = start..start + unit.bytes;
        unit.is_kept = false;
        let Place::Parked(frame) = std::mem::replace(&mut unit.place, Place::Mapped(Sharing::Own)) else {
            unreachable!("the unit is parked")
        };
        if fault.is_write {
            self.release_backing(&mut unit);
        }
        self.frames.attach(frame, range.clone(), unit.backing.is_some(), runners::has_single_thread());
        if unit.backing.is_none() {
            self.units.put_writable(range);
            return true;
        }
        // A unit that comes back soon after its eviction is not a part of a long scan.
        let resident_units = (self.units.totals().resident() / UNIT_BYTES) as u64;
        let was_long_gone =
            unit.evicted_at.take().is_some_and(|time| self.evictions - time > resident_units / 2);
        if is_streaming && was_long_gone && !(start / UNIT_BYTES).is_multiple_of(SCAN_SAMPLE) {
            unit.place = Place::Scanned;
        }
        self.units.put_last(start, unit);
        true
    }

    pub(super) fn fetch(&mut self, start: usize, is_awaited: bool) {
        let unit = self.units.take(start);
        let backing = unit.backing.as_ref().expect("a far unit is stored");
        self.store.read(start, self.frames.take(backing.stored_bytes()), backing);
        costs::note_fetch(backing.stored_bytes());
        self.units.put(start, Unit { place: Place::Arriving, is_kept: is_awaited, ..unit });
    }

    /// Returns whether a fault belongs to a stream.
    fn read_ahead(&mut self, address: usize) -> bool {
        let window =
            WINDOW_UNITS_MAX.min(self.units.totals().resident() / PIPELINE_PARTS / UNIT_BYTES).max(1);
        let forecast = self.streams.observe(address / UNIT_BYTES, window);
        for block in forecast.blocks {
            for start in self.units.select(&block_of(block * UNIT_BYTES), Unit::is_far) {
                let is_arriving = |unit: &Unit| matches!(unit.place, Place::Arriving);
                if self.other_parts(start, is_arriving).is_empty() && self.has_frame() {
                    self.fetch(start, false);
                }
            }
        }
        forecast.is_established
    }

    /// Returns the units that were stored together with one, before a call split them. Each comes with its
    /// offset in the frame that is fetched for any of them.
    fn other_parts(&self, start: usize, is_wanted: impl Fn(&Unit) -> bool) -> Vec<(usize, usize)> {
        let (_, unit) = self.units.find(start).expect("the unit exists");
        let backing = unit.backing.as_ref().expect("the unit is stored");
        let surroundings = backing.surroundings(start);
        let others = self.units.overlapping(&surroundings);
        let others = others.filter(|(range, other)| range.start != start && is_wanted(other));
        others
            .filter_map(|(range, other)| Some((range.start, backing.offset_of(other.backing.as_ref()?)?)))
            .collect()
    }

    /// Keeps each part of a split unit from fetching the whole again.
    fn park_other_parts(&mut self, start: usize, fetched: &mut Frame) {
        for (start, offset) in self.other_parts(start, Unit::is_far) {
            let unit = self.units.take(start);
            let mut frame = self.frames.take_exactly(unit.bytes);
            frame.bytes(unit.bytes).copy_from_slice(&fetched.bytes(offset + unit.bytes)[offset..]);
            self.units.put_last(start, Unit { place: Place::Parked(frame), ..unit });
        }
    }

    /// Applies what the store has completed. Returns whether there was anything.
    pub(super) fn collect(&mut self) -> bool {
        let events = self.store.collect();
        let has_events = !events.is_empty();
        for event in events {
            match event {
                Event::Fetched { start, mut frame } => {
                    self.park_other_parts(start, &mut frame);
                    let unit = self.units.take(start);
                    unit.backing.as_ref().expect("a far unit is stored").extract(&mut frame, unit.bytes);
                    self.frames.shorten(&mut frame, unit.bytes);
                    self.units.put_last(start, Unit { place: Place::Parked(frame), ..unit });
                }
                Event::Stored { start, frame, backing } => {
                    let unit = self.units.take(start);
                    self.frames.give_back(frame);
                    // A fork stores units that stay mapped.
                    let place = if unit.is_mapped() { unit.place } else { Place::Far };
                    self.units.put(start, Unit { place, backing: Some(backing), ..unit });
                }
                Event::Refused(transfer) => {
                    self.give_up_backings();
                    self.store.insist(transfer);
                }
            }
        }
        has_events
    }

    /// Frees some of the slots whose units are in memory too, because the cluster is full.
    fn give_up_backings(&mut self) {
        if self.units.totals().clean_and_resident == 0 {
            return;
        }
        let resident =
            [Queue::Active, Queue::Scanned, Queue::Parked].into_iter().flat_map(|it| self.units.queue(it));
        let is_clean =
            |start: &usize| self.units.find(*start).is_some_and(|(_, unit)| unit.backing.is_some());
        let starts: Vec<_> = resident.filter(is_clean).take(LEAVING_BYTES_MAX / UNIT_BYTES).collect();
        for start in starts {
            let mut unit = self.units.take(start);
            self.release_backing(&mut unit);
            self.units.put(start, unit);
        }
    }

    /// Adds a unit to a watched mapping that has nothing there, without mapping it.
    pub(super) fn insert(&mut self, range: Range<usize>, fill: impl FnOnce(&mut [u8])) {
        while !self.make_frame() {
            self.await_store();
        }
        let mut frame = self.frames.take_exactly(range.len());
        fill(frame.bytes(range.len()));
        self.units.put_last(
            range.start,
            Unit { place: Place::Parked(frame), ..Unit::dirty(range.len(), Sharing::Own) },
        );
        self.collect();
        self.reclaim(self.ready_bytes());
    }

    /// Waits for the store without letting other threads in.
    pub(super) fn await_store(&mut self) {
        self.store.flush();
        if !self.collect() && !wait::for_events(&self.store.interests()) {
            self.store.check_members();
        }
    }

    pub(super) fn drain(&mut self) {
        while !self.store.is_idle() {
            self.await_store();
        }
    }
}

/// Eviction.
impl Pager {
    /// Returns how much memory should be ready for the next faults, so that they do not wait for evictions.
    fn ready_bytes(&self) -> usize {
        (self.units.totals().resident() / PIPELINE_PARTS).clamp(2 * UNIT_BYTES, READY_BYTES_MAX)
    }

    /// Starts evictions until so much is free or will be. Returns whether it has evicted anything.
    pub(super) fn reclaim(&mut self, wanted_bytes: usize) -> bool {
        let before = self.evictions;
        for _ in 0..ATTEMPTS_MAX {
            while self.room() < 0 && self.frames.release_spare() {}
            let totals = self.units.totals();
            let expected = self.room().saturating_add((self.frames.spare_bytes() + totals.leaving) as i64);
            if expected >= wanted_bytes as i64 || curfew::has_begun() {
                break;
            }
            self.account.ask_for_room(totals.resident(), self.evictions as usize * UNIT_BYTES);
            if totals.resident() <= RESIDENT_BYTES_MIN || totals.leaving >= LEAVING_BYTES_MAX {
                break;
            }
            self.evict_next();
        }
        self.evictions > before
    }

    pub(super) fn evict_next(&mut self) {
        let totals = self.units.totals();
        let oldest = |pager: &Self, queue| pager.units.queue(queue).next();
        if totals.scanned > totals.resident() / SCANNED_PARTS {
            return self.evict(oldest(self, Queue::Scanned).expect("some units are scanned"));
        }
        for _ in 0..2 {
            if self.units.totals().parked <= totals.resident() / PARKED_PARTS
                && let Some(start) = oldest(self, Queue::Active)
            {
                // Parking would copy pages that another process may have too.
                if self.units.find(start).is_some_and(|(_, unit)| unit.is_shared()) {
                    return self.evict(start);
                }
                self.park(start);
            }
        }
        if let Some(start) = oldest(self, Queue::Parked).or_else(|| oldest(self, Queue::Scanned)) {
            self.evict(start);
        }
    }

    /// Returns false if the unit has to stay mapped. Of a pinned one, only that page is kept from then on.
    fn park(&mut self, start: usize) -> bool {
        let range = start..start + self.units.find(start).expect("the unit is queued").1.bytes;
        if let Some(page) = pins::first_in(&range) {
            self.units.split_at(page);
            self.units.split_at(page + PAGE_BYTES);
            let unit = self.units.take(page);
            self.units.put(page, Unit { is_kept: true, ..unit });
            return false;
        }
        let mut unit = self.take_counting_copies(start);
        match self.frames.detach(range) {
            Some(frame) => unit.place = Place::Parked(frame),
            None => unit.is_kept = true,
        }
        let is_parked = !unit.is_kept;
        self.units.put_last(start, unit);
        is_parked
    }

    fn evict(&mut self, start: usize) {
        let (_, unit) = self.units.find(start).expect("the unit is queued");
        let range = start..start + unit.bytes;
        // The pages of a clean unit are of use only if they can be moved to a frame.
        let is_dropped = unit.is_mapped()
            && unit.backing.is_some()
            && (unit.is_shared() || !self.frames.userfault.can_move)
            && pins::first_in(&range).is_none();
        if is_dropped {
            frames::discard(&range);
        } else if unit.is_mapped() && !self.park(start) {
            return;
        }
        let mut unit = self.take_counting_copies(start);
        self.evictions += 1;
        unit.evicted_at = Some(self.evictions);
        if let Place::Parked(mut frame) = std::mem::replace(&mut unit.place, Place::Far) {
            if unit.backing.is_some() {
                self.frames.give_back(frame);
            } else if is_zero(&mut frame, unit.bytes) {
                return self.frames.give_back(frame);
            } else {
                unit.place = Place::Leaving;
                self.write(start, frame, unit.bytes);
            }
        }
        self.units.put(start, unit);
    }

    pub(super) fn write(&mut self, start: usize, frame: Frame, bytes: usize) {
        self.store.write(start, frame, bytes);
        costs::note_write(bytes);
        // The kernel copies the data while it is still in the processor's cache.
        self.store.flush();
    }

    /// Maps a parked unit without counting that as a use.
    pub(super) fn unpark(&mut self, start: usize) {
        let mut unit = self.units.take(start);
        unit.is_kept = false;
        match std::mem::replace(&mut unit.place, Place::Mapped(Sharing::Own)) {
            Place::Parked(frame) => {
                self.frames.attach(frame, start..start + unit.bytes, unit.backing.is_some(), false)
            }
            _ => unreachable!("the unit is parked"),
        }
        self.units.put(start, unit);
    }

    /// Takes the memory of the units within a range that is about to be discarded. A process that pages will
    /// need it again soon, and moving pages costs a fraction of allocating them.
    pub(super) fn salvage(&mut self, range: &Range<usize>) {
        if self.store.has_file() && self.frames.userfault.can_move {
            for start in self
                .units
                .select(range, |unit| unit.is_mapped() && !unit.is_shared() && unit.bytes == UNIT_BYTES)
            {
                self.park(start);
            }
        }
    }

    /// Drops the units within a range, which must be [isolated](Self::isolate).
    pub(super) fn forget(&mut self, range: &Range<usize>) {
        for start in self.units.select(range, |_| true) {
            let mut unit = self.take_counting_copies(start);
            self.release_backing(&mut unit);
            if let Place::Parked(frame) = unit.place {
                self.frames.give_back(frame);
            }
        }
        if !self.store.has_file() {
            self.frames.release_spares();
        }
        self.store.trim();
    }

    /// Ends the transfers in a range, and splits the units at its ends.
    pub(super) fn isolate(&mut self, range: &Range<usize>) {
        let is_moving = |(_, unit): (_, &Unit)| matches!(unit.place, Place::Leaving | Place::Arriving);
        if self.units.overlapping(range).any(is_moving) {
            self.drain();
        }
        for address in [range.start, range.end] {
            if let Some((start, Unit { place: Place::Parked(_), .. })) = self.units.find(address)
                && start != address
            {
                self.unpark(start);
            }
            self.units.split_at(address);
        }
    }
}

fn is_zero(frame: &mut Frame, bytes: usize) -> bool {
    frame.bytes(bytes).as_chunks().0.iter().all(|page| *page == [0; PAGE_BYTES])
}
