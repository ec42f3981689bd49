//! The program's address space.
//!
//! Private mappings are ranges of the shared file, into which the contents of a file are copied. Free ranges
//! are zeroed. Any other mapping is a real one that only rank 0 has, at addresses that are unused on all
//! ranks.

mod calls;
mod layout;
mod openmp;
mod pages;

use std::ops::Range;
use std::path::{Path, PathBuf};

pub(crate) use calls::Mapping;
use layout::Layout;
use openmp::Replacement;
use pages::Pages;
pub(crate) use pages::WRITABLE;
use rangemap::{RangeMap, RangeSet};
use rustix::io::Result;
use rustix::process::{Resource, getrlimit};
use scifs_spread_abi::PAGE_BYTES;

use crate::elf::Elf;
use crate::memory;
use crate::report::OrFail;

/// The gap below the main thread's stack, as in the kernel.
const STACK_GUARD_BYTES: usize = 1 << 20;
/// The parts of names by which a profile recognizes a function that allocates on behalf of its caller.
const WRAPPER_NAMES: [&str; 9] =
    ["alloc", "Alloc", "memalign", "operator new", "strdup", "strndup", "std::", "__gnu_cxx::", "core::"];

/// An executable or a library.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Module {
    path: PathBuf,
    start: usize,
}

#[derive(Debug)]
pub(crate) struct Space {
    layout: Layout,
    pages: Pages,
    modules: RangeMap<usize, Module>,
    openmp: Replacement,
    /// The shared ranges with `MADV_DONTFORK`, and those with `MADV_WIPEONFORK`.
    withheld_on_fork: RangeSet<usize>,
    wiped_on_fork: RangeSet<usize>,
    /// The main thread's stack, and the lowest address to which it can grow.
    stack: Range<usize>,
    stack_floor: usize,
    /// The mappings with `MAP_STACK`.
    thread_stacks: RangeSet<usize>,
    /// The first and the current value of brk(2).
    break_start: usize,
    program_break: usize,
}

impl Space {
    pub(crate) fn new(library: &Path) -> Self {
        let layout = Layout::new();
        let break_start = layout.choose_break();
        Self {
            layout,
            pages: Pages::default(),
            modules: RangeMap::new(),
            openmp: Replacement::new(library),
            withheld_on_fork: RangeSet::new(),
            wiped_on_fork: RangeSet::new(),
            stack: 0..0,
            stack_floor: 0,
            thread_stacks: RangeSet::new(),
            break_start,
            program_break: break_start,
        }
    }

    /// Marks shared pages as mapped.
    fn occupy(&mut self, range: Range<usize>, protection: i32) -> Result<()> {
        self.protect(range.clone(), protection)?;
        self.layout.take(range);
        Ok(())
    }

    /// Maps the main thread's stack before anything else, and returns the address below which it is used.
    pub(crate) fn allocate_stack(&mut self, protection: i32) -> Result<usize> {
        let room = self.layout.choose_stack_room();
        self.stack = room.end - PAGE_BYTES..room.end;
        self.stack_floor = room.start + STACK_GUARD_BYTES;
        self.occupy(room.clone(), libc::PROT_NONE)?;
        self.protect(self.stack.clone(), protection)?;
        self.grow_stack()?;
        Ok(room.end - self.layout.random_offset(PAGE_BYTES, align_of::<u128>()))
    }

    /// Extends that stack as far as `RLIMIT_STACK` now allows.
    pub(crate) fn grow_stack(&mut self) -> Result<()> {
        let limit = getrlimit(Resource::Stack).current.unwrap_or(u64::MAX) as usize;
        let start =
            self.stack.end - limit.min(self.stack.end - self.stack_floor).next_multiple_of(PAGE_BYTES);
        if start < self.stack.start {
            self.protect(start..self.stack.start, self.pages.protection_at(self.stack.start))?;
            self.stack.start = start;
        }
        Ok(())
    }

    pub(crate) fn protect(&mut self, range: Range<usize>, protection: i32) -> Result<()> {
        self.pages.protect(range, protection)
    }

    pub(crate) fn take_unsent(&mut self) -> Vec<(Range<usize>, i32)> {
        self.pages.take_unsent()
    }

    /// Protects the memory after it has been mapped anew.
    pub(crate) fn restore_protections(&mut self) {
        self.pages.protect_again();
    }

    /// Protects a forked child's copy of the memory, and removes what the child must not inherit.
    pub(crate) fn protect_again(&mut self) {
        self.restore_protections();
        for range in std::mem::take(&mut self.withheld_on_fork) {
            self.unmap(range).or_fail("withhold memory from a child");
        }
        for range in self.wiped_on_fork.iter() {
            self.pages.discard(range).or_fail("wipe a child's memory");
        }
    }

    pub(crate) fn note_that_library_runs(&mut self) {
        self.openmp.is_running = true;
    }

    /// Notes that the library is not preloaded into this program.
    pub(crate) fn omit_library(&mut self) {
        self.openmp.cancel();
    }

    /// Records an executable or a library before its symbols are bound.
    pub(crate) fn add_module(&mut self, elf: &Elf, start: usize) {
        self.openmp.admit(elf, start, &self.pages);
        self.modules
            .insert(start..start + elf.addresses().len().max(1), Module { path: elf.path.clone(), start });
    }

    /// Returns the name and the offset that `/proc/self/maps` would show for an address.
    pub(crate) fn source(&self, address: usize) -> (String, usize) {
        match self.modules.get(&address) {
            Some(module) => (module.path.display().to_string(), address - module.start),
            None if self.stack.contains(&address) => ("[stack]".into(), 0),
            None => (String::new(), 0),
        }
    }

    /// Says what is at an address.
    pub(crate) fn describe(&self, address: usize) -> String {
        if let Some(name) = self.symbol_at(address) {
            name
        } else if self.stack.contains(&address) {
            "variables on the main thread's stack".into()
        } else if self.thread_stacks.contains(&address) {
            "variables on a thread's stack".into()
        } else if let Some(function) = self.allocator_of(address) {
            format!("memory allocated by {function}")
        } else if memory::is_shared(address) {
            format!("allocated memory at {:#x}", address - address % PAGE_BYTES)
        } else {
            format!("{address:#x}")
        }
    }

    fn symbol_at(&self, address: usize) -> Option<String> {
        let module = self.modules.get(&address)?;
        Some(Elf::open(&module.path)?.name_at(address - module.start))
    }

    /// Names the function that has allocated the object at an address, if malloc has recorded that.
    fn allocator_of(&self, address: usize) -> Option<String> {
        let callers = memory::board().sites.callers_of(address)?;
        // A return address may lie beyond the end of its function.
        let names: Vec<_> =
            callers.iter().filter_map(|caller| self.symbol_at(caller.checked_sub(1)?)).collect();
        let is_wrapper = |name: &str| {
            let before_template = name.split('<').next().unwrap_or_default();
            WRAPPER_NAMES.iter().any(|part| before_template.contains(part))
        };
        names.iter().find(|name| !is_wrapper(name)).or(names.last()).cloned()
    }
}
