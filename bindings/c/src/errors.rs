//! Reports errors to C callers through `errno` and a thread-local message.

use std::cell::RefCell;
use std::ffi::{CStr, CString, c_char, c_int};
use std::panic::{AssertUnwindSafe, catch_unwind};

use scifs_client::{Error, advice};

#[derive(Default)]
struct Messages {
    /// The errno and message of the last failed call.
    last: Option<(c_int, CString)>,
    /// Owns the string most recently returned to the caller.
    returned: CString,
}

thread_local! {
    static MESSAGES: RefCell<Messages> = RefCell::default();
}

/// Runs `call`. On an error or panic, records the errno and message and returns `failed`.
pub(crate) fn ffi_call<T>(failed: T, call: impl FnOnce() -> Result<T, Error>) -> T {
    heap_call(failed, || Ok(call()?))
}

/// Like [`ffi_call`], for calls that can also fail with heap errors.
#[inline]
pub(crate) fn heap_call<T>(failed: T, call: impl FnOnce() -> Result<T, scifs_heap::Error>) -> T {
    guarded(call).unwrap_or(failed)
}

/// Like [`ffi_call`], but returns zero or the errno.
#[inline]
pub(crate) fn errno_call(call: impl FnOnce() -> Result<(), Error>) -> c_int {
    guarded(call).err().unwrap_or(0)
}

#[inline]
fn guarded<T, E: Into<scifs_heap::Error>>(call: impl FnOnce() -> Result<T, E>) -> Result<T, c_int> {
    let result = catch_unwind(AssertUnwindSafe(|| call().map_err(|error| record(error.into()))));
    result.unwrap_or_else(|_| Err(record(Error::Bug.into())))
}

#[cold]
fn record(error: scifs_heap::Error) -> c_int {
    let errno = error.errno().raw_os_error();
    let message = CString::new(error.to_string()).unwrap_or_default();
    // Thread-local storage is unavailable during thread exit; only errno is set then.
    let _ = MESSAGES.try_with(|messages| messages.borrow_mut().last = Some((errno, message)));
    nix::errno::Errno::set_raw(errno);
    errno
}

/// Returns the message of this thread's last error if it matches `errno`, otherwise a generic description.
pub(crate) fn message(errno: c_int) -> *const c_char {
    let text = |messages: &RefCell<Messages>| {
        let messages = &mut *messages.borrow_mut();
        messages.returned = match &messages.last {
            Some((last, message)) if *last == errno => message.clone(),
            _ => CString::new(generic_message(errno)).unwrap_or_default(),
        };
        messages.returned.as_ptr()
    };
    let fallback: &CStr = c"no message is available during thread exit";
    catch_unwind(|| MESSAGES.try_with(text).unwrap_or(fallback.as_ptr())).unwrap_or(fallback.as_ptr())
}

/// Returns `text` as a C string that stays valid until this thread requests another.
pub(crate) fn return_string(text: &str) -> *const c_char {
    let text = CString::new(text).unwrap_or_default();
    let store = |messages: &RefCell<Messages>| {
        let messages = &mut *messages.borrow_mut();
        messages.returned = text;
        messages.returned.as_ptr()
    };
    MESSAGES.try_with(store).unwrap_or(std::ptr::null())
}

fn generic_message(errno: c_int) -> String {
    let error = std::io::Error::from_raw_os_error(errno);
    match rustix_errno(errno) {
        Some(number) => format!("{error}; {}", advice(number)),
        None => error.to_string(),
    }
}

fn rustix_errno(errno: c_int) -> Option<scifs_client::Errno> {
    (1..4096).contains(&errno).then(|| scifs_client::Errno::from_raw_os_error(errno))
}
