//! Lets a test decide the order of all threads and the passage of time.
//!
//! A thread that has a [`Scheduler`] asks it before each operation of [`crate::sync`], and reads its clock in
//! [`Nanos::monotonic`]. The threads that it starts inherit the scheduler. Code that blocks and keeps time in
//! no other way therefore runs in a simulation without any change.
//!
//! Like failpoints, this exists only in debug builds.

use std::cell::RefCell;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;

use crate::Nanos;

pub type ThreadBody = Box<dyn FnOnce() + Send>;

/// Runs one thread at a time.
pub trait Scheduler: Send + Sync {
    /// Gives other threads a chance to run.
    fn step(&self);

    /// Works like `step`, and then reads the clock.
    fn now(&self) -> Nanos;

    /// Blocks until [`Self::wake`] is called with `address`, or until the timeout. Returns whether it was
    /// woken. No other thread runs between the caller's latest check and the start of this wait.
    fn wait(&self, address: usize, timeout: Duration) -> bool;

    /// Makes up to `count` waiting threads runnable, without running them.
    fn wake(&self, address: usize, count: u32);

    /// Returns what a new thread must run in order to run `body` under this scheduler.
    fn adopt(&self, body: ThreadBody) -> ThreadBody;

    /// Announces a hole in a memfd, which unmaps the range from the simulated processes. No other thread runs
    /// between the return and the system call.
    fn before_punch(&self, file: BorrowedFd<'_>, bytes: Range<u64>);
}

thread_local! {
    static SCHEDULER: RefCell<Option<Arc<dyn Scheduler>>> = const { RefCell::new(None) };
}

/// Runs `body` on the calling thread under a scheduler.
pub fn enter<T>(scheduler: Arc<dyn Scheduler>, body: impl FnOnce() -> T) -> T {
    struct Leave;
    impl Drop for Leave {
        fn drop(&mut self) {
            SCHEDULER.set(None);
        }
    }
    SCHEDULER.set(Some(scheduler));
    assert!(is_active(), "simulations need a build with debug assertions");
    let _leave = Leave;
    body()
}

/// Calls `f` with the scheduler of the calling thread. Returns `None` if it has none.
#[inline]
pub(crate) fn with_scheduler<T>(f: impl FnOnce(&Arc<dyn Scheduler>) -> T) -> Option<T> {
    if !cfg!(debug_assertions) {
        return None;
    }
    // The destructors of other thread-local values may take locks after this one is gone.
    SCHEDULER.try_with(|scheduler| scheduler.borrow().as_ref().map(f)).ok()?
}

#[inline]
pub(crate) fn is_active() -> bool {
    with_scheduler(|_| ()).is_some()
}

#[inline]
pub(crate) fn step() {
    with_scheduler(|scheduler| scheduler.step());
}

#[inline]
pub(crate) fn wake(address: usize, count: u32) {
    with_scheduler(|scheduler| scheduler.wake(address, count));
}
