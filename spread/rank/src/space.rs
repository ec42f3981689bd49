//! The program's address space: mmap(2) and its relatives.
//!
//! Private mappings are ranges of the shared file, into which the contents of a file are copied. Free ranges
//! are zeroed. Any other mapping is a real one that only rank 0 has, at addresses that are unused on all
//! ranks.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;

use rangemap::{RangeMap, RangeSet};
use rustix::io::{Errno, Result};
use rustix::process::{Resource, getrlimit};
use scifs_omp_abi::{HOME_GATE, PAGE_BYTES};

use crate::calls::{self, Buffer};
use crate::cpu::Call;
use crate::elf::Elf;
use crate::memory::{self, EXTENT_BYTES};
use crate::report::{self, OrFail};

/// The addresses of real mappings. Those of SciFS files end where these begin.
const REAL_ADDRESSES: Range<usize> = 0x4000_0000_0000..HOME_GATE;
const WRITABLE: i32 = libc::PROT_READ | libc::PROT_WRITE;
/// The gap below the main thread's stack, as in the kernel.
const STACK_GUARD_BYTES: usize = 1 << 20;

/// An executable or a library.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Module {
    path: PathBuf,
    start: usize,
}

#[derive(Debug)]
pub(crate) struct Space {
    /// The unused addresses, for both kinds of mappings.
    free: RangeSet<usize>,
    /// The shared ranges that are not simply writable.
    protections: RangeMap<usize, i32>,
    /// The changes of protection that the other ranks lack.
    unsent: RangeMap<usize, i32>,
    /// The ranges that hold copies of files.
    copies: RangeSet<usize>,
    /// The ranges that the program has made writable since it mapped them.
    written: RangeSet<usize>,
    modules: RangeMap<usize, Module>,
    /// The functions that the OpenMP library has.
    offered: BTreeSet<Vec<u8>>,
    stack: Range<usize>,
    /// The room for brk(2), and its current value.
    break_room: Range<usize>,
    program_break: usize,
    buffer: Buffer,
}

/// Returns the pages that a system call names.
fn pages(address: usize, bytes: usize) -> Result<Range<usize>> {
    if !address.is_multiple_of(PAGE_BYTES) || bytes == 0 {
        return Err(Errno::INVAL);
    }
    if address.saturating_add(bytes) > HOME_GATE {
        return Err(Errno::NOMEM);
    }
    let range = address..address + bytes.next_multiple_of(PAGE_BYTES);
    if memory::is_shared(range.start) == memory::is_shared(range.end - 1) {
        Ok(range)
    } else {
        Err(Errno::INVAL)
    }
}

fn stack_bytes_max() -> usize {
    memory::shared().window().len() / 8
}

impl Space {
    pub(crate) fn new(library: &Path) -> Self {
        let window = memory::shared().window();
        let break_room = window.end - window.len() / 8..window.end;
        Self {
            free: [window.start..break_room.start, REAL_ADDRESSES].into(),
            protections: RangeMap::new(),
            unsent: RangeMap::new(),
            copies: RangeSet::new(),
            written: RangeSet::new(),
            modules: RangeMap::new(),
            offered: Elf::open(library).ok_or(library.display()).or_fail("read the OpenMP library").exports(),
            stack: 0..0,
            program_break: break_room.start,
            break_room,
            buffer: Buffer::default(),
        }
    }

    fn find_room(&self, area: Range<usize>, bytes: usize) -> Result<Range<usize>> {
        if bytes == 0 {
            return Err(Errno::INVAL);
        }
        let bytes = bytes.min(HOME_GATE).next_multiple_of(PAGE_BYTES);
        let alignment = if bytes >= EXTENT_BYTES { EXTENT_BYTES } else { PAGE_BYTES };
        for free in self.free.overlapping(&area) {
            let start = free.start.max(area.start).next_multiple_of(alignment);
            if start + bytes <= free.end.min(area.end) {
                return Ok(start..start + bytes);
            }
        }
        report::warn("mmap has failed, because the addresses of a job are limited by the cluster's memory");
        Err(Errno::NOMEM)
    }

    /// Returns zeroed, writable shared memory.
    pub(crate) fn allocate(&mut self, bytes: usize) -> Result<Range<usize>> {
        let range = self.find_room(memory::shared().window(), bytes)?;
        self.protect(range.clone(), WRITABLE)?;
        self.free.remove(range.clone());
        Ok(range)
    }

    /// Returns the top of the main thread's new stack.
    pub(crate) fn allocate_stack(&mut self) -> Result<usize> {
        let room = self.allocate(STACK_GUARD_BYTES + stack_bytes_max())?;
        self.stack = room.end - PAGE_BYTES..room.end;
        self.protect(room.start..self.stack.start, libc::PROT_NONE)?;
        self.grow_stack().map(|()| room.end)
    }

    /// Extends that stack as far as `RLIMIT_STACK` now allows.
    pub(crate) fn grow_stack(&mut self) -> Result<()> {
        let limit = getrlimit(Resource::Stack).current.unwrap_or(u64::MAX) as usize;
        let start = self.stack.end - limit.min(stack_bytes_max()).next_multiple_of(PAGE_BYTES);
        if start < self.stack.start {
            self.protect(start..self.stack.start, self.protection_at(self.stack.start))?;
            self.stack.start = start;
        }
        Ok(())
    }

    fn protection_at(&self, address: usize) -> i32 {
        self.protections.get(&address).copied().unwrap_or(WRITABLE)
    }

    pub(crate) fn protect(&mut self, range: Range<usize>, protection: i32) -> Result<()> {
        if protection == WRITABLE && !self.protections.overlaps(&range) {
            return Ok(());
        }
        memory::protect(range.clone(), protection)?;
        self.unsent.insert(range.clone(), protection);
        if protection == WRITABLE {
            self.protections.remove(range);
        } else {
            self.protections.insert(range, protection);
        }
        Ok(())
    }

    pub(crate) fn take_unsent(&mut self) -> Vec<(Range<usize>, i32)> {
        std::mem::take(&mut self.unsent).into_iter().collect()
    }

    /// Protects a forked child's copy of the memory.
    pub(crate) fn protect_again(&self) {
        for (range, protection) in self.protections.iter() {
            memory::protect(range.clone(), *protection).or_fail("protect a child's memory");
        }
    }

    /// Records an executable or a library, and ends the job if it cannot run here.
    pub(crate) fn add_module(&mut self, elf: &Elf, start: usize) {
        elf.check(&self.offered).unwrap_or_else(|refusal| report::fail(refusal));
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
        if let Some(module) = self.modules.get(&address)
            && let Some(elf) = Elf::open(&module.path)
        {
            elf.name_at(address - module.start)
        } else if self.stack.contains(&address) {
            "variables on the main thread's stack".into()
        } else if memory::is_shared(address) {
            format!("allocated memory at {:#x}", address - address % PAGE_BYTES)
        } else {
            format!("{address:#x}")
        }
    }

    pub(crate) fn perform(&mut self, call: Call) -> Result<usize> {
        let [address, bytes, value, ..] = call.arguments;
        match call.number {
            libc::SYS_brk => Ok(self.set_break(address)),
            libc::SYS_mmap => self.map(call),
            libc::SYS_shmat => self.attach(call),
            libc::SYS_munmap => self.unmap(pages(address, bytes)?).map(|()| 0),
            libc::SYS_mremap => self.remap(call),
            _ if !memory::is_shared(address) => call.make(),
            _ if bytes == 0 => Ok(0),
            libc::SYS_mprotect => {
                let mut range = self.mapped_pages(address, bytes)?;
                // The loader makes the stack executable in this way.
                if value as i32 & libc::PROT_GROWSDOWN != 0 && self.stack.contains(&address) {
                    range.start = self.stack.start;
                }
                self.note_protection(range.clone(), value);
                self.protect(range, value as i32 & !libc::PROT_GROWSDOWN).map(|()| 0)
            }
            libc::SYS_madvise => self.advise(self.mapped_pages(address, bytes)?, value as i32).map(|()| 0),
            libc::SYS_msync => self.mapped_pages(address, bytes).map(|_| 0),
            _ => Err(Errno::NOSYS),
        }
    }

    fn note_protection(&mut self, range: Range<usize>, protection: usize) {
        if protection as i32 & libc::PROT_WRITE != 0 && self.copies.overlaps(&range) {
            self.written.insert(range);
        }
    }

    fn mapped_pages(&self, address: usize, bytes: usize) -> Result<Range<usize>> {
        let range = pages(address, bytes)?;
        if self.free.overlaps(&range) { Err(Errno::NOMEM) } else { Ok(range) }
    }

    fn set_break(&mut self, wanted: usize) -> usize {
        if self.break_room.contains(&wanted) {
            memory::shared()
                .zero(wanted.next_multiple_of(PAGE_BYTES)..self.program_break.next_multiple_of(PAGE_BYTES));
            self.program_break = wanted;
        }
        self.program_break
    }

    fn map(&mut self, call: Call) -> Result<usize> {
        let [address, bytes, protection, flags, file, offset] = call.arguments;
        let has = |flag: i32| flags as i32 & flag != 0;
        let is_fixed = has(libc::MAP_FIXED | libc::MAP_FIXED_NOREPLACE);
        let path = PathBuf::from(format!("/proc/thread-self/fd/{}", file as i32));
        let contents = if has(libc::MAP_ANONYMOUS) { Some(0) } else { bytes_to_copy(&path, offset, bytes) };
        // Linux shows a program its own writes to a file even in a private mapping, which a copy would not.
        let may_change =
            !has(libc::MAP_ANONYMOUS) && protection as i32 == libc::PROT_READ && is_writable(file);
        // glibc maps its table of character sets as shared, although nothing ever changes it.
        let is_private = !has(libc::MAP_SHARED)
            || path.read_link().is_ok_and(|file| file.ends_with("gconv-modules.cache"));
        let can_share = is_private && !has(libc::MAP_32BIT) && !may_change && contents.is_some();
        let start = if !is_fixed && can_share {
            let range = self.allocate(bytes)?;
            if let Err(errno) = self.fill(range.clone(), &call, contents.unwrap_or(0)) {
                self.unmap(range)?;
                return Err(errno);
            }
            range.start
        } else if is_fixed && memory::is_shared(address) {
            let range = pages(address, bytes)?;
            if has(libc::MAP_FIXED_NOREPLACE) && self.free.gaps(&range).next().is_some() {
                return Err(Errno::EXIST);
            }
            if !can_share {
                report::fail(
                    "mmap with MAP_FIXED cannot replace private memory by a shared or very large file; let \
                     the kernel choose the address",
                );
            }
            let contents = contents.unwrap_or(0);
            self.free.remove(range.clone());
            memory::shared().zero(range.start + contents - contents % PAGE_BYTES..range.end);
            self.fill(range, &call, contents)?;
            address
        } else {
            let room = if is_fixed { pages(address, bytes)? } else { self.find_room(REAL_ADDRESSES, bytes)? };
            let flags =
                if is_fixed || has(libc::MAP_32BIT) { flags } else { flags | libc::MAP_FIXED as usize };
            let start =
                Call::new(call.number, &[room.start, bytes, protection, flags, file, offset]).make()?;
            self.free.remove(start..start + room.len());
            start
        };
        // Only the dynamic loader uses this flag.
        if has(libc::MAP_DENYWRITE)
            && !self.modules.contains_key(&start)
            && let Some(elf) = Elf::open(&path)
        {
            self.add_module(&elf, start);
        }
        Ok(start)
    }

    /// Copies `contents` bytes from the file of a call of mmap(2), and protects the range as that asks.
    fn fill(&mut self, range: Range<usize>, call: &Call, contents: usize) -> Result<()> {
        let [_, _, protection, flags, file, offset] = call.arguments;
        if flags as i32 & libc::MAP_ANONYMOUS != 0 {
            self.copies.remove(range.clone());
            return self.protect(range, protection as i32);
        }
        self.protect(range.clone(), WRITABLE)?;
        self.copies.insert(range.clone());
        self.written.remove(range.clone());
        self.note_protection(range.clone(), protection);
        let mut done = 0;
        while done < contents {
            let read =
                Call::new(libc::SYS_pread64, &[file, range.start + done, range.len() - done, offset + done]);
            match calls::transfer(read, u64::MAX, &mut self.buffer) {
                Ok(0) => break,
                Err(Errno::BADF) => return Err(Errno::ACCESS),
                result => done += result?,
            }
        }
        self.protect(range, protection as i32)
    }

    /// Calls shmat(2). The addresses are not reused.
    fn attach(&mut self, mut call: Call) -> Result<usize> {
        let mut status = [0_usize; size_of::<libc::shmid_ds>() / 8];
        Call::new(
            libc::SYS_shmctl,
            &[call.arguments[0], libc::IPC_STAT as usize, status.as_mut_ptr() as usize],
        )
        .make()?;
        let room =
            self.find_room(REAL_ADDRESSES, status[std::mem::offset_of!(libc::shmid_ds, shm_segsz) / 8])?;
        if call.arguments[1] == 0 {
            call.arguments[1] = room.start;
        }
        let start = call.make()?;
        self.free.remove(start..start + room.len());
        Ok(start)
    }

    fn unmap(&mut self, range: Range<usize>) -> Result<()> {
        if memory::is_shared(range.start) {
            self.protect(range.clone(), libc::PROT_NONE)?;
            memory::shared().zero(range.clone());
        } else {
            Call::new(libc::SYS_munmap, &[range.start, range.len()]).make()?;
        }
        self.copies.remove(range.clone());
        self.modules.remove(range.clone());
        self.free.insert(range);
        Ok(())
    }

    fn remap(&mut self, call: Call) -> Result<usize> {
        let [address, old_bytes, new_bytes, flags, ..] = call.arguments;
        let old = self.mapped_pages(address, old_bytes)?;
        if flags as i32 & !libc::MREMAP_MAYMOVE != 0 || (new_bytes > old.len() && self.copies.overlaps(&old))
        {
            report::fail(
                "mremap can neither choose an address nor extend a private file mapping; use mmap instead",
            );
        }
        if new_bytes <= old.len() {
            let end = pages(address, new_bytes)?.end;
            if end < old.end {
                self.unmap(end..old.end)?;
            }
            return Ok(address);
        }
        let protection = self.protection_at(address);
        if memory::is_shared(address)
            && let Ok(added) = pages(old.end, new_bytes - old.len())
            && self.free.gaps(&added).next().is_none()
        {
            self.free.remove(added.clone());
            return self.protect(added, protection).map(|()| address);
        }
        if flags as i32 == 0 {
            return Err(Errno::NOMEM);
        }
        let new = if memory::is_shared(address) {
            let new = self.allocate(new_bytes)?;
            self.copy(old.clone(), new.start)?;
            self.protect(new.clone(), protection)?;
            new
        } else {
            let new = self.find_room(REAL_ADDRESSES, new_bytes)?;
            let flags = (libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED) as usize;
            Call::new(call.number, &[address, old_bytes, new_bytes, flags, new.start]).make()?;
            self.free.remove(new.clone());
            new
        };
        self.unmap(old).map(|()| new.start)
    }

    fn copy(&mut self, mut from: Range<usize>, mut to: usize) -> Result<()> {
        self.protect(from.clone(), WRITABLE)?;
        while !from.is_empty() {
            let step = self.buffer.step(from.len());
            memory::read_bytes(from.start, step)?;
            memory::write(to, step)?;
            from.start += step.len();
            to += step.len();
        }
        Ok(())
    }

    fn advise(&self, range: Range<usize>, advice: i32) -> Result<()> {
        match advice {
            libc::MADV_DONTNEED => {
                // A copy that may have been changed would have to be read from its file again.
                for copy in self.copies.overlapping(&range) {
                    if self.written.overlaps(&(copy.start.max(range.start)..copy.end.min(range.end))) {
                        report::fail(
                            "madvise cannot discard changes to a private file mapping; map it read-only",
                        );
                    }
                }
                for anonymous in self.copies.gaps(&range) {
                    memory::shared().zero(anonymous);
                }
                Ok(())
            }
            // These are only hints.
            libc::MADV_NORMAL..=libc::MADV_WILLNEED
            | libc::MADV_FREE
            | libc::MADV_DONTFORK..=libc::MADV_DODUMP
            | libc::MADV_COLD..=libc::MADV_POPULATE_WRITE => Ok(()),
            _ => Err(Errno::INVAL),
        }
    }
}

fn is_writable(file: usize) -> bool {
    let flags = Call::new(libc::SYS_fcntl, &[file, libc::F_GETFL as usize]).make();
    flags.is_ok_and(|flags| flags as i32 & libc::O_ACCMODE == libc::O_RDWR)
}

/// Returns how much of a file a private mapping covers, or `None` if the file should not be copied.
fn bytes_to_copy(path: &Path, offset: usize, bytes: usize) -> Option<usize> {
    let metadata = path.metadata().ok()?;
    let covered =
        (metadata.len() as usize).saturating_sub(offset).min(bytes.checked_next_multiple_of(PAGE_BYTES)?);
    let fits = covered <= memory::board().machine.memory_bytes.load(SeqCst) / 4;
    (metadata.is_file() && offset.is_multiple_of(PAGE_BYTES) && fits).then_some(covered)
}
