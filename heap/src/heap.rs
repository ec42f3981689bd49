//! An open heap: manual allocation, named roots and types.

use std::cell::RefCell;
use std::ops::Range;
use std::path::Path;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use scifs_client::Errno;
use scifs_client::threads::fork_generation;

use crate::allocator::Allocator;
use crate::file::{OpenOptions, Writers};
use crate::region::{Region, Space};
use crate::table::{Kind, Table, check_name};
use crate::types::{Type, TypeLayout, Types};
use crate::{Error, chunks, fault, file, threading};

/// In the value of a name: it refers to a typed object, which it keeps alive.
pub(crate) const TYPED: u64 = 1 << 63;

/// A mapped heap. Clones share the mapping; a process can open a heap only once.
///
/// A forked child can keep using the heap. An access raises SIGBUS if the page's only copy was on a failed
/// node.
#[derive(Clone, Debug)]
pub struct Heap(pub(crate) Arc<Shared>);

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) region: Region,
    pub(crate) types: Types,
    /// An access has failed with `EIO`. The mapping may be fenced, and a lock may have been left held.
    has_faulted: AtomicBool,
}

/// A thread's allocator for one heap.
struct ThreadCache {
    heap: Weak<Shared>,
    fork_generation: u64,
    allocator: Allocator,
}

thread_local! {
    static CACHES: RefCell<Vec<ThreadCache>> = const { RefCell::new(Vec::new()) };
}

impl Drop for ThreadCache {
    fn drop(&mut self) {
        // The blocks of a closed heap are taken back like those of a dead process. A child's belong to its
        // parent.
        if let Some(heap) = self.heap.upgrade().filter(|_| self.fork_generation == fork_generation())
            && !threading::is_stopping()
        {
            // A survivor of a rollback must be able to exit.
            fault::catch(&heap.region.memory, || self.allocator.release(&heap.region));
        }
    }
}

#[inline]
fn pointer(address: usize) -> Option<NonNull<u8>> {
    NonNull::new(std::ptr::with_exposed_provenance_mut(address))
}

impl Heap {
    /// Opens the heap in a file on a SciFS mount. If there is none, it creates one of `size_max` bytes, about
    /// 5% of which are metadata; zero only opens. Memory is allocated when it is first touched.
    pub fn open(path: impl AsRef<Path>, size_max: u64) -> Result<Self, Error> {
        Self::open_with(path, OpenOptions { size_max, is_lazy: false, writers: Writers::Any })
    }

    /// Works like [`Self::open`], but a new heap keeps its pointer-free arrays on lazily consistent pages.
    pub fn open_lazy(path: impl AsRef<Path>, size_max: u64) -> Result<Self, Error> {
        Self::open_with(path, OpenOptions { size_max, is_lazy: true, writers: Writers::Any })
    }

    /// Works like [`Self::open`], and can also refuse a heap that other users may write.
    pub fn open_with(path: impl AsRef<Path>, options: OpenOptions) -> Result<Self, Error> {
        let heap = Self::new(file::open(path.as_ref(), options)?);
        heap.catch(|| heap.finish_commit())?;
        Ok(heap)
    }

    pub(crate) fn new(region: Region) -> Self {
        Self(Arc::new(Shared { region, types: Types::new(), has_faulted: AtomicBool::new(false) }))
    }

    #[inline]
    pub(crate) fn region(&self) -> &Region {
        &self.0.region
    }

    /// Returns the address of the heap's first byte, which is the same in all processes.
    #[inline]
    pub fn address(&self) -> usize {
        self.region().memory.base()
    }

    /// Returns the addresses that objects can have.
    pub fn object_addresses(&self) -> Range<usize> {
        let region = self.region();
        let start = self.region().chunk(0).start();
        start..start + region.chunks * region.chunk_bytes()
    }

    /// Returns the last part of [`Self::object_addresses`], whose pages are lazy. It is empty in a strict
    /// heap.
    pub fn lazy_addresses(&self) -> Range<usize> {
        self.region().lazy_addresses()
    }

    /// Makes the page of an address strictly coherent on this node, so that atomic instructions work there.
    #[inline]
    pub fn make_strict(&self, address: usize) -> Result<(), Error> {
        if self.lazy_addresses().contains(&address) {
            self.region().platform.make_strict(address - self.address(), 1)?;
        }
        Ok(())
    }

    /// Runs `access`, and fails if it touches an unavailable page; see [`fault::catch`].
    #[inline]
    pub(crate) fn catch<T>(&self, access: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        let result = fault::catch(&self.region().memory, access).unwrap_or(Err(Error::Faulted));
        result.map_err(|error| self.note_failure(error))
    }

    #[cold]
    fn note_failure(&self, error: Error) -> Error {
        // The death of the node looks like this to a system call, and like a fault to a load.
        let error =
            if matches!(error.errno(), Errno::CONNABORTED | Errno::NOTCONN) { Error::Faulted } else { error };
        if error.errno() == Errno::IO {
            self.0.has_faulted.store(true, Ordering::Relaxed);
        }
        error
    }

    /// Returns whether a transaction has failed with `EIO`, so that all others do until the heap is closed.
    #[inline]
    pub fn has_faulted(&self) -> bool {
        self.0.has_faulted.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn check_available(&self) -> Result<(), Error> {
        if self.has_faulted() { Err(Error::Faulted) } else { Ok(()) }
    }

    #[inline]
    fn owns(&self, cache: &ThreadCache) -> bool {
        cache.heap.as_ptr() == Arc::as_ptr(&self.0) && cache.fork_generation == fork_generation()
    }

    /// Uses the thread's allocator if it has one. This path avoids `Result`, which is costly to move.
    #[inline]
    fn with_cached<T>(&self, call: impl FnOnce(&mut Allocator) -> Option<T>) -> Option<T> {
        CACHES
            .try_with(|caches| {
                call(&mut caches.borrow_mut().iter_mut().find(|cache| self.owns(cache))?.allocator)
            })
            .ok()?
    }

    #[cold]
    pub(crate) fn with_allocator<T>(
        &self,
        call: impl Fn(&mut Allocator) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if let Some(result) = self.with_cached(|allocator| Some(call(allocator))) {
            return result;
        }
        let allocator = Allocator::new(Space::Manual, self.region().platform.thread()?);
        let mut cache =
            ThreadCache { heap: Arc::downgrade(&self.0), fork_generation: fork_generation(), allocator };
        let result = call(&mut cache.allocator);
        // This fails while the thread is exiting, and then drops the cache.
        let _ = CACHES.try_with(|caches| {
            let caches = &mut *caches.borrow_mut();
            caches.retain(|old| old.heap.strong_count() > 0 && old.fork_generation == cache.fork_generation);
            caches.push(cache);
        });
        result
    }

    /// Allocates uninitialized memory that is aligned to 16 bytes. An object whose size is a power of two is
    /// aligned to its size, up to a page, and larger ones are page-aligned.
    #[inline]
    pub fn alloc(&self, size: usize) -> Result<NonNull<u8>, Error> {
        self.allocate(size, false)
    }

    #[inline]
    pub fn alloc_zeroed(&self, size: usize) -> Result<NonNull<u8>, Error> {
        self.allocate(size, true)
    }

    #[inline]
    fn allocate(&self, size: usize, is_zeroed: bool) -> Result<NonNull<u8>, Error> {
        let region = self.region();
        match self.with_cached(|allocator| allocator.allocate_fast(region, size, is_zeroed)).and_then(pointer)
        {
            Some(object) => Ok(object),
            None => self.with_allocator(|allocator| {
                pointer(allocator.allocate(region, size, is_zeroed)?).ok_or(Error::Exhausted { size })
            }),
        }
    }

    /// Frees memory that any process allocated. It detects a double free unless the memory has been reused.
    #[inline]
    pub fn free(&self, object: NonNull<u8>) -> Result<(), Error> {
        let region = self.region();
        let address = object.as_ptr() as usize;
        match self.with_cached(|allocator| allocator.free_fast(region, address).then_some(())) {
            Some(()) => Ok(()),
            None => self.with_allocator(|allocator| allocator.free(region, address)),
        }
    }

    /// Returns the number of bytes that an allocation can hold.
    pub fn usable_size(&self, object: NonNull<u8>) -> Result<usize, Error> {
        let address = object.as_ptr() as usize;
        match self.region().object_at(address) {
            Some((Space::Manual, bytes)) => Ok(bytes),
            None if self.region().chunk_of(address).is_some() => Err(Error::NotAllocated { address }),
            _ => Err(Error::Foreign { address }),
        }
    }

    /// Returns the number of copies that the heap's file is meant to have, which is 1 if it is not
    /// replicated.
    pub fn replicas(&self) -> Result<u32, Error> {
        self.region().platform.replicas()
    }

    /// Blocks until the present state of the heap is on the replicas of its file.
    pub fn sync(&self) -> Result<(), Error> {
        Ok(self.region().platform.sync()?)
    }

    /// Returns the memory of all chunks that hold no object to the cluster.
    pub fn trim(&self) -> Result<(), Error> {
        self.release_empty(|_| true)?;
        chunks::trim(self.region())
    }

    /// Drops the heap. If this thread has allocated or freed, it first returns the memory of this node's
    /// empty chunks. It does not raise SIGBUS if the node has been expelled, so the heap can then be opened
    /// again.
    pub fn close(self) -> Result<(), Error> {
        let region = self.region();
        let Some(me) = self.with_cached(|allocator| Some(allocator.me)) else { return Ok(()) };
        if self.check_available().is_err() {
            return Ok(());
        }
        if region.is_alive(me.process().get())? && self.release_empty(|node| node == region.node)? {
            chunks::trim(region)?;
        }
        Ok(())
    }

    fn release_empty(&self, is_wanted: impl Fn(u32) -> bool) -> Result<bool, Error> {
        let region = self.region();
        self.with_cached(|allocator| {
            allocator.release(region);
            Some(())
        });
        let wanted = region.used_chunks(0).filter(|(_, entry, _)| is_wanted(entry.node()));
        chunks::release_empty(region, wanted.map(|(chunk, ..)| chunk))
    }

    /// Binds a name to an address within manually allocated memory, or unbinds it. Names last as long as the
    /// file.
    pub fn bind(&self, name: impl AsRef<[u8]>, target: Option<NonNull<u8>>) -> Result<(), Error> {
        self.set_name(name.as_ref(), target.map(|target| self.manual_address(target)).transpose()?, true)
    }

    /// Binds a name, or fails with [`Error::Bound`] if it is bound. Processes can thus race to create a root.
    pub fn bind_new(&self, name: impl AsRef<[u8]>, target: NonNull<u8>) -> Result<(), Error> {
        self.set_name(name.as_ref(), Some(self.manual_address(target)?), false)
    }

    pub fn lookup(&self, name: impl AsRef<[u8]>) -> Result<Option<NonNull<u8>>, Error> {
        // A survivor may look up its roots while another rollback is on its way.
        let name = name.as_ref();
        self.check_available()?;
        Ok(self.catch(|| self.get_name(name))?.and_then(|value| pointer((value & !TYPED) as usize)))
    }

    fn manual_address(&self, target: NonNull<u8>) -> Result<u64, Error> {
        let address = target.as_ptr() as usize;
        // The later chunks of a run have no space.
        let chunk = self
            .region()
            .chunk_of(address)
            .filter(|chunk| chunk.entry().space().is_none_or(|space| space == Space::Manual));
        chunk.map(|_| address as u64).ok_or(Error::Foreign { address })
    }

    pub(crate) fn get_name(&self, name: &[u8]) -> Result<Option<u64>, Error> {
        let table = Table::lock(self.region(), Kind::Names)?;
        Ok(table.find(check_name(name)?)?.map(|record| record.value().get()))
    }

    pub(crate) fn set_name(&self, name: &[u8], value: Option<u64>, may_replace: bool) -> Result<(), Error> {
        let table = Table::lock(self.region(), Kind::Names)?;
        match (table.find(check_name(name)?)?, value) {
            (Some(_), _) if !may_replace => {
                return Err(Error::Bound { name: String::from_utf8_lossy(name).into() });
            }
            (Some(record), Some(value)) => record.value().set(value),
            (Some(record), None) => table.remove(record)?,
            (None, Some(value)) => table.insert(name, value, &[])?,
            (None, None) => {}
        }
        Ok(())
    }

    /// Adds a type to the shared type table, or returns the existing one if it has the same layout.
    pub fn define_type(&self, name: &str, layout: &TypeLayout) -> Result<&Type, Error> {
        self.define_described_type(name, layout, "")
    }

    /// Works like [`Self::define_type`], and keeps a text with a new type, which a [`crate::Survey`] returns.
    pub fn define_described_type(
        &self,
        name: &str,
        layout: &TypeLayout,
        description: &str,
    ) -> Result<&Type, Error> {
        self.0.types.define(self.region(), name, layout, description)
    }

    /// Returns a type that this process has defined or encountered.
    #[inline]
    pub fn type_by_id(&self, id: u32) -> Option<&Type> {
        self.0.types.cached(id)
    }

    /// Returns all types that any process has defined.
    pub fn types(&self) -> Result<Vec<&Type>, Error> {
        self.0.types.all(self.region())
    }

    /// Returns the type and the length of a typed object.
    #[inline]
    pub fn type_of(&self, address: usize) -> Result<(&Type, u32), Error> {
        self.region()
            .chunk_of(address)
            .filter(|_| address.is_multiple_of(8))
            .ok_or(Error::Foreign { address })?;
        self.0.types.of(self.region(), address)
    }
}
