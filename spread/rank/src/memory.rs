//! The file that holds the program's memory, and access to that memory.
//!
//! ```text
//! | board | mailboxes | the window, from which mmap allocates | a fixed-address executable |
//! ```

#![allow(unsafe_code)]

use std::arch::global_asm;
use std::ffi::CString;
use std::fs::File;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};

use rustix::fs::SeekFrom;
use rustix::io::{Errno, Result};
use rustix::mm::{self, Advice, MapFlags, MprotectFlags, MremapFlags, ProtFlags};
use scifs_client::{Access, Segment};
use scifs_omp_abi::{Board, HOME_GATE, PAGE_BYTES};
use zerocopy::{FromBytes, Immutable, IntoBytes};

use crate::report::{self, OrFail};

/// The unit in which pages get their home.
pub(crate) const EXTENT_BYTES: usize = 2 << 20;
pub(crate) const MAILBOXES_OFFSET: usize = EXTENT_BYTES;
pub(crate) const WINDOW_OFFSET: usize = 16 << 30;
/// The kernel's limit on an argument of execve(2).
const TEXT_BYTES_MAX: usize = 128 << 10;
const _: () = assert!(size_of::<Board>() <= MAILBOXES_OFFSET);

static SHARED: OnceLock<Shared> = OnceLock::new();

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) segment: Segment,
    path: PathBuf,
    /// The addresses of an executable that is not position-independent.
    fixed: OnceLock<Range<usize>>,
    /// This is a forked child, in which private memory has replaced the file.
    is_copy: AtomicBool,
}

/// A part of the file and its addresses.
#[derive(Debug)]
struct Part {
    addresses: Range<usize>,
    offset: usize,
}

pub(crate) fn map(path: &Path) {
    // No system call gets a pointer into this memory without being prepared for EFAULT.
    scifs_client::sys::allow_user_mode_only();
    let file = File::options().read(true).write(true).open(path).or_fail("open the job's memory");
    // SAFETY: the descriptor is new.
    let file = unsafe { OwnedFd::from_raw_fd(report::MEMORY.copy_from(file.as_raw_fd())) };
    let segment = Segment::map_file(path, file, Access::ReadWrite).or_fail("map the job's memory");
    // On the FUSE path, only one node at a time could execute a page of code.
    if let Some(why) = segment.by_kernel() {
        report::fail(format!("the fast path is required, but {why}; see `scifs doctor`"));
    }
    keep_to_this_process(segment.address()..segment.address() + segment.length());
    SHARED.get_or_init(|| Shared {
        segment,
        path: path.into(),
        fixed: OnceLock::new(),
        is_copy: false.into(),
    });
}

fn keep_to_this_process(addresses: Range<usize>) {
    for advice in [Advice::LinuxDontDump, Advice::LinuxDontFork] {
        // SAFETY: the advice changes no data.
        unsafe { mm::madvise(addresses.start as *mut _, addresses.len(), advice) }
            .or_fail("configure a mapping");
    }
}

pub(crate) fn shared() -> &'static Shared {
    SHARED.get().expect("the memory is mapped first")
}

pub(crate) fn board() -> &'static Board {
    // SAFETY: the board consists of atomics, and the file is never unmapped.
    unsafe { &*shared().segment.as_ptr().cast() }
}

impl Shared {
    pub(crate) fn file(&self) -> BorrowedFd<'_> {
        // SAFETY: the segment keeps it open.
        unsafe { BorrowedFd::borrow_raw(report::MEMORY.number()) }
    }

    pub(crate) fn window(&self) -> Range<usize> {
        self.segment.address() + WINDOW_OFFSET..self.segment.address() + self.fixed_offset()
    }

    fn fixed_offset(&self) -> usize {
        self.segment.length() / 4 * 3
    }

    pub(crate) fn fixed(&self) -> Option<Range<usize>> {
        self.fixed.get().cloned()
    }

    /// Maps the end of the file at the addresses of the executable.
    pub(crate) fn map_fixed(&self, addresses: Range<usize>) {
        if addresses.len() > self.segment.length() - self.fixed_offset() {
            report::fail(
                "the program's static data exceeds the cluster's memory; add nodes, or raise memory=",
            );
        }
        self.fixed.get_or_init(|| {
            let protection = libc::PROT_READ | libc::PROT_WRITE;
            let offset = self.fixed_offset() as u64;
            scifs_client::raw::map_at(
                &self.path,
                protection,
                Some(addresses.start),
                offset,
                Some(addresses.len()),
            )
            .or_fail("map the executable");
            keep_to_this_process(addresses.clone());
            addresses
        });
    }

    fn parts(&self) -> impl Iterator<Item = Part> {
        let fixed = self.fixed().map(|addresses| Part { addresses, offset: self.fixed_offset() });
        [Part { addresses: self.segment.address()..self.window().end, offset: 0 }].into_iter().chain(fixed)
    }

    /// Returns `None` for an address that is not shared.
    pub(crate) fn offset_of(&self, address: usize) -> Option<usize> {
        let part = self.parts().find(|part| part.addresses.contains(&address))?;
        Some(part.offset + (address - part.addresses.start))
    }

    pub(crate) fn address_of(&self, offset: usize) -> Option<usize> {
        self.parts().find_map(|mut part| part.addresses.nth(offset.checked_sub(part.offset)?))
    }

    /// Zeroes whole pages, whatever their protection, and frees their memory if they are many.
    pub(crate) fn zero(&self, addresses: Range<usize>) {
        if addresses.is_empty() {
            return;
        }
        let offset = self.offset_of(addresses.start).expect("only shared memory is zeroed");
        if self.is_copy.load(SeqCst) {
            // SAFETY: the memory is the program's.
            unsafe { mm::madvise(addresses.start as *mut _, addresses.len(), Advice::LinuxDontNeed) }
                .or_fail("free memory");
        } else {
            self.segment.punch_hole(offset, addresses.len()).or_fail("free memory");
        }
    }

    /// Removes what the previous program has left before execve(2).
    pub(crate) fn forget_program(&self) {
        self.segment.punch_hole(WINDOW_OFFSET, self.segment.length() - WINDOW_OFFSET).or_fail("free memory");
        let progress = &raw const board().progress as usize;
        self.zero(progress..progress + size_of_val(&board().progress));
    }

    /// Copies all data into private memory, for a child. Fails unless this machine has room for it.
    pub(crate) fn snapshot(&self) -> Result<Vec<Snapshot>> {
        if self.is_copy.load(SeqCst) {
            return Ok(Vec::new());
        }
        let mut room = read_size("/proc/meminfo", "MemAvailable:").unwrap_or(usize::MAX);
        let mut snapshots = Vec::new();
        for Part { addresses, offset } in self.parts() {
            let snapshot = Snapshot::new(addresses)?;
            let end = offset + snapshot.addresses.len();
            let mut next = offset;
            while let Some(data) = self.next_data(next..end)? {
                room = room.checked_sub(data.len()).ok_or(Errno::NOMEM)?;
                next = data.start;
                while next < data.end {
                    let target = (snapshot.copy + next - offset) as *mut u8;
                    // SAFETY: the bytes lie within the new mapping, which nothing else uses.
                    let target = unsafe { std::slice::from_raw_parts_mut(target, data.end - next) };
                    next += rustix::io::pread(self.file(), target, next as u64)?.max(1);
                }
            }
            snapshots.push(snapshot);
        }
        Ok(snapshots)
    }

    fn next_data(&self, offsets: Range<usize>) -> Result<Option<Range<usize>>> {
        match rustix::fs::seek(self.file(), SeekFrom::Data(offsets.start as u64)) {
            Ok(start) if start < offsets.end as u64 => {
                let end = rustix::fs::seek(self.file(), SeekFrom::Hole(start))?;
                Ok(Some(start as usize..offsets.end.min(end as usize)))
            }
            Ok(_) | Err(Errno::NXIO) => Ok(None),
            Err(errno) => Err(errno),
        }
    }

    /// Puts the copies in the place of the file, in a forked child.
    pub(crate) fn replace_by(&self, snapshots: Vec<Snapshot>) {
        self.is_copy.store(true, SeqCst);
        for snapshot in snapshots {
            let bytes = snapshot.addresses.len();
            let target = snapshot.addresses.start as *mut _;
            // SAFETY: the new memory has the same contents.
            unsafe { mm::mremap_fixed(snapshot.copy as *mut _, bytes, bytes, MremapFlags::MAYMOVE, target) }
                .or_fail("give a child its memory");
            std::mem::forget(snapshot);
        }
    }
}

/// Returns the most memory that this process has had mapped at once.
pub(crate) fn peak_bytes() -> usize {
    read_size("/proc/self/status", "VmHWM:").unwrap_or(0)
}

fn read_size(path: &str, label: &str) -> Option<usize> {
    let text = std::fs::read_to_string(path).ok()?;
    let kibibytes: usize = text.split_whitespace().skip_while(|word| *word != label).nth(1)?.parse().ok()?;
    Some(kibibytes << 10)
}

#[derive(Debug)]
pub(crate) struct Snapshot {
    addresses: Range<usize>,
    copy: usize,
}

impl Snapshot {
    fn new(addresses: Range<usize>) -> Result<Self> {
        let protection = ProtFlags::READ | ProtFlags::WRITE;
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
        // SAFETY: the mapping replaces no other.
        let copy = unsafe { mm::mmap_anonymous(std::ptr::null_mut(), addresses.len(), protection, flags) }?;
        Ok(Self { addresses, copy: copy as usize })
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        // SAFETY: the mapping belongs to this value.
        unsafe { mm::munmap(self.copy as *mut _, self.addresses.len()) }.or_fail("unmap a child's memory");
    }
}

pub(crate) fn is_shared(address: usize) -> bool {
    shared().offset_of(address).is_some()
}

pub(crate) fn fail_unavailable() -> ! {
    report::fail(
        "a page of the program is unavailable, because the cluster is out of memory or a node has failed; \
         add nodes, or raise their memory=",
    )
}

/// Changes the protection of the program's pages in this process.
pub(crate) fn protect(addresses: Range<usize>, protection: i32) -> Result<()> {
    debug_assert!(addresses.end <= HOME_GATE);
    let flags = MprotectFlags::from_bits_retain(protection as u32);
    // SAFETY: this process accesses the program's memory only through `copy`, which survives a fault.
    unsafe { mm::mprotect(addresses.start as *mut _, addresses.len(), flags) }
}

// After a fault in the first instruction, the signal handler continues with the second.
global_asm!(
    ".globl scifs_copy, scifs_copy_end",
    "scifs_copy: rep movsb",
    "scifs_copy_end: mov rax, rcx",
    "ret",
);

unsafe extern "C" {
    /// Returns the number of bytes that it could not copy.
    pub(crate) fn scifs_copy(to: usize, from: usize, unused: usize, bytes: usize) -> usize;
    pub(crate) fn scifs_copy_end();
}

/// Reads up to the first inaccessible byte, and returns the number of bytes read.
pub(crate) fn read_some(address: usize, bytes: &mut [u8]) -> usize {
    // SAFETY: the slice is writable, and a fault ends the copy.
    bytes.len() - unsafe { scifs_copy(bytes.as_mut_ptr() as usize, address, 0, bytes.len()) }
}

pub(crate) fn read_bytes(address: usize, bytes: &mut [u8]) -> Result<()> {
    if read_some(address, bytes) == bytes.len() { Ok(()) } else { Err(Errno::FAULT) }
}

pub(crate) fn read<T: FromBytes + IntoBytes>(address: usize) -> Result<T> {
    let mut value = T::new_zeroed();
    read_bytes(address, value.as_mut_bytes())?;
    Ok(value)
}

/// Reads a value unless the pointer is null.
pub(crate) fn read_optional<T: FromBytes + IntoBytes>(address: usize) -> Result<Option<T>> {
    if address == 0 { Ok(None) } else { read(address).map(Some) }
}

pub(crate) fn read_text(address: usize) -> Result<CString> {
    let mut text = Vec::new();
    while text.len() < TEXT_BYTES_MAX {
        let next = address + text.len();
        let page = &mut [0; PAGE_BYTES][next % PAGE_BYTES..];
        read_bytes(next, page)?;
        text.extend(page.iter().take_while(|byte| **byte != 0));
        if page.contains(&0) {
            return CString::new(text).map_err(|_| Errno::INVAL);
        }
    }
    Err(Errno::TOOBIG)
}

pub(crate) fn write<T: IntoBytes + Immutable + ?Sized>(address: usize, value: &T) -> Result<()> {
    let bytes = value.as_bytes();
    if address.saturating_add(bytes.len()) > HOME_GATE {
        return Err(Errno::FAULT);
    }
    // SAFETY: no memory of this process lies below the gate, and a fault ends the copy.
    let left = unsafe { scifs_copy(address, bytes.as_ptr() as usize, 0, bytes.len()) };
    if left == 0 { Ok(()) } else { Err(Errno::FAULT) }
}

/// Writes a value unless the pointer is null.
pub(crate) fn write_optional<T: IntoBytes + Immutable>(address: usize, value: &T) -> Result<()> {
    if address == 0 { Ok(()) } else { write(address, value) }
}

/// Fetches the page of a futex word for writing, without changing it.
pub(crate) fn claim_word(address: usize) -> Result<()> {
    read::<u32>(address)?;
    // SAFETY: the word is aligned and mapped. If it is read-only, the signal handler ends the job.
    let word = unsafe { &*((address & !3) as *const AtomicU32) };
    word.fetch_add(std::hint::black_box(0), SeqCst);
    Ok(())
}
