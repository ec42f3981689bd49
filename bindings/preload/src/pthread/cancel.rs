//! Support for the functions that are cancellation points; see pthread_cancel(3).

use std::ffi::c_int;
use std::time::Duration;

use scifs_client::primitives::{Host, ProcessId};
use scifs_client::threads::Context;
use scifs_client::{Error, Woken};

/// `struct _pthread_cleanup_buffer`
type CleanupBuffer = [usize; 4];

unsafe extern "C-unwind" {
    pub(crate) safe fn pthread_testcancel();
    fn _pthread_cleanup_push(buffer: *mut CleanupBuffer, routine: extern "C" fn(usize), argument: usize);
    fn _pthread_cleanup_pop(buffer: *mut CleanupBuffer, execute: c_int);
}

/// Runs `call`. If the thread is cancelled in it, `cleanup` runs before the application's cleanup handlers.
pub(super) fn with_cleanup<T>(cleanup: extern "C" fn(usize), argument: usize, call: impl FnOnce() -> T) -> T {
    let mut buffer = CleanupBuffer::default();
    // SAFETY: the buffer stays in place until it is popped, or until cancellation unwinds this frame.
    unsafe { _pthread_cleanup_push(&raw mut buffer, cleanup, argument) };
    let result = call();
    // SAFETY: this is the most recently pushed buffer.
    unsafe { _pthread_cleanup_pop(&raw mut buffer, 0) };
    result
}

/// A host that acts on a cancellation request before each sleep, when the thread has consumed no wakeup.
pub(super) struct Cancellable<'a>(pub(super) &'a Context);

impl Host for Cancellable<'_> {
    fn wait(&self, address: usize, expected: u32, timeout: Duration) -> Result<Woken, Error> {
        pthread_testcancel();
        self.0.wait(address, expected, timeout)
    }

    fn wake(&self, address: usize, count: u32) -> Result<u32, Error> {
        self.0.wake(address, count)
    }

    fn is_alive(&self, process: ProcessId) -> Result<bool, Error> {
        self.0.is_alive(process)
    }

    fn claim(&self, address: usize) -> Result<usize, Error> {
        self.0.claim(address)
    }

    fn unclaim(&self, claim: usize) {
        self.0.unclaim(claim);
    }

    fn is_claimed(&self, address: usize) -> Result<bool, Error> {
        self.0.is_claimed(address)
    }
}
