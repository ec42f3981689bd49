//! `sem_t`.

use std::ffi::{c_int, c_uint};

use libc::{clockid_t, sem_t, timespec};
use nix::sys::signal::SigSet;
use rustix::io::Errno;
use scifs_client::Error;
use scifs_client::primitives::{Limit, Semaphore};
use scifs_client::threads::Context;

use super::cancel::{Cancellable, pthread_testcancel};
use super::{Status, dispatch, errno_or_abort, released, until};

const _: () = assert!(size_of::<Semaphore>() <= size_of::<sem_t>());

/// Runtimes handle these to report faults, which cannot occur in a sleeping thread.
const FAULTS: [c_int; 5] = [libc::SIGSEGV, libc::SIGBUS, libc::SIGILL, libc::SIGFPE, libc::SIGTRAP];

#[inline]
fn setting_errno(call: impl FnOnce() -> Status) -> c_int {
    crate::setting_errno(-1, || call().map(|()| 0))
}

fn wait(semaphore: &Semaphore, context: &Context, limit: Limit) -> Status {
    pthread_testcancel();
    if semaphore.acquire(context, Limit::Try).is_ok() {
        return Ok(());
    }
    // A handler may be uninstalled when it runs, or be installed during the wait.
    let had_handler = has_interrupting_handler(limit);
    loop {
        match semaphore.acquire(&Cancellable(context), limit) {
            Err(Error::Interrupted) if !had_handler && !has_interrupting_handler(limit) => {}
            result => return result.map_err(errno_or_abort),
        }
    }
}

/// Returns whether any signal could make glibc's wait fail with EINTR. Every signal interrupts a request to
/// the daemon, even SIGSTOP, and there is no way to tell which one did.
fn has_interrupting_handler(limit: Limit) -> bool {
    let blocked = SigSet::thread_get_mask().unwrap_or_else(|_| SigSet::empty());
    (1..=libc::SIGRTMAX()).filter(|signal| !FAULTS.contains(signal)).any(|signal| {
        // SAFETY: the structure is valid when zeroed, and the calls only query the action and the set.
        let (action, is_blocked) = unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            libc::sigaction(signal, std::ptr::null(), &mut action);
            (action, libc::sigismember(blocked.as_ref(), signal) == 1)
        };
        let is_handled = !matches!(action.sa_sigaction, libc::SIG_DFL | libc::SIG_IGN);
        // The kernel never restarts a futex wait with a timeout after a handler.
        is_handled && !is_blocked && (action.sa_flags & libc::SA_RESTART == 0 || limit != Limit::Forever)
    })
}

dispatch! {
    setting_errno;

    fn sem_init(semaphore: &Semaphore, _is_shared: c_int, value: c_uint) |_| {
        if value > Semaphore::VALUE_MAX {
            Err(Errno::INVAL)
        } else {
            semaphore.reset(value);
            Ok(())
        }
    }

    fn sem_destroy(_semaphore: &Semaphore) |_| {
        Ok(())
    }

    fn sem_wait(semaphore: &Semaphore) |context| {
        wait(semaphore, context, Limit::Forever)
    }

    fn sem_trywait(semaphore: &Semaphore) |context| {
        semaphore.acquire(context, Limit::Try).map_err(|_| Errno::AGAIN)
    }

    fn sem_timedwait(semaphore: &Semaphore, time: Option<&timespec>) |context| {
        wait(semaphore, context, until(libc::CLOCK_REALTIME, time)?)
    }

    fn sem_clockwait(semaphore: &Semaphore, clock: clockid_t, time: Option<&timespec>) |context| {
        wait(semaphore, context, until(clock, time)?)
    }

    fn sem_post(semaphore: &Semaphore) |context| {
        released(semaphore.release(context))
    }

    fn sem_getvalue(semaphore: &Semaphore, value: &mut c_int) |_| {
        *value = semaphore.value().cast_signed();
        Ok(())
    }
}
