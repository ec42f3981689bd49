//! The `LD_PRELOAD` library of `scifs exec`.
//!
//! - [`mman`] moves shared mappings of SciFS files to the fast path, and records their addresses.
//! - [`pthread`] makes the mutexes and other objects at those addresses work across nodes.
//! - [`bounce`] reads files into those addresses through a private buffer, so that nothing is lost.
//! - [`exec`] starts the children that would bypass this library in a runtime that calls it for them.
//! - [`shm`] moves the names of shm_open(3) and sem_open(3) into a directory on a mount.
//!
//! The interposed functions can be called from malloc, the dynamic loader or a signal handler. They must
//! therefore not allocate, lock or print until they know that a call concerns SciFS. They also preserve
//! `errno`.

#![allow(unsafe_code)]

mod bounce;
mod exec;
mod interpose;
mod madvise;
mod mlock;
mod mman;
mod pthread;
mod shm;
mod verbose;

use std::panic::catch_unwind;

use nix::errno::Errno;
use scifs_client::ranges;

/// Initializes the library at load time, so that a vfork child cannot be the first to do so. Fork handlers
/// that the application registers later may then lock SciFS mutexes.
#[used]
#[unsafe(link_section = ".init_array")]
static INIT: extern "C" fn() = init;

extern "C" fn init() {
    let _ = catch_unwind(|| {
        scifs_client::init();
        pthread::init();
        shm::directory();
        exec::command();
    });
}

/// Shares the table of mappings with libscifs.
#[unsafe(no_mangle)]
extern "C" fn scifs_preload_ranges_v3() -> &'static ranges::Table {
    ranges::own_table()
}

/// Runs `call` and restores `errno`.
#[inline]
fn keeping_errno<T>(call: impl FnOnce() -> T) -> T {
    let errno = Errno::last_raw();
    let result = call();
    Errno::set_raw(errno);
    result
}

/// Runs `call` with the convention of system calls: an error sets `errno` and returns `failure`.
#[inline]
fn setting_errno<T>(failure: T, call: impl FnOnce() -> Result<T, rustix::io::Errno>) -> T {
    keeping_errno(call).unwrap_or_else(|errno| {
        Errno::set_raw(errno.raw_os_error());
        failure
    })
}

/// Converts the result of syscall(2).
fn check(result: std::ffi::c_long) -> Result<usize, rustix::io::Errno> {
    usize::try_from(result).map_err(|_| rustix::io::Errno::from_raw_os_error(Errno::last_raw()))
}
