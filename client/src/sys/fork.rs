//! pthread_atfork(3) support.
//!
//! vfork(2) runs no handlers. Its child is detected by PID ([`is_vfork_child`]) and must not touch library
//! state.

#![allow(unsafe_code)]

use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicU32, Ordering};

/// The process to which the library's state belongs.
static OWNER_PID: AtomicU32 = AtomicU32::new(0);

/// Makes the calling process the owner of the library's state.
pub(crate) fn record_pid() {
    OWNER_PID.store(std::process::id(), Ordering::Relaxed);
}

pub(crate) fn at_fork(prepare: extern "C" fn(), parent: extern "C" fn(), child: extern "C" fn()) {
    // On ENOMEM, forked children are treated like vfork children and use the FUSE path.
    // SAFETY: the handlers belong to this library, which is never unloaded once it has created a mapping.
    let _ = unsafe { libc::pthread_atfork(Some(prepare), Some(parent), Some(child)) };
}

/// Returns whether this process runs in another process's address space, as a vfork child does.
pub fn is_vfork_child() -> bool {
    OWNER_PID.load(Ordering::Relaxed) != std::process::id()
}

/// Closes, in a forked child, a descriptor that was owned by another thread of the parent.
pub(crate) fn close_inherited(fd: RawFd) {
    // SAFETY: the owning thread does not exist in the child, so nothing else uses or closes the descriptor.
    drop(unsafe { OwnedFd::from_raw_fd(fd) });
}
