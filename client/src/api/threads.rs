//! What a thread needs to use the [`primitives`](crate::primitives) in a mapping.

use crate::process;
pub use crate::process::fork_generation;
pub use crate::sync::context::Context;
use crate::sync::context::thread_exit_key;

/// Registers the fork and thread exit handlers, and returns the key of the latter. Idempotent.
pub fn init() -> libc::pthread_key_t {
    process::current();
    thread_exit_key()
}

/// Releases what the process keeps for files that it no longer maps. Other processes then treat it as dead,
/// except in files where the calling thread holds a lock: it is presumably about to map them again.
pub fn release_unmapped() {
    process::current().release_unmapped();
}
