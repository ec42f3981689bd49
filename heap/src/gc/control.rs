//! The collector's words in the heap: the current command, statistics, and a slot per participating process.

use std::time::Duration;

use scifs_client::Woken;
use serde::Serialize;

use crate::Error;
use crate::memory::Word;
use crate::region::{PARTICIPANT_BYTES, Region, offset};

/// The phases of a cycle. Every process completes one before any starts the next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    #[default]
    Idle,
    /// The marks of the previous cycle are cleared.
    Clear,
    /// Threads start to log the references that they overwrite and store.
    Arm,
    /// Threads report their roots and start to mark new objects.
    Roots,
    /// One round of tracing; it is repeated until nothing is left. Threads log only overwritten references.
    Mark,
    /// Unmarked objects are freed. Threads stop logging.
    Sweep,
    /// Follows the tracing after [`Self::Seal`]. A host can see which of the objects that it has withheld from its
    /// roots are marked, and report the others now. Tracing then resumes. This happens twice in a cycle.
    Revive,
    /// Follows the first round of tracing that marks nothing. Until the sweep, a host must not follow a weak
    /// reference to an unmarked object. Tracing then goes on to its end, so it covers those followed before.
    Seal,
}

impl Phase {
    pub const ALL: [Self; 8] =
        [Self::Idle, Self::Clear, Self::Arm, Self::Roots, Self::Mark, Self::Sweep, Self::Revive, Self::Seal];
}

/// Tells the hosts whether a cycle may spare their caches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    Routine,
    /// An allocation is about to fail, so the hosts give up what only soft references keep.
    Urgent,
}

/// A phase and a sequence number, which together fit a futex word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Command(pub(crate) u32);

impl Command {
    pub(crate) fn phase(self) -> Phase {
        Phase::ALL.get(self.0 as usize % 8).copied().unwrap_or_default()
    }

    pub(crate) fn then(self, phase: Phase) -> Self {
        Self((self.0 | 7).wrapping_add(1) | phase as u32)
    }
}

/// The result of a collection. Objects that were allocated during it count as live.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Cycle {
    pub live_objects: u64,
    pub live_bytes: u64,
    pub freed_objects: u64,
    pub freed_bytes: u64,
}

/// Four words that hold a [`Cycle`].
#[derive(Clone, Copy)]
pub(crate) struct Counts<'r>([&'r Word; 4]);

impl Counts<'_> {
    pub(crate) fn get(self) -> Cycle {
        let [live_objects, live_bytes, freed_objects, freed_bytes] = self.0.map(Word::get);
        Cycle { live_objects, live_bytes, freed_objects, freed_bytes }
    }

    pub(crate) fn set(self, cycle: Cycle) {
        let values = [cycle.live_objects, cycle.live_bytes, cycle.freed_objects, cycle.freed_bytes];
        for (word, value) in self.0.iter().zip(values) {
            word.set(value);
        }
    }
}

impl std::ops::AddAssign for Cycle {
    fn add_assign(&mut self, other: Self) {
        self.live_objects += other.live_objects;
        self.live_bytes += other.live_bytes;
        self.freed_objects += other.freed_objects;
        self.freed_bytes += other.freed_bytes;
    }
}

/// The leader's lock is the first word.
#[derive(Clone, Copy)]
pub(crate) struct Control<'r> {
    pub(crate) region: &'r Region,
    pub(crate) command: &'r Word,
    /// The number of slots that have ever been used.
    pub(crate) slots: &'r Word,
    /// The number of cycles that have started, and the number of the last one that completed.
    pub(crate) started: &'r Word,
    pub(crate) completed: &'r Word,
    /// The bytes allocated since the last cycle started.
    pub(crate) allocated: &'r Word,
    pub(crate) last: Counts<'r>,
    /// Whether the latest cycle that has started is urgent.
    pub(crate) is_urgent: &'r Word,
}

impl<'r> Control<'r> {
    pub(crate) fn new(region: &'r Region) -> Self {
        let [command, slots, started, completed, allocated, last @ .., is_urgent]: [_; 10] =
            std::array::from_fn(|index| region.fixed(offset::COLLECTOR + 8 + index * 8));
        Self { region, command, slots, started, completed, allocated, last: Counts(last), is_urgent }
    }

    pub(crate) fn current(self) -> Command {
        Command(self.command.get() as u32)
    }

    pub(crate) fn urgency(self) -> Urgency {
        if self.is_urgent.get() == 0 { Urgency::Routine } else { Urgency::Urgent }
    }

    pub(crate) fn slot(self, index: usize) -> Slot<'r> {
        let [process, node, ack, has_failed, request, counts @ ..]: [_; 9] = std::array::from_fn(|word| {
            self.region.fixed(offset::PARTICIPANTS + index * PARTICIPANT_BYTES + word * 8)
        });
        Slot { index, process, node, ack, has_failed, request, counts: Counts(counts) }
    }

    /// Iterates over the slots in use. They change only under the leader's lock.
    pub(crate) fn participants(self) -> impl Iterator<Item = Slot<'r>> {
        let count = (self.slots.get() as usize).min(self.region.participants);
        (0..count).map(move |index| self.slot(index)).filter(|slot| slot.process.get() != 0)
    }

    /// Returns whether enough has been allocated to start a cycle. It starts early enough to finish before
    /// the heap is full.
    pub(crate) fn is_due(self, budget_bytes_min: u64) -> bool {
        let region = self.region;
        let live = self.last.get().live_bytes;
        let untyped = region.used_chunks(0).filter(|(.., space)| !space.is_collected());
        let chunks = region.capacity.saturating_sub(untyped.map(|(_, entry, _)| entry.length()).sum());
        let free = ((chunks * region.chunk_bytes()) as u64).saturating_sub(live);
        self.allocated.get() >= live.max(budget_bytes_min).min(free / 3).max(1)
    }

    pub(crate) fn wait(self, word: &Word, seen: u64, timeout: Duration) -> Result<Woken, Error> {
        Ok(self.region.platform.host().wait(word.futex(), seen as u32, timeout)?)
    }

    pub(crate) fn wake(self, word: &Word) -> Result<(), Error> {
        Ok(self.region.platform.host().wake(word.futex(), u32::MAX).map(drop)?)
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Slot<'r> {
    pub(crate) index: usize,
    /// Zero if the slot is free.
    pub(crate) process: &'r Word,
    pub(crate) node: &'r Word,
    /// The last command that the process has completed. `has_failed` and `counts` hold its result.
    pub(crate) ack: &'r Word,
    pub(crate) has_failed: &'r Word,
    /// After [`Phase::Mark`], `live_objects` is the number of newly marked objects.
    pub(crate) counts: Counts<'r>,
    /// Set to make the process lead a cycle in the background.
    pub(crate) request: &'r Word,
}

/// Asks the markers of the objects' chunks to mark them, and empties the list.
pub(crate) fn shade(region: &Region, objects: &mut Vec<usize>) {
    // Visit each page of the bitmaps once, since it may have to come from another node.
    objects.sort_unstable();
    objects.dedup();
    let index = |address| region.chunk_of(address).map(|chunk| chunk.index);
    for group in objects.chunk_by(|a, b| index(*a) == index(*b)) {
        let Some(chunk) = region.chunk_of(group[0]) else { continue };
        if chunk.entry().space().is_some_and(|space| space.is_collected()) {
            for (stripe, bit) in group.iter().filter_map(|address| chunk.locate(*address)) {
                stripe.gray().fetch_or(bit);
            }
            chunk.has_gray().set(1);
        }
    }
    objects.clear();
}
