//! The functions for `pthread_barrier_t`. A barrier that processes share remains glibc's.

use std::ffi::{c_int, c_uint};

use libc::{pthread_barrier_t, pthread_barrierattr_t};

use crate::sys::Original;
use crate::thread_barrier::ThreadBarrier;

const _: () = assert!(size_of::<ThreadBarrier>() == size_of::<pthread_barrier_t>());

const _: () = assert!(ThreadBarrier::MARK_OFFSET == 12, "glibc has its field `shared` there");

/// # Safety
/// The barrier must have been initialized, and must outlive the result.
unsafe fn own<'a>(barrier: *mut pthread_barrier_t) -> Option<&'a ThreadBarrier> {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let word = barrier.byte_add(ThreadBarrier::MARK_OFFSET).cast::<u32>().read();
        (word & ThreadBarrier::MARK != 0).then(|| &*barrier.cast())
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_barrier_init(
    barrier: *mut pthread_barrier_t,
    attributes: *const pthread_barrierattr_t,
    threads: c_uint,
) -> c_int {
    static INIT: Original = Original::new(c"pthread_barrier_init");
    let mut sharing = libc::PTHREAD_PROCESS_PRIVATE;
    // SAFETY: the program passes room for a barrier, and valid attributes or null.
    unsafe {
        // glibc checks the arguments.
        let error: c_int = INIT.call([barrier as usize, attributes as usize, threads as usize, 0]);
        if error != 0 {
            return error;
        }
        if !attributes.is_null() {
            libc::pthread_barrierattr_getpshared(attributes, &raw mut sharing);
        }
        if sharing == libc::PTHREAD_PROCESS_PRIVATE {
            barrier.cast::<ThreadBarrier>().write(ThreadBarrier::new(threads));
        }
    }
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_barrier_wait(barrier: *mut pthread_barrier_t) -> c_int {
    static WAIT: Original = Original::new(c"pthread_barrier_wait");
    // SAFETY: the program passes an initialized barrier, and destroying that waits for this call.
    unsafe {
        match own(barrier).map(ThreadBarrier::wait) {
            Some(true) => libc::PTHREAD_BARRIER_SERIAL_THREAD,
            Some(false) => 0,
            None => WAIT.call([barrier as usize, 0, 0, 0]),
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_barrier_destroy(barrier: *mut pthread_barrier_t) -> c_int {
    static DESTROY: Original = Original::new(c"pthread_barrier_destroy");
    // SAFETY: the program passes an initialized barrier at which no thread is blocked.
    unsafe {
        let Some(own) = own(barrier) else { return DESTROY.call([barrier as usize, 0, 0, 0]) };
        own.await_disuse();
        // glibc tolerates a second call, so something valid stays behind.
        drop(barrier.cast::<ThreadBarrier>().replace(ThreadBarrier::new(1)));
    }
    0
}
