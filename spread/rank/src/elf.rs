//! What the program's executable and libraries contain.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use memmap2::Mmap;
use object::read::elf::{ElfFile64, ProgramHeader};
use object::{
    Import, LittleEndian, Object, ObjectSection, ObjectSegment, ObjectSymbol, ObjectSymbolTable,
    RelocationTarget, SymbolKind, elf,
};
use scifs_spread_abi::PAGE_BYTES;

pub(crate) type Segment = elf::ProgramHeader64<LittleEndian>;

/// A word of a module, and the value that it has in the file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Word {
    pub(crate) address: usize,
    pub(crate) value: u64,
}

#[derive(Debug)]
pub(crate) struct Elf {
    pub(crate) path: PathBuf,
    bytes: Mmap,
}

pub(crate) fn protection_of(segment: &Segment) -> i32 {
    [(elf::PF_R, libc::PROT_READ), (elf::PF_W, libc::PROT_WRITE), (elf::PF_X, libc::PROT_EXEC)]
        .into_iter()
        .filter(|(flag, _)| segment.p_flags(LittleEndian).contains(*flag))
        .fold(0, |all, (_, protection)| all | protection)
}

impl Elf {
    /// Returns `None` unless the file is readable and has the right format.
    pub(crate) fn open(path: &Path) -> Option<Self> {
        let file = File::open(path).ok()?;
        // SAFETY: as for any process, its executable and libraries must not change while it runs.
        #[allow(unsafe_code)]
        let bytes = unsafe { Mmap::map(&file) }.ok()?;
        ElfFile64::<LittleEndian>::parse(&*bytes).ok()?;
        // Each exec opens several files, and resolving a path step by step takes a call for each of its parts.
        let name = crate::procfs::link_to(file.as_raw_fd()).read_link().ok().filter(|name| name.exists());
        Some(Self { path: name.unwrap_or_else(|| path.into()), bytes })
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

    /// Returns the protection of the first segment, which has the symbol table.
    pub(crate) fn first_protection(&self) -> i32 {
        self.segments(elf::PT_LOAD).next().map_or(libc::PROT_READ, protection_of)
    }

    pub(crate) fn segments(&self, kind: elf::ProgramType) -> impl Iterator<Item = &Segment> {
        self.parse().elf_program_headers().iter().filter(move |segment| segment.p_type(LittleEndian) == kind)
    }

    /// Returns the name of each exported symbol, and the offset of its entry from the first page.
    pub(crate) fn exports(&self) -> Vec<(Vec<u8>, usize)> {
        let file = self.parse();
        let Some(table) = file.section_by_name(".dynsym") else { return Vec::new() };
        let table = table.address() as usize - self.addresses().start;
        let entry = |index: usize| table + index * size_of::<elf::Sym64<LittleEndian>>();
        file.dynamic_symbols()
            .filter(ObjectSymbol::is_definition)
            .filter_map(|symbol| Some((symbol.name_bytes().ok()?.to_vec(), entry(symbol.index().0))))
            .collect()
    }

    pub(crate) fn imports(&self) -> Vec<Import<'_>> {
        self.parse().imports().into_iter().flatten().flatten().collect()
    }

    /// Without section headers, a file appears to have no symbols.
    pub(crate) fn has_sections(&self) -> bool {
        !self.parse().elf_section_table().is_empty()
    }

    pub(crate) fn mentions(&self, text: &[u8]) -> bool {
        self.bytes.windows(text.len()).any(|window| window == text)
    }

    /// Returns whether the file exports a symbol.
    pub(crate) fn defines(&self, name: &[u8]) -> bool {
        self.parse().dynamic_symbols().any(|symbol| symbol.is_definition() && symbol.name_bytes() == Ok(name))
    }

    /// Returns whether the file exports or needs a symbol that is not weak.
    pub(crate) fn has_strong_symbol(&self, name: &[u8]) -> bool {
        self.parse().dynamic_symbols().any(|symbol| !symbol.is_weak() && symbol.name_bytes() == Ok(name))
    }

    /// Returns the words in which the dynamic loader stores the address of any of the `names`. Their addresses
    /// count from the first page.
    pub(crate) fn slots(&self, names: &BTreeSet<Vec<u8>>) -> Vec<Word> {
        let file = self.parse();
        let (Some(symbols), Some(relocations)) = (file.dynamic_symbol_table(), file.dynamic_relocations())
        else {
            return Vec::new();
        };
        let is_named = |target| {
            let RelocationTarget::Symbol(index) = target else { return false };
            symbols
                .symbol_by_index(index)
                .and_then(|symbol| symbol.name_bytes())
                .is_ok_and(|name| names.contains(name))
        };
        let named = relocations.filter(|(_, relocation)| is_named(relocation.target()));
        named.filter_map(|(address, _)| self.word_at(address)).collect()
    }

    /// Returns words of which the dynamic loader changes at least one when it relocates the file, if that
    /// refers to any of the `names`. Their addresses count from the first page.
    pub(crate) fn binding_words(&self, names: &BTreeSet<Vec<u8>>) -> Vec<Word> {
        /// Lazy binding leaves the other words as they are, and puts the loader's entry point here.
        const RESOLVER_OFFSET: u64 = 16;
        let Some(&slot) = self.slots(names).first() else { return Vec::new() };
        let table = self.parse().section_by_name(".got.plt").map(|table| table.address());
        let resolver = table.and_then(|table| self.word_at(table + RESOLVER_OFFSET));
        [slot].into_iter().chain(resolver).collect()
    }

    fn word_at(&self, address: u64) -> Option<Word> {
        let bytes = self.parse().segments().find_map(|segment| segment.data_range(address, 8).ok()?)?;
        let value = u64::from_le_bytes(bytes.try_into().ok()?);
        Some(Word { address: address as usize - self.addresses().start, value })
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
        readable(name)
    }
}

fn readable(symbol: &str) -> String {
    if let Ok(name) = rustc_demangle::try_demangle(symbol) {
        // The alternate format leaves out the hash.
        return format!("{name:#}");
    }
    // The compiler appends a suffix such as `._omp_fn.0`.
    let (stem, suffix) = symbol.split_at(symbol.find(['.', '@']).unwrap_or(symbol.len()));
    demangle_cpp(stem).unwrap_or_else(|| stem.into()) + suffix
}

fn demangle_cpp(name: &str) -> Option<String> {
    // The library would take a C variable such as `i` for the name of a type.
    if !name.starts_with("_Z") {
        return None;
    }
    let options = cpp_demangle::DemangleOptions::new().no_params().no_return_type();
    cpp_demangle::Symbol::new(name).ok()?.demangle_with_options(&options).ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_of_cpp_and_rust_are_readable() {
        for (symbol, name) in [
            ("_ZN5Table6insertEi", "Table::insert"),
            ("_Z5solvev._omp_fn.0", "solve._omp_fn.0"),
            ("_ZN31_$LT$a..Set$u20$as$u20$Drop$GT$4drop17h0123456789abcdefE", "<a::Set as Drop>::drop"),
            ("i", "i"),
        ] {
            assert_eq!(super::readable(symbol), name);
        }
    }
}
