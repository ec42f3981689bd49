//! Supports reopening a file: runs a function in a thread that has its own descriptor table, and finds leases.

#![allow(unsafe_code)]

use std::ffi::{c_int, c_uint, c_void};
use std::os::fd::{AsRawFd, BorrowedFd};

use rustix::io::Errno;

const STACK_BYTES: usize = 128 * 1024;

/// Runs `call`, which starts without descriptors and must not panic, and waits for it.
///
/// A pthread would not do: starting one takes the dynamic loader's lock, which the caller may hold. This
/// thread borrows the caller's thread-local storage instead, like a child of vfork(2).
pub(crate) fn with_own_descriptors<T>(call: impl FnOnce() -> T) -> Result<T, Errno> {
    extern "C" fn start(body: *mut c_void) -> c_int {
        // SAFETY: the argument points to `body` below, whose owner is suspended.
        unsafe { (*body.cast::<&mut dyn FnMut()>())() };
        0
    }

    let mut call = Some(call);
    let mut result = Err(Errno::IO);
    let mut body: &mut dyn FnMut() = &mut || {
        // SAFETY: the call replaces the table of this thread, and closes none of the process's descriptors.
        let unshared =
            unsafe { libc::syscall(libc::SYS_close_range, 0, c_uint::MAX, libc::CLOSE_RANGE_UNSHARE) };
        result = match nix::errno::Errno::result(unshared) {
            Ok(_) => call.take().map(|call| call()).ok_or(Errno::IO),
            Err(errno) => Err(super::from_nix(errno)),
        };
    };
    let mut stack = Vec::<u128>::with_capacity(STACK_BYTES / size_of::<u128>());
    let top = stack.spare_capacity_mut().as_mut_ptr_range().end;
    let shared = libc::CLONE_VM | libc::CLONE_FS | libc::CLONE_FILES | libc::CLONE_SIGHAND;
    let flags = shared | libc::CLONE_THREAD | libc::CLONE_VFORK;
    let started = super::without_signals(|| {
        // SAFETY: with CLONE_VFORK, this thread sleeps until the new one has stopped using its memory. No
        // signal handler runs on the small stack.
        nix::errno::Errno::result(unsafe { libc::clone(start, top.cast(), flags, (&raw mut body).cast()) })
    });
    started.map_err(super::from_nix)?;
    result
}

/// Returns whether an open file has a lease; see fcntl(2).
pub(crate) fn has_lease(file: BorrowedFd<'_>) -> bool {
    // SAFETY: the command takes no argument and changes nothing.
    let lease = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GETLEASE) };
    matches!(lease, libc::F_RDLCK | libc::F_WRLCK)
}
