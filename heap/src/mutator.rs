//! Garbage-collected objects for Rust programs: a [`Host`] whose roots are [`Handle`]s.
//!
//! Each operation holds its thread's lock, which the collector takes for a handshake. Threads therefore need
//! no safepoints, and one that blocks elsewhere does not delay a collection.

use std::marker::PhantomData;
use std::sync::{Arc, Mutex};

use crate::gc::{Collector, Cycle, Host, Local, Phase};
use crate::memory::Word;
use crate::threading::{self, lock};
use crate::types::{HEADER_BYTES, Type};
use crate::{Error, Heap};

#[derive(Debug)]
struct Thread {
    local: Local,
    /// The objects of the thread's handles, with zero in unused entries.
    roots: Vec<usize>,
    unused: Vec<usize>,
}

#[derive(Debug, Default)]
struct Threads(Mutex<(Phase, Vec<Arc<Mutex<Thread>>>)>);

impl Host for Threads {
    fn handshake(&self, phase: Phase, found: &mut Vec<usize>) {
        let (latest, threads) = &mut *lock(&self.0);
        *latest = phase;
        for thread in threads {
            let mut thread = lock(thread);
            thread.local.enter(phase, found);
            if phase == Phase::Roots {
                found.extend(&thread.roots);
            }
        }
    }
}

/// This process's attachment to the collector of a heap. It does not survive fork.
#[derive(Debug)]
pub struct Runtime {
    heap: Heap,
    threads: Arc<Threads>,
    collector: Collector,
}

impl Runtime {
    pub fn attach(heap: &Heap) -> Result<Self, Error> {
        let threads = Arc::<Threads>::default();
        Ok(Self { heap: heap.clone(), collector: Collector::attach(heap, threads.clone())?, threads })
    }

    /// Registers the calling thread.
    pub fn mutator(&self) -> Result<Mutator<'_>, Error> {
        self.collector.check_process()?;
        let (phase, threads) = &mut *lock(&self.threads.0);
        let local = self.collector.local(*phase)?;
        let thread = Arc::new(Mutex::new(Thread { local, roots: Vec::new(), unused: Vec::new() }));
        threads.push(Arc::clone(&thread));
        Ok(Mutator { runtime: self, thread, _not_send: PhantomData })
    }

    /// Frees all objects that are unreachable now, on all nodes, and returns free memory to the cluster.
    /// Collections also start automatically.
    pub fn collect(&self) -> Result<Cycle, Error> {
        self.collector.collect()
    }
}

/// One thread's access to typed objects.
#[derive(Debug)]
pub struct Mutator<'r> {
    runtime: &'r Runtime,
    thread: Arc<Mutex<Thread>>,
    _not_send: PhantomData<*const ()>,
}

impl Mutator<'_> {
    #[inline]
    fn with<T>(&self, operation: impl FnOnce(&mut Thread) -> Result<T, Error>) -> Result<T, Error> {
        self.runtime.collector.check_process()?;
        operation(&mut lock(&self.thread))
    }

    /// Runs an operation and makes its result a root before the next handshake.
    #[inline]
    fn rooted(
        &self,
        find: impl FnOnce(&mut Local) -> Result<Option<usize>, Error>,
    ) -> Result<Option<Handle<'_>>, Error> {
        self.with(|thread| {
            let Some(address) = find(&mut thread.local)? else { return Ok(None) };
            let (of, length) = self.runtime.heap.type_of(address)?;
            let root = thread.unused.pop().unwrap_or_else(|| {
                thread.roots.push(0);
                thread.roots.len() - 1
            });
            thread.roots[root] = address;
            Ok(Some(Handle { mutator: self, root, address, of, length }))
        })
    }

    #[inline]
    fn create(&self, create: impl Fn(&mut Local) -> Result<usize, Error>) -> Result<Handle<'_>, Error> {
        let handle = self.runtime.collector.retrying(|| self.rooted(|local| create(local).map(Some)))?;
        Ok(handle.expect("the operation returned an object"))
    }

    /// Allocates a zeroed object with `length` elements. If the heap is full, it waits for a collection.
    #[inline]
    pub fn allocate(&self, of: &Type, length: u32) -> Result<Handle<'_>, Error> {
        self.create(|local| local.allocate(of, length))
    }

    /// Returns the one interned array of this immutable type whose elements are `bytes`.
    pub fn intern(&self, of: &Type, bytes: &[u8]) -> Result<Handle<'_>, Error> {
        self.create(|local| local.intern(of, bytes))
    }

    /// Makes an object a root that outlives all processes, or unbinds the name.
    pub fn bind(&self, name: impl AsRef<[u8]>, object: Option<&Handle<'_>>) -> Result<(), Error> {
        self.set_name(name.as_ref(), object, true)
    }

    /// Binds a name, or fails with [`Error::Bound`] if it is bound.
    pub fn bind_new(&self, name: impl AsRef<[u8]>, object: &Handle<'_>) -> Result<(), Error> {
        self.set_name(name.as_ref(), Some(object), false)
    }

    fn set_name(&self, name: &[u8], object: Option<&Handle<'_>>, may_replace: bool) -> Result<(), Error> {
        let object = Some(self.address_of(object)?).filter(|address| *address != 0);
        self.runtime.collector.retrying(|| self.with(|thread| thread.local.bind(name, object, may_replace)))
    }

    pub fn lookup(&self, name: impl AsRef<[u8]>) -> Result<Option<Handle<'_>>, Error> {
        self.rooted(|local| local.lookup(name.as_ref()))
    }

    #[inline]
    fn address_of(&self, object: Option<&Handle<'_>>) -> Result<usize, Error> {
        match object {
            Some(object) if !Arc::ptr_eq(&object.mutator.thread, &self.thread) => {
                Err(Error::Foreign { address: object.address })
            }
            _ => Ok(object.map_or(0, Handle::address)),
        }
    }
}

impl Drop for Mutator<'_> {
    fn drop(&mut self) {
        if !threading::is_stopping() && self.runtime.collector.check_process().is_ok() {
            lock(&self.thread).local.retire();
            lock(&self.runtime.threads.0).1.retain(|thread| !Arc::ptr_eq(thread, &self.thread));
        }
    }
}

/// A reference that keeps an object alive. Offsets count from the end of the object's header; elements follow
/// the fixed fields.
#[derive(Debug)]
pub struct Handle<'m> {
    mutator: &'m Mutator<'m>,
    root: usize,
    address: usize,
    of: &'m Type,
    length: u32,
}

impl<'m> Handle<'m> {
    /// Returns the object's address, which never changes and is the same in all processes.
    #[inline]
    pub fn address(&self) -> usize {
        self.address
    }

    pub fn type_of(&self) -> &'m Type {
        self.of
    }

    /// Returns the number of elements.
    pub fn length(&self) -> u32 {
        self.length
    }

    /// Returns the address of a range of the body, which must be one reference or contain none.
    #[inline]
    fn field(&self, offset: usize, bytes: usize, is_reference: bool) -> Result<usize, Error> {
        let layout = &self.of.layout;
        let reason = match offset.checked_add(bytes).filter(|end| *end <= layout.body_bytes(self.length)) {
            None => "the field is beyond the end of the object",
            Some(end) if layout.overlaps_reference(offset, end) == is_reference => {
                return Ok(self.address + HEADER_BYTES + offset);
            }
            Some(_) if is_reference => "the field is not a reference",
            Some(_) => "the field is a reference",
        };
        Err(Error::Layout { reason })
    }

    #[inline]
    fn aligned(&self, offset: usize, is_reference: bool) -> Result<usize, Error> {
        if !offset.is_multiple_of(8) {
            return Err(Error::Layout { reason: "the offset must be a multiple of 8" });
        }
        self.field(offset, 8, is_reference)
    }

    #[inline]
    fn word(&self, offset: usize, is_reference: bool) -> Result<&'m Word, Error> {
        let heap = &self.mutator.runtime.heap;
        let address = self.aligned(offset, is_reference)?;
        if !is_reference {
            heap.make_strict(address)?;
        }
        Ok(heap.region().memory.word(address))
    }

    /// Loads a reference.
    #[inline]
    pub fn get(&self, offset: usize) -> Result<Option<Handle<'m>>, Error> {
        let field = self.word(offset, true)?;
        self.mutator.rooted(|_| Ok(Some(field.get() as usize).filter(|target| *target != 0)))
    }

    /// Stores a reference.
    #[inline]
    pub fn set(&self, offset: usize, target: Option<&Handle<'_>>) -> Result<(), Error> {
        let field = self.aligned(offset, true)?;
        let target = self.mutator.address_of(target)?;
        self.mutator.with(|thread| {
            thread.local.write(field, target);
            Ok(())
        })
    }

    /// Stores a reference if the field holds `current`, and returns whether it did.
    pub fn compare_and_set(
        &self,
        offset: usize,
        current: Option<&Handle<'_>>,
        target: Option<&Handle<'_>>,
    ) -> Result<bool, Error> {
        let current = self.mutator.address_of(current)?;
        let target = self.mutator.address_of(target)?;
        let field = self.aligned(offset, true)?;
        self.mutator.with(|thread| Ok(thread.local.compare_and_write(field, current, target)))
    }

    /// Loads a 64-bit field atomically.
    #[inline]
    pub fn load(&self, offset: usize) -> Result<u64, Error> {
        self.word(offset, false).map(Word::get)
    }

    /// Stores a 64-bit field atomically.
    #[inline]
    pub fn store(&self, offset: usize, value: u64) -> Result<(), Error> {
        self.word(offset, false).map(|word| word.set(value))
    }

    pub fn read(&self, offset: usize, bytes: &mut [u8]) -> Result<(), Error> {
        let memory = &self.mutator.runtime.heap.region().memory;
        self.field(offset, bytes.len(), false).map(|address| memory.read(address, bytes))
    }

    pub fn write(&self, offset: usize, bytes: &[u8]) -> Result<(), Error> {
        let memory = &self.mutator.runtime.heap.region().memory;
        self.field(offset, bytes.len(), false).map(|address| memory.write(address, bytes))
    }

    /// Creates another handle to the same object.
    pub fn duplicate(&self) -> Result<Handle<'m>, Error> {
        self.mutator.create(|_| Ok(self.address))
    }
}

impl PartialEq for Handle<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.address == other.address
    }
}

impl Drop for Handle<'_> {
    #[inline]
    fn drop(&mut self) {
        if !threading::is_stopping() {
            // This fails only in a forked child, which has no roots.
            let _ = self.mutator.with(|thread| {
                thread.roots[self.root] = 0;
                thread.unused.push(self.root);
                Ok(())
            });
        }
    }
}
