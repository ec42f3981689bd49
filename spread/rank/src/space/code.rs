//! Keeps the program from executing CPUID, if the ranks have different processors.
//!
//! Each CPUID that is found in a file becomes a trap. Any other executable page that may have one is *unchecked*,
//! and lacks the right to execute until its process has given up the other ranks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use rangemap::RangeMap;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::Result;
use scifs_spread_abi::PAGE_BYTES;

use super::cpuid::{self, Match};
use super::layout::{Area, area_of};
use super::{Mapping, Space};
use crate::elf::Elf;
use crate::{memory, processors, procfs};

#[derive(Debug, Default)]
pub(super) struct Unchecked {
    /// The protections that the program has asked for.
    protections: RangeMap<usize, i32>,
    /// The pages have these protections now. They stay in the list for the threads that have faulted before.
    is_released: bool,
}

impl Unchecked {
    pub(super) fn forget(&mut self, range: Range<usize>) {
        self.protections.remove(range);
    }

    /// Returns the protection that pages with unknown contents get if the program asks for one.
    pub(super) fn restrict(&mut self, range: Range<usize>, protection: i32) -> i32 {
        if protection & libc::PROT_EXEC == 0 || !processors::differ() || self.is_released {
            self.forget(range);
            return protection;
        }
        self.protections.insert(range, protection);
        protection & !libc::PROT_EXEC | libc::PROT_READ
    }

    /// Returns `None` unless the address is unchecked.
    pub(super) fn protection_at(&self, address: usize) -> Option<i32> {
        self.protections.get(&address).copied()
    }

    pub(super) fn record(&mut self, range: Range<usize>, protection: Option<i32>) {
        match protection {
            Some(protection) => self.protections.insert(range, protection),
            None => self.forget(range),
        }
    }
}

/// Creates a sparse file with the changed pages of another, given their offsets.
fn create_patch(pages: &BTreeMap<usize, Vec<u8>>) -> io::Result<File> {
    let file = File::from(memfd_create(procfs::PATCH, MemfdFlags::CLOEXEC)?);
    for (offset, page) in pages {
        if !memory::may_have_file_of(offset + page.len()) {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        file.write_all_at(page, *offset as u64)?;
    }
    Ok(file)
}

impl Space {
    /// Checks a new mapping before the program learns its address. Real mappings need no check, because only
    /// rank 0 executes them.
    pub(super) fn check_code(&mut self, mapping: Mapping) -> Result<()> {
        let range = mapping.address..mapping.address + mapping.bytes;
        self.unchecked.forget(range.clone());
        if mapping.protection & libc::PROT_EXEC == 0
            || !processors::differ()
            || area_of(&range) != Area::Window
        {
            return Ok(());
        }
        let is_constant = !mapping.has(libc::MAP_ANONYMOUS) && mapping.protection & libc::PROT_WRITE == 0;
        let Some(elf) = is_constant.then(|| Elf::open(&mapping.path())).flatten() else {
            return self.protect_unchecked(range, mapping.protection);
        };
        let bytes = elf.parse().data();
        let mut patched = BTreeMap::new();
        let mut doubtful = BTreeSet::new();
        for (offset, found) in
            cpuid::search(&elf, mapping.offset..mapping.offset.saturating_add(mapping.bytes))
        {
            let page = offset - offset % PAGE_BYTES;
            match found {
                Match::Cpuid => {
                    let original = || bytes[page..bytes.len().min(page + PAGE_BYTES)].to_vec();
                    // The trap differs from CPUID only in its first byte.
                    patched.entry(page).or_insert_with(original)[offset - page] = processors::TRAP[0];
                }
                Match::Doubtful => drop(doubtful.insert(page)),
                Match::Coincidence => {}
            }
        }
        let addresses_of = |page: usize| {
            let start = mapping.address + (page - mapping.offset);
            start..start + PAGE_BYTES
        };
        // The pages are mapped from a file, because a move or MADV_DONTNEED may read them again.
        match (!patched.is_empty()).then(|| create_patch(&patched)) {
            Some(Ok(patch)) => {
                for offset in patched.into_keys() {
                    let page = Mapping { file: patch.as_raw_fd() as usize, offset, ..mapping };
                    self.map_in_window(addresses_of(offset), page, PAGE_BYTES)?;
                }
            }
            Some(Err(_)) => doubtful.extend(patched.into_keys()),
            None => {}
        }
        for page in doubtful {
            self.protect_unchecked(addresses_of(page), mapping.protection)?;
        }
        Ok(())
    }

    /// Changes the protection of mapped pages in the window, whose contents are unknown.
    pub(super) fn protect_unchecked(&mut self, range: Range<usize>, protection: i32) -> Result<()> {
        let restricted = self.unchecked.restrict(range.clone(), protection);
        super::protect(&mut self.pages, range, restricted)
    }

    pub(crate) fn is_unchecked(&self, address: usize) -> bool {
        self.unchecked.protection_at(address).is_some()
    }

    pub(crate) fn may_run_unchecked_code(&self) -> bool {
        self.unchecked.is_released
    }

    /// Lets the program execute all that it has asked for. None of its threads may leave rank 0 afterwards.
    pub(crate) fn release_unchecked_code(&mut self) -> Result<()> {
        if !std::mem::replace(&mut self.unchecked.is_released, true) {
            for (range, protection) in self.unchecked.protections.iter() {
                super::protect(&mut self.pages, range.clone(), *protection)?;
            }
        }
        Ok(())
    }
}
