//! Task reductions. Each thread of the team has a block with its copies of the variables. The compiler's code
//! initializes and combines those, so the library only provides the blocks and finds the copies in them.

#![allow(unsafe_code)]

use std::ops::Range;

use crate::scratch::Scratch;
use crate::sys;

/// The compiler's description of the variables of one construct. Their [`Item`]s follow it.
#[derive(Debug)]
#[repr(C)]
struct Descriptor {
    items: usize,
    block_bytes: usize,
    /// The compiler passes the alignment of the blocks, and gets their address.
    blocks: usize,
    _allocator: usize,
    /// A further descriptor, which no version of GCC passes.
    next: usize,
    /// This field and the next are for the runtime.
    registration: Reductions,
    _unused: usize,
}

#[derive(Clone, Copy, Debug)]
#[repr(C)]
struct Item {
    original: usize,
    /// Where its copy is in each block.
    offset: usize,
    _unused: usize,
}

/// A copy of a descriptor. The original is on a stack, whose page other ranks should not take.
#[derive(Debug)]
struct Registration {
    items: Vec<Item>,
    block_bytes: usize,
    blocks: Range<usize>,
    _memory: Scratch,
    outer: Reductions,
}

/// The reductions in which a task can take part: the address of the innermost [`Registration`], or zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(transparent)]
pub(crate) struct Reductions(usize);

/// The addresses of a variable and of one thread's copy of it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mapping {
    /// This is unknown for an address within a copy.
    pub(crate) original: Option<usize>,
    pub(crate) copy: usize,
}

/// A descriptor that the compiler has passed, with its items. Its construct has not ended.
#[derive(Clone, Copy, Debug)]
#[repr(transparent)]
pub(crate) struct Clauses(std::ptr::NonNull<Descriptor>);

impl Clauses {
    /// Adds these reductions to the outer ones. `allocate` takes a number of bytes.
    pub(crate) fn register(
        self,
        outer: Reductions,
        threads: usize,
        allocate: impl FnOnce(usize) -> Scratch,
    ) -> Reductions {
        // SAFETY: the descriptor belongs to the calling thread, and its items follow it.
        let (descriptor, items) = unsafe {
            let descriptor = &mut *self.0.as_ptr();
            let items = std::slice::from_raw_parts(self.0.as_ptr().add(1).cast::<Item>(), descriptor.items);
            (descriptor, items.to_vec())
        };
        if descriptor.next != 0 {
            sys::fail("the program has a task reduction of an unknown form; set SCIFS_OWN_OPENMP=1");
        }
        let block_bytes = descriptor.block_bytes;
        let alignment = descriptor.blocks;
        let memory = allocate(threads * block_bytes + alignment);
        let start = (memory.as_ptr() as usize).next_multiple_of(alignment);
        let blocks = start..start + threads * block_bytes;
        let registration = Registration { items, block_bytes, blocks, _memory: memory, outer };
        descriptor.blocks = start;
        descriptor.registration = Reductions(Box::into_raw(Box::new(registration)) as usize);
        descriptor.registration
    }

    /// Returns the result of [`Self::register`].
    pub(crate) fn registration(self) -> Reductions {
        // SAFETY: the descriptor is valid.
        unsafe { self.0.as_ref() }.registration
    }
}

impl Reductions {
    /// Frees the innermost reductions.
    ///
    /// # Safety
    /// There must be some, and all tasks that take part in them must have ended.
    pub(crate) unsafe fn unregister(self) {
        // SAFETY: the address is that of a box, which nothing uses any more.
        drop(unsafe { Box::from_raw(self.0 as *mut Registration) });
    }

    /// Finds a variable by its own address, or by that of any thread's copy.
    pub(crate) fn find(self, address: usize, thread: usize) -> Option<Mapping> {
        // SAFETY: a registration lasts until its tasks have ended, and an outer one lasts longer.
        let open = |reductions: Self| unsafe { (reductions.0 as *const Registration).as_ref() };
        std::iter::successors(open(self), |registration| open(registration.outer)).find_map(|registration| {
            let Registration { items, block_bytes, blocks, .. } = registration;
            let copy_at = |offset| blocks.start + thread * block_bytes + offset;
            if let Some(item) = items.iter().find(|item| item.original == address) {
                return Some(Mapping { original: Some(address), copy: copy_at(item.offset) });
            }
            let offset = blocks.contains(&address).then(|| (address - blocks.start) % block_bytes)?;
            let original = items.iter().find(|item| item.offset == offset).map(|item| item.original);
            Some(Mapping { original, copy: copy_at(offset) })
        })
    }
}
