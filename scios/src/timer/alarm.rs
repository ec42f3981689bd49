//! A timerfd for the deadline of a poll loop.
//!
//! Passing a timeout to `poll` arms and cancels a kernel timer on every sleep, which dominates the cost of
//! sleeping when the timer hardware is emulated. A timerfd is rearmed only when the deadline changes.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::io::Errno;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};

use crate::{Nanos, failpoint};

#[derive(Debug)]
pub struct Alarm {
    timer: OwnedFd,
    at: Option<Nanos>,
}

impl Alarm {
    pub fn new() -> Result<Self, Errno> {
        // Deadlines are absolute, so this must be the clock of `Nanos::monotonic`.
        let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?;
        Ok(Self { timer, at: None })
    }

    /// Arms the timer. The descriptor is readable from `at` until a different deadline is set.
    pub fn set(&mut self, at: Nanos) -> Result<(), Errno> {
        if self.at == Some(at) {
            return Ok(());
        }
        // An expiration time of zero would disarm the timer.
        let nanos = (at - failpoint::skipped_time()).0.max(1);
        let it_value =
            Timespec { tv_sec: (nanos / 1_000_000_000) as i64, tv_nsec: (nanos % 1_000_000_000) as i64 };
        let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
        timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &once)?;
        self.at = Some(at);
        Ok(())
    }
}

impl AsFd for Alarm {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.timer.as_fd()
    }
}
