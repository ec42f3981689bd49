//! Decides whether the preloaded library replaces the program's OpenMP runtime.
//!
//! A process must never use both, because neither knows the other's teams. The dynamic loader maps a module
//! and everything that it needs before it binds any of their symbols. Until some module has been bound, the
//! library's OpenMP functions can therefore be withdrawn from its symbol table in memory. Its malloc stays.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use scifs_spread_abi::PAGE_BYTES;

use super::pages::Pages;
use super::protect;
use crate::elf::{Elf, Word};
use crate::memory;
use crate::report::{self, OrFail};

/// If this variable is 1, the program keeps its own runtime from the start.
const OWN_RUNTIME_VARIABLE: &str = "SCIFS_OWN_OPENMP";

/// The routines that libgomp answers itself, because they do not concern teams. These are prefixes.
const LEFT_TO_LIBGOMP: &[&str] = &[
    "GOMP_alloc",
    "GOMP_error",
    "GOMP_free",
    "GOMP_warning",
    "omp_aligned_",
    "omp_alloc",
    "omp_calloc",
    "omp_destroy_allocator",
    "omp_display_env",
    "omp_free",
    "omp_get_cancellation",
    "omp_get_default_",
    "omp_get_device_num",
    "omp_get_initial_device",
    "omp_get_max_task_priority",
    "omp_get_num_devices",
    "omp_get_num_places",
    "omp_get_num_teams",
    "omp_get_partition_",
    "omp_get_place_",
    "omp_get_proc_bind",
    "omp_get_supported_active_levels",
    "omp_get_team_num",
    "omp_get_wtick",
    "omp_init_allocator",
    "omp_is_initial_device",
    "omp_realloc",
    "omp_set_default_",
];

/// The reason for which a module should not use the library.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("uses another OpenMP runtime than libgomp.so")]
    OtherRuntime,
    #[error("uses the OpenMP entry point {0}")]
    EntryPoint(String),
    #[error("uses OpenMP and has no section headers")]
    UnknownImports,
}

/// The reason for which the program keeps its own runtime.
#[derive(Debug, thiserror::Error)]
enum Fallback {
    #[error("{name}={value} is set")]
    Variable { name: &'static str, value: &'static str },
    #[error("{} {obstacle}", path.display())]
    Module { path: PathBuf, obstacle: Obstacle },
    #[error("{} is not linked dynamically with glibc", .0.display())]
    NotPreloaded(PathBuf),
}

#[derive(Debug)]
pub(super) struct Replacement {
    library: PathBuf,
    /// The library's OpenMP functions, and the offsets of their entries in its symbol table.
    offered: BTreeSet<Vec<u8>>,
    symbol_offsets: BTreeMap<Vec<u8>, usize>,
    /// The protection of the pages that have that table.
    table_protection: i32,
    /// The library's address, once it is mapped.
    start: Option<usize>,
    library_bytes: usize,
    fallback: Option<Fallback>,
    /// Words that the dynamic loader changes when it relocates a module that uses the offered functions.
    witnesses: Vec<Word>,
    /// The addresses of the words through which libgomp calls its own versions of the offered functions. It
    /// makes such calls only for entry points that are obstacles, so its mere relocation does not count.
    libgomp_slots: Vec<usize>,
}

/// Python's wheels bring copies with names such as libgomp-a34b3233.so.1.
fn is_libgomp(elf: &Elf) -> bool {
    elf.path.file_name().is_some_and(|name| name.to_string_lossy().contains("gomp"))
}

impl Replacement {
    pub(super) fn new(library: &Path) -> Self {
        let elf = Elf::open(library).ok_or(library.display()).or_fail("read the preloaded library");
        let is_openmp = |name: &[u8]| name.starts_with(b"GOMP_") || name.starts_with(b"omp_");
        let symbol_offsets: BTreeMap<_, _> =
            elf.exports().into_iter().filter(|(name, _)| is_openmp(name)).collect();
        let is_set =
            |name, value| std::env::var(name).is_ok_and(|text| text.trim().eq_ignore_ascii_case(value));
        Self {
            table_protection: elf.first_protection(),
            library_bytes: elf.addresses().len(),
            library: elf.path,
            offered: symbol_offsets.keys().cloned().collect(),
            symbol_offsets,
            start: None,
            fallback: [(OWN_RUNTIME_VARIABLE, "1"), ("OMP_CANCELLATION", "true")]
                .into_iter()
                .find_map(|(name, value)| is_set(name, value).then_some(Fallback::Variable { name, value })),
            witnesses: Vec::new(),
            libgomp_slots: Vec::new(),
        }
    }

    /// Notes that the program keeps its own runtime, because the library is not preloaded.
    pub(super) fn cancel(&mut self, executable: &Path) {
        self.fallback = Some(Fallback::NotPreloaded(executable.into()));
    }

    /// Returns why the program keeps its own runtime, if it does.
    pub(super) fn reason_for_own_runtime(&self) -> Option<String> {
        let fallback = self.fallback.as_ref()?;
        // Most static programs have no OpenMP. A stripped runtime still has the names of its variables.
        if let Fallback::NotPreloaded(path) = fallback
            && !Elf::open(path)?.mentions(b"GOMP_")
        {
            return None;
        }
        Some(fallback.to_string())
    }

    /// Examines a module whose first page has just been mapped at `start`.
    pub(super) fn admit(&mut self, elf: &Elf, start: usize, pages: &mut Option<Pages>) {
        if elf.path == self.library && self.start.is_none() {
            self.start = Some(start);
            if self.fallback.is_some() {
                self.withdraw(pages);
            }
            return;
        }
        if self.fallback.is_some() {
            return;
        }
        let path = elf.path.display();
        match self.obstacle(elf) {
            Some(obstacle) if !self.is_in_use() => {
                let fallback = Fallback::Module { path: elf.path.clone(), obstacle };
                report::warn(&format!("{fallback}, so the program keeps its own OpenMP runtime"));
                self.fallback = Some(fallback);
                self.withdraw(pages);
            }
            None if is_libgomp(elf) && elf.defines(b"GOMP_barrier") => {
                self.libgomp_slots.extend(elf.slots(&self.offered).iter().map(|slot| start + slot.address));
            }
            None => {
                let words = elf.binding_words(&self.offered).into_iter();
                self.witnesses.extend(words.map(|word| Word { address: start + word.address, ..word }));
            }
            Some(obstacle) => report::fail(format!(
                "{path} {obstacle}, but is loaded after other code has been bound to the runtime of SciFS; \
                 set {OWN_RUNTIME_VARIABLE}=1"
            )),
        }
    }

    fn obstacle(&self, elf: &Elf) -> Option<Obstacle> {
        // A program may map the library once more, for example to read its symbols for a backtrace.
        if elf.path == self.library {
            return None;
        }
        let is_libgomp = is_libgomp(elf);
        if !elf.has_sections() {
            let prefixes = ["\0GOMP_", "\0omp_", "\0__kmpc_"];
            let is_affected = !is_libgomp && prefixes.iter().any(|prefix| elf.mentions(prefix.as_bytes()));
            return is_affected.then_some(Obstacle::UnknownImports);
        }
        if elf.has_strong_symbol(b"__kmpc_fork_call") || (!is_libgomp && elf.defines(b"GOMP_barrier")) {
            return Some(Obstacle::OtherRuntime);
        }
        for import in elf.imports() {
            let Some(symbol) = import.name().into_name() else { continue };
            let name = String::from_utf8_lossy(symbol);
            let is_openmp = import.library().starts_with(b"libgomp")
                || name.starts_with("GOMP_")
                || name.starts_with("__kmpc_");
            let is_known = self.offered.contains(symbol)
                || LEFT_TO_LIBGOMP.iter().any(|prefix| name.starts_with(prefix));
            if is_openmp && !is_known {
                return Some(Obstacle::EntryPoint(name.into()));
            }
        }
        None
    }

    /// Returns whether any module may have the address of an offered function. One that binds lazily counts
    /// from its relocation on, because another thread may be looking up a symbol at this moment.
    fn is_in_use(&self) -> bool {
        let library = self.start.map_or(0..0, |start| start..start + self.library_bytes);
        let leads_to_library =
            |slot: &usize| memory::read(*slot).is_ok_and(|to: u64| library.contains(&(to as usize)));
        self.witnesses.iter().any(|word| memory::read(word.address) != Ok(word.value))
            || self.libgomp_slots.iter().any(leads_to_library)
    }

    fn withdraw(&self, pages: &mut Option<Pages>) {
        /// The offset of `st_shndx` in a symbol. `st_value` follows, and zeros in both make it undefined.
        const SECTION_OFFSET: usize = 6;
        const UNDEFINED: [u8; 10] = [0; _];
        let (Some(start), Some(last)) = (self.start, self.symbol_offsets.values().max()) else { return };
        let table = start..(start + last + SECTION_OFFSET + UNDEFINED.len()).next_multiple_of(PAGE_BYTES);
        let operation = "withdraw the library's OpenMP functions";
        protect(pages, table.clone(), self.table_protection | libc::PROT_WRITE).or_fail(operation);
        for offset in self.symbol_offsets.values() {
            memory::write(start + offset + SECTION_OFFSET, &UNDEFINED).or_fail(operation);
        }
        protect(pages, table, self.table_protection).or_fail(operation);
    }
}
