//! Performs one phase for a process: the handshake with its threads, and the work on its share of the chunks.

use std::collections::BTreeMap;

use super::Host;
use super::control::{Control, Cycle, Phase, shade};
use crate::classes::GRANULE_BYTES;
use crate::memory::ones;
use crate::region::{Chunk, Entry, Region, Space, Stripe};
use crate::types::HEADER_BYTES;
use crate::{Error, Heap, chunks};

/// References to other nodes' objects are handed over in batches of this size.
const FOREIGN_MAX: usize = 1 << 16;
/// For this many rounds, a marker reads no object of another node.
const LOCAL_ROUNDS: u32 = 3;

/// Decides which participant marks and sweeps a chunk: the first one on its node, if there is any.
struct Shares {
    me: usize,
    slots: Vec<usize>,
    by_node: BTreeMap<u32, usize>,
}

impl Shares {
    fn new(control: Control<'_>, me: usize) -> Self {
        let mut slots = Vec::new();
        let mut by_node = BTreeMap::new();
        for slot in control.participants() {
            slots.push(slot.index);
            by_node.entry(slot.node.get() as u32).or_insert(slot.index);
        }
        Self { me, slots, by_node }
    }

    #[inline]
    fn is_mine(&self, entry: Entry) -> bool {
        let by_hash = || self.slots.get(entry.node() as usize % self.slots.len().max(1));
        self.by_node.get(&entry.node()).or_else(by_hash) == Some(&self.me)
    }

    fn chunks<'r>(&self, region: &'r Region) -> impl Iterator<Item = Chunk<'r>> {
        let mine =
            region.used_chunks(0).filter(|(_, entry, space)| space.is_collected() && self.is_mine(*entry));
        mine.map(|(chunk, ..)| chunk)
    }
}

/// Iterates over the stripes of the blocks that have been used.
fn stripes(chunk: Chunk<'_>) -> impl Iterator<Item = Stripe<'_>> {
    chunk.blocks().filter(|block| block.format().is_some()).flat_map(|block| block.stripes())
}

pub(super) struct Worker<'h> {
    heap: &'h Heap,
    host: &'h dyn Host,
    slot: usize,
    /// Fixed for a cycle. If a participant dies, the leader starts over.
    shares: Shares,
    round: u32,
}

impl<'h> Worker<'h> {
    pub(super) fn new(heap: &'h Heap, host: &'h dyn Host, slot: usize) -> Self {
        Self { heap, host, slot, shares: Shares::new(Control::new(heap.region()), slot), round: 0 }
    }

    pub(super) fn perform(&mut self, phase: Phase) -> Result<Cycle, Error> {
        let region = self.heap.region();
        let mut found = Vec::new();
        self.host.handshake(phase, &mut found);
        match phase {
            Phase::Idle => {}
            Phase::Clear => {
                *self = Self::new(self.heap, self.host, self.slot);
                self.shares.chunks(region).flat_map(stripes).for_each(Stripe::clear_marks);
            }
            Phase::Arm | Phase::Roots | Phase::Seal => shade(region, &mut found),
            Phase::Mark => return Ok(Cycle { live_objects: self.mark(found)?, ..Cycle::default() }),
            Phase::Revive => {
                let live_objects = found.len() as u64;
                shade(region, &mut found);
                return Ok(Cycle { live_objects, ..Cycle::default() });
            }
            Phase::Sweep => return self.sweep(),
        }
        Ok(Cycle::default())
    }

    /// Traces from the gray objects and from `logged`, and returns the number of objects marked.
    fn mark(&mut self, logged: Vec<usize>) -> Result<u64, Error> {
        let region = self.heap.region();
        let mut marker = Marker {
            heap: self.heap,
            shares: &self.shares,
            stack: Vec::new(),
            foreign: Vec::new(),
            marked: 0,
        };
        for object in logged {
            marker.visit(object, false);
        }
        for chunk in self.shares.chunks(region).filter(|chunk| chunk.has_gray().take() != 0) {
            for stripe in stripes(chunk) {
                for bit in ones(stripe.gray().take()) {
                    marker.visit(stripe.start() + bit * GRANULE_BYTES, false);
                }
            }
            marker.drain()?;
        }
        marker.drain()?;
        // A list that alternates between nodes would take one round per element. Following more and more
        // references to other nodes bounds the number of rounds by the logarithm of its length.
        self.round += 1;
        let budget =
            self.round.checked_sub(LOCAL_ROUNDS + 1).map_or(0, |late| 4_u64.saturating_pow(late + 1));
        for _ in 0..budget {
            let Some(object) = marker.foreign.pop() else { break };
            marker.visit(object, true);
            marker.drain()?;
        }
        shade(region, &mut marker.foreign);
        Ok(marker.marked)
    }

    fn sweep(&self) -> Result<Cycle, Error> {
        let region = self.heap.region();
        let mut cycle = Cycle::default();
        let mut empty = Vec::new();
        for chunk in self.shares.chunks(region) {
            let _chunk = chunk.lock()?;
            if !chunk.entry().space().is_some_and(Space::is_collected) {
                continue;
            }
            let live_before = cycle.live_objects;
            for (block, (format, _)) in chunk.blocks().filter_map(|block| Some((block, block.format()?))) {
                let mut live_objects = 0;
                let mut freed_objects = 0;
                for stripe in block.stripes() {
                    // Allocators mark a slot before they use it, so the marks must be read last.
                    let live = stripe.live();
                    let dead = if live == 0 { 0 } else { live & !stripe.marks().get() };
                    if dead != 0 {
                        stripe.freed().set(stripe.freed().get() ^ dead);
                    }
                    live_objects += u64::from((live ^ dead).count_ones());
                    freed_objects += u64::from(dead.count_ones());
                }
                let [live_bytes, freed_bytes] =
                    [live_objects, freed_objects].map(|count| count * format.object_bytes() as u64);
                cycle += Cycle { live_objects, live_bytes, freed_objects, freed_bytes };
            }
            if cycle.live_objects == live_before {
                empty.push(chunk);
            }
        }
        chunks::release_empty(region, empty.into_iter())?;
        Ok(cycle)
    }
}

struct Marker<'a> {
    heap: &'a Heap,
    shares: &'a Shares,
    /// Marked objects whose references have not been visited.
    stack: Vec<usize>,
    /// References to the chunks of other markers.
    foreign: Vec<usize>,
    marked: u64,
}

impl Marker<'_> {
    /// Marks an object. Anything that is not the address of a typed object is ignored.
    #[inline]
    fn visit(&mut self, object: usize, may_be_foreign: bool) {
        let region = self.heap.region();
        let Some(chunk) = region.chunk_of(object) else { return };
        let entry = chunk.entry();
        let Some(space) = entry.space().filter(|space| space.is_collected()) else { return };
        if !may_be_foreign && !self.shares.is_mine(entry) {
            self.foreign.push(object);
            if self.foreign.len() >= FOREIGN_MAX {
                shade(region, &mut self.foreign);
            }
        } else if let Some((stripe, bit)) = chunk.locate(object)
            && stripe.live() & !stripe.marks().get() & bit != 0
            && stripe.marks().fetch_or(bit) & bit == 0
        {
            self.marked += 1;
            if space < Space::PointerFree {
                self.stack.push(object);
            }
        }
    }

    fn drain(&mut self) -> Result<(), Error> {
        let heap = self.heap;
        while let Some(object) = self.stack.pop() {
            let (of, length) = heap.0.types.of(heap.region(), object)?;
            for offset in of.layout.reference_offsets(length) {
                let reference = heap.region().memory.word(object + HEADER_BYTES + offset).get();
                self.visit(reference as usize, false);
            }
        }
        Ok(())
    }
}
