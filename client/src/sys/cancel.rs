//! Suppresses pthread_cancel(3). Dropping a descriptor calls close(3), which is a cancellation point, but
//! functions such as pthread_mutex_lock and mmap must not be.

#![allow(unsafe_code)]

use std::ffi::c_int;

const PTHREAD_CANCEL_DISABLE: c_int = 1;

unsafe extern "C-unwind" {
    safe fn pthread_setcancelstate(state: c_int, previous: &mut c_int) -> c_int;
}

/// Runs `call` with cancellation disabled. A request that arrives meanwhile stays pending.
pub fn without_cancellation<T>(call: impl FnOnce() -> T) -> T {
    let mut previous = 0;
    pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, &mut previous);
    let result = call();
    pthread_setcancelstate(previous, &mut 0);
    result
}
