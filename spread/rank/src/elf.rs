//! What the program's executable and libraries contain.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use memmap2::Mmap;
use object::read::elf::{ElfFile64, ProgramHeader};
use object::{LittleEndian, Object, ObjectSegment, ObjectSymbol, SymbolKind};
use scifs_omp_abi::PAGE_BYTES;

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

#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("{0} uses another OpenMP runtime than GCC's; compile it with gcc, g++ or gfortran")]
    OtherRuntime(PathBuf),
    #[error("{0} has a statically linked OpenMP runtime; link it with libgomp.so")]
    OwnRuntime(PathBuf),
    #[error(
        "{path} uses the OpenMP entry point {name}, which is not supported; build it without that feature"
    )]
    EntryPoint { path: PathBuf, name: String },
}

#[derive(Debug)]
pub(crate) struct Elf {
    pub(crate) path: PathBuf,
    bytes: Mmap,
}

impl Elf {
    /// Returns `None` unless the file is readable and has the right format.
    pub(crate) fn open(path: &Path) -> Option<Self> {
        // SAFETY: as for any process, its executable and libraries must not change while it runs.
        #[allow(unsafe_code)]
        let bytes = unsafe { Mmap::map(&File::open(path).ok()?) }.ok()?;
        ElfFile64::<LittleEndian>::parse(&*bytes).ok()?;
        Some(Self { path: path.canonicalize().unwrap_or_else(|_| path.into()), bytes })
    }

    pub(crate) fn parse(&self) -> ElfFile64<'_, LittleEndian> {
        ElfFile64::parse(&*self.bytes).expect("the file was parsed when it was opened")
    }

    pub(crate) fn interpreter(&self) -> Option<&Path> {
        let mut headers = self.parse().elf_program_headers().iter();
        let name = headers.find_map(|header| header.interpreter(LittleEndian, &*self.bytes).ok()?)?;
        Some(Path::new(OsStr::from_bytes(name)))
    }

    /// Returns the pages for which the file was linked.
    pub(crate) fn addresses(&self) -> Range<usize> {
        let file = self.parse();
        let start = file.segments().map(|segment| segment.address()).min().unwrap_or(0) as usize;
        let end =
            file.segments().map(|segment| segment.address() + segment.size()).max().unwrap_or(0) as usize;
        start - start % PAGE_BYTES..end.next_multiple_of(PAGE_BYTES)
    }

    pub(crate) fn exports(&self) -> BTreeSet<Vec<u8>> {
        self.parse().exports().unwrap_or_default().iter().map(|export| export.name().to_vec()).collect()
    }

    pub(crate) fn has_regions(&self) -> bool {
        self.parse()
            .imports()
            .unwrap_or_default()
            .iter()
            .any(|import| import.name().starts_with(b"GOMP_parallel"))
    }

    /// Checks that the file needs no more of OpenMP than the `offered` functions.
    pub(crate) fn check(&self, offered: &BTreeSet<Vec<u8>>) -> Result<(), Refusal> {
        let file = self.parse();
        let is_libgomp = self.path.file_name().is_some_and(|name| name.to_string_lossy().contains("gomp"));
        let symbols = || file.dynamic_symbols().chain(file.symbols());
        if symbols().any(|symbol| symbol.name_bytes() == Ok(b"__kmpc_fork_call") && !symbol.is_weak()) {
            return Err(Refusal::OtherRuntime(self.path.clone()));
        }
        if !is_libgomp
            && symbols().any(|symbol| symbol.is_definition() && symbol.name_bytes() == Ok(b"GOMP_parallel"))
        {
            return Err(Refusal::OwnRuntime(self.path.clone()));
        }
        for import in file.imports().unwrap_or_default() {
            let name = String::from_utf8_lossy(import.name());
            let is_openmp = import.library().starts_with(b"libgomp") || name.starts_with("GOMP_");
            let is_known = offered.contains(import.name())
                || LEFT_TO_LIBGOMP.iter().any(|prefix| name.starts_with(prefix));
            if is_openmp && !is_known {
                return Err(Refusal::EntryPoint { path: self.path.clone(), name: name.into() });
            }
        }
        Ok(())
    }

    /// Names the function or variable at an offset from the first page. Without a symbol, it gives the
    /// address that addr2line(1) needs.
    pub(crate) fn name_at(&self, offset: usize) -> String {
        let address = (self.addresses().start + offset) as u64;
        let file = self.parse();
        let mut symbols =
            file.symbols().chain(file.dynamic_symbols()).filter(|symbol| symbol.kind() != SymbolKind::Tls);
        let symbol = symbols.find(|symbol| address.wrapping_sub(symbol.address()) < symbol.size());
        let Some(name) = symbol.and_then(|symbol| symbol.name().ok()) else {
            return format!("{}+{address:#x}", self.path.file_name().unwrap_or_default().display());
        };
        // The compiler appends a suffix such as `._omp_fn.0`.
        let (stem, suffix) = name.split_at(name.find(['.', '@']).unwrap_or(name.len()));
        demangle(stem).unwrap_or_else(|| stem.into()) + suffix
    }
}

fn demangle(name: &str) -> Option<String> {
    // The library would take a C variable such as `i` for the name of a type.
    if !name.starts_with("_Z") {
        return None;
    }
    let options = cpp_demangle::DemangleOptions::new().no_params().no_return_type();
    cpp_demangle::Symbol::new(name).ok()?.demangle_with_options(&options).ok()
}
