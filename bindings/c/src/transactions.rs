//! The transaction functions of `scifs.h`.
//!
//! A load in C cannot return an error, and the body must not continue without a consistent value. The
//! functions therefore leave the body by unwinding it, as thread cancellation does. Unlike `longjmp`, that
//! runs the destructors of C++ and Rust frames.

#![allow(unsafe_code)]
// The safety contracts are in scifs.h.
#![allow(clippy::missing_safety_doc)]

use std::ffi::{c_char, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::ptr::null_mut;

use nix::libc::{self, FILE};
use scifs_heap::{Error, Transaction, TransactionOptions};

use crate::heap::with_heap;

const DURABLE: c_int = 1;
const PTHREAD_CANCEL_DISABLE: c_int = 1;

type Body = unsafe extern "C-unwind" fn(&Transaction<'_>, *mut c_void) -> c_int;

unsafe extern "C" {
    /// A `va_list` is passed as a pointer on x86-64 and AArch64.
    fn vasprintf(text: *mut *mut c_char, format: *const c_char, arguments: *mut c_void) -> c_int;
    fn pthread_setcancelstate(state: c_int, old: *mut c_int) -> c_int;
}

/// The payload that unwinds a body. The transaction remembers the reason.
struct Leave;

enum Failure {
    /// The body has returned this value.
    Aborted(c_int),
    Heap(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Heap(error)
    }
}

/// Unwinds the body, unless the caller is a destructor that runs because of that.
#[cold]
fn leave() {
    if !std::thread::panicking() {
        resume_unwind(Box::new(Leave));
    }
}

#[inline]
pub(crate) fn or_leave<T: Default>(result: Result<T, Error>) -> T {
    result.unwrap_or_else(|error| {
        drop(error);
        leave();
        T::default()
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn scifs_tx_run(
    handle: *mut c_void,
    body: Option<Body>,
    argument: *mut c_void,
    flags: c_int,
) -> c_int {
    let mut must_leave_outer = false;
    let status = with_heap(handle, -1, |heap| {
        let what = "a transaction needs a body, and its flags must be 0 or SCIFS_TX_DURABLE";
        let (Some(body), 0 | DURABLE) = (body, flags) else {
            return Err(scifs_client::Error::Argument { what }.into());
        };
        let options = TransactionOptions { is_durable: flags == DURABLE, is_interrupted: None };
        let result = heap.transaction_with(options, |tx| {
            // SAFETY: the C API requires a function of this type.
            let status = catch_unwind(AssertUnwindSafe(|| unsafe { body(tx, argument) }));
            must_leave_outer = tx.is_nested() && tx.check().is_err();
            match status {
                Ok(0) => Ok(()),
                Ok(status) => Err(Failure::Aborted(status)),
                Err(payload) if payload.is::<Leave>() => Err(Error::Restart.into()),
                Err(payload) => resume_unwind(payload),
            }
        });
        match result {
            Ok(()) => Ok(0),
            Err(Failure::Aborted(status)) => Ok(status),
            Err(Failure::Heap(_)) if must_leave_outer => Ok(-1),
            Err(Failure::Heap(error)) => Err(error),
        }
    });
    if must_leave_outer {
        leave();
    }
    status
}

#[unsafe(no_mangle)]
pub extern "C-unwind" fn scifs_tx_load(tx: &Transaction<'_>, address: *const u64) -> u64 {
    or_leave(tx.load(address.addr()))
}

#[unsafe(no_mangle)]
pub extern "C-unwind" fn scifs_tx_store(tx: &Transaction<'_>, address: *mut u64, value: u64) {
    or_leave(tx.store(address.addr(), value));
}

#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn scifs_tx_read(
    tx: &Transaction<'_>,
    to: *mut u8,
    from: *const c_void,
    length: usize,
) {
    if length > 0 {
        // SAFETY: the C API requires a private buffer of this length.
        or_leave(tx.read(from.addr(), unsafe { std::slice::from_raw_parts_mut(to, length) }));
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn scifs_tx_write(
    tx: &Transaction<'_>,
    to: *mut c_void,
    from: *const u8,
    length: usize,
) {
    if length > 0 {
        // SAFETY: the C API requires a private buffer of this length.
        or_leave(tx.write(to.addr(), unsafe { std::slice::from_raw_parts(from, length) }));
    }
}

#[unsafe(no_mangle)]
pub extern "C-unwind" fn scifs_tx_alloc(tx: &Transaction<'_>, size: usize) -> *mut c_void {
    std::ptr::with_exposed_provenance_mut(or_leave(tx.alloc(size)))
}

#[unsafe(no_mangle)]
pub extern "C-unwind" fn scifs_tx_free(tx: &Transaction<'_>, object: *mut c_void) {
    if !object.is_null() {
        or_leave(tx.free(object.addr()));
    }
}

#[unsafe(no_mangle)]
pub extern "C-unwind" fn scifs_tx_retry(tx: &Transaction<'_>) -> ! {
    drop(tx.retry::<()>());
    resume_unwind(Box::new(Leave))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_tx_on_commit(
    tx: &Transaction<'_>,
    action: unsafe extern "C" fn(*mut c_void),
    argument: *mut c_void,
) {
    // SAFETY: the C API requires a function of this type.
    tx.on_commit(move || unsafe { action(argument) });
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_tx_fwrite(
    tx: &Transaction<'_>,
    stream: *mut FILE,
    data: *const u8,
    length: usize,
) {
    if length == 0 {
        return;
    }
    // SAFETY: the C API requires a buffer of this length.
    let data = unsafe { std::slice::from_raw_parts(data, length) }.to_vec();
    // SAFETY: the C API requires the stream to stay open. It records errors for ferror(3).
    tx.on_commit(move || unsafe {
        // These are cancellation points, and glibc aborts if a cancellation unwinds this library.
        let mut state = 0;
        pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, &raw mut state);
        libc::fwrite(data.as_ptr().cast(), 1, data.len(), stream);
        libc::fflush(stream);
        pthread_setcancelstate(state, &raw mut state);
    });
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_tx_vfprintf(
    tx: &Transaction<'_>,
    stream: *mut FILE,
    format: *const c_char,
    arguments: *mut c_void,
) -> c_int {
    let mut text = null_mut();
    // SAFETY: the C API requires arguments that match the format. On success, the text has the returned
    // length.
    unsafe {
        let length = vasprintf(&raw mut text, format, arguments);
        if length >= 0 {
            scifs_tx_fwrite(tx, stream, text.cast(), length as usize);
            libc::free(text.cast());
        }
        length
    }
}
