//! The receive thread's epoll instance, with an eventfd for cross-thread wakeups and a timerfd for ticks.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::event::{EventfdFlags, epoll};
use rustix::io::Errno;
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};

use crate::limits::TICK_MS;

/// Reserved tokens. They cannot collide with connection tokens, whose top bit is always clear.
pub(super) const LISTENER: u64 = u64::MAX;
pub(super) const TIMER: u64 = u64::MAX - 1;
pub(super) const WAKER: u64 = u64::MAX - 2;

const WAIT_EVENTS: usize = 64;

/// A readiness event.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ready {
    pub(super) token: u64,
    pub(super) readable: bool,
    pub(super) writable: bool,
}

#[derive(Debug)]
pub(super) struct Poller {
    epoll: OwnedFd,
    wake: OwnedFd,
    /// Set by threads that queue work and cleared by the receive thread.
    work: AtomicBool,
    /// The receive thread is blocked in epoll or about to block, so `wake` must signal the eventfd.
    asleep: AtomicBool,
}

impl Poller {
    pub(super) fn new() -> Result<Self, Errno> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let wake = rustix::event::eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let this = Self { epoll, wake, work: AtomicBool::new(false), asleep: AtomicBool::new(false) };
        this.add(&this.wake, WAKER, false)?;
        Ok(this)
    }

    pub(super) fn add(&self, file: impl AsFd, token: u64, writable: bool) -> Result<(), Errno> {
        epoll::add(&self.epoll, file, epoll::EventData::new_u64(token), flags(writable))
    }

    /// Registers `file` for EPOLLOUT only.
    pub(super) fn add_writable_only(&self, file: impl AsFd, token: u64) -> Result<(), Errno> {
        epoll::add(&self.epoll, file, epoll::EventData::new_u64(token), epoll::EventFlags::OUT)
    }

    /// Sets the interest of `file` to EPOLLIN, plus EPOLLOUT if `writable`.
    pub(super) fn watch_writable(&self, file: impl AsFd, token: u64, writable: bool) -> Result<(), Errno> {
        epoll::modify(&self.epoll, file, epoll::EventData::new_u64(token), flags(writable))
    }

    pub(super) fn remove(&self, file: impl AsFd) -> Result<(), Errno> {
        epoll::delete(&self.epoll, file)
    }

    /// Stops reporting `file` until the next `watch_writable`.
    pub(super) fn pause(&self, file: impl AsFd, token: u64) -> Result<(), Errno> {
        epoll::modify(&self.epoll, file, epoll::EventData::new_u64(token), epoll::EventFlags::empty())
    }

    /// Signals pending work from any thread, waking the receive thread if necessary.
    pub(super) fn wake(&self) {
        self.work.store(true, Ordering::SeqCst);
        if self.asleep.swap(false, Ordering::SeqCst) {
            // Fails only if the counter is saturated, in which case a wakeup is already pending.
            let _ = rustix::io::write(&self.wake, &1u64.to_ne_bytes());
        }
    }

    pub(super) fn take_work(&self) -> bool {
        self.work.load(Ordering::Relaxed) && self.work.swap(false, Ordering::SeqCst)
    }

    /// Collects ready events without blocking.
    pub(super) fn try_wait(&self, into: &mut Vec<Ready>) {
        self.collect(into, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }));
    }

    /// Waits for events, or for `wake`.
    pub(super) fn wait(&self, into: &mut Vec<Ready>) {
        self.asleep.store(true, Ordering::SeqCst);
        // Check `work` after publishing `asleep`, so that a concurrent `wake` cannot be lost.
        if self.work.load(Ordering::SeqCst) {
            self.asleep.store(false, Ordering::SeqCst);
            return;
        }
        self.collect(into, None);
        self.asleep.store(false, Ordering::SeqCst);
    }

    fn collect(&self, into: &mut Vec<Ready>, timeout: Option<&Timespec>) {
        let none = epoll::Event { flags: epoll::EventFlags::empty(), data: epoll::EventData::new_u64(0) };
        let mut events = [none; WAIT_EVENTS];
        // EINTR is the only possible error on a valid epoll instance, and the caller retries.
        let Ok(count) = epoll::wait(&self.epoll, &mut events, timeout) else { return };
        for event in events.iter().take(count) {
            let flags = event.flags;
            let data = event.data;
            if data.u64() == WAKER {
                let mut count = [0u8; 8];
                let _ = rustix::io::read(&self.wake, &mut count);
                continue;
            }
            let broken = flags.intersects(epoll::EventFlags::ERR | epoll::EventFlags::HUP);
            into.push(Ready {
                token: data.u64(),
                readable: broken || flags.contains(epoll::EventFlags::IN),
                writable: broken || flags.contains(epoll::EventFlags::OUT),
            });
        }
    }
}

fn flags(writable: bool) -> epoll::EventFlags {
    if writable { epoll::EventFlags::IN | epoll::EventFlags::OUT } else { epoll::EventFlags::IN }
}

/// Creates a timerfd that fires every `TICK_MS`. Arming it once is cheaper than passing a timeout to every
/// wait.
pub(super) fn tick_timer() -> Result<OwnedFd, Errno> {
    let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
    let timer = rustix::time::timerfd_create(TimerfdClockId::Monotonic, flags)?;
    set_interval(&timer, TICK_MS)?;
    Ok(timer)
}

/// Restarts a timer with an interval of less than a second.
pub(super) fn set_interval(timer: &OwnedFd, interval_ms: u64) -> Result<(), Errno> {
    let every = Timespec { tv_sec: 0, tv_nsec: interval_ms as i64 * 1_000_000 };
    let setting = Itimerspec { it_interval: every, it_value: every };
    rustix::time::timerfd_settime(timer, TimerfdTimerFlags::empty(), &setting).map(drop)
}
