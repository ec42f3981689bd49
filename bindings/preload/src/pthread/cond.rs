//! `pthread_cond_t`. The condition variable and its mutex can each be in SciFS or elsewhere.
//!
//! glibc cannot unlock a SciFS mutex. To wait on one of glibc's condition variables with such a mutex, a
//! thread locks [`PROXY`], unlocks its mutex, and waits with the proxy. A notifier passes through the proxy,
//! so it cannot run between the last two steps.

use std::cell::UnsafeCell;
use std::ffi::c_int;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicI32};

use libc::{
    PTHREAD_MUTEX_INITIALIZER, clockid_t, pthread_cond_t, pthread_condattr_t, pthread_mutex_t, timespec,
};
use scifs_client::ForkHooks;
use scifs_client::primitives::Condvar;
use scifs_client::threads::Context;

use super::cancel::{Cancellable, pthread_testcancel, with_cleanup};
use super::{
    Status, attribute, dispatch, errno_or_abort, find_pinned, released, returning_error, status_of, until,
    zero,
};
use crate::interpose::interpose;

#[repr(C)]
struct Cond {
    condvar: Condvar,
    clock: AtomicI32,
}

const _: () = assert!(size_of::<Cond>() <= size_of::<pthread_cond_t>() && libc::CLOCK_REALTIME == 0);

/// A pointer to a mutex, in SciFS or elsewhere, that is valid during the current call.
#[derive(Clone, Copy)]
#[repr(transparent)]
struct AnyMutex(*mut pthread_mutex_t);

impl AnyMutex {
    fn lock(self) -> Status {
        // SAFETY: the pointer is valid. The name resolves to this library's function.
        status_of(unsafe { libc::pthread_mutex_lock(self.0) })
    }

    fn unlock(self) -> Status {
        // SAFETY: as above.
        status_of(unsafe { libc::pthread_mutex_unlock(self.0) })
    }
}

struct Proxy {
    mutex: UnsafeCell<pthread_mutex_t>,
    /// Notifiers skip the mutex until a thread has waited with it.
    is_used: AtomicBool,
}

// SAFETY: a pthread mutex synchronizes its own accesses.
unsafe impl Sync for Proxy {}

static PROXY: Proxy =
    Proxy { mutex: UnsafeCell::new(PTHREAD_MUTEX_INITIALIZER), is_used: AtomicBool::new(false) };

fn proxy() -> AnyMutex {
    AnyMutex(PROXY.mutex.get())
}

/// Makes a forked child reset the proxy, which another thread of the parent may hold.
pub(crate) fn init() {
    fn in_child() {
        // SAFETY: the child has only one thread.
        unsafe { PROXY.mutex.get().write(PTHREAD_MUTEX_INITIALIZER) };
    }
    scifs_client::set_fork_hooks(ForkHooks { prepare: || {}, parent: || {}, child: in_child });
}

/// Waits on a condition variable of either kind. `glibc` repeats the application's call with a given mutex,
/// and `clock` overrides the clock attribute.
#[inline]
fn wait(
    cond: *const Cond,
    mutex: AnyMutex,
    clock: Option<clockid_t>,
    time: Option<&timespec>,
    glibc: impl FnOnce(AnyMutex) -> c_int,
) -> c_int {
    match find_pinned(cond) {
        // SAFETY: the application passed a `pthread_cond_t`, whose contents are all valid.
        Some(context) => returning_error(|| wait_in_scifs(unsafe { &*cond }, &context, mutex, clock, time)),
        None if Context::find(mutex.0).is_some() => returning_error(|| {
            // An invalid timeout must leave the mutex locked throughout.
            until(clock.unwrap_or(libc::CLOCK_REALTIME), time)?;
            wait_with_proxy(mutex, glibc)
        }),
        None => glibc(mutex),
    }
}

fn wait_in_scifs(
    cond: &Cond,
    context: &Context,
    mutex: AnyMutex,
    clock: Option<clockid_t>,
    time: Option<&timespec>,
) -> Status {
    extern "C" fn on_cancel(mutex: usize) {
        let _ = AnyMutex(mutex as _).lock();
    }
    let limit = until(clock.unwrap_or_else(|| cond.clock.load(Relaxed)), time)?;
    pthread_testcancel();
    let ticket = cond.condvar.prepare(context);
    mutex.unlock()?;
    let sleep = || cond.condvar.sleep(&Cancellable(context), ticket, limit).map_err(errno_or_abort);
    let woken = with_cleanup(on_cancel, mutex.0 as usize, sleep);
    mutex.lock().and(woken)
}

fn wait_with_proxy(mutex: AnyMutex, glibc: impl FnOnce(AnyMutex) -> c_int) -> Status {
    extern "C" fn on_cancel(mutex: usize) {
        let _ = proxy().unlock().and(AnyMutex(mutex as _).lock());
    }
    PROXY.is_used.store(true, SeqCst);
    proxy().lock()?;
    if let Err(errno) = mutex.unlock() {
        return proxy().unlock().and(Err(errno));
    }
    let woken = status_of(with_cleanup(on_cancel, mutex.0 as usize, || glibc(proxy())));
    proxy().unlock()?;
    mutex.lock().and(woken)
}

#[inline]
fn notify(cond: *const Cond, count: u32, glibc: impl FnOnce(*const Cond) -> c_int) -> c_int {
    if let Some(context) = find_pinned(cond) {
        // SAFETY: the application passed a `pthread_cond_t`, whose contents are all valid.
        return returning_error(|| released(unsafe { &*cond }.condvar.wake(&context, count)));
    }
    if PROXY.is_used.load(SeqCst) {
        let _ = proxy().lock().and_then(|()| proxy().unlock());
    }
    glibc(cond)
}

dispatch! {
    returning_error;

    fn pthread_cond_init(cond: &Cond, attributes: Option<&pthread_condattr_t>) |_| {
        // SAFETY: POSIX forbids initializing a condition variable that is in use.
        unsafe { zero(cond) };
        cond.clock.store(attribute(attributes, libc::pthread_condattr_getclock), Relaxed);
        Ok(())
    }

    fn pthread_cond_destroy(_cond: &Cond) |_| {
        Ok(())
    }
}

interpose! {
    fn pthread_cond_wait(cond: *const Cond, mutex: AnyMutex) -> c_int {
        wait(cond, mutex, Some(libc::CLOCK_REALTIME), None, |mutex| pthread_cond_wait::glibc(cond, mutex))
    }

    fn pthread_cond_timedwait(cond: *const Cond, mutex: AnyMutex, time: Option<&timespec>) -> c_int {
        wait(cond, mutex, None, time, |mutex| pthread_cond_timedwait::glibc(cond, mutex, time))
    }

    fn pthread_cond_clockwait(
        cond: *const Cond,
        mutex: AnyMutex,
        clock: clockid_t,
        time: Option<&timespec>
    ) -> c_int {
        wait(cond, mutex, Some(clock), time, |mutex| pthread_cond_clockwait::glibc(cond, mutex, clock, time))
    }

    fn pthread_cond_signal(cond: *const Cond) -> c_int {
        notify(cond, 1, pthread_cond_signal::glibc)
    }

    fn pthread_cond_broadcast(cond: *const Cond) -> c_int {
        notify(cond, u32::MAX, pthread_cond_broadcast::glibc)
    }
}
