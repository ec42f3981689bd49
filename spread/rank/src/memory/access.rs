//! Reads and writes the program's memory. A bad address gives an error instead of a signal.
//!
//! While the process is away, these functions go through its [`image`].

use std::arch::global_asm;
use std::ffi::CString;

use rustix::io::{Errno, Result};
use scifs_spread_abi::{HOME_GATE, PAGE_BYTES};
use zerocopy::{FromBytes, Immutable, IntoBytes};

use super::paging::{Epoch, Fault};
use super::{BUFFER_BYTES_MAX, KERNEL_ADDRESS, Period, image, inputs};
use crate::cpu::Call;
use crate::role::Role;

/// The kernel's limit on an argument of execve(2).
const TEXT_BYTES_MAX: usize = 128 << 10;
/// Most strings are short, and what is read for one may have to cross the network.
const FIRST_TEXT_BYTES: usize = 256;

global_asm!(
    ".globl scifs_copy, scifs_copy_access, scifs_copy_end",
    ".globl scifs_exchange, scifs_exchange_access, scifs_exchange_fault",
    "scifs_copy: scifs_copy_access: rep movsb",
    "scifs_copy_end: mov rax, rcx; ret",
    "scifs_exchange: mov eax, esi",
    "scifs_exchange_access: lock cmpxchg [rdi], edx; mov eax, eax; ret",
    "scifs_exchange_fault: mov rax, -1; ret",
);

/// What an access returns. After a fault, the signal handler has set the second register.
#[repr(C)]
struct Outcome {
    value: i64,
    miss: Miss,
}

/// The address and the processor's error code of a missing page, in one word. It is zero after other faults.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub(crate) struct Miss(pub(crate) usize);

impl Miss {
    pub(crate) const NONE: Self = Self(0);

    pub(crate) fn new(address: usize, code: usize) -> Self {
        Self(address - address % PAGE_BYTES + code % PAGE_BYTES)
    }
}

/// The state of the memory when an access begins.
#[derive(Clone, Copy)]
pub(crate) struct Circumstances {
    period: Period,
    epoch: Epoch,
}

impl Circumstances {
    pub(crate) fn current() -> Self {
        Self { period: Period::current(), epoch: Epoch::current() }
    }

    /// Takes a fault at an address. Returns true if that was not the program's fault, once the access can be
    /// repeated.
    pub(crate) fn excuse(self, address: usize, miss: Miss) -> bool {
        if miss.0 != 0 {
            self.period.check_page(miss.0);
            if self.epoch.resolve(Fault::new(miss.0 - miss.0 % PAGE_BYTES, miss.0 % PAGE_BYTES)) {
                return true;
            }
        }
        self.period.await_interfering_move(address)
    }
}

unsafe extern "C" {
    /// Returns the number of bytes that it could not copy.
    fn scifs_copy(to: usize, from: usize, unused: usize, bytes: usize) -> Outcome;
    fn scifs_copy_access();
    fn scifs_copy_end();
    /// Returns the value that it has found, or -1 after a fault.
    fn scifs_exchange(address: usize, old: u32, new: u32) -> Outcome;
    fn scifs_exchange_access();
    fn scifs_exchange_fault();
}

/// Returns the end of the addresses that this process writes for the program. A rank has no memory of its own below
/// the gate. Under `scifs exec` the two are mixed, and the program answers for its pointers as it does to a library.
fn writable_end() -> usize {
    match Role::current() {
        Role::Rank => HOME_GATE,
        Role::Exec => KERNEL_ADDRESS,
    }
}

/// Copies up to the first inaccessible byte, and returns the number of bytes copied.
///
/// # Safety
/// The target must be the program's memory, or a buffer that the caller may write.
unsafe fn copy(from: usize, to: usize, bytes: usize) -> usize {
    let mut copied = 0;
    loop {
        let before = Circumstances::current();
        // SAFETY: the caller has checked the target, and a fault ends the copy.
        let Outcome { value: left, miss } =
            unsafe { scifs_copy(to + copied, from + copied, 0, bytes - copied) };
        copied = bytes - left as usize;
        if copied == bytes || !(before.excuse(from + copied, miss) || before.excuse(to + copied, Miss::NONE))
        {
            return copied;
        }
    }
}

/// Reads up to the first page that faults, for the pager itself. Returns the number of bytes read.
pub(super) fn read_present(address: usize, bytes: &mut [u8]) -> usize {
    // SAFETY: the slice is writable, and a fault ends the copy.
    bytes.len() - unsafe { scifs_copy(bytes.as_mut_ptr() as usize, address, 0, bytes.len()) }.value as usize
}

/// Reads up to the first inaccessible byte, and returns the number of bytes read.
pub(crate) fn read_some(address: usize, bytes: &mut [u8]) -> usize {
    if address >= HOME_GATE {
        return read_here(address, bytes);
    }
    match &*image::hold() {
        Some(image) => image.read(address, bytes),
        None => inputs::observe(address, bytes, |bytes| read_here(address, bytes)),
    }
}

pub(super) fn read_here(address: usize, bytes: &mut [u8]) -> usize {
    // SAFETY: the slice is writable.
    unsafe { copy(address, bytes.as_mut_ptr() as usize, bytes.len()) }
}

pub(super) fn write_here(address: usize, bytes: &[u8]) -> usize {
    copy_some(bytes.as_ptr() as usize, address, bytes.len())
}

/// Writes to the program's memory in this process, up to the first inaccessible byte.
pub(crate) fn copy_some(from: usize, to: usize, bytes: usize) -> usize {
    assert!(to.saturating_add(bytes) <= writable_end(), "the target is the program's");
    // SAFETY: see `writable_end`.
    unsafe { copy(from, to, bytes) }
}

/// Gives pages of a writable mapping of a file among this process's own addresses new contents. It writes only
/// those that differ, and stops at the end of the file.
pub(crate) fn update_pages(address: usize, contents: &[u8]) {
    let mut present = [0; PAGE_BYTES];
    for (page, wanted) in (address..).step_by(PAGE_BYTES).zip(contents.as_chunks::<PAGE_BYTES>().0) {
        if read_here(page, &mut present) < PAGE_BYTES {
            return;
        }
        if present != *wanted {
            // SAFETY: the mapping holds the program's data, to which nothing in this process refers.
            unsafe { copy(wanted.as_ptr() as usize, page, PAGE_BYTES) };
        }
    }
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
        let step = text.len().max(FIRST_TEXT_BYTES).min(PAGE_BYTES - next % PAGE_BYTES);
        let page = &mut [0; PAGE_BYTES][..step];
        read_bytes(next, page)?;
        text.extend(page.iter().take_while(|byte| **byte != 0));
        if page.contains(&0) {
            return CString::new(text).map_err(|_| Errno::INVAL);
        }
    }
    Err(Errno::TOOBIG)
}

/// Reads a list of strings that ends with a null pointer.
pub(crate) fn read_texts(mut address: usize) -> Result<Vec<Vec<u8>>> {
    let mut texts = Vec::new();
    while let Some(text @ 1..) = read_optional::<usize>(address)? {
        texts.push(read_text(text)?.into_bytes());
        address += size_of::<usize>();
    }
    Ok(texts)
}

pub(crate) fn write<T: IntoBytes + Immutable + ?Sized>(address: usize, value: &T) -> Result<()> {
    let bytes = value.as_bytes();
    if address.saturating_add(bytes.len()) > writable_end() {
        return Err(Errno::FAULT);
    }
    let written = match &*image::hold() {
        Some(image) => image.write(address, bytes),
        None => {
            // The process may leave again before this call reads the bytes.
            inputs::forget();
            write_here(address, bytes)
        }
    };
    if written == bytes.len() { Ok(()) } else { Err(Errno::FAULT) }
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
    if !address.is_multiple_of(size_of::<u32>()) || address >= writable_end() {
        return Err(Errno::INVAL);
    }
    loop {
        let old = read(address)?;
        let Some(new) = change(old) else { return Ok(old) };
        inputs::forget();
        let found = match &*image::hold() {
            Some(image) if image::is_moved(address) => image.exchange(address, old, new)?,
            _ => exchange_here(address, old, new)?,
        };
        if found == old {
            return Ok(old);
        }
    }
}

/// Replaces a word in this process if it has the value `old`, and returns the value that it has had.
pub(crate) fn exchange_here(address: usize, old: u32, new: u32) -> Result<u32> {
    assert!(address < writable_end(), "the word is the program's");
    loop {
        let before = Circumstances::current();
        // SAFETY: see `writable_end`. A fault ends the function.
        let Outcome { value, miss } = unsafe { scifs_exchange(address, old, new) };
        match u32::try_from(value) {
            Ok(found) => return Ok(found),
            Err(_) if before.excuse(address, miss) => {}
            Err(_) => return Err(Errno::FAULT),
        }
    }
}

/// Returns the instruction with which to continue after one that may fault on the program's memory.
pub(crate) fn recovery_from(instruction: usize) -> Option<usize> {
    let labels: [[unsafe extern "C" fn(); 2]; 2] =
        [[scifs_copy_access, scifs_copy_end], [scifs_exchange_access, scifs_exchange_fault]];
    labels.into_iter().find(|[access, _]| *access as usize == instruction).map(|[_, next]| next as usize)
}

/// Returns how many of the bytes at an address are readable.
pub(crate) fn readable_bytes(address: usize, bytes: usize) -> usize {
    accessible_bytes(address, bytes, libc::PROT_READ, |byte| read::<u8>(byte).is_ok())
}

/// Returns how many bytes of an output are writable. The bytes that it tries keep their values.
pub(crate) fn writable_bytes(address: usize, bytes: usize) -> usize {
    accessible_bytes(address, bytes, libc::PROT_WRITE, |byte| {
        claim_word(byte - byte % size_of::<u32>()).is_ok()
    })
}

/// Tries one byte of each mapping. Trying each page would fetch all of a buffer that the call hardly uses.
fn accessible_bytes(
    address: usize,
    bytes: usize,
    access: i32,
    is_accessible: impl Fn(usize) -> bool,
) -> usize {
    let bytes = bytes.min(BUFFER_BYTES_MAX);
    if let Some(Some(count)) = image::if_away(|image| image.accessible_bytes(address, bytes, access)) {
        return count;
    }
    let end = address.saturating_add(bytes).min(HOME_GATE);
    let mut next = address;
    while next < end && is_accessible(next) {
        next = end_of_mapping(next - next % PAGE_BYTES, end).min(end);
    }
    next - address
}

/// Returns the end of the mapping that contains a page, or an address from `end` on if it reaches that far.
pub(crate) fn end_of_mapping(page: usize, end: usize) -> usize {
    let all = (end - page).div_ceil(PAGE_BYTES);
    if all == 1 || is_one_mapping(page, all) {
        return end;
    }
    let mut inside = 1;
    let mut outside = all;
    while outside - inside > 1 {
        let middle = inside.midpoint(outside);
        if is_one_mapping(page, middle) {
            inside = middle;
        } else {
            outside = middle;
        }
    }
    page + inside * PAGE_BYTES
}

/// Asks mremap(2) to extend pages in place across the gate, which it can never do. It fails with `EFAULT` if
/// they belong to several mappings, and otherwise with `ENOMEM`. Unlike `/proc`, this needs no descriptor.
fn is_one_mapping(start: usize, pages: usize) -> bool {
    let arguments = [start, pages * PAGE_BYTES, HOME_GATE + PAGE_BYTES - start];
    Call::new(libc::SYS_mremap, &arguments).make() != Err(Errno::FAULT)
}
