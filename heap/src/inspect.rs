//! Statistics and the consistency check. Both work while other processes use the heap.

use std::collections::{BTreeMap, HashSet};

use serde::Serialize;

use crate::classes::SLOTS;
use crate::gc::control::Control;
use crate::gc::leader::{Leader, named_objects};
use crate::gc::{Cycle, Phase};
use crate::region::{Chunk, Entry, Format, Region, Space};
use crate::table::{Kind, Table};
use crate::types::HEADER_BYTES;
use crate::{Error, Heap};

/// A check stops listing problems after this many.
const PROBLEMS_MAX: usize = 100;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Usage {
    pub objects: u64,
    /// The size of the objects, rounded up to their size classes.
    pub used_bytes: u64,
    /// The size of the chunks that hold them.
    pub reserved_bytes: u64,
}

impl std::ops::AddAssign for Usage {
    fn add_assign(&mut self, other: Self) {
        self.objects += other.objects;
        self.used_bytes += other.used_bytes;
        self.reserved_bytes += other.reserved_bytes;
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct Stat {
    pub version: u64,
    pub address: String,
    pub size_bytes: u64,
    /// The part of the file that can hold objects.
    pub capacity_bytes: u64,
    pub chunk_bytes: u64,
    /// All spaces except the internal one.
    #[serde(flatten)]
    pub total: Usage,
    pub spaces: BTreeMap<Space, Usage>,
    /// Keyed by the ID of the node that acquired the chunks.
    pub nodes: BTreeMap<u32, Usage>,
    pub names: Vec<String>,
    pub types: usize,
    pub interned: usize,
    /// The processes that are attached to the collector, including dead ones until the next cycle.
    pub collectors: usize,
    pub phase: Phase,
    /// The number of the last completed collection.
    pub collections: u64,
    pub last_collection: Cycle,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Check {
    /// All allocations, including those of the heap's own tables.
    pub objects: u64,
    /// The typed objects that are reachable from names or are interned.
    pub reachable_objects: u64,
    pub problems: Vec<String>,
}

impl Check {
    fn report(&mut self, what: &str, address: usize) {
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(format!("{what} at {address:#x}"));
        }
    }

    /// Records corruption, and passes on other errors.
    fn absorb<T: Default>(&mut self, result: Result<T, Error>) -> Result<T, Error> {
        let Err(Error::Corrupt { what, address }) = result else { return result };
        self.report(what, address);
        Ok(T::default())
    }
}

impl Heap {
    /// Counts the objects. The figures are approximate while other processes allocate or free.
    pub fn stat(&self) -> Result<Stat, Error> {
        let region = self.region();
        let control = Control::new(self.region());
        let mut spaces: BTreeMap<_, _> =
            Space::ALL.map(|space| (space.min(Space::PointerFree), Usage::default())).into();
        let (mut total, mut nodes) = (Usage::default(), BTreeMap::<_, Usage>::new());
        for (chunk, entry, space) in region.used_chunks(0) {
            let mut usage =
                Usage { reserved_bytes: (entry.length() * region.chunk_bytes()) as u64, ..Usage::default() };
            for (block, (format, _)) in chunk.blocks().filter_map(|block| Some((block, block.format()?))) {
                let objects = block.objects() as u64;
                usage +=
                    Usage { objects, used_bytes: objects * format.object_bytes() as u64, reserved_bytes: 0 };
            }
            *spaces.entry(space.min(Space::PointerFree)).or_default() += usage;
            if space != Space::Internal {
                *nodes.entry(entry.node()).or_default() += usage;
                total += usage;
            }
        }
        let table = Table::lock(region, Kind::Names)?;
        let mut names: Vec<String> =
            table.records()?.iter().map(|name| String::from_utf8_lossy(&name.key()).into()).collect();
        drop(table);
        names.sort();
        let interned = Table::lock(region, Kind::Interned)?.records()?.len();
        Ok(Stat {
            version: region.zones().count() as u64,
            address: format!("{:#x}", self.address()),
            size_bytes: region.size as u64,
            capacity_bytes: (region.capacity * region.chunk_bytes()) as u64,
            chunk_bytes: region.chunk_bytes() as u64,
            total,
            spaces,
            nodes,
            names,
            types: self.types()?.len(),
            interned,
            collectors: control.participants().count(),
            phase: control.current().phase(),
            collections: control.completed.get(),
            last_collection: control.last.get(),
        })
    }

    /// Verifies the allocator's metadata, the tables, and all typed objects that are reachable from them.
    /// Collections wait until it returns. `progress` is called with the units of work done and their total.
    pub fn check(&self, mut progress: impl FnMut(u64, u64)) -> Result<Check, Error> {
        let region = self.region();
        let mut check = Check::default();
        let _no_collections = Leader::new(region)?;
        let chunks = check_chunk_table(region, &mut check)?;
        let top = chunks.len();
        for (done, chunk) in (1..).zip(chunks) {
            let guard = chunk.lock()?;
            check_blocks(region, chunk, chunk.entry(), &mut check);
            drop(guard);
            progress(done, top as u64);
        }
        for kind in [Kind::Names, Kind::Types, Kind::Interned, Kind::Descriptions] {
            check.absorb(check_table(region, kind))?;
        }
        check.absorb(self.types())?;
        self.check_graph(&mut check, |done, total| progress(top as u64 + done, top as u64 + total))?;
        Ok(check)
    }

    /// Checks and returns the objects that are reachable from names or are interned.
    pub(crate) fn check_graph(
        &self,
        check: &mut Check,
        progress: impl FnMut(u64, u64),
    ) -> Result<HashSet<usize>, Error> {
        let region = self.region();
        let mut stack = check.absorb(named_objects(region))?;
        let table = Table::lock(region, Kind::Interned)?;
        stack.extend(check.absorb(table.records())?.iter().map(|record| record.value().get() as usize));
        drop(table);
        self.trace(stack, check, progress)
    }

    /// Checks and returns the objects that are reachable from those on the stack.
    pub(crate) fn trace(
        &self,
        mut stack: Vec<usize>,
        check: &mut Check,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<HashSet<usize>, Error> {
        let region = self.region();
        let mut visited = HashSet::new();
        while let Some(address) = stack.pop() {
            if address == 0 || !visited.insert(address) {
                continue;
            }
            let Some((space, bytes)) = region.object_at(address).filter(|(space, _)| space.is_collected())
            else {
                check.report("a dangling reference to the object", address);
                continue;
            };
            let Some((of, length)) = check.absorb(self.type_of(address).map(Some))? else { continue };
            if region.space_of(&of.layout) != space || HEADER_BYTES + of.layout.body_bytes(length) > bytes {
                check.report("a header that does not match the allocation of the object", address);
                continue;
            }
            let field = |offset| region.memory.word(address + HEADER_BYTES + offset).get() as usize;
            stack.extend(of.layout.reference_offsets(length).map(field));
            check.reachable_objects += 1;
            if check.reachable_objects.is_multiple_of(1 << 12) {
                progress(check.reachable_objects >> 12, check.objects >> 12);
            }
        }
        Ok(visited)
    }
}

/// Returns the chunks that have been used, except those that continue a run.
fn check_chunk_table<'r>(region: &'r Region, check: &mut Check) -> Result<Vec<Chunk<'r>>, Error> {
    let _table = region.lock_chunk_table()?;
    let mut run_end = 0;
    let mut chunks = Vec::new();
    for chunk in region.touched_chunks(0) {
        let entry = chunk.entry();
        let is_in_run = chunk.index < run_end;
        let is_valid = match entry.space() {
            Some(space) => {
                let zone = region.zone_of(space);
                !is_in_run && chunk.index >= zone.start && chunk.index + entry.length() <= zone.top()
            }
            None => entry == Entry::dirty(entry.node()) || entry == Entry::CLEAN && !is_in_run,
        };
        if !is_valid {
            check.report("an invalid chunk table entry for the chunk", chunk.start());
        } else if !is_in_run {
            run_end = chunk.index + entry.length();
            chunks.push(chunk);
        }
    }
    Ok(chunks)
}

fn check_blocks(region: &Region, chunk: Chunk<'_>, entry: Entry, check: &mut Check) {
    let limit = if entry.space().is_some() { entry.length() * region.chunk_blocks() } else { 0 };
    let mut covered = 0;
    for block in chunk.blocks() {
        let is_owned = block.owner().get() != 0;
        let live = block.stripes().map(|stripe| stripe.live()).collect::<Vec<_>>();
        let objects: u32 = live.iter().map(|live| live.count_ones()).sum();
        if objects == 0 && !is_owned {
            continue;
        }
        check.objects += u64::from(objects);
        let format = block.format().map(|(format, _)| format);
        let has_valid_slots = match format {
            Some(Format::Small { class }) => {
                live.iter().zip(SLOTS[class]).all(|(live, slots)| live & !slots == 0)
            }
            Some(Format::Large { .. }) => objects == 1 && live[0] == 1 && !is_owned,
            None => false,
        };
        let end = block.index + format.map_or(1, Format::blocks);
        if !has_valid_slots {
            check.report("an allocation bitmap that does not match the format of the block", block.start());
        } else if block.index < covered || end > limit {
            check.report("an allocation that overlaps another or is outside any chunk in use", block.start());
        }
        covered = end;
    }
}

fn check_table(region: &Region, kind: Kind) -> Result<(), Error> {
    let table = Table::lock(region, kind)?;
    for record in table.records()? {
        let address = record.value().futex();
        if table.find(&record.key())?.is_none_or(|found| found.value().futex() != address) {
            return Err(Error::Corrupt { what: "a misplaced or duplicate table record", address });
        }
    }
    Ok(())
}
