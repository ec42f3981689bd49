//! Entry point of the `scifs` binary.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// `mi_option_purge_delay`, for which the bindings have no name.
const PURGE_DELAY: libmimalloc_sys::mi_option_t = 15;

fn main() -> ExitCode {
    // Buffers for diffs and messages are freed and allocated in bursts. With the default of 10 ms, the
    // allocator would return them to the kernel in between and fault them in again.
    // SAFETY: no other thread exists yet.
    #[allow(unsafe_code)]
    unsafe {
        libmimalloc_sys::mi_option_set(PURGE_DELAY, 500);
    }
    scifs::cli::run().into()
}
