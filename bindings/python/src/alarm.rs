//! A timer that interrupts the calling thread's system call with a real-time signal, as flock(1) does.

#![allow(unsafe_code)]

use std::ffi::c_int;
use std::mem::zeroed;
use std::ptr::{null, null_mut};
use std::sync::OnceLock;
use std::time::Duration;

use scifs_client::{Errno, Error};

/// The signal repeats, in case it first arrives before the system call has started.
const INTERVAL: Duration = Duration::from_millis(5);

pub(crate) struct Alarm {
    timer: libc::timer_t,
    /// The thread's signal mask, to be restored.
    mask: libc::sigset_t,
}

extern "C" fn ignore(_: c_int) {}

/// Installs an empty handler, without SA_RESTART, for the highest real-time signal that has none.
fn claim_signal() -> Option<c_int> {
    // SAFETY: zeros are a valid `sigaction`, and the handler does nothing.
    (libc::SIGRTMIN()..=libc::SIGRTMAX()).rev().find(|signal| unsafe {
        let (mut old, mut new): (libc::sigaction, libc::sigaction) = (zeroed(), zeroed());
        new.sa_sigaction = ignore as extern "C" fn(c_int) as usize;
        libc::sigaction(*signal, null(), &mut old) == 0
            && old.sa_sigaction == libc::SIG_DFL
            && libc::sigaction(*signal, &new, null_mut()) == 0
    })
}

fn timespec(time: Duration) -> libc::timespec {
    libc::timespec { tv_sec: time.as_secs().min(i32::MAX as u64) as _, tv_nsec: time.subsec_nanos().into() }
}

impl Alarm {
    /// Starts a timer that first fires after `delay`, which must not be zero.
    pub(crate) fn after(delay: Duration) -> Result<Self, Error> {
        static SIGNAL: OnceLock<Option<c_int>> = OnceLock::new();
        let failed = || Error::Node { what: "creating a timer with a real-time signal", errno: Errno::AGAIN };
        let signal = SIGNAL.get_or_init(claim_signal).ok_or_else(failed)?;
        let times = libc::itimerspec { it_value: timespec(delay), it_interval: timespec(INTERVAL) };
        // SAFETY: zeros are valid for these C types, and all pointers refer to local variables.
        unsafe {
            let (mut event, mut signals): (libc::sigevent, libc::sigset_t) = (zeroed(), zeroed());
            event.sigev_notify = libc::SIGEV_THREAD_ID;
            event.sigev_signo = signal;
            event.sigev_notify_thread_id = libc::syscall(libc::SYS_gettid) as c_int;
            let mut timer = null_mut();
            let mut mask = zeroed();
            if libc::timer_create(libc::CLOCK_MONOTONIC, &mut event, &mut timer) != 0 {
                return Err(failed());
            }
            libc::sigaddset(&mut signals, signal);
            libc::pthread_sigmask(libc::SIG_UNBLOCK, &signals, &mut mask);
            libc::timer_settime(timer, 0, &times, null_mut());
            Ok(Self { timer, mask })
        }
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        // SAFETY: the timer exists, and is deleted only here.
        unsafe {
            libc::timer_delete(self.timer);
            libc::pthread_sigmask(libc::SIG_SETMASK, &self.mask, null_mut());
        }
    }
}
