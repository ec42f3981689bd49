//! `pthread_rwlock_t`. Readers and writers take turns.

use std::ffi::c_int;
use std::mem::offset_of;
use std::sync::atomic::AtomicI32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use libc::{CLOCK_REALTIME, clockid_t, pthread_rwlock_t, pthread_rwlockattr_t, timespec};
use scifs_client::Error;
use scifs_client::primitives::{self, Limit, Robustness};

use super::{
    Status, WriteIntent, attribute, dispatch, errno_or_abort, released, returning_error, until, zero,
};

/// Longer than the first recheck of a blocked reader, after which an unlock hands over to that reader.
const WITHDRAW_FIRST: Duration = Duration::from_millis(100);

/// PTHREAD_RWLOCK_PREFER_WRITER_NONRECURSIVE_NP. glibc prefers readers in all other kinds.
const PREFER_WRITER: c_int = 2;

#[repr(C)]
struct RwLock {
    lock: primitives::RwLock<4>,
    /// At the offset of glibc's `__flags`, which static initializers set.
    kind: AtomicI32,
    intent: WriteIntent,
}

const _: () = assert!(size_of::<RwLock>() <= size_of::<pthread_rwlock_t>() && offset_of!(RwLock, kind) == 48);

fn read(rwlock: &RwLock, limit: Limit) -> Status {
    rwlock.lock.read(limit, Robustness::Stalled).map(drop).map_err(errno_or_abort)
}

/// Takes the write lock. A waiting writer blocks new readers, but by default glibc admits them, and a current
/// reader may be waiting for one. The writer therefore withdraws at growing intervals.
fn write(rwlock: &RwLock, limit: Limit) -> Status {
    rwlock.intent.declare();
    let prefers_writer = rwlock.kind.load(Relaxed) == PREFER_WRITER;
    let mut interval = WITHDRAW_FIRST;
    loop {
        let attempt = match limit {
            _ if prefers_writer => limit,
            Limit::Try => limit,
            Limit::Until(clock, deadline) => Limit::Until(clock, deadline.min(clock.now() + interval)),
            Limit::Forever => Limit::after(Some(interval)),
        };
        match rwlock.lock.write(attempt, Robustness::Stalled) {
            Err(Error::TimedOut) if attempt != limit => interval *= 2,
            result => return result.map(drop).map_err(errno_or_abort),
        }
    }
}

dispatch! {
    returning_error;

    fn pthread_rwlock_init(rwlock: &RwLock, attributes: Option<&pthread_rwlockattr_t>) |_| {
        // SAFETY: POSIX forbids initializing a lock that is in use.
        unsafe { zero(rwlock) };
        rwlock.kind.store(attribute(attributes, libc::pthread_rwlockattr_getkind_np), Relaxed);
        Ok(())
    }

    fn pthread_rwlock_destroy(_rwlock: &RwLock) |_| {
        Ok(())
    }

    fn pthread_rwlock_rdlock(rwlock: &RwLock) |_| {
        read(rwlock, Limit::Forever)
    }

    fn pthread_rwlock_tryrdlock(rwlock: &RwLock) |_| {
        read(rwlock, Limit::Try)
    }

    fn pthread_rwlock_timedrdlock(rwlock: &RwLock, time: Option<&timespec>) |_| {
        read(rwlock, until(CLOCK_REALTIME, time)?)
    }

    fn pthread_rwlock_clockrdlock(rwlock: &RwLock, clock: clockid_t, time: Option<&timespec>) |_| {
        read(rwlock, until(clock, time)?)
    }

    fn pthread_rwlock_wrlock(rwlock: &RwLock) |_| {
        write(rwlock, Limit::Forever)
    }

    fn pthread_rwlock_trywrlock(rwlock: &RwLock) |_| {
        write(rwlock, Limit::Try)
    }

    fn pthread_rwlock_timedwrlock(rwlock: &RwLock, time: Option<&timespec>) |_| {
        write(rwlock, until(CLOCK_REALTIME, time)?)
    }

    fn pthread_rwlock_clockwrlock(rwlock: &RwLock, clock: clockid_t, time: Option<&timespec>) |_| {
        write(rwlock, until(clock, time)?)
    }

    fn pthread_rwlock_unlock(rwlock: &RwLock) |_| {
        released(rwlock.lock.unlock())
    }
}
