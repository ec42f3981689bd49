//! A thread's part of the collector: allocating typed objects, the write barrier, names and interning.

use super::control::{Control, Phase, shade};
use crate::allocator::Allocator;
use crate::heap::TYPED;
use crate::region::Space;
use crate::table::{Kind, Table};
use crate::types::{Elements, HEADER_BYTES, Type};
use crate::{Error, Heap};

/// A thread hands over its log itself when it has this many entries.
const LOG_ENTRIES_MAX: usize = if cfg!(test) { 4 } else { 8192 };

/// The state of one thread. Call [`Self::retire`] when the thread exits.
///
/// Objects are identified by their address. The caller must keep each one that it uses among its roots.
#[derive(Debug)]
pub struct Local {
    heap: Heap,
    /// The index of the process's slot.
    slot: usize,
    budget_bytes_min: u64,
    phase: Phase,
    /// One for each collected space.
    allocators: [Allocator; Space::ALL.len() - 2],
    log: Vec<usize>,
}

impl Local {
    pub(super) fn new(heap: &Heap, slot: usize, budget_bytes_min: u64, phase: Phase) -> Result<Self, Error> {
        let me = heap.region().platform.thread()?;
        let allocators = std::array::from_fn(|index| Allocator::new(Space::ALL[index + 2], me));
        let mut local =
            Self { heap: heap.clone(), slot, budget_bytes_min, phase, allocators, log: Vec::new() };
        local.enter(phase, &mut Vec::new());
        Ok(local)
    }

    /// Switches to a phase, and moves the logged references to `found`.
    pub fn enter(&mut self, phase: Phase, found: &mut Vec<usize>) {
        self.phase = phase;
        found.append(&mut self.log);
        for allocator in &mut self.allocators {
            allocator.is_black = phase >= Phase::Roots;
            if phase == Phase::Roots {
                allocator.release(self.heap.region());
            }
        }
    }

    /// Hands over the log and the blocks of an exiting thread. Call it before the host forgets the thread.
    pub fn retire(&mut self) {
        shade(self.heap.region(), &mut self.log);
        for allocator in self.allocators.iter_mut() {
            allocator.release(self.heap.region());
        }
        // Another thread starts the collection if this fails.
        let _ = self.report_allocations();
    }

    /// Allocates a zeroed object. After [`Error::Exhausted`], use [`super::Collector::retrying`].
    #[inline]
    pub fn allocate(&mut self, of: &Type, length: u32) -> Result<usize, Error> {
        if !self.heap.0.types.cached(of.id).is_some_and(|own| std::ptr::eq(own, of)) {
            return Err(Error::Layout { reason: "the type belongs to another heap" });
        }
        if length != 0 && of.layout.elements == Elements::None {
            return Err(Error::Layout { reason: "the type has no elements, so the length must be zero" });
        }
        let index = self.heap.region().space_of(&of.layout) as usize - Space::Mutable as usize;
        if self.allocators[index].reserved_bytes >= self.heap.region().chunk_bytes() {
            self.report_allocations()?;
        }
        let region = self.heap.region();
        let address =
            self.allocators[index].allocate(region, HEADER_BYTES + of.layout.body_bytes(length), true)?;
        region.memory.word(address).set(u64::from(length) << 32 | u64::from(of.id));
        Ok(address)
    }

    #[cold]
    fn report_allocations(&mut self) -> Result<(), Error> {
        let control = Control::new(self.heap.region());
        let bytes: usize =
            self.allocators.iter_mut().map(|allocator| std::mem::take(&mut allocator.reserved_bytes)).sum();
        control.allocated.fetch_add(bytes as u64);
        let request = control.slot(self.slot).request;
        if control.is_due(self.budget_bytes_min) && request.replace(0, 1) {
            control.wake(request)
        } else {
            Ok(())
        }
    }

    /// Stores a reference, or zero, in the field at `field`.
    #[inline]
    pub fn write(&mut self, field: usize, target: usize) {
        if self.is_logging() {
            self.log(self.heap.region().memory.word(field).get() as usize);
            if self.phase != Phase::Mark {
                self.log(target);
            }
        }
        self.heap.region().memory.word(field).set(target as u64);
    }

    /// Replaces a reference atomically, and returns whether the field held `current`.
    pub fn compare_and_write(&mut self, field: usize, current: usize, target: usize) -> bool {
        self.log(current);
        self.log(target);
        self.heap.region().memory.word(field).replace(current as u64, target as u64)
    }

    #[inline]
    fn is_logging(&self) -> bool {
        matches!(self.phase, Phase::Arm | Phase::Roots | Phase::Mark | Phase::Seal | Phase::Revive)
    }

    fn log(&mut self, object: usize) {
        if object != 0 && self.is_logging() {
            self.log.push(object);
            if self.log.len() >= LOG_ENTRIES_MAX {
                shade(self.heap.region(), &mut self.log);
            }
        }
    }

    /// Returns whether tracing has reached an object. The answer is final only in [`Phase::Revive`].
    pub fn is_marked(&self, object: usize) -> bool {
        super::leader::is_marked(self.heap.region(), object)
    }

    /// Makes an object a named root, or unbinds the name. Without `may_replace`, a bound name is an error.
    pub fn bind(&mut self, name: &[u8], object: Option<usize>, may_replace: bool) -> Result<(), Error> {
        self.heap.set_name(name, object.map(|object| object as u64 | TYPED), may_replace)
    }

    pub fn lookup(&mut self, name: &[u8]) -> Result<Option<usize>, Error> {
        let Some(value) = self.heap.get_name(name)? else { return Ok(None) };
        if value & TYPED == 0 {
            return Err(Error::Untyped { name: String::from_utf8_lossy(name).into() });
        }
        // Any process may unbind the name before the leader reads it, even one without a write barrier.
        let object = (value & !TYPED) as usize;
        self.log(object);
        Ok(Some(object))
    }

    /// Returns the one interned array of this type whose elements are `bytes`. The table does not keep it
    /// alive.
    pub fn intern(&mut self, of: &Type, bytes: &[u8]) -> Result<usize, Error> {
        let length = match of.layout.elements {
            Elements::Bytes(size) if of.layout.is_immutable && !of.layout.has_references() => {
                u32::try_from(bytes.len() / usize::from(size))
                    .ok()
                    .filter(|_| bytes.len().is_multiple_of(size.into()))
            }
            _ => None,
        };
        let reason = "only whole elements of an immutable array without references can be interned";
        let length = length.ok_or(Error::Layout { reason })?;
        let heap = self.heap.clone();
        let region = heap.region();
        let key = [&of.id.to_ne_bytes(), bytes].concat();
        let table = Table::lock(region, Kind::Interned)?;
        if let Some(record) = table.find(&key)? {
            let object = record.value().get() as usize;
            // Tracing may be over. The leader removes unmarked objects under the table's lock.
            if let Some((stripe, bit)) = region.chunk_of(object).and_then(|chunk| chunk.locate(object))
                && self.phase >= Phase::Roots
            {
                stripe.marks().fetch_or(bit);
            }
            return Ok(object);
        }
        let object = self.allocate(of, length)?;
        region.memory.write(object + HEADER_BYTES + of.layout.size as usize, bytes);
        table.insert(&key, object as u64, &[])?;
        Ok(object)
    }
}
