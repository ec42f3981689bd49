//! The program's address space.
//!
//! Private mappings lie in the *window*. At first they are ordinary mappings, for which this module only chooses
//! the addresses. Once the memory is shared they are ranges of the shared file, into which the contents of a
//! file are copied. Any other mapping is a real one that only rank 0 has, at addresses that are unused on all
//! ranks.

mod calls;
mod code;
mod cpuid;
mod executable;
mod layout;
mod openmp;
mod pages;
mod sharing;

use std::ops::Range;
use std::path::{Path, PathBuf};

pub(crate) use calls::Mapping;
use code::Unchecked;
use executable::WritableExecutable;
use layout::{Area, Layout, areas};
use openmp::Replacement;
use pages::Pages;
use rangemap::{RangeMap, RangeSet};
use rustix::io::Result;
use rustix::process::{Resource, getrlimit};
use scifs_spread_abi::PAGE_BYTES;

use crate::elf::Elf;
use crate::memory::image::Lineage;
use crate::memory::{self, overlap};
use crate::procfs::Region;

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

/// What `/proc/self/maps` says about some addresses of the window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Name<'a> {
    Anonymous,
    Stack,
    Heap,
    Module(&'a Module),
}

impl Name<'_> {
    fn of(self, addresses: Range<usize>) -> Region {
        let (name, offset) = match self {
            Self::Anonymous => (String::new(), 0),
            Self::Stack => ("[stack]".into(), 0),
            Self::Heap => ("[heap]".into(), 0),
            Self::Module(module) => (module.path.display().to_string(), addresses.start - module.start),
        };
        Region { addresses, name, offset }
    }
}

/// Changes the protection of mapped pages in the window.
fn protect(pages: &mut Option<Pages>, range: Range<usize>, protection: i32) -> Result<()> {
    match pages {
        Some(pages) => pages.protect(range, protection),
        None => memory::protect(range, protection),
    }
}

#[derive(Debug)]
pub(crate) struct Space {
    layout: Layout,
    /// This is `None` while the memory is private.
    pages: Option<Pages>,
    pub(crate) lineage: Lineage,
    executable: WritableExecutable,
    modules: RangeMap<usize, Module>,
    unchecked: Unchecked,
    openmp: Replacement,
    /// The main thread's stack, and the lowest address to which it can grow.
    stack: Range<usize>,
    stack_floor: usize,
    stack_protection: i32,
    /// The mappings with `MAP_STACK`.
    thread_stacks: RangeSet<usize>,
    /// The first and the current value of brk(2).
    break_start: usize,
    program_break: usize,
}

impl Space {
    pub(crate) fn new(executable: &Path, library: &Path) -> Self {
        let layout = Layout::new();
        let break_start = layout.choose_break();
        Self {
            layout,
            pages: None,
            lineage: Lineage::new(),
            executable: WritableExecutable::new(executable),
            modules: RangeMap::new(),
            unchecked: Unchecked::default(),
            openmp: Replacement::new(library),
            stack: 0..0,
            stack_floor: 0,
            stack_protection: libc::PROT_NONE,
            thread_stacks: RangeSet::new(),
            break_start,
            program_break: break_start,
        }
    }

    /// Maps the main thread's stack before anything else, and returns the address below which it is used.
    pub(crate) fn allocate_stack(&mut self, protection: i32) -> Result<usize> {
        let room = self.layout.choose_stack_room();
        self.layout.take(room.clone());
        self.stack = room.end - PAGE_BYTES..room.end;
        self.stack_floor = room.start + STACK_GUARD_BYTES;
        self.stack_protection = protection;
        self.map_zeros(self.stack.clone(), protection)?;
        self.grow_stack()?;
        Ok(room.end - self.layout.random_offset(PAGE_BYTES, align_of::<u128>()))
    }

    /// Extends that stack as far as `RLIMIT_STACK` now allows.
    pub(crate) fn grow_stack(&mut self) -> Result<()> {
        let limit = getrlimit(Resource::Stack).current.unwrap_or(u64::MAX) as usize;
        let start =
            self.stack.end - limit.min(self.stack.end - self.stack_floor).next_multiple_of(PAGE_BYTES);
        if start < self.stack.start {
            self.map_zeros(start..self.stack.start, self.stack_protection)?;
            self.stack.start = start;
        }
        Ok(())
    }

    /// Returns the changes of protection that the other ranks lack.
    pub(crate) fn take_unsent(&mut self) -> Vec<(Range<usize>, i32)> {
        self.pages.as_mut().map(Pages::take_unsent).unwrap_or_default()
    }

    /// Notes that the library is not preloaded into this program.
    pub(crate) fn omit_library(&mut self, executable: &Path) {
        self.openmp.cancel(executable);
    }

    pub(crate) fn reason_for_own_openmp(&self) -> Option<String> {
        self.openmp.reason_for_own_runtime()
    }

    /// Records an executable or a library before its symbols are bound.
    pub(crate) fn add_module(&mut self, elf: &Elf, start: usize) {
        self.openmp.admit(elf, start, &mut self.pages);
        self.modules
            .insert(start..start + elf.addresses().len().max(1), Module { path: elf.path.clone(), start });
    }

    /// Splits a mapping of the window as the kernel would if it had loaded the program, and names the parts.
    pub(crate) fn regions(&self, mapping: Range<usize>) -> Vec<Region> {
        let heap = self.break_start..self.program_break.next_multiple_of(PAGE_BYTES);
        let mut names = RangeMap::new();
        names.insert(mapping.clone(), Name::Anonymous);
        for (addresses, module) in self.modules.overlapping(&mapping) {
            names.insert(addresses.clone(), Name::Module(module));
        }
        for (addresses, name) in [(self.stack.clone(), Name::Stack), (heap, Name::Heap)] {
            if !addresses.is_empty() {
                names.insert(addresses, name);
            }
        }

        let mut regions = Vec::new();
        for (_, part) in areas(mapping).into_iter().filter(|(area, _)| *area == Area::Window) {
            for mapped in self.layout.mapped(&part) {
                for (addresses, name) in names.overlapping(&mapped) {
                    regions.push(name.of(overlap(addresses, &mapped)));
                }
            }
        }
        regions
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
        } else if memory::is_shareable(address) {
            format!("allocated memory at {:#x}", address - address % PAGE_BYTES)
        } else {
            format!("{address:#x}")
        }
    }

    pub(crate) fn module_at(&self, address: usize) -> Option<PathBuf> {
        self.modules.get(&address).map(|module| module.path.clone())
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
