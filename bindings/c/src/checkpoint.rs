//! `scifs_checkpoint`, documented in `scifs.h`.

#![allow(unsafe_code)]

use std::ffi::c_int;

use crate::errors::ffi_call;

#[unsafe(no_mangle)]
pub extern "C" fn scifs_checkpoint() -> c_int {
    ffi_call(-1, || {
        // A stream that cannot be written keeps its error for the program to find.
        // SAFETY: a null pointer stands for all streams.
        unsafe { nix::libc::fflush(std::ptr::null_mut()) };
        scifs_client::checkpoint().map(|()| 0)
    })
}
