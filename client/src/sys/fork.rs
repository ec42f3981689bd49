//! pthread_atfork(3) support. The library's mutexes are held across fork so that the child never inherits one
//! locked by another thread, and the child then discards the parent's state.
//!
//! vfork(2) runs no handlers. Its child is detected by PID ([`is_vfork_child`]) and must not touch library
//! state.

#![allow(unsafe_code)]

use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Once, OnceLock};

pub(crate) struct AtFork {
    pub(crate) prepare: fn(),
    pub(crate) parent: fn(),
    pub(crate) child: fn(),
}

static OWNER_PID: AtomicU32 = AtomicU32::new(0);
static INIT: Once = Once::new();
static HANDLERS: OnceLock<AtFork> = OnceLock::new();

pub(crate) fn set_handlers(handlers: AtFork) {
    // Every caller passes the same handlers.
    let _ = HANDLERS.set(handlers);
}

/// Records the current PID and registers the handlers. Must precede the other functions; idempotent.
pub fn init() {
    INIT.call_once(|| {
        OWNER_PID.store(std::process::id(), Ordering::Relaxed);
        // On ENOMEM, forked children are treated like vfork children and use the FUSE path.
        // SAFETY: the handlers belong to this library, which is never unloaded once it has created a mapping.
        let _ = unsafe { libc::pthread_atfork(Some(prepare), Some(parent), Some(child)) };
    });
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

extern "C" fn prepare() {
    if let Some(handlers) = HANDLERS.get() {
        (handlers.prepare)();
    }
}

extern "C" fn parent() {
    if let Some(handlers) = HANDLERS.get() {
        (handlers.parent)();
    }
}

extern "C" fn child() {
    OWNER_PID.store(std::process::id(), Ordering::Relaxed);
    if let Some(handlers) = HANDLERS.get() {
        (handlers.child)();
    }
}
