//! Decides when the allocator returns freed memory to the kernel.

#![allow(unsafe_code)]

use std::thread;
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const TRIM_INTERVAL: Duration = Duration::from_secs(5);

/// Sets the allocator's options. This must be the first call of `main`.
pub(crate) fn configure() {
    // Buffers for diffs and messages are freed and allocated in bursts. With the default of 10 ms, the
    // allocator would return them to the kernel in between and fault them in again.
    // SAFETY: no other thread exists yet.
    unsafe { libmimalloc_sys::mi_option_set(libmimalloc_sys::mi_option_purge_delay, 500) };
}

/// Starts a thread that returns free memory, including that of exited threads. The allocator itself does so
/// only during later allocations, so an idle node would keep the memory of its last burst.
pub(crate) fn trim_periodically() {
    let trim = || {
        loop {
            thread::sleep(TRIM_INTERVAL);
            // SAFETY: any thread may call this at any time.
            unsafe { libmimalloc_sys::mi_collect(true) };
        }
    };
    if let Err(error) = thread::Builder::new().name("trim".into()).spawn(trim) {
        tracing::warn!(%error, "cannot start the thread that returns free memory");
    }
}
