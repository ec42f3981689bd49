//! `pthread_barrier_t`.

use std::ffi::{c_int, c_uint};
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use libc::{PTHREAD_BARRIER_SERIAL_THREAD, pthread_barrier_t, pthread_barrierattr_t};
use rustix::io::Errno;
use scifs_client::primitives;

use super::{WriteIntent, dispatch, errno_or_abort, returning_error};
use crate::keeping_errno;

#[repr(C)]
struct Barrier {
    rounds: primitives::Barrier,
    parties: AtomicU32,
    intent: WriteIntent,
}

const _: () = assert!(size_of::<Barrier>() <= size_of::<pthread_barrier_t>());

dispatch! {
    returning_error;

    fn pthread_barrier_init(barrier: &Barrier, _attr: *const pthread_barrierattr_t, parties: c_uint) |_| {
        if !(1..c_int::MAX as c_uint).contains(&parties) {
            return Err(Errno::INVAL);
        }
        barrier.rounds.reset();
        barrier.parties.store(parties, Relaxed);
        Ok(())
    }

    fn pthread_barrier_destroy(_barrier: &Barrier) |_| {
        Ok(())
    }
}

dispatch! {
    keeping_errno;

    fn pthread_barrier_wait(barrier: &Barrier) |context| {
        barrier.intent.declare();
        match barrier.rounds.wait(context, barrier.parties.load(Relaxed)) {
            Ok(true) => PTHREAD_BARRIER_SERIAL_THREAD,
            Ok(false) => 0,
            Err(error) => errno_or_abort(error).raw_os_error(),
        }
    }
}
