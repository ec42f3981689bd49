//! Reads and writes the program's memory. A bad address gives an error instead of a signal.

use std::arch::global_asm;
use std::ffi::CString;

use rustix::io::{Errno, Result};
use scifs_spread_abi::{HOME_GATE, PAGE_BYTES};
use zerocopy::{FromBytes, Immutable, IntoBytes};

use super::Stage;

/// The kernel's limit on an argument of execve(2).
const TEXT_BYTES_MAX: usize = 128 << 10;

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

/// Copies up to the first inaccessible byte, and returns the number of bytes copied.
///
/// # Safety
/// The target must be the program's memory, or a buffer that the caller may write.
unsafe fn copy(from: usize, to: usize, bytes: usize) -> usize {
    let mut copied = 0;
    loop {
        let stage = Stage::current();
        // SAFETY: the caller has checked the target, and a fault ends the copy.
        copied = bytes - unsafe { scifs_copy(to + copied, from + copied, 0, bytes - copied) };
        let is_interrupted = |start: usize| stage.await_interfering_move(start + copied);
        if copied == bytes || !(is_interrupted(from) || is_interrupted(to)) {
            return copied;
        }
    }
}

/// Reads up to the first inaccessible byte, and returns the number of bytes read.
pub(crate) fn read_some(address: usize, bytes: &mut [u8]) -> usize {
    // SAFETY: the slice is writable.
    unsafe { copy(address, bytes.as_mut_ptr() as usize, bytes.len()) }
}

/// Does the same, but writes to the program's memory.
pub(crate) fn copy_some(from: usize, to: usize, bytes: usize) -> usize {
    assert!(to.saturating_add(bytes) <= HOME_GATE, "the target is the program's");
    // SAFETY: no memory of this process lies below the gate.
    unsafe { copy(from, to, bytes) }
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
    let written = copy_some(bytes.as_ptr() as usize, address, bytes.len());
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
    if !address.is_multiple_of(size_of::<u32>()) || address >= HOME_GATE {
        return Err(Errno::INVAL);
    }
    loop {
        let stage = Stage::current();
        let old = read(address)?;
        let Some(new) = change(old) else { return Ok(old) };
        // SAFETY: no memory of this process lies below the gate, and a fault ends the function.
        match unsafe { scifs_exchange(address, old, new) } {
            -1 if stage.await_interfering_move(address) => {}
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
