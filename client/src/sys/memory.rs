//! Memory-mapping system calls on raw addresses.
//!
//! These bypass the libc wrappers (and thus nix and memmap2), which the preload library interposes.

#![allow(unsafe_code)]

use std::os::fd::{AsRawFd, BorrowedFd};

use rustix::io::Errno;
use rustix::mm::{self, Advice, MprotectFlags, MremapFlags};

/// The arguments of mmap(2), except the descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    pub address: usize,
    pub length: usize,
    pub protection: i32,
    pub flags: i32,
    pub offset: u64,
}

pub(crate) fn page_bytes() -> usize {
    rustix::param::page_size()
}

/// Calls mmap(2).
///
/// # Safety
/// With `MAP_FIXED`, the target range must not be in use.
pub unsafe fn map(request: &Request, file: BorrowedFd<'_>) -> Result<usize, Errno> {
    // SAFETY: guaranteed by the caller.
    unsafe { map_any(request, file.as_raw_fd()) }
}

/// # Safety
/// Same as [`map`].
unsafe fn map_any(request: &Request, file: i32) -> Result<usize, Errno> {
    let Request { address, length, protection, flags, offset } = *request;
    let offset = libc::c_long::try_from(offset).map_err(|_| Errno::OVERFLOW)?;
    // SAFETY: only MAP_FIXED can affect existing memory, and the caller guarantees that range is unused.
    let at = unsafe { libc::syscall(libc::SYS_mmap, address, length, protection, flags, file, offset) };
    nix::errno::Errno::result(at).map(|at| at as usize).map_err(super::from_nix)
}

/// MAP_32BIT, on architectures that have it.
#[cfg(target_arch = "x86_64")]
const MAP_LOW: i32 = libc::MAP_32BIT;
#[cfg(not(target_arch = "x86_64"))]
const MAP_LOW: i32 = 0;

/// An owned address range that has not been published to the application. Unmapped on drop.
#[derive(Debug)]
pub(crate) struct Range {
    address: usize,
    length: usize,
}

impl Range {
    /// Reserves an inaccessible range that satisfies the request's placement constraints.
    pub(crate) fn reserve(request: &Request) -> Result<Self, Errno> {
        let placement = request.flags & (libc::MAP_FIXED_NOREPLACE | MAP_LOW);
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE | placement;
        let empty = Request { protection: libc::PROT_NONE, flags, offset: 0, ..*request };
        // SAFETY: without MAP_FIXED, no existing mapping is replaced.
        unsafe { map_any(&empty, -1) }.map(|address| Self { address, length: request.length })
    }

    /// Like [`Self::reserve`], but if the request leaves the choice open, avoids addresses that permit huge pages.
    pub(crate) fn reserve_for_file(request: &Request) -> Result<Self, Errno> {
        let range = Self::reserve(request)?;
        if request.address != 0 || !scifs_abi::permits_huge_pages(range.address as u64, request.offset) {
            return Ok(range);
        }
        // The kernel allocates addresses downwards, so the page below is usually free.
        let address = range.address - page_bytes();
        drop(range);
        Self::reserve(&Request { address, ..*request })
    }

    /// Maps the first page of a file without any access, at `hint` if that address is free.
    pub(crate) fn inaccessible_page(file: BorrowedFd<'_>, hint: usize) -> Result<Self, Errno> {
        let length = page_bytes();
        let request = Request {
            address: hint,
            length,
            protection: libc::PROT_NONE,
            flags: libc::MAP_PRIVATE,
            offset: 0,
        };
        // SAFETY: without MAP_FIXED, no existing mapping is replaced.
        unsafe { map(&request, file) }.map(|address| Self { address, length })
    }

    /// # Safety
    /// The caller must have mapped the range and not yet published its address.
    pub(crate) unsafe fn from_raw(address: usize, length: usize) -> Self {
        Self { address, length }
    }

    pub(crate) fn address(&self) -> usize {
        self.address
    }

    /// Moves the range over whatever is mapped at `address`, and leaves it there.
    ///
    /// # Safety
    /// Same as [`map`] with `MAP_FIXED`.
    pub(crate) unsafe fn move_to(self, address: usize) -> Result<(), Errno> {
        let Self { address: from, length } = self;
        // SAFETY: nothing refers to this range, and the caller answers for the other.
        unsafe { mm::mremap_fixed(from as *mut _, length, length, MremapFlags::MAYMOVE, address as *mut _) }?;
        self.leak();
        Ok(())
    }

    /// Gives up ownership and leaves the range mapped.
    pub(crate) fn leak(self) {
        std::mem::forget(self);
    }
}

impl Drop for Range {
    fn drop(&mut self) {
        // SAFETY: the range was never published, so nothing refers to it.
        let _ = unsafe { unmap(self.address, self.length) };
    }
}

/// Moves and resizes a mapping that starts at the file offset `offset`, and returns its new address. With
/// `MREMAP_MAYMOVE` alone, the kernel would choose exactly the alignment that permits huge pages.
///
/// # Safety
/// The old range must not be in use.
pub unsafe fn relocate(old: usize, old_length: usize, length: usize, offset: u64) -> Result<usize, Errno> {
    let request = Request { address: 0, length, protection: libc::PROT_NONE, flags: 0, offset };
    let flags = MremapFlags::MAYMOVE;
    let Ok(target) = Range::reserve_for_file(&request) else {
        // RLIMIT_AS may have room for the growth, but not for both ranges.
        // SAFETY: guaranteed by the caller.
        return unsafe { mm::mremap(old as *mut _, old_length, length, flags) }.map(|at| at as usize);
    };
    let address = target.address;
    // Even a call that fails may have unmapped the target, and another thread may then reuse its addresses.
    target.leak();
    // SAFETY: the target is our reservation, and the caller answers for the old range.
    unsafe { mm::mremap_fixed(old as *mut _, old_length, length, flags, address as *mut _) }?;
    Ok(address)
}

/// Calls munmap(2).
///
/// # Safety
/// The range must not be in use.
pub(crate) unsafe fn unmap(address: usize, length: usize) -> Result<(), Errno> {
    // SAFETY: guaranteed by the caller.
    unsafe { mm::munmap(address as *mut _, length) }
}

/// Calls mprotect(2).
///
/// # Safety
/// The caller must own the range, and there must be no references into it.
pub(crate) unsafe fn protect(address: usize, length: usize, protection: i32) -> Result<(), Errno> {
    // SAFETY: guaranteed by the caller.
    unsafe { mm::mprotect(address as *mut _, length, MprotectFlags::from_bits_retain(protection as u32)) }
}

/// Marks a range MADV_DONTFORK. Safe because a forked child may only rely on what it needs for exec.
pub(crate) fn dont_fork(address: usize, length: usize) -> Result<(), Errno> {
    // SAFETY: the advice has no effect on this process's memory.
    unsafe { mm::madvise(address as *mut _, length, Advice::LinuxDontFork) }
}
