//! Interposes the functions on pthread mutexes, condition variables, rwlocks, barriers, spinlocks and
//! semaphores.
//!
//! The address alone selects the implementation. An object in a shared mapping of a SciFS file is built from
//! [`scifs_client::primitives`], whatever its attributes and even if it was only zeroed. All other objects
//! are passed to glibc.

mod barrier;
mod cancel;
mod cond;
mod mutex;
mod rwlock;
mod semaphore;
mod spinlock;

use std::ffi::c_int;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU32, compiler_fence};
use std::time::Duration;

use libc::{clockid_t, timespec};
use rustix::io::Errno;
use scifs_client::Error;
use scifs_client::primitives::{Clock, Limit};
use scifs_client::threads::Context;

pub(crate) use cancel::pthread_testcancel;
pub(crate) use cond::init;

type Status = Result<(), Errno>;

/// Interposes functions whose first argument points to an object. For an object in SciFS, the body runs with
/// a reference to it and with its `Context`, and `$convention` turns the result into a return value. The
/// object is pinned, unless `$find` replaces `find_pinned`.
macro_rules! dispatch {
    ($convention:path; $($functions:tt)*) => {
        $crate::pthread::dispatch! { $crate::pthread::find_pinned, $convention; $($functions)* }
    };
    ($find:path, $convention:path; $(
        fn $name:ident($object:ident: &$class:ty $(, $argument:ident: $type:ty)*)
        |$context:pat_param| $body:block
    )*) => {$crate::interpose::interpose! {$(
        fn $name($object: *const $class $(, $argument: $type)*) -> std::ffi::c_int {
            #[inline(never)]
            fn in_scifs(
                $object: &$class,
                $context: &scifs_client::threads::Context,
                $($argument: $type),*
            ) -> std::ffi::c_int {
                $convention(|| $body)
            }
            match $find($object) {
                // SAFETY: the caller passes an object of the C type, which is at least as large and as
                // aligned. All its fields are atomic, and valid with any contents.
                Some(context) => in_scifs(unsafe { &*$object }, &context, $($argument),*),
                None => $name::glibc($object, $($argument),*),
            }
        }
    )*}};
}

use dispatch;

/// Finds the SciFS mapping that contains an object, and pins the object if the file is lazy.
#[inline]
fn find_pinned<T>(object: *const T) -> Option<Context> {
    #[cold]
    fn pin<T>(context: &Context, object: *const T) {
        // No error of a pin is one that POSIX specifies.
        let _ = crate::keeping_errno(|| context.pin(object).map_err(errno_or_abort));
    }
    let context = Context::find(object)?;
    if !context.is_strict(object) {
        pin(&context, object);
    }
    Some(context)
}

/// Runs `call` with the convention of pthread functions, which return an error number.
#[inline]
fn returning_error(call: impl FnOnce() -> Status) -> c_int {
    crate::keeping_errno(call).map_or_else(Errno::raw_os_error, |()| 0)
}

/// Converts the return value of a pthread function.
fn status_of(returned: c_int) -> Status {
    if returned == 0 { Ok(()) } else { Err(Errno::from_raw_os_error(returned)) }
}

/// Converts an error that POSIX specifies, and aborts on any other. Most callers ignore the result of a lock
/// call, and would continue without the lock.
#[cold]
fn errno_or_abort(error: Error) -> Errno {
    if let Error::Node { .. } | Error::NotMapped { .. } = error {
        let line = format!("scifs[{}]: cannot synchronize, aborting: {error}\n", std::process::id());
        let _ = rustix::io::write(rustix::stdio::stderr(), line.as_bytes());
        std::process::abort();
    }
    error.errno()
}

/// Converts the result of an unlock or a notification. A failed wakeup is harmless, because sleepers recheck.
#[inline]
fn released(result: Result<(), Error>) -> Status {
    match result {
        Ok(()) | Err(Error::Node { .. }) => Ok(()),
        Err(error) => Err(error.errno()),
    }
}

fn clock_of(id: clockid_t) -> Result<Clock, Errno> {
    match id {
        libc::CLOCK_REALTIME => Ok(Clock::Realtime),
        libc::CLOCK_MONOTONIC => Ok(Clock::Monotonic),
        _ => Err(Errno::INVAL),
    }
}

/// Converts an absolute timeout.
fn until(clock: clockid_t, time: Option<&timespec>) -> Result<Limit, Errno> {
    let Some(time) = time else { return Ok(Limit::Forever) };
    let nanoseconds = u32::try_from(time.tv_nsec).ok().filter(|count| *count < 1_000_000_000);
    let time = Duration::new(time.tv_sec.try_into().unwrap_or(0), nanoseconds.ok_or(Errno::INVAL)?);
    Ok(Limit::Until(clock_of(clock)?, time))
}

/// Reads an attribute with a function such as pthread_mutexattr_gettype. Every default is zero.
fn attribute<T>(attributes: Option<&T>, get: unsafe extern "C" fn(*const T, *mut c_int) -> c_int) -> c_int {
    let mut value = 0;
    if let Some(attributes) = attributes {
        // SAFETY: the function reads the attributes and writes one integer.
        unsafe { get(attributes, &mut value) };
    }
    value
}

/// Zeroes an object.
///
/// # Safety
/// The object must consist of atomic integers, and no other thread may be using it.
unsafe fn zero<T>(object: &T) {
    // SAFETY: guaranteed by the caller.
    unsafe { std::ptr::from_ref(object).cast_mut().write_bytes(0, 1) };
}

/// An unused field. A store to it fetches a remote page for writing, in one transfer. Reading the object's
/// attributes first would fetch a shared copy and then have to upgrade it.
#[repr(transparent)]
struct WriteIntent(AtomicU32);

impl WriteIntent {
    #[inline]
    fn declare(&self) {
        self.0.store(0, Relaxed);
        compiler_fence(SeqCst);
    }
}
