//! The addresses that a process can share with other ranks, and the file that then holds them.
//!
//! ```text
//! | board | futex table | the window, from which mmap allocates | a fixed-address executable |
//! ```
//!
//! All of it starts as private memory. The *header*, which is the board and the futex table, moves into the
//! file while the process still has a single thread. The program's own memory follows only when a thread is
//! about to leave rank 0.

#![allow(unsafe_code)]

mod access;
pub(crate) mod budget;
pub(crate) mod costs;
mod file;
mod footprint;
mod fork;
pub(crate) mod image;
mod inputs;
pub(crate) mod page_map;
pub(crate) mod paging;

use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{OnceLock, RwLock};

pub(crate) use access::{
    Circumstances, Miss, claim_word, copy_some, end_of_mapping, exchange_here, read, read_bytes,
    read_optional, read_some, read_text, read_texts, readable_bytes, recovery_from, update_pages,
    update_word, writable_bytes, write, write_optional,
};
pub(crate) use file::{ClusterFile, FileError, may_have_file_of};
pub(crate) use footprint::Footprint;
pub(crate) use inputs::Inputs;
use rustix::io::{Errno, Result};
use rustix::mm::{self, MapFlags, MprotectFlags, ProtFlags};
use rustix::process::{Resource, getrlimit};
use scifs_channel::roster::Roster;
use scifs_spread_abi::{Board, HOME_GATE, PAGE_BYTES};

use crate::report::{self, OrFail};
use crate::{cpu, job};

/// The address of the file in every process. It lies below the cluster-wide addresses of SciFS files.
const BASE: usize = 0x1000_0000_0000;
/// The unit in which pages get their home.
pub(crate) const EXTENT_BYTES: usize = 2 << 20;
const FUTEX_TABLE_OFFSET: usize = EXTENT_BYTES;
pub(crate) const FUTEX_TABLE_WORDS: usize = EXTENT_BYTES / size_of::<u64>();
pub(crate) const WINDOW_OFFSET: usize = 2 * EXTENT_BYTES;
const HEADER: Part = Part { addresses: BASE..BASE + WINDOW_OFFSET, offset: 0 };
/// The pages from here to the gate belong to the rank.
pub(crate) const PROGRAM_END: usize = HOME_GATE - (1 << 20);
/// No system call accesses more of one buffer.
pub(crate) const BUFFER_BYTES_MAX: usize = 1 << 31;
/// No system call accepts a pointer to this address.
pub(crate) const KERNEL_ADDRESS: usize = 1 << 63;
pub(crate) const WRITABLE: i32 = libc::PROT_READ | libc::PROT_WRITE;
const _: () = assert!(size_of::<Board>() <= FUTEX_TABLE_OFFSET);

static SHARED: OnceLock<Shared> = OnceLock::new();
/// This holds a [`Stage`], and above that counts its changes. It is not a field of [`Shared`], because signal handlers read it.
static STAGE: AtomicU32 = AtomicU32::new(Stage::Private as u32);

/// How much of the memory is in the file. A process goes through these in order, and a forked child starts
/// over. One whose memory has to be paged returns from the last to the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Private,
    HeaderShared,
    /// The program's memory is on its way in or out, and any access to it can fault.
    Moving,
    Shared,
}

impl Stage {
    const ALL: [Self; 4] = [Self::Private, Self::HeaderShared, Self::Moving, Self::Shared];

    pub(crate) fn current() -> Self {
        Period::current().stage()
    }

    /// Only one thread at a time changes the stage.
    fn enter(self) {
        let count = Self::ALL.len() as u32;
        STAGE.store((STAGE.load(SeqCst) / count + 1) * count + self as u32, SeqCst);
        cpu::wake_all(&STAGE);
    }

    fn has_on_cluster(self, address: usize) -> bool {
        let needed = if HEADER.addresses.contains(&address) { Self::HeaderShared } else { Self::Shared };
        is_shareable(address) && self >= needed
    }
}

/// The time from one change of the stage to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Period(u32);

impl Period {
    pub(crate) fn current() -> Self {
        Self(STAGE.load(SeqCst))
    }

    fn stage(self) -> Stage {
        Stage::ALL[self.0 as usize % Stage::ALL.len()]
    }

    /// Takes a missing page in an access that began in this period. Ends the job if the daemon has failed to
    /// supply it.
    pub(crate) fn check_page(self, address: usize) {
        if self == Self::current() && self.stage().has_on_cluster(address) {
            fail_unavailable();
        }
    }

    /// Takes a fault in an access that began in this period. If a move into or out of the file may have caused
    /// it, this waits for the end of the move and returns true. The caller then repeats the access.
    fn await_interfering_move(self, address: usize) -> bool {
        if (self == Self::current() && self.stage() != Stage::Moving) || !is_shareable(address) {
            return false;
        }
        cpu::wait_while(&STAGE, |word| Self(word).stage() == Stage::Moving);
        true
    }
}

#[derive(Debug)]
pub(crate) struct Shared {
    bytes: usize,
    /// The addresses of an executable that is not position-independent.
    fixed: OnceLock<Range<usize>>,
    /// This changes only while the process has a single thread.
    file: RwLock<Option<ClusterFile>>,
}

/// A part of the file and its addresses.
#[derive(Debug)]
struct Part {
    addresses: Range<usize>,
    offset: usize,
}

/// Reserves the addresses for a file of this size, and maps a private header.
pub(crate) fn start_privately(bytes: usize) {
    SHARED.get_or_init(|| Shared { bytes, fixed: OnceLock::new(), file: RwLock::default() });
    let protection = ProtFlags::READ | ProtFlags::WRITE;
    let flags = MapFlags::PRIVATE | MapFlags::FIXED_NOREPLACE;
    // SAFETY: the mapping replaces no other.
    unsafe { mm::mmap_anonymous(BASE as *mut _, WINDOW_OFFSET, protection, flags) }.or_fail("map the board");
}

/// Maps the file of a process of rank 0, in a worker. All of it is writable.
pub(crate) fn join(file: ClusterFile, bytes: usize) {
    let shared = SHARED.get_or_init(|| Shared { bytes, fixed: OnceLock::new(), file: Some(file).into() });
    Stage::Shared.enter();
    shared.map_writable(&HEADER);
    for part in shared.program_parts() {
        shared.map_writable(&part);
    }
}

pub(crate) fn shared() -> &'static Shared {
    SHARED.get().expect("the memory is mapped first")
}

pub(crate) fn board() -> &'static Board {
    // SAFETY: the board consists of atomics. It is replaced only while no other thread exists.
    unsafe { &*(BASE as *const Board) }
}

pub(crate) fn futex_table() -> &'static [AtomicU64; FUTEX_TABLE_WORDS] {
    // SAFETY: as for the board.
    unsafe { &*((BASE + FUTEX_TABLE_OFFSET) as *const _) }
}

/// Maps the daemon's count of the arrivals of pages. The memory must be on the cluster.
pub(crate) fn map_arrivals() -> std::result::Result<&'static AtomicU64, FileError> {
    let file = scifs_client::raw::count_arrivals().map_err(FileError::SlowPath)?;
    // SAFETY: the mapping replaces no other.
    let count =
        unsafe { mm::mmap(std::ptr::null_mut(), PAGE_BYTES, ProtFlags::READ, MapFlags::SHARED, file, 0) }
            .or_fail("map the count of arrivals");
    // SAFETY: the memfd is sealed and never unmapped, and on x86-64 an atomic load needs no write access.
    Ok(unsafe { &*count.cast() })
}

/// Addresses.
impl Shared {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn addresses(&self) -> Range<usize> {
        BASE..BASE + self.bytes
    }

    pub(crate) fn window(&self) -> Range<usize> {
        BASE + WINDOW_OFFSET..BASE + self.fixed_offset()
    }

    fn fixed_offset(&self) -> usize {
        self.bytes / 4 * 3
    }

    pub(crate) fn fixed(&self) -> Option<Range<usize>> {
        self.fixed.get().cloned()
    }

    /// Assigns the end of the file to the addresses of the executable. A worker also maps it there.
    pub(crate) fn set_fixed(&self, addresses: Range<usize>) {
        if addresses.len() > self.bytes - self.fixed_offset() {
            report::fail(
                "the program's static data exceeds the cluster's memory; add nodes, or raise memory=",
            );
        }
        self.fixed.get_or_init(|| {
            if Stage::current() == Stage::Shared {
                self.map_writable(&Part { addresses: addresses.clone(), offset: self.fixed_offset() });
            }
            addresses
        });
    }

    /// Returns the parts other than the header.
    fn program_parts(&self) -> impl Iterator<Item = Part> {
        let fixed = self.fixed().map(|addresses| Part { addresses, offset: self.fixed_offset() });
        [Part { addresses: self.window(), offset: WINDOW_OFFSET }].into_iter().chain(fixed)
    }

    fn parts(&self) -> impl Iterator<Item = Part> {
        [HEADER].into_iter().chain(self.program_parts())
    }

    /// Returns the addresses of the program that can be in the file.
    pub(crate) fn program_addresses(&self) -> impl Iterator<Item = Range<usize>> {
        self.program_parts().map(|part| part.addresses)
    }

    /// Returns `None` for an address that cannot be shared.
    fn offset_of(&self, address: usize) -> Option<usize> {
        let part = self.parts().find(|part| part.addresses.contains(&address))?;
        Some(part.offset + (address - part.addresses.start))
    }

    pub(crate) fn address_of(&self, offset: usize) -> Option<usize> {
        self.parts().find_map(|mut part| part.addresses.nth(offset.checked_sub(part.offset)?))
    }
}

/// The file.
impl Shared {
    /// Adopts a file that the other ranks have mapped. It stays empty for now.
    pub(crate) fn attach(&self, file: ClusterFile) {
        *self.file.write().expect("a panic ends the process") = Some(file);
    }

    fn with_file<T>(&self, action: impl FnOnce(&ClusterFile) -> T) -> T {
        action(self.file.read().expect("a panic ends the process").as_ref().expect("the file is attached"))
    }

    /// Returns the descriptor that a mapping of the file keeps.
    fn duplicate(&self) -> Result<OwnedFd> {
        self.with_file(ClusterFile::duplicate)
    }

    fn map_inaccessible(&self, descriptor: OwnedFd, part: &Part) {
        self.with_file(|file| file.map(descriptor, part)).unwrap_or_else(|error| report::fail(error));
    }

    fn map_writable(&self, part: &Part) {
        self.map_inaccessible(self.duplicate().or_fail("duplicate a descriptor"), part);
        protect_here(part.addresses.clone(), WRITABLE).or_fail("map the program's memory");
    }

    /// Moves the header into the file, unless it is there. No other thread may be using it.
    pub(crate) fn share_header(&self) {
        if Stage::current() != Stage::Private {
            return;
        }
        // The futex table is not used before this.
        self.store(BASE..BASE + size_of::<Board>(), BASE);
        // SAFETY: the same data is back at these addresses before anything reads it.
        unsafe { mm::munmap(BASE as *mut _, WINDOW_OFFSET) }.or_fail("unmap the board");
        self.map_writable(&HEADER);
        Stage::HeaderShared.enter();
    }

    /// Puts the file in the place of the program's private memory, while its threads keep running.
    ///
    /// `empty` must take each mapping away and only then [`store`](Self::store) its contents, so that no
    /// store is lost. The file is then mapped without access, which `open` must grant. A thread thus either
    /// finds its data or faults, and [repeats the access](Period::await_interfering_move) when this returns.
    /// An error means that nothing has changed.
    pub(crate) fn share_program<T>(&self, empty: impl FnOnce() -> T, open: impl FnOnce(&T)) -> Result<T> {
        assert_eq!(Stage::current(), Stage::HeaderShared);
        let descriptors: Vec<_> = self.program_parts().map(|_| self.duplicate()).collect::<Result<_>>()?;
        Stage::Moving.enter();
        let contents = empty();
        for (part, descriptor) in self.program_parts().zip(descriptors) {
            self.map_inaccessible(descriptor, &part);
        }
        open(&contents);
        Stage::Shared.enter();
        board().machine.is_memory_shared.store(true, SeqCst);
        Ok(contents)
    }

    /// Does the reverse. `refill` finds nothing mapped, and must not grant an access before the data is there.
    pub(crate) fn unshare_program(&self, refill: impl FnOnce()) {
        assert_eq!(Stage::current(), Stage::Shared);
        Stage::Moving.enter();
        for part in self.program_parts() {
            // SAFETY: every access to these addresses survives a fault.
            unsafe { scifs_client::raw::unmap(part.addresses.start) }.or_fail("unmap the program's memory");
        }
        refill();
        board().machine.is_memory_shared.store(false, SeqCst);
        Stage::HeaderShared.enter();
    }

    /// Reads shared pages from the file.
    pub(crate) fn load(&self, address: usize, bytes: &mut [u8]) {
        let offset = self.offset_of(address).expect("the address can be shared");
        self.with_file(|file| file.read_exactly(bytes, offset));
    }

    /// Returns how much of the file has memory, on all nodes.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.with_file(|file| rustix::fs::fstat(file)).map_or(0, |status| status.st_blocks as u64 * 512)
    }

    /// Writes private pages into a hole of the file, where they will have the address `target`. Stops at the
    /// first that cannot be read, and returns the number of bytes before it.
    pub(crate) fn store(&self, source: Range<usize>, target: usize) -> usize {
        let offset = self.offset_of(target).expect("the target can be shared");
        let mut buffer = vec![0; source.len().min(EXTENT_BYTES)];
        let mut stored = 0;
        while stored < source.len() {
            let step = &mut buffer[..EXTENT_BYTES.min(source.len() - stored)];
            let readable = read_some(source.start + stored, step);
            self.with_file(|file| file.write_sparsely(&step[..readable], offset + stored));
            stored += readable;
            if readable < step.len() {
                break;
            }
        }
        stored
    }

    /// Reads an extended attribute of the file, and returns its length.
    pub(crate) fn attribute(&self, name: &str, value: &mut [u8]) -> Result<usize> {
        let file = self.file.read().expect("a panic ends the process");
        file.as_ref().ok_or(Errno::NODATA)?.attribute(name, value)
    }

    /// Returns the first pages of a shared range that may hold more than zeros. Reading a hole would fill it.
    pub(crate) fn next_data(&self, addresses: Range<usize>) -> Result<Option<Range<usize>>> {
        let Some(offset) = self.offset_of(addresses.start).filter(|_| !addresses.is_empty()) else {
            return Ok(None);
        };
        let address = |found: usize| addresses.start + (found - offset);
        let data = self.with_file(|file| file.next_data(offset..offset + addresses.len()))?;
        Ok(data.map(|data| address(data.start)..address(data.end)))
    }

    /// Zeroes whole shared pages, whatever their protection, and frees their memory if they are many.
    pub(crate) fn zero(&self, addresses: Range<usize>) {
        if addresses.is_empty() {
            return;
        }
        let offset = self.offset_of(addresses.start).expect("only shared memory is zeroed");
        self.with_file(|file| file.punch_hole(offset..offset + addresses.len()));
    }
}

/// Returns whether an address is in the file, or can move there at any time.
pub(crate) fn is_shareable(address: usize) -> bool {
    SHARED.get().is_some_and(|shared| shared.offset_of(address).is_some())
}

/// Returns whether the page at an address can disappear at any time, so that the kernel must not be given it.
pub(crate) fn may_be_absent(address: usize) -> bool {
    is_shareable(address) || paging::has_outlier(&(address..address.saturating_add(1)))
}

/// Returns whether the daemon supplies the page at an address.
pub(crate) fn is_on_cluster(address: usize) -> bool {
    Stage::current().has_on_cluster(address)
}

/// Returns whether a limit is below the size of the file, much of which the kernel counts as used.
pub(crate) fn is_low_limit(bytes: u64) -> bool {
    bytes <= shared().bytes() as u64
}

pub(crate) fn has_low_limit(resource: Resource) -> bool {
    getrlimit(resource).current.is_some_and(is_low_limit)
}

pub(crate) fn is_limited() -> bool {
    has_low_limit(Resource::As) || has_low_limit(Resource::Data)
}

/// Returns false if the kernel would count all addresses that malloc reserves in private memory as used, and
/// refuse them. It does not count those of the file.
pub(crate) fn may_reserve_privately() -> bool {
    let is_strict = std::fs::read("/proc/sys/vm/overcommit_memory").is_ok_and(|mode| mode == b"2\n");
    !is_strict && !has_low_limit(Resource::Data)
}

pub(crate) fn fail_unavailable() -> ! {
    if job::roster().is_some_and(Roster::is_any_host_gone) {
        report::fail(format_args!(
            "process {} is killed, because a page of it is unavailable; that was on a host that is gone, or the \
             remaining hosts are out of memory",
            std::process::id()
        ));
    }
    report::fail(
        "a page of the program is unavailable, because the cluster is out of memory or a node has failed; \
         add nodes, or raise their memory=",
    )
}

/// Changes the protection of the program's pages in this process, and in its worker if it is away.
pub(crate) fn protect(addresses: Range<usize>, protection: i32) -> Result<()> {
    match image::current() {
        Some(image) => image.protect(addresses, protection, |part| protect_here(part.clone(), protection)),
        None => protect_here(addresses, protection),
    }
}

fn protect_here(addresses: Range<usize>, protection: i32) -> Result<()> {
    debug_assert!(addresses.end <= HOME_GATE);
    let flags = MprotectFlags::from_bits_retain(protection as u32);
    // SAFETY: this process accesses the program's memory only through functions that survive a fault.
    unsafe { mm::mprotect(addresses.start as *mut _, addresses.len(), flags) }
}

pub(crate) fn overlap(first: &Range<usize>, second: &Range<usize>) -> Range<usize> {
    first.start.max(second.start)..first.end.min(second.end)
}

fn aligned_around(address: usize, unit: usize) -> Range<usize> {
    let start = address - address % unit;
    start..start + unit
}

/// Splits a range at the multiples of a unit.
fn aligned_pieces(range: Range<usize>, unit: usize) -> impl Iterator<Item = Range<usize>> {
    let starts = (aligned_around(range.start, unit).start..range.end).step_by(unit);
    starts.map(move |start| overlap(&(start..start + unit), &range))
}

/// Allocates pages that are about to be written. One call is cheaper than a fault for each.
pub(crate) fn populate(pages: &Range<usize>) {
    // Linux has this since 5.14.
    let _ =
        cpu::Call::new(libc::SYS_madvise, &[pages.start, pages.len(), libc::MADV_POPULATE_WRITE as usize])
            .make();
}
