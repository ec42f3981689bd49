//! mmap(2) and its relatives. The kernel performs them, unless the pages are in the shared file.

use std::mem::offset_of;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::atomic::Ordering::SeqCst;

use rustix::io::{Errno, Result};
use scifs_spread_abi::PAGE_BYTES;

use super::Space;
use super::layout::{Area, area_of, areas};
use super::pages::{Original, Pages};
use crate::cpu::Call;
use crate::elf::Elf;
use crate::memory::image::{self, FileSource};
use crate::memory::{self, WRITABLE, paging};
use crate::{procfs, report};

/// The kernel's `TASK_SIZE`.
const ADDRESSES_END: usize = (1 << 47) - PAGE_BYTES;
const ACCESS_BITS: i32 = WRITABLE | libc::PROT_EXEC;
const PROT_SEM: i32 = 8;

/// The arguments of mmap(2).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mapping {
    pub(crate) address: usize,
    pub(crate) bytes: usize,
    pub(crate) protection: i32,
    pub(crate) flags: i32,
    pub(crate) file: usize,
    pub(crate) offset: usize,
}

impl Mapping {
    /// Describes private, anonymous memory at any address.
    pub(crate) fn anonymous(bytes: usize, protection: i32) -> Self {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        Self { address: 0, bytes, protection, flags, file: 0, offset: 0 }
    }

    pub(crate) fn at(self, address: usize) -> Self {
        Self { address, flags: self.flags | libc::MAP_FIXED, ..self }
    }

    pub(super) fn has(&self, flags: i32) -> bool {
        self.flags & flags != 0
    }

    fn is_fixed(&self) -> bool {
        self.has(libc::MAP_FIXED | libc::MAP_FIXED_NOREPLACE)
    }

    pub(super) fn path(&self) -> PathBuf {
        procfs::link_to(self.file as i32)
    }

    fn source(&self, start: usize) -> Option<FileSource> {
        (!self.has(libc::MAP_ANONYMOUS)).then(|| FileSource::new(&self.path(), start, start, self.offset))
    }

    pub(crate) fn call(&self) -> Call {
        let Self { address, bytes, protection, flags, file, offset } = *self;
        let arguments = [address, bytes, protection as usize, flags as u32 as usize, file, offset];
        Call::new(libc::SYS_mmap, &arguments)
    }

    /// Maps private memory that can later move into the shared file. It drops the flags that could not follow.
    pub(super) fn make_private(&self, range: &Range<usize>) -> Result<()> {
        let kept = self.flags & (libc::MAP_ANONYMOUS | libc::MAP_STACK);
        // A program may reserve more than this machine has, because the cluster may come to hold it.
        let flags = kept | libc::MAP_PRIVATE | libc::MAP_FIXED | libc::MAP_NORESERVE;
        paging::change(Self { address: range.start, bytes: range.len(), flags, ..*self }.call())?;
        // A core dump would have to go through all that malloc has reserved.
        make_for(Call::new(libc::SYS_madvise, &[0, 0, libc::MADV_DONTDUMP as usize]), range)
    }

    /// Returns how many bytes shared memory needs from the file, or `None` if it cannot stand in.
    fn bytes_to_copy(&self) -> Option<usize> {
        let is_private = self.flags & libc::MAP_TYPE == libc::MAP_PRIVATE;
        if self.has(libc::MAP_ANONYMOUS) {
            return is_private.then_some(0);
        }
        // glibc maps its table of character sets as shared, although nothing ever changes it.
        if !is_private && !self.path().read_link().is_ok_and(|file| file.ends_with("gconv-modules.cache")) {
            return None;
        }
        let covered = self.regular_file_bytes()?.saturating_sub(self.offset).min(self.bytes);
        (covered <= memory::board().machine.memory_bytes.load(SeqCst) / 4).then_some(covered)
    }

    /// Returns the size of the file, unless it is of another type or the descriptor is not open.
    fn regular_file_bytes(&self) -> Option<usize> {
        let mut status = [0_usize; size_of::<libc::stat>() / size_of::<usize>()];
        Call::new(libc::SYS_fstat, &[self.file, status.as_mut_ptr() as usize]).make().ok()?;
        let field = |offset: usize| status[offset / size_of::<usize>()];
        let is_regular = field(offset_of!(libc::stat, st_mode)) as u32 & libc::S_IFMT == libc::S_IFREG;
        is_regular.then(|| field(offset_of!(libc::stat, st_size)))
    }

    /// Linux shows a program its own writes to a file even in a private mapping, which a copy would not.
    fn may_watch_file(&self) -> bool {
        let status = || Call::new(libc::SYS_fcntl, &[self.file, libc::F_GETFL as usize]).make();
        !self.has(libc::MAP_ANONYMOUS)
            && self.protection == libc::PROT_READ
            && status().is_ok_and(|flags| flags as i32 & libc::O_ACCMODE == libc::O_RDWR)
    }
}

/// Returns the pages that a system call names. The calls differ in their error for a range that wraps around.
fn pages(address: usize, bytes: usize, overflow: Errno) -> Result<Range<usize>> {
    if !address.is_multiple_of(PAGE_BYTES) {
        return Err(Errno::INVAL);
    }
    let end = bytes.checked_next_multiple_of(PAGE_BYTES).and_then(|bytes| address.checked_add(bytes));
    Ok(address..end.ok_or(overflow)?)
}

/// Makes a call for a part of the range that its first two arguments name.
fn make_for(mut call: Call, part: &Range<usize>) -> Result<()> {
    call.arguments[..2].copy_from_slice(&[part.start, part.len()]);
    let changes_pages = matches!(call.number, libc::SYS_munmap | libc::SYS_madvise) && !part.is_empty();
    if changes_pages { paging::change(call) } else { call.make() }.map(drop)
}

/// Performs madvise(2) or msync(2) for memory that is not in the shared file.
fn make_in_kernel(call: Call, area: Area, range: Range<usize>) -> Result<()> {
    match image::current() {
        Some(image) if area == Area::Window && call.number == libc::SYS_madvise => {
            image.advise(range, call.arguments[2] as i32, |part| make_for(call, part))
        }
        _ => change_real(&range, || make_for(call, &range)),
    }
}

/// Makes a call that changes real mappings in a range, of which a worker may have copies.
fn change_real<T>(range: &Range<usize>, call: impl FnOnce() -> T) -> T {
    match image::current() {
        Some(image) => image.change_real_mappings(range, call),
        None => call(),
    }
}

fn refuse_mixing() -> Errno {
    report::warn(
        "a mapping at a fixed address has failed, because shared mappings and very large files cannot use \
         the addresses of private memory, nor the reverse; let the kernel choose the address",
    );
    Errno::NOMEM
}

impl Space {
    /// Returns whether a call may put other data in the place of some that threads are using. The kernel does
    /// that in one step, but a copy takes many, and the pager cannot watch the target of mremap(2) at once.
    pub(crate) fn replaces_data(&self, call: Call) -> bool {
        let flags = call.arguments[3] as i32;
        match call.number {
            libc::SYS_mremap if flags & libc::MREMAP_FIXED != 0 => true,
            _ if !self.is_shared() => false,
            libc::SYS_mmap => flags & (libc::MAP_FIXED | libc::MAP_ANONYMOUS) == libc::MAP_FIXED,
            libc::SYS_mremap => flags & libc::MREMAP_DONTUNMAP != 0,
            _ => false,
        }
    }

    pub(crate) fn perform(&mut self, call: Call) -> Result<usize> {
        let [address, bytes, third, flags, file, offset] = call.arguments;
        let done = |()| 0;
        match call.number {
            libc::SYS_brk => Ok(self.set_break(address)),
            libc::SYS_mmap => {
                let protection = third as i32 & ACCESS_BITS;
                self.map(Mapping { address, bytes, protection, flags: flags as i32, file, offset })
            }
            libc::SYS_shmat => self.attach(call),
            libc::SYS_munmap => match pages(address, bytes, Errno::INVAL)? {
                range if range.is_empty() || range.end > ADDRESSES_END => Err(Errno::INVAL),
                range => self.unmap(range).map(done),
            },
            libc::SYS_mremap => self.remap_with_unchecked_code(call),
            libc::SYS_mprotect => self.change_protection(call).map(done),
            libc::SYS_madvise => self.advise(call, pages(address, bytes, Errno::INVAL)?).map(done),
            libc::SYS_msync => {
                self.for_mapped_parts(call, pages(address, bytes, Errno::NOMEM)?, |_, _| Ok(())).map(done)
            }
            _ => Err(Errno::NOSYS),
        }
    }

    /// Returns the new break, or the old one after a failure.
    fn set_break(&mut self, wanted: usize) -> usize {
        if !(self.break_start..memory::shared().window().end).contains(&wanted) {
            return self.program_break;
        }
        let old_end = self.program_break.next_multiple_of(PAGE_BYTES);
        let new_end = wanted.next_multiple_of(PAGE_BYTES);
        let is_done = match new_end.cmp(&old_end) {
            std::cmp::Ordering::Equal => true,
            std::cmp::Ordering::Less => self.unmap(new_end..old_end).is_ok(),
            std::cmp::Ordering::Greater => {
                let added = old_end..new_end;
                self.layout.is_free(&added) && self.map_zeros(added, WRITABLE).is_ok()
            }
        };
        if is_done {
            self.program_break = wanted;
        }
        self.program_break
    }

    /// Performs mmap(2).
    pub(crate) fn map(&mut self, mut mapping: Mapping) -> Result<usize> {
        if !mapping.offset.is_multiple_of(PAGE_BYTES) {
            return Err(Errno::INVAL);
        }
        if !mapping.has(libc::MAP_ANONYMOUS) {
            Call::new(libc::SYS_fcntl, &[mapping.file, libc::F_GETFD as usize]).make()?;
        }
        if mapping.bytes == 0 {
            return Err(Errno::INVAL);
        }
        mapping.bytes = pages(0, mapping.bytes, Errno::NOMEM)?.end;
        let start = if mapping.is_fixed() { self.map_fixed(mapping)? } else { self.map_anywhere(mapping)? };
        self.check_code(mapping.at(start))?;
        if mapping.has(libc::MAP_STACK) {
            self.thread_stacks.insert(start..start + mapping.bytes);
        }
        // Only glibc's dynamic loader uses this flag.
        if mapping.has(libc::MAP_DENYWRITE)
            && !self.modules.contains_key(&start)
            && let Some(elf) = Elf::open(&mapping.path())
        {
            self.add_module(&elf, start);
        }
        Ok(start)
    }

    fn map_fixed(&mut self, mapping: Mapping) -> Result<usize> {
        let range = pages(mapping.address, mapping.bytes, Errno::NOMEM)?;
        match area_of(&range) {
            Area::Reserved => Err(Errno::NOMEM),
            Area::Real => self.map_real(mapping),
            Area::Window if mapping.has(libc::MAP_FIXED_NOREPLACE) && !self.layout.is_free(&range) => {
                Err(Errno::EXIST)
            }
            Area::Window => {
                let file_bytes = mapping.bytes_to_copy().ok_or_else(refuse_mixing)?;
                self.map_in_window(range, mapping, file_bytes)
            }
        }
    }

    fn map_anywhere(&mut self, mapping: Mapping) -> Result<usize> {
        if mapping.has(libc::MAP_32BIT) {
            return self.map_real(Mapping { address: 0, ..mapping });
        }
        if let Some(file_bytes) = mapping.bytes_to_copy()
            && !mapping.may_watch_file()
        {
            // GHC and V8 reserve a terabyte, of which they use little.
            let is_reservation = mapping.protection == libc::PROT_NONE;
            match self.layout.find_room(Area::Window, mapping.address, mapping.bytes) {
                Some(range) => return self.map_in_window(range, mapping, file_bytes),
                None if is_reservation => {}
                None => return Err(out_of_addresses(Area::Window)),
            }
        }
        let room = self.layout.find_room(Area::Real, mapping.address, mapping.bytes).ok_or(Errno::NOMEM)?;
        self.map_real(mapping.at(room.start))
    }

    fn map_real(&mut self, mut mapping: Mapping) -> Result<usize> {
        if paging::is_pageable_mapping(mapping.flags) {
            // As in the window, the pages may come to be on other nodes.
            mapping.flags = mapping.flags & !libc::MAP_POPULATE | libc::MAP_NORESERVE;
        }
        let replaced = mapping.address..mapping.address.saturating_add(mapping.bytes);
        let start = change_real(&replaced, || paging::change(mapping.call()))?;
        self.layout.take(start..start + mapping.bytes);
        Ok(start)
    }

    pub(super) fn map_zeros(&mut self, range: Range<usize>, protection: i32) -> Result<()> {
        let protection = self.unchecked.restrict(range.clone(), protection);
        self.map_in_window(range.clone(), Mapping::anonymous(range.len(), protection), 0).map(drop)
    }

    pub(super) fn map_in_window(
        &mut self,
        range: Range<usize>,
        mapping: Mapping,
        file_bytes: usize,
    ) -> Result<usize> {
        if mapping.has(libc::MAP_GROWSDOWN) {
            report::warn("MAP_GROWSDOWN has no effect; map a stack with its full size");
        }
        if mapping.has(libc::MAP_LOCKED) {
            report::warn("MAP_LOCKED has no effect: pages can still move to other nodes and their disks");
        }
        let Some(pages) = &mut self.pages else {
            let copy = self.executable.copy_if_mapped(&mapping)?;
            let file = copy.as_ref().map_or(mapping.file, |copy| copy.as_raw_fd() as usize);
            let call = || Mapping { file, ..mapping }.make_private(&range);
            match image::current() {
                Some(image) => {
                    image.map(range.clone(), mapping.protection, mapping.source(range.start), call)?
                }
                None => call()?,
            }
            self.layout.take(range.clone());
            return Ok(range.start);
        };
        let filled = if mapping.has(libc::MAP_ANONYMOUS) {
            pages.clear(range.clone());
            Ok(())
        } else {
            let original = Original::map(mapping.file, mapping.offset, range.len(), mapping.protection)?;
            pages.fill(range.clone(), original, file_bytes)
        };
        let protected = filled.and_then(|()| pages.protect(range.clone(), mapping.protection));
        self.layout.take(range.clone());
        if let Err(errno) = protected {
            self.unmap(range)?;
            return Err(errno);
        }
        Ok(range.start)
    }

    /// Calls shmat(2). The addresses are not reused after shmdt(2).
    fn attach(&mut self, call: Call) -> Result<usize> {
        let [segment, mut address, flags, ..] = call.arguments;
        let mut status = [0_usize; size_of::<libc::shmid_ds>() / 8];
        Call::new(libc::SYS_shmctl, &[segment, libc::IPC_STAT as usize, status.as_mut_ptr() as usize])
            .make()?;
        let bytes = status[std::mem::offset_of!(libc::shmid_ds, shm_segsz) / 8].next_multiple_of(PAGE_BYTES);
        if address == 0 && flags as i32 & libc::SHM_REMAP == 0 {
            address = self.layout.find_room(Area::Real, 0, bytes).ok_or(Errno::NOMEM)?.start;
        }
        let range = pages(address - address % PAGE_BYTES, bytes, Errno::INVAL)?;
        if area_of(&range) != Area::Real {
            return Err(Errno::INVAL);
        }
        if flags as i32 & libc::SHM_REMAP != 0 && address != 0 && paging::has_outlier(&range) {
            self.unmap(range)?;
        }
        let start =
            change_real(&(0..ADDRESSES_END), || Call::new(call.number, &[segment, address, flags]).make())?;
        self.layout.take(start..start + bytes);
        Ok(start)
    }

    pub(crate) fn unmap(&mut self, range: Range<usize>) -> Result<()> {
        let unmap = Call::new(libc::SYS_munmap, &[]);
        for (area, part) in areas(range) {
            match (area, &mut self.pages) {
                (Area::Reserved, _) => continue,
                (Area::Window, Some(_)) if self.layout.is_free(&part) => {}
                (Area::Window, Some(pages)) => {
                    pages.protect(part.clone(), libc::PROT_NONE)?;
                    pages.clear(part.clone());
                }
                (Area::Window, None) if let Some(image) = image::current() => {
                    image.unmap(part.clone(), || make_for(unmap, &part))?;
                }
                _ => change_real(&part, || make_for(unmap, &part))?,
            }
            self.modules.remove(part.clone());
            self.unchecked.forget(part.clone());
            self.thread_stacks.remove(part.clone());
            self.layout.release(part);
        }
        Ok(())
    }

    /// Performs mprotect(2), which stops at the first unmapped page.
    fn change_protection(&mut self, call: Call) -> Result<()> {
        let [address, bytes, flags, ..] = call.arguments;
        let mut range = pages(address, bytes, Errno::NOMEM)?;
        if range.is_empty() {
            return call.make().map(drop);
        }
        let mut protection = flags as i32 & !PROT_SEM;
        // The dynamic loader makes the stack executable in this way.
        if protection & libc::PROT_GROWSDOWN != 0 && self.stack.contains(&address) {
            protection &= !libc::PROT_GROWSDOWN;
            range.start = self.stack.start;
            self.stack_protection = protection & ACCESS_BITS;
        }
        for (area, part) in areas(range) {
            match area {
                Area::Real => change_real(&part, || make_for(call, &part))?,
                _ if protection & !ACCESS_BITS != 0 => return Err(Errno::INVAL),
                Area::Reserved => return Err(Errno::NOMEM),
                Area::Window => {
                    let mapped = self.layout.mapped(&part).into_iter().next();
                    let mapped = mapped.filter(|mapped| mapped.start == part.start).ok_or(Errno::NOMEM)?;
                    self.protect_unchecked(mapped.clone(), protection)?;
                    if mapped != part {
                        return Err(Errno::NOMEM);
                    }
                }
            }
        }
        Ok(())
    }

    /// Performs madvise(2) or msync(2), which skip unmapped pages and report them at the end.
    fn for_mapped_parts(
        &mut self,
        call: Call,
        range: Range<usize>,
        on_shared: impl Fn(&mut Pages, Range<usize>) -> Result<()>,
    ) -> Result<()> {
        // For an empty range, the kernel only checks the flags.
        make_for(call, &(0..0))?;
        if range.is_empty() {
            return Ok(());
        }
        let mut has_holes = false;
        for (area, part) in areas(range) {
            match (area, &mut self.pages) {
                (Area::Reserved, _) => has_holes = true,
                (Area::Window, Some(pages)) => {
                    has_holes |= !self.layout.is_mapped(&part);
                    for mapped in self.layout.mapped(&part) {
                        on_shared(pages, mapped)?;
                    }
                }
                _ => match make_in_kernel(call, area, part) {
                    Err(Errno::NOMEM) => has_holes = true,
                    result => result?,
                },
            }
        }
        if has_holes { Err(Errno::NOMEM) } else { Ok(()) }
    }

    /// Performs madvise(2).
    fn advise(&mut self, call: Call, range: Range<usize>) -> Result<()> {
        let advice = call.arguments[2] as i32;
        // The effects of newer advice, such as guard regions, would be lost when the memory is shared.
        let is_in_window = areas(range.clone()).iter().any(|(area, _)| *area == Area::Window);
        if advice > libc::MADV_DONTNEED_LOCKED && (is_in_window || paging::has_outlier(&range)) {
            return Err(Errno::INVAL);
        }
        self.for_mapped_parts(call, range, |pages, part| pages.advise(part, advice))
    }

    /// Performs mremap(2), whose range has one protection, and so is unchecked as a whole or not at all.
    fn remap_with_unchecked_code(&mut self, call: Call) -> Result<usize> {
        let [address, old_bytes, new_bytes, flags, ..] = call.arguments;
        let protection = self.unchecked.protection_at(address);
        let start = self.remap(call)?;
        if old_bytes > 0 && flags as i32 & libc::MREMAP_DONTUNMAP == 0 {
            self.unchecked.forget(pages(address, old_bytes, Errno::INVAL)?);
        }
        self.unchecked.record(pages(start, new_bytes, Errno::INVAL)?, protection);
        Ok(start)
    }

    fn remap(&mut self, call: Call) -> Result<usize> {
        let [address, old_bytes, new_bytes, flags, target, _] = call.arguments;
        let has = |flag: i32| flags & flag as usize != 0;
        let must_move = has(libc::MREMAP_FIXED | libc::MREMAP_DONTUNMAP);
        let mut old = pages(address, old_bytes, Errno::INVAL)?;
        let wanted = pages(if must_move { target } else { 0 }, new_bytes, Errno::INVAL)?;
        let known = libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED | libc::MREMAP_DONTUNMAP;
        if has(!known)
            || wanted.is_empty()
            || wanted.end > ADDRESSES_END
            || (must_move && !has(libc::MREMAP_MAYMOVE))
            || (must_move && wanted.start < old.end && old.start < wanted.end)
            || (has(libc::MREMAP_DONTUNMAP) && wanted.len() != old.len())
        {
            return Err(Errno::INVAL);
        }
        let first_page = address..address.saturating_add(PAGE_BYTES);
        let area = area_of(&first_page);
        if area == Area::Reserved || (area == Area::Window && !self.layout.is_mapped(&first_page)) {
            return Err(Errno::FAULT);
        }
        if has(libc::MREMAP_FIXED) && area_of(&wanted) != area {
            return Err(refuse_mixing());
        }
        if area == Area::Real || !self.is_shared() {
            return self.remap_in_kernel(area, old, wanted, flags as i32);
        }
        if old.is_empty() {
            return Err(Errno::INVAL);
        }
        if wanted.len() < old.len() {
            self.unmap(address + wanted.len()..old.end)?;
            old.end = address + wanted.len();
        }
        if wanted.len() == old.len() && !must_move {
            return Ok(address);
        }
        if area_of(&old) != Area::Window
            || !self.layout.is_mapped(&old)
            || !self.shared_pages().is_uniform(&old)
        {
            return Err(Errno::FAULT);
        }
        let grown = address..address + wanted.len();
        let new = if has(libc::MREMAP_FIXED) {
            self.unmap(wanted.clone())?;
            wanted
        } else if !must_move && area_of(&grown) == area && self.layout.is_free(&(old.end..grown.end)) {
            grown
        } else if has(libc::MREMAP_MAYMOVE) {
            self.layout.find_room(area, wanted.start, wanted.len()).ok_or_else(|| out_of_addresses(area))?
        } else {
            return Err(Errno::NOMEM);
        };
        let keeps_old = has(libc::MREMAP_DONTUNMAP);
        self.shared_pages().remap(&old, &new, keeps_old)?;
        self.layout.take(new.clone());
        if !keeps_old && new.start != old.start {
            self.unmap(old)?;
        }
        Ok(new.start)
    }

    fn shared_pages(&mut self) -> &mut Pages {
        self.pages.as_mut().expect("the memory is shared")
    }

    /// Lets the kernel resize or move a mapping, but only within its area.
    fn remap_in_kernel(
        &mut self,
        area: Area,
        old: Range<usize>,
        wanted: Range<usize>,
        flags: i32,
    ) -> Result<usize> {
        let remap = |flags: i32, target: usize| {
            let call =
                Call::new(libc::SYS_mremap, &[old.start, old.len(), wanted.len(), flags as usize, target]);
            if area != Area::Window {
                return change_real(&(0..ADDRESSES_END), || paging::change(call));
            }
            if let Some(image) = image::current() {
                let keeps_old = flags & libc::MREMAP_DONTUNMAP != 0;
                return image.remap(old.clone(), wanted.len(), keeps_old, || paging::change(call));
            }
            // The system calls of other threads must not access the target before the pager watches it.
            let _alone = (!self.layout.is_free(&(target..target + wanted.len())) && target != 0)
                .then(image::hold_exclusively);
            paging::change(call)
        };
        if !old.is_empty() && area_of(&old) != area {
            return Err(Errno::FAULT);
        }
        let may_stay = flags & (libc::MREMAP_FIXED | libc::MREMAP_DONTUNMAP) == 0
            && area_of(&(old.start..old.start + wanted.len())) == area;
        let start = match if may_stay { remap(0, 0) } else { Err(Errno::NOMEM) } {
            Err(Errno::NOMEM) if flags & libc::MREMAP_FIXED != 0 => remap(flags, wanted.start)?,
            Err(Errno::NOMEM) if flags & libc::MREMAP_MAYMOVE != 0 => {
                let room = self.layout.find_room(area, wanted.start, wanted.len());
                remap(flags | libc::MREMAP_FIXED, room.ok_or_else(|| out_of_addresses(area))?.start)?
            }
            result => result?,
        };
        if !old.is_empty() && flags & libc::MREMAP_DONTUNMAP == 0 {
            self.layout.release(old);
        }
        self.layout.take(start..start + wanted.len());
        Ok(start)
    }
}

fn out_of_addresses(area: Area) -> Errno {
    if area == Area::Window {
        report::warn("mmap has failed, because the addresses of a job are limited by the cluster's memory");
    }
    Errno::NOMEM
}
