//! The functions for `pthread_barrier_t`. A barrier that processes share remains glibc's.

use std::ffi::{c_int, c_uint};

use libc::{pthread_barrier_t, pthread_barrierattr_t};

use crate::sys::Original;
use crate::thread_barrier::ThreadBarrier;

const _: () = assert!(size_of::<ThreadBarrier>() == size_of::<pthread_barrier_t>());

/// glibc does not use the last word of a barrier. A [`ThreadBarrier`] has null or an aligned address there.
const LAST_WORD: usize = size_of::<pthread_barrier_t>() / size_of::<usize>() - 1;
const OF_GLIBC: usize = 1;

/// # Safety
/// The barrier must have been initialized, and must outlive the result.
unsafe fn own<'a>(barrier: *mut pthread_barrier_t) -> Option<&'a ThreadBarrier> {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let tag = std::sync::atomic::AtomicUsize::from_ptr(barrier.cast::<usize>().add(LAST_WORD));
        (tag.load(std::sync::atomic::Ordering::Relaxed) != OF_GLIBC).then(|| &*barrier.cast())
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
        } else {
            barrier.cast::<usize>().add(LAST_WORD).write(OF_GLIBC);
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
