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
    match catch_unwind(AssertUnwindSafe(call)).unwrap_or(Err(Error::Bug)) {
        Ok(result) => result,
        Err(error) => {
            record(&error);
            failed
        }
    }
}

fn record(error: &Error) {
    let errno = error.errno().raw_os_error();
    let message = CString::new(error.to_string()).unwrap_or_default();
    // Thread-local storage is unavailable during thread exit; only errno is set then.
    let _ = MESSAGES.try_with(|messages| messages.borrow_mut().last = Some((errno, message)));
    nix::errno::Errno::set_raw(errno);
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
