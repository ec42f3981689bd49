//! The `LD_PRELOAD` library of `scifs exec`. It redirects shared mappings of SciFS files to the fast path and
//! forwards all other calls to the kernel. Only mmap, mmap64 and madvise are interposed; the daemon learns of
//! other mapping changes through userfaultfd events.
//!
//! mmap can be called from malloc, the dynamic loader or a signal handler. This code must therefore not
//! allocate, lock or print until it knows that the request is a shared mapping of a FUSE file. It also
//! preserves `errno`.

#![allow(unsafe_code)]

pub mod madvise;
mod verbose;

use std::ffi::{c_int, c_void};
use std::os::fd::BorrowedFd;
use std::panic::{AssertUnwindSafe, catch_unwind};

use nix::errno::Errno;
use nix::sys::statfs::{FUSE_SUPER_MAGIC, fstatfs};
use scifs_client::attach::{self, Forks};
use scifs_client::sys::Request;

/// Initializes the library at load time, so that a vfork child cannot be the first to do so.
#[used]
#[unsafe(link_section = ".init_array")]
static INIT: extern "C" fn() = init;

extern "C" fn init() {
    let _ = catch_unwind(scifs_client::init);
}

/// Interposes mmap(2).
///
/// # Safety
/// Same as mmap(2).
#[unsafe(no_mangle)]
pub unsafe extern "C" fn mmap(
    address: *mut c_void,
    length: usize,
    protection: c_int,
    flags: c_int,
    file: c_int,
    offset: libc::off_t,
) -> *mut c_void {
    if is_candidate(flags, file, offset) {
        let request = Request { address: address as usize, length, protection, flags, offset: offset as u64 };
        // SAFETY: guaranteed by the caller.
        if let Some(at) = unsafe { try_fast_path(file, &request) } {
            return at as *mut c_void;
        }
    }
    // SAFETY: forwards the caller's arguments unchanged. The libc wrapper would resolve to this function.
    unsafe { libc::syscall(libc::SYS_mmap, address, length, protection, flags, file, offset) as *mut c_void }
}

/// Interposes mmap64, which is identical to mmap on 64-bit targets.
///
/// # Safety
/// Same as mmap(2).
#[unsafe(no_mangle)]
pub unsafe extern "C" fn mmap64(
    address: *mut c_void,
    length: usize,
    protection: c_int,
    flags: c_int,
    file: c_int,
    offset: libc::off_t,
) -> *mut c_void {
    // SAFETY: guaranteed by the caller.
    unsafe { mmap(address, length, protection, flags, file, offset) }
}

/// Checks for a shared mapping of a FUSE file. Most requests are ruled out without a system call.
fn is_candidate(flags: c_int, file: c_int, offset: libc::off_t) -> bool {
    let shared = matches!(flags & libc::MAP_TYPE, libc::MAP_SHARED | libc::MAP_SHARED_VALIDATE);
    shared && flags & libc::MAP_ANONYMOUS == 0 && file >= 0 && offset >= 0 && is_on_fuse(file)
}

fn is_on_fuse(file: c_int) -> bool {
    let _errno = SavedErrno::new();
    // SAFETY: `file` is not negative and is only passed to fstatfs, which fails if it is not open.
    let file = unsafe { BorrowedFd::borrow_raw(file) };
    fstatfs(file).is_ok_and(|stat| stat.filesystem_type() == FUSE_SUPER_MAGIC)
}

/// Tries to create a fast-path mapping and returns its address.
///
/// # Safety
/// Same as mmap(2).
unsafe fn try_fast_path(file: c_int, request: &Request) -> Option<usize> {
    let _errno = SavedErrno::new();
    let attempt = || {
        // SAFETY: fstatfs succeeded on the descriptor, and the caller keeps it open during mmap.
        let descriptor = unsafe { BorrowedFd::borrow_raw(file) };
        // SAFETY: guaranteed by the caller.
        let result = unsafe { attach::map(descriptor, request, Forks::Needed) };
        let result = result.map(|mapping| mapping.address);
        verbose::log_mapping(descriptor, request, &result);
        result.ok()
    };
    catch_unwind(AssertUnwindSafe(attempt)).unwrap_or(None)
}

/// Restores `errno` on drop.
struct SavedErrno(c_int);

impl SavedErrno {
    fn new() -> Self {
        Self(Errno::last_raw())
    }
}

impl Drop for SavedErrno {
    fn drop(&mut self) {
        Errno::set_raw(self.0);
    }
}
