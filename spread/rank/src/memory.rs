//! The file that holds the program's memory, and access to that memory.
//!
//! ```text
//! | board | futex table | the window, from which mmap allocates | a fixed-address executable |
//! ```
//!
//! The job's first process has its file on the cluster. A child process starts with a memfd, which costs the
//! commands of a script little, and moves to the cluster when it creates a thread.

#![allow(unsafe_code)]

use std::arch::global_asm;
use std::ffi::CString;
use std::fs::File;
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{OnceLock, RwLock};

use rustix::fs::{FallocateFlags, MemfdFlags, SeekFrom, XattrFlags};
use rustix::io::{Errno, Result, retry_on_intr};
use rustix::mm::{self, Advice, MapFlags, MprotectFlags, MremapFlags, ProtFlags};
use rustix::process::{Resource, getrlimit};
use scifs_spread_abi::{Board, HOME_GATE, PAGE_BYTES};
use zerocopy::{FromBytes, Immutable, IntoBytes};

use crate::report::{self, OrFail};

/// The address of the file in every process. It lies below the cluster-wide addresses of SciFS files.
const BASE: usize = 0x1000_0000_0000;
/// The unit in which pages get their home.
pub(crate) const EXTENT_BYTES: usize = 2 << 20;
const FUTEX_TABLE_OFFSET: usize = EXTENT_BYTES;
pub(crate) const FUTEX_TABLE_WORDS: usize = EXTENT_BYTES / size_of::<u64>();
pub(crate) const WINDOW_OFFSET: usize = 2 * EXTENT_BYTES;
/// No system call accepts a pointer to this address.
pub(crate) const KERNEL_ADDRESS: usize = 1 << 63;
/// The kernel's limit on an argument of execve(2).
const TEXT_BYTES_MAX: usize = 128 << 10;
const _: () = assert!(size_of::<Board>() <= FUTEX_TABLE_OFFSET);

static SHARED: OnceLock<Shared> = OnceLock::new();

#[derive(Debug)]
pub(crate) struct Shared {
    bytes: usize,
    /// The addresses of an executable that is not position-independent.
    fixed: OnceLock<Range<usize>>,
    /// This changes only while the process has a single thread.
    backing: RwLock<Backing>,
}

#[derive(Debug)]
pub(crate) enum Backing {
    Cluster(ClusterFile),
    Local(OwnedFd),
    /// This is a forked child, in which private memory has replaced the file.
    Private,
}

/// A file on the cluster. It has a name only until all ranks have opened it.
#[derive(Debug)]
pub(crate) struct ClusterFile {
    pub(crate) path: PathBuf,
    file: OwnedFd,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error("cannot open {0}: {1}")]
    Open(PathBuf, std::io::Error),
    #[error("`ulimit -f` is too low for the file with the program's memory")]
    Limit,
    #[error("cannot map the program's memory: {0}")]
    Map(#[from] scifs_client::Error),
    #[error("the fast path is required, but {0}; see `scifs doctor`")]
    SlowPath(scifs_client::Why),
}

/// A part of the file and its addresses.
#[derive(Debug)]
struct Part {
    addresses: Range<usize>,
    offset: usize,
}

impl ClusterFile {
    pub(crate) fn create(path: PathBuf, bytes: usize) -> std::result::Result<Self, FileError> {
        if !may_have_file_of(bytes) {
            return Err(FileError::Limit);
        }
        let create = || {
            let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
            // The compiler inlines atomic instructions, which need strict pages. Replicas would be of no use,
            // because the job does not survive a failure.
            for (name, value) in [("user.scifs.consistency", "strict"), ("user.scifs.replicas", "1")] {
                rustix::fs::fsetxattr(&file, name, value.as_bytes(), XattrFlags::empty())?;
            }
            file.set_len(bytes as u64).map(|()| report::keep(&file))
        };
        Ok(Self { file: create().map_err(|error| FileError::Open(path.clone(), error))?, path })
    }

    pub(crate) fn open(path: PathBuf) -> std::result::Result<Self, FileError> {
        let file = File::options().read(true).write(true).open(&path);
        Ok(Self { file: report::keep(&file.map_err(|error| FileError::Open(path.clone(), error))?), path })
    }

    /// Returns the ID of this rank's node.
    pub(crate) fn node(&self) -> std::result::Result<u32, FileError> {
        Ok(scifs_client::node_of(self.file.as_fd())?)
    }

    fn map(&self, part: &Part) -> std::result::Result<(), FileError> {
        // No system call gets a pointer into this memory without being prepared for EFAULT.
        scifs_client::sys::allow_user_mode_only();
        let file = report::keep(&self.file);
        scifs_client::raw::map_file_at(&self.path, file, part.addresses.clone(), part.offset as u64)?;
        // On the FUSE path, only one node at a time could execute a page of code.
        scifs_client::raw::by_kernel(part.addresses.start)?
            .map_or(Ok(()), |why| Err(FileError::SlowPath(why)))
    }
}

impl Drop for ClusterFile {
    fn drop(&mut self) {
        report::forget(&self.file);
    }
}

impl Backing {
    pub(crate) fn local(bytes: usize) -> Self {
        let file = rustix::fs::memfd_create("scifs", MemfdFlags::CLOEXEC).or_fail("create a memfd");
        rustix::fs::ftruncate(&file, bytes as u64).or_fail("resize a memfd");
        Self::Local(report::keep(&file))
    }

    fn file(&self) -> Option<&OwnedFd> {
        match self {
            Self::Cluster(ClusterFile { file, .. }) | Self::Local(file) => Some(file),
            Self::Private => None,
        }
    }

    fn map(&self, part: &Part) {
        let start = part.addresses.start as *mut _;
        let bytes = part.addresses.len();
        let writable = ProtFlags::READ | ProtFlags::WRITE;
        match self {
            Self::Cluster(file) => file.map(part).unwrap_or_else(|error| report::fail(error)),
            Self::Local(file) => {
                let flags = MapFlags::SHARED | MapFlags::FIXED_NOREPLACE;
                // SAFETY: the mapping replaces no other.
                unsafe { mm::mmap(start, bytes, writable, flags, file, part.offset as u64) }
                    .or_fail("map the program's memory");
            }
            Self::Private => unreachable!("a forked child loads no program"),
        }
        for advice in [Advice::LinuxDontDump, Advice::LinuxDontFork] {
            // SAFETY: the advice changes no data.
            unsafe { mm::madvise(start, bytes, advice) }.or_fail("configure a mapping");
        }
    }
}

pub(crate) fn map(backing: Backing, bytes: usize) {
    let shared =
        SHARED.get_or_init(|| Shared { bytes, fixed: OnceLock::new(), backing: RwLock::new(backing) });
    for part in shared.parts() {
        shared.with_backing(|backing| backing.map(&part));
    }
}

pub(crate) fn shared() -> &'static Shared {
    SHARED.get().expect("the memory is mapped first")
}

pub(crate) fn board() -> &'static Board {
    // SAFETY: the board consists of atomics, and the file is never unmapped.
    unsafe { &*(BASE as *const Board) }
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

pub(crate) fn futex_table() -> &'static [AtomicU64; FUTEX_TABLE_WORDS] {
    // SAFETY: as for the board.
    unsafe { &*((BASE + FUTEX_TABLE_OFFSET) as *const _) }
}

fn punch_hole(file: &OwnedFd, offsets: Range<usize>) {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    retry_on_intr(|| rustix::fs::fallocate(file, flags, offsets.start as u64, offsets.len() as u64))
        .or_fail("free memory");
}

/// Copies the data of a part to an address, where the memory is zero. `on_copied` gets each range of offsets.
fn copy_data(
    file: &OwnedFd,
    part: &Part,
    target: usize,
    mut on_copied: impl FnMut(Range<usize>) -> Result<()>,
) -> Result<()> {
    let end = part.offset + part.addresses.len();
    let mut buffer = vec![0; EXTENT_BYTES];
    let mut next = part.offset;
    while let Some(data) = next_data(file, next..end)? {
        next = data.start;
        while next < data.end {
            let step = &mut buffer[..EXTENT_BYTES.min(data.end - next)];
            let bytes = retry_on_intr(|| rustix::io::pread(file, &mut *step, next as u64))?.max(1);
            // SAFETY: the bytes lie within the target, which nothing else uses yet.
            unsafe {
                ((target + next - part.offset) as *mut u8).copy_from_nonoverlapping(step.as_ptr(), bytes)
            };
            on_copied(next..next + bytes)?;
            next += bytes;
        }
    }
    Ok(())
}

fn next_data(file: &OwnedFd, offsets: Range<usize>) -> Result<Option<Range<usize>>> {
    let seek = |position| retry_on_intr(|| rustix::fs::seek(file, position));
    match seek(SeekFrom::Data(offsets.start as u64)) {
        Ok(start) if start < offsets.end as u64 => {
            Ok(Some(start as usize..offsets.end.min(seek(SeekFrom::Hole(start))? as usize)))
        }
        Ok(_) | Err(Errno::NXIO) => Ok(None),
        Err(errno) => Err(errno),
    }
}

impl Shared {
    fn with_backing<T>(&self, action: impl FnOnce(&Backing) -> T) -> T {
        action(&self.backing.read().expect("a panic ends the process"))
    }

    fn set_backing(&self, backing: Backing) -> Backing {
        std::mem::replace(&mut self.backing.write().expect("a panic ends the process"), backing)
    }

    /// Takes the lock that a forked child needs.
    pub(crate) fn lock_for_fork(&self) -> impl Sized {
        self.backing.write().expect("a panic ends the process")
    }

    /// Reads an extended attribute of the file, and returns its length.
    pub(crate) fn attribute(&self, name: &str, value: &mut [u8]) -> Result<usize> {
        self.with_backing(|backing| rustix::fs::fgetxattr(backing.file().ok_or(Errno::NODATA)?, name, value))
    }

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

    /// Maps the end of the file at the addresses of the executable.
    pub(crate) fn map_fixed(&self, addresses: Range<usize>) {
        if addresses.len() > self.bytes - self.fixed_offset() {
            report::fail(
                "the program's static data exceeds the cluster's memory; add nodes, or raise memory=",
            );
        }
        self.fixed.get_or_init(|| {
            let part = Part { addresses: addresses.clone(), offset: self.fixed_offset() };
            self.with_backing(|backing| backing.map(&part));
            addresses
        });
    }

    fn parts(&self) -> impl Iterator<Item = Part> {
        let fixed = self.fixed().map(|addresses| Part { addresses, offset: self.fixed_offset() });
        [Part { addresses: BASE..self.window().end, offset: 0 }].into_iter().chain(fixed)
    }

    /// Returns `None` for an address that is not shared.
    pub(crate) fn offset_of(&self, address: usize) -> Option<usize> {
        let part = self.parts().find(|part| part.addresses.contains(&address))?;
        Some(part.offset + (address - part.addresses.start))
    }

    pub(crate) fn address_of(&self, offset: usize) -> Option<usize> {
        self.parts().find_map(|mut part| part.addresses.nth(offset.checked_sub(part.offset)?))
    }

    /// Returns false in a forked child, and in a child process that has no threads.
    pub(crate) fn is_on_cluster(&self) -> bool {
        self.with_backing(|backing| matches!(backing, Backing::Cluster(_)))
    }

    /// Returns the first pages of a range that may hold more than zeros. Reading a hole would fill it.
    pub(crate) fn next_data(&self, addresses: Range<usize>) -> Result<Option<Range<usize>>> {
        let Some(offset) = self.offset_of(addresses.start).filter(|_| !addresses.is_empty()) else {
            return Ok(None);
        };
        let address = |found: usize| addresses.start + (found - offset);
        self.with_backing(|backing| match backing.file() {
            Some(file) => {
                let data = next_data(file, offset..offset + addresses.len())?;
                Ok(data.map(|data| address(data.start)..address(data.end)))
            }
            None => Ok(Some(addresses.clone())),
        })
    }

    /// Zeroes whole pages, whatever their protection, and frees their memory if they are many.
    pub(crate) fn zero(&self, addresses: Range<usize>) {
        if addresses.is_empty() {
            return;
        }
        let offset = self.offset_of(addresses.start).expect("only shared memory is zeroed");
        self.with_backing(|backing| match backing.file() {
            Some(file) => punch_hole(file, offset..offset + addresses.len()),
            // SAFETY: the memory is the program's.
            None => unsafe { mm::madvise(addresses.start as *mut _, addresses.len(), Advice::LinuxDontNeed) }
                .or_fail("free memory"),
        });
    }

    /// Moves the data from the memfd to a file on the cluster. All pages are writable afterwards.
    pub(crate) fn move_to(&self, file: ClusterFile) {
        let Backing::Local(memfd) = self.set_backing(Backing::Cluster(file)) else {
            unreachable!("the memory moves only once");
        };
        for part in self.parts() {
            // SAFETY: the program is stopped, and the same data is back at these addresses before it
            // continues.
            unsafe { mm::munmap(part.addresses.start as *mut _, part.addresses.len()) }
                .or_fail("unmap the program's memory");
            self.with_backing(|backing| backing.map(&part));
            // The machine may have no room for both copies.
            let free = |offsets| {
                punch_hole(&memfd, offsets);
                Ok(())
            };
            copy_data(&memfd, &part, part.addresses.start, free).or_fail("move the memory to the cluster");
        }
        report::forget(&memfd);
    }

    /// Copies all data into private memory, for a child. Fails unless this machine has room for it.
    pub(crate) fn snapshot(&self) -> Result<Vec<Snapshot>> {
        self.with_backing(|backing| {
            let Some(file) = backing.file() else { return Ok(Vec::new()) };
            let mut room = read_size("/proc/meminfo", "MemAvailable:").unwrap_or(usize::MAX);
            let mut snapshots = Vec::new();
            for part in self.parts() {
                let snapshot = Snapshot::new(part.addresses.clone())?;
                copy_data(file, &part, snapshot.copy, |offsets| {
                    room = room.checked_sub(offsets.len()).ok_or(Errno::NOMEM)?;
                    Ok(())
                })?;
                snapshots.push(snapshot);
            }
            Ok(snapshots)
        })
    }

    /// Puts the copies in the place of the file, in a forked child. `report::leave_job` closes its
    /// descriptor.
    pub(crate) fn replace_by(&self, snapshots: Vec<Snapshot>) {
        std::mem::forget(self.set_backing(Backing::Private));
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
    SHARED.get().is_some_and(|shared| shared.offset_of(address).is_some())
}

/// Returns whether a resource limit is below the size of the memory, all of which the kernel counts as used.
pub(crate) fn is_limited() -> bool {
    let limits = [Resource::As, Resource::Data].map(|resource| getrlimit(resource).current);
    limits.into_iter().flatten().any(|bytes| bytes <= shared().bytes() as u64)
}

/// Returns false if the kernel would send SIGXFSZ for a file of this size.
pub(crate) fn may_have_file_of(bytes: usize) -> bool {
    getrlimit(Resource::Fsize).current.is_none_or(|limit| bytes as u64 <= limit)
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

global_asm!(
    ".globl scifs_copy, scifs_copy_access, scifs_copy_end",
    ".globl scifs_exchange, scifs_exchange_access, scifs_exchange_fault",
    "scifs_copy: scifs_copy_access: rep movsb",
    "scifs_copy_end: mov rax, rcx; ret",
    "scifs_exchange: mov eax, esi",
    "scifs_exchange_access: lock cmpxchg [rdi], edx; mov eax, eax; ret",
    "scifs_exchange_fault: mov rax, -1; ret",
);

unsafe extern "C" {
    /// Returns the number of bytes that it could not copy.
    fn scifs_copy(to: usize, from: usize, unused: usize, bytes: usize) -> usize;
    fn scifs_copy_access();
    fn scifs_copy_end();
    /// Returns the value that it has found, or -1 after a fault.
    fn scifs_exchange(address: usize, old: u32, new: u32) -> i64;
    fn scifs_exchange_access();
    fn scifs_exchange_fault();
}

/// Reads up to the first inaccessible byte, and returns the number of bytes read.
pub(crate) fn read_some(address: usize, bytes: &mut [u8]) -> usize {
    // SAFETY: the slice is writable, and a fault ends the copy.
    bytes.len() - unsafe { scifs_copy(bytes.as_mut_ptr() as usize, address, 0, bytes.len()) }
}

/// Does the same, but writes to the program's memory.
pub(crate) fn copy_some(from: usize, to: usize, bytes: usize) -> usize {
    assert!(to.saturating_add(bytes) <= HOME_GATE, "the target is the program's");
    // SAFETY: no memory of this process lies below the gate, and a fault ends the copy.
    bytes - unsafe { scifs_copy(to, from, 0, bytes) }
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
    update_word(address, Some).map(drop)
}

/// Changes a futex word atomically, unless `change` returns `None`. Returns its previous value.
pub(crate) fn update_word(address: usize, change: impl Fn(u32) -> Option<u32>) -> Result<u32> {
    if !address.is_multiple_of(size_of::<u32>()) || address >= HOME_GATE {
        return Err(Errno::INVAL);
    }
    loop {
        let old = read(address)?;
        let Some(new) = change(old) else { return Ok(old) };
        // SAFETY: no memory of this process lies below the gate, and a fault ends the function.
        match unsafe { scifs_exchange(address, old, new) } {
            -1 => return Err(Errno::FAULT),
            found if found == i64::from(old) => return Ok(old),
            _ => {}
        }
    }
}

/// Returns the instruction with which to continue after one that may fault on the program's memory.
pub(crate) fn recovery_from(instruction: usize) -> Option<usize> {
    let labels: [[unsafe extern "C" fn(); 2]; 2] =
        [[scifs_copy_access, scifs_copy_end], [scifs_exchange_access, scifs_exchange_fault]];
    labels.into_iter().find(|[access, _]| *access as usize == instruction).map(|[_, next]| next as usize)
}
