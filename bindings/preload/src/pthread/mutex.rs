//! `pthread_mutex_t`. Priority protocols are accepted, but no thread's priority changes.

use std::ffi::c_int;
use std::mem::offset_of;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI32, AtomicU32};

use libc::{clockid_t, pthread_mutex_t, pthread_mutexattr_t, timespec};
use rustix::io::Errno;
use scifs_client::primitives::{self, Acquired, Limit, Robustness};
use scifs_client::threads::Context;

use super::{
    Status, WriteIntent, attribute, clock_of, dispatch, errno_or_abort, released, returning_error, until,
    zero,
};

// The bits of `kind`, as in glibc.
const TYPE: c_int = 3;
const ROBUST: c_int = 16;
const PRIO_INHERIT: c_int = 32;
const PRIO_PROTECT: c_int = 64;

// The values of `state`.
const CONSISTENT: u32 = 0;
const INCONSISTENT: u32 = 1;
const NOT_RECOVERABLE: u32 = 2;

/// The priorities of SCHED_FIFO.
const CEILINGS: std::ops::RangeInclusive<c_int> = 1..=99;

unsafe extern "C" {
    fn pthread_mutexattr_gettype(attributes: *const pthread_mutexattr_t, kind: *mut c_int) -> c_int;
    fn pthread_mutexattr_getprioceiling(attributes: *const pthread_mutexattr_t, ceiling: *mut c_int)
    -> c_int;
}

#[repr(C)]
struct Mutex {
    lock: primitives::Mutex,
    /// The number of times that the owner has relocked a recursive mutex.
    depth: AtomicU32,
    state: AtomicU32,
    /// At the offset of glibc's `__kind`, which static initializers set.
    kind: AtomicI32,
    ceiling: AtomicI32,
    intent: WriteIntent,
}

const _: () = assert!(size_of::<Mutex>() <= size_of::<pthread_mutex_t>() && offset_of!(Mutex, kind) == 16);

/// Returns whether only the owner may unlock a mutex of this kind.
#[inline]
fn checks_owner(kind: c_int) -> bool {
    kind & (ROBUST | PRIO_INHERIT) != 0
        || matches!(kind & TYPE, libc::PTHREAD_MUTEX_RECURSIVE | libc::PTHREAD_MUTEX_ERRORCHECK)
}

impl Mutex {
    #[inline]
    fn kind(&self) -> c_int {
        self.intent.declare();
        self.kind.load(Relaxed)
    }

    #[inline]
    fn lock(&self, context: &Context, limit: Limit) -> Status {
        let kind = self.kind();
        let me = context.thread().map_err(errno_or_abort)?;
        if checks_owner(kind) {
            match (self.lock.is_owned_by(me), kind & TYPE) {
                (false, _) => return self.lock_as_owner(kind, limit),
                (true, libc::PTHREAD_MUTEX_RECURSIVE) => {
                    let depth = self.depth.load(Relaxed).checked_add(1).ok_or(Errno::AGAIN)?;
                    self.depth.store(depth, Relaxed);
                    return Ok(());
                }
                (true, libc::PTHREAD_MUTEX_ERRORCHECK) if limit != Limit::Try => return Err(Errno::DEADLK),
                // Relocking a normal mutex deadlocks.
                (true, _) => {}
            }
        }
        self.lock.acquire(context, me, limit, Robustness::Stalled).map(drop).map_err(errno_or_abort)
    }

    fn lock_as_owner(&self, kind: c_int, limit: Limit) -> Status {
        let robustness = if kind & ROBUST == 0 { Robustness::Stalled } else { Robustness::Robust };
        let acquired = self.lock.lock(limit, robustness).map_err(errno_or_abort);
        if self.state.load(Relaxed) == NOT_RECOVERABLE {
            if acquired.is_ok() {
                released(self.lock.unlock())?;
            }
            return Err(Errno::NOTRECOVERABLE);
        }
        if acquired? == Acquired::OwnerDied {
            self.depth.store(0, Relaxed);
            self.state.store(INCONSISTENT, Relaxed);
            return Err(Errno::OWNERDEAD);
        }
        Ok(())
    }

    /// Locks with a timeout, whose nanoseconds are validated only if the call would block.
    fn lock_until(&self, context: &Context, clock: clockid_t, time: Option<&timespec>) -> Status {
        clock_of(clock)?;
        match until(clock, time) {
            Ok(limit) => self.lock(context, limit),
            Err(invalid) => self
                .lock(context, Limit::Try)
                .map_err(|errno| if errno == Errno::BUSY { invalid } else { errno }),
        }
    }

    #[inline]
    fn unlock(&self, context: &Context) -> Status {
        if !checks_owner(self.kind()) {
            return released(self.lock.release(context));
        }
        if !self.is_mine(context) {
            return Err(Errno::PERM);
        }
        if let Some(depth) = self.depth.load(Relaxed).checked_sub(1) {
            self.depth.store(depth, Relaxed);
            return Ok(());
        }
        if self.state.load(Relaxed) == INCONSISTENT {
            self.state.store(NOT_RECOVERABLE, Relaxed);
        }
        released(self.lock.unlock())
    }

    #[inline]
    fn is_mine(&self, context: &Context) -> bool {
        context.thread().is_ok_and(|me| self.lock.is_owned_by(me))
    }

    fn ceiling(&self) -> Result<&AtomicI32, Errno> {
        if self.kind.load(Relaxed) & PRIO_PROTECT == 0 { Err(Errno::INVAL) } else { Ok(&self.ceiling) }
    }
}

dispatch! {
    returning_error;

    fn pthread_mutex_init(mutex: &Mutex, attributes: Option<&pthread_mutexattr_t>) |_| {
        let protocol = match attribute(attributes, libc::pthread_mutexattr_getprotocol) {
            libc::PTHREAD_PRIO_INHERIT => PRIO_INHERIT,
            libc::PTHREAD_PRIO_PROTECT => PRIO_PROTECT,
            _ => 0,
        };
        let robustness = match attribute(attributes, libc::pthread_mutexattr_getrobust) {
            libc::PTHREAD_MUTEX_ROBUST => ROBUST,
            _ => 0,
        };
        let kind = attribute(attributes, pthread_mutexattr_gettype) & TYPE;
        // SAFETY: POSIX forbids initializing a mutex that is in use.
        unsafe { zero(mutex) };
        mutex.kind.store(kind | protocol | robustness, Relaxed);
        mutex.ceiling.store(attribute(attributes, pthread_mutexattr_getprioceiling), Relaxed);
        Ok(())
    }

    fn pthread_mutex_destroy(mutex: &Mutex) |_| {
        let is_robust = mutex.kind.load(Relaxed) & ROBUST != 0;
        if !is_robust && mutex.lock.is_locked() { Err(Errno::BUSY) } else { Ok(()) }
    }

    fn pthread_mutex_lock(mutex: &Mutex) |context| {
        mutex.lock(context, Limit::Forever)
    }

    fn pthread_mutex_trylock(mutex: &Mutex) |context| {
        mutex.lock(context, Limit::Try)
    }

    fn pthread_mutex_timedlock(mutex: &Mutex, time: Option<&timespec>) |context| {
        mutex.lock_until(context, libc::CLOCK_REALTIME, time)
    }

    fn pthread_mutex_clocklock(mutex: &Mutex, clock: clockid_t, time: Option<&timespec>) |context| {
        mutex.lock_until(context, clock, time)
    }

    fn pthread_mutex_unlock(mutex: &Mutex) |context| {
        mutex.unlock(context)
    }

    fn pthread_mutex_consistent(mutex: &Mutex) |context| {
        let repair = || mutex.state.compare_exchange(INCONSISTENT, CONSISTENT, Relaxed, Relaxed).is_ok();
        if mutex.is_mine(context) && repair() { Ok(()) } else { Err(Errno::INVAL) }
    }

    fn pthread_mutex_getprioceiling(mutex: &Mutex, ceiling: &mut c_int) |_| {
        *ceiling = mutex.ceiling()?.load(Relaxed);
        Ok(())
    }

    fn pthread_mutex_setprioceiling(mutex: &Mutex, ceiling: c_int, previous: Option<&mut c_int>) |_| {
        if !CEILINGS.contains(&ceiling) {
            return Err(Errno::INVAL);
        }
        *previous.unwrap_or(&mut 0) = mutex.ceiling()?.swap(ceiling, Relaxed);
        Ok(())
    }
}

/// Interposes the name that executables built before glibc 2.34 may use.
///
/// # Safety
/// Same as pthread_mutex_consistent(3).
#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn pthread_mutex_consistent_np(mutex: *const Mutex) -> c_int {
    // SAFETY: guaranteed by the caller.
    unsafe { pthread_mutex_consistent(mutex) }
}
