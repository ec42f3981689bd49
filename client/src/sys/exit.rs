//! on_exit(3) support. Unlike atexit(3), it passes the exit status to its handler.

#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};

unsafe extern "C" {
    fn on_exit(handler: extern "C" fn(c_int, *mut c_void), argument: *mut c_void) -> c_int;
}

/// Runs `handler` when the process calls `exit(0)` or returns 0 from `main`.
pub(crate) fn on_successful_exit(handler: fn()) {
    extern "C" fn run(status: c_int, handler: *mut c_void) {
        if status == 0 {
            // SAFETY: the argument is the function pointer that was registered below.
            unsafe { std::mem::transmute::<*mut c_void, fn()>(handler)() }
        }
    }
    // On ENOMEM, every exit counts as a failure.
    // SAFETY: both functions belong to this library, which is never unloaded.
    let _ = unsafe { on_exit(run, handler as *mut c_void) };
}
