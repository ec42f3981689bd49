//! The model against which every load is checked.
//!
//! A page consists of *slots*. A store fills a slot with a value that occurs only once in a run, so each byte
//! that is loaded names its store. A load may return a store that began before the load ended, unless a later
//! store to the slot was *visible* when the load began:
//!
//! - A store is visible on its own node once it has completed.
//! - A store to a strict file is then visible on all nodes. A load that returns it shows that it has
//!   completed.
//! - A store to a lazy file is visible on all nodes after the next release of its node. Only one node stores
//!   to each of its slots.
//!
//! A truncation is a store of zeros. The nodes apply it at different times, so a store or a release that
//! overlaps it counts as lasting until its end.

use std::collections::HashMap;
use std::fmt;
use std::ops::Range;

use scios::limits::PAGE_BYTES;

pub(super) const SLOT_BYTES: usize = 512;
pub(super) const SLOTS_PER_PAGE: u32 = (PAGE_BYTES / SLOT_BYTES) as u32;

/// The position of an event in the order of all events.
pub(super) type Moment = u64;
const NOT_YET: Moment = Moment::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Slot {
    /// The position of the file in the plan.
    pub(super) file: usize,
    /// The position of the slot in the file.
    pub(super) index: u32,
}

impl Slot {
    pub(super) fn page(self) -> u32 {
        self.index / SLOTS_PER_PAGE
    }

    pub(super) fn offset(self) -> u64 {
        u64::from(self.index) * SLOT_BYTES as u64
    }

    pub(super) fn in_page(self) -> Range<usize> {
        let start = (self.index % SLOTS_PER_PAGE) as usize * SLOT_BYTES;
        start..start + SLOT_BYTES
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct StoreId(usize);

impl StoreId {
    /// Consecutive values differ in most bytes, so that a diff which misses some of them shows.
    fn value(self) -> u64 {
        (self.0 as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    pub(super) fn bytes(self) -> Vec<u8> {
        self.value().to_le_bytes().repeat(SLOT_BYTES / size_of::<u64>())
    }
}

struct Store {
    slot: Slot,
    node: usize,
    is_lazy: bool,
    start: Moment,
    end: Moment,
    visible_to_all: Moment,
}

#[derive(Clone, Copy)]
pub(super) struct TruncationId(usize);

struct Truncation {
    file: usize,
    pages: Range<u32>,
    start: Moment,
    end: Moment,
}

/// Who loads, and when.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    /// A checkpoint has no node, and includes the completed stores of all.
    pub(super) node: Option<usize>,
    pub(super) start: Moment,
    pub(super) end: Moment,
}

#[derive(Default)]
pub(super) struct Oracle {
    now: Moment,
    stores: Vec<Store>,
    by_value: HashMap<u64, StoreId>,
    /// The stores to each slot, in the order of their starts.
    by_slot: HashMap<Slot, Vec<StoreId>>,
    /// The lazy stores that no release has covered.
    unreleased: Vec<StoreId>,
    truncations: Vec<Truncation>,
}

impl Oracle {
    pub(super) fn tick(&mut self) -> Moment {
        self.now += 1;
        self.now
    }

    pub(super) fn begin_store(&mut self, slot: Slot, node: usize, is_lazy: bool) -> StoreId {
        let id = StoreId(self.stores.len());
        let start = self.tick();
        self.stores.push(Store { slot, node, is_lazy, start, end: NOT_YET, visible_to_all: NOT_YET });
        self.by_value.insert(id.value(), id);
        self.by_slot.entry(slot).or_default().push(id);
        if is_lazy {
            self.unreleased.push(id);
        }
        tracing::debug!("node {node} stores {:#x} to {slot:?} from {start}", id.value());
        id
    }

    pub(super) fn end_store(&mut self, id: StoreId) {
        let now = self.tick();
        self.stores[id.0].complete_by(now);
    }

    /// Records the end of a release that began at `start`.
    pub(super) fn on_released(&mut self, node: usize, start: Moment) {
        let now = self.tick();
        tracing::debug!("node {node} has released from {start} to {now}");
        let is_covered = |id: &mut StoreId| self.stores[id.0].node == node && self.stores[id.0].end < start;
        let covered: Vec<_> = self.unreleased.extract_if(.., is_covered).collect();
        for id in covered {
            self.stores[id.0].visible_to_all = now;
        }
    }

    pub(super) fn begin_truncation(&mut self, file: usize, pages: Range<u32>) -> TruncationId {
        let start = self.tick();
        tracing::debug!("pages {pages:?} of file {file} are truncated from {start}");
        self.truncations.push(Truncation { file, pages, start, end: NOT_YET });
        TruncationId(self.truncations.len() - 1)
    }

    pub(super) fn end_truncation(&mut self, id: TruncationId) {
        self.truncations[id.0].end = self.tick();
        tracing::debug!("a truncation has ended at {}", self.now);
    }

    /// Checks the bytes that a load has returned for consecutive pages.
    pub(super) fn check(
        &mut self,
        load: Load,
        file: usize,
        first_page: u32,
        bytes: &[u8],
    ) -> Result<(), String> {
        for (index, bytes) in (first_page * SLOTS_PER_PAGE..).zip(bytes.chunks(SLOT_BYTES)) {
            let slot = Slot { file, index };
            self.check_slot(load, slot, bytes).map_err(|problem| {
                format!("{load:?} of {slot:?} in page {} returned {problem}", slot.page())
            })?;
        }
        Ok(())
    }

    fn check_slot(&mut self, load: Load, slot: Slot, bytes: &[u8]) -> Result<(), String> {
        let (words, _) = bytes.as_chunks();
        let value = u64::from_le_bytes(words[0]);
        if words.iter().any(|word| *word != words[0]) {
            return Err(format!("a mixture of {value:#x} and other values"));
        }
        if value == 0 {
            let zeroings = self.truncations_of(slot).filter(|truncation| truncation.start < load.end);
            let end = zeroings.map(|truncation| truncation.end).max().unwrap_or(0);
            return self.check_not_overwritten(load, slot, end).map_err(|later| format!("zeros, {later}"));
        }

        let id = *self.by_value.get(&value).ok_or_else(|| format!("{value:#x}, which was never stored"))?;
        let store = &self.stores[id.0];
        if store.slot != slot || store.start > load.end {
            return Err(format!("{value:#x} of {store}"));
        }
        let end = self.after_truncations(slot, store.end);
        if self.truncations_of(slot).any(|truncation| end < truncation.start && truncation.end < load.start) {
            return Err(format!("{value:#x} of {store}, although it has been truncated"));
        }
        self.check_not_overwritten(load, slot, end)
            .map_err(|later| format!("{value:#x} of {store}, {later}"))?;
        if !store.is_lazy {
            self.stores[id.0].complete_by(load.end);
        }
        Ok(())
    }

    /// Checks that no store which began after `end` was visible to a load.
    fn check_not_overwritten(&self, load: Load, slot: Slot, end: Moment) -> Result<(), String> {
        let newest_first = self.by_slot.get(&slot).into_iter().flatten().rev().map(|id| &self.stores[id.0]);
        let is_visible =
            |store: &&Store| self.after_truncations(slot, store.visible_from(load.node)) < load.start;
        match newest_first.take_while(|store| store.start > end).find(is_visible) {
            Some(later) => Err(format!("although it must see {later}")),
            None => Ok(()),
        }
    }

    /// Moves a moment to the end of the truncations that are then in progress.
    fn after_truncations(&self, slot: Slot, moment: Moment) -> Moment {
        let earlier = self.truncations_of(slot).filter(|truncation| truncation.start < moment);
        earlier.map(|truncation| truncation.end).fold(moment, Moment::max)
    }

    fn truncations_of(&self, slot: Slot) -> impl Iterator<Item = &Truncation> {
        self.truncations
            .iter()
            .filter(move |truncation| truncation.file == slot.file && truncation.pages.contains(&slot.page()))
    }
}

impl Store {
    fn complete_by(&mut self, moment: Moment) {
        self.end = self.end.min(moment);
        if !self.is_lazy {
            self.visible_to_all = self.end;
        }
    }

    fn visible_from(&self, reader: Option<usize>) -> Moment {
        let is_remote = reader.is_some_and(|node| node != self.node);
        if is_remote { self.visible_to_all } else { self.end }
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { slot, node, start, end, .. } = self;
        let model = if self.is_lazy { "lazy" } else { "strict" };
        write!(f, "the {model} store of node {node} to {slot:?} from {start} to {end}")
    }
}
