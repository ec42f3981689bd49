//! The C functions for watching files, documented in `scifs.h`.

#![allow(unsafe_code)]
// The safety contracts are in scifs.h.
#![allow(clippy::missing_safety_doc)]

use std::ffi::{c_char, c_int};
use std::os::fd::{BorrowedFd, IntoRawFd, OwnedFd};

use scifs_client::watch::{self, Options, Watch};
use scifs_client::{Error, abi};

use crate::arguments::{path, timeout};
use crate::errors::ffi_call;

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_watch(name: *const c_char, flags: u32, revision: *mut u64) -> c_int {
    ffi_call(-1, || {
        if flags & !abi::WATCH_RECURSIVE != 0 {
            return Err(Error::Argument { what: "the flags must be 0 or SCIFS_WATCH_RECURSIVE" });
        }
        // SAFETY: the C API requires a null pointer or one to a writable integer.
        let revision = unsafe { revision.as_mut() };
        let options = Options { recursive: flags != 0, since: revision.as_deref().copied() };
        // SAFETY: the C API requires a NUL-terminated string.
        let watch = Watch::open(unsafe { path(name) }?, options)?;
        if let Some(revision) = revision {
            *revision = watch.since();
        }
        Ok(OwnedFd::from(watch).into_raw_fd())
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_watch_read(
    watch: c_int,
    event: *mut abi::WatchEvent,
    timeout_ns: i64,
) -> c_int {
    ffi_call(-1, || {
        if watch < 0 || event.is_null() {
            return Err(Error::Argument {
                what: "the descriptor is negative, or the event is a null pointer",
            });
        }
        // SAFETY: the C API requires an open descriptor.
        let watch = unsafe { BorrowedFd::borrow_raw(watch) };
        let Some(next) = watch::read(watch, timeout(timeout_ns))? else { return Ok(0) };
        // SAFETY: the C API requires a pointer to a writable `struct scifs_event`.
        unsafe { event.write(next) };
        Ok(1)
    })
}
