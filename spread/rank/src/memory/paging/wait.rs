//! Lets threads wait for the store. One of them polls its sockets, and the others wait for that one.

use std::os::fd::{AsRawFd, RawFd};
use std::sync::{Condvar, MutexGuard, PoisonError};

use rustix::event::{EventfdFlags, eventfd};
use rustix::io::Errno;

use super::{STATE, State};
use crate::clocks::{self, SECOND};
use crate::cpu::Call;
use crate::lock;
use crate::report::{Kept, OrFail};

/// After so much silence, a node may be down.
const SILENCE_NANOS: i64 = SECOND;
/// A reply usually comes within this time, and waking a CPU that has gone idle would add much to it.
const SPIN_NANOS: i64 = SECOND / 5000;

static POLL_ENDED: Condvar = Condvar::new();

/// Returns false if none of the events has occurred for a long time.
pub(super) fn for_events(interests: &[(RawFd, i16)]) -> bool {
    let mut polled: Vec<_> =
        interests.iter().map(|&(fd, events)| libc::pollfd { fd, events, revents: 0 }).collect();
    let start = clocks::now();
    while !polled.is_empty() {
        let waited = clocks::now() - start;
        if waited >= SILENCE_NANOS {
            return false;
        }
        let millis = if waited < SPIN_NANOS { 0 } else { (SILENCE_NANOS - waited) / 1_000_000 + 1 };
        match Call::new(libc::SYS_poll, &[polled.as_mut_ptr() as usize, polled.len(), millis as usize]).make()
        {
            // The link's other end, or another thread of the program, may need this CPU.
            Ok(0) => std::thread::yield_now(),
            Err(Errno::INTR) => {}
            _ => break,
        }
    }
    true
}

#[derive(Debug, Default)]
pub(super) struct Waiters {
    /// The activity of the store when the present poll began.
    poll: Option<u64>,
    /// Ends the poll. It is created when a thread first has to wait.
    bell: Option<Kept>,
    has_rung: bool,
}

impl Waiters {
    pub(super) const fn new() -> Self {
        Self { poll: None, bell: None, has_rung: false }
    }
}

impl State {
    /// Makes the waiting threads look again if the caller has used the store, because it may have received
    /// what they wait for.
    pub(super) fn notify_waiters(&mut self) {
        let Waiters { poll: Some(seen), bell: Some(bell), has_rung } = &mut self.waiters else { return };
        if !*has_rung && self.pager.as_ref().is_some_and(|pager| pager.store.activity() != *seen) {
            rustix::io::write(bell, &1_u64.to_ne_bytes()).or_fail("wake a thread");
            *has_rung = true;
        }
    }
}

/// Releases the lock until the store may have made progress.
pub(super) fn for_store(mut state: MutexGuard<'static, State>) -> MutexGuard<'static, State> {
    let mut interests = state.pager.as_ref().map(|pager| pager.store.interests()).unwrap_or_default();
    if interests.is_empty() {
        // Other threads may have to map their units first.
        drop(state);
        return lock(&STATE);
    }
    if state.waiters.poll.is_some() {
        return POLL_ENDED.wait(state).unwrap_or_else(PoisonError::into_inner);
    }
    let create = || Kept::new(&eventfd(0, EventfdFlags::CLOEXEC)?);
    let bell =
        state.waiters.bell.get_or_insert_with(|| create().or_fail("wait for memory; raise `ulimit -n`"));
    interests.push((bell.as_raw_fd(), libc::POLLIN));
    state.waiters.poll = state.pager.as_ref().map(|pager| pager.store.activity());
    drop(state);

    let has_event = for_events(&interests);

    let mut state = lock(&STATE);
    state.waiters.poll = None;
    if std::mem::take(&mut state.waiters.has_rung) {
        rustix::io::read(state.waiters.bell.as_ref().expect("it has rung"), &mut [0; 8])
            .or_fail("wait for memory");
    }
    if let Some(pager) = state.pager.as_mut().filter(|_| !has_event) {
        pager.store.check_members();
    }
    POLL_ENDED.notify_all();
    state
}
