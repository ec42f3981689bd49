//! `pthread_barrier_t`. The object holds only the number of parties, so it needs no pin.

use std::ffi::{c_int, c_uint};
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use libc::{PTHREAD_BARRIER_SERIAL_THREAD, pthread_barrier_t, pthread_barrierattr_t};
use rustix::io::Errno;
use scifs_client::threads::Context;

use super::{dispatch, errno_or_abort, returning_error};
use crate::keeping_errno;

#[repr(C)]
struct Barrier {
    parties: AtomicU32,
}

const _: () = assert!(size_of::<Barrier>() <= size_of::<pthread_barrier_t>());

dispatch! {
    Context::find, returning_error;

    fn pthread_barrier_init(barrier: &Barrier, _attr: *const pthread_barrierattr_t, parties: c_uint) |context| {
        if !(1..c_int::MAX as c_uint).contains(&parties) {
            return Err(Errno::INVAL);
        }
        barrier.parties.store(parties, Relaxed);
        context.publish().map_err(errno_or_abort)
    }

    fn pthread_barrier_destroy(_barrier: &Barrier) |_| {
        Ok(())
    }
}

dispatch! {
    Context::find, keeping_errno;

    fn pthread_barrier_wait(barrier: &Barrier) |context| {
        // A barrier that was only zeroed has one party.
        match context.arrive(barrier, barrier.parties.load(Relaxed).max(1)) {
            Ok(true) => PTHREAD_BARRIER_SERIAL_THREAD,
            Ok(false) => 0,
            Err(error) => errno_or_abort(error).raw_os_error(),
        }
    }
}
