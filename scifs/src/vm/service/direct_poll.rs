//! Lets a receive thread read the faults of the process for which it last received a page.
//!
//! That thread then both requests and receives the next page, which saves waking the event thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::ThreadId;

use parking_lot::Mutex;

use super::events::Events;
use crate::vm::limits::EMPTY_POLLS_MAX;
use crate::vm::process::Process;

#[derive(Default)]
pub(super) struct DirectPoll {
    has_target: AtomicBool,
    target: Mutex<Option<Target>>,
}

struct Target {
    process: Arc<Process>,
    thread_id: ThreadId,
    /// The receive thread has taken over the userfaultfd from the event thread.
    is_watched: bool,
    empty_polls: u32,
}

impl DirectPoll {
    /// Nominates a process for which this thread just received a page, unless one is already being polled.
    pub(super) fn propose(&self, process: &Arc<Process>) {
        let mut target = self.target.lock();
        if target.as_ref().is_none_or(|target| !target.is_watched) {
            let thread_id = std::thread::current().id();
            *target =
                Some(Target { process: Arc::clone(process), thread_id, is_watched: false, empty_polls: 0 });
            self.has_target.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the process nominated by this thread, and hides it from the event thread until `leave`.
    pub(super) fn watch(&self, events: &Events) -> Option<Arc<Process>> {
        if !self.has_target.load(Ordering::Relaxed) {
            return None;
        }
        let mut target = self.target.lock();
        let target = target.as_mut().filter(|target| target.thread_id == std::thread::current().id())?;
        if !target.is_watched {
            events.pause(&target.process);
            target.is_watched = true;
        }
        Some(Arc::clone(&target.process))
    }

    /// Records the result of a poll, and stops polling after too many empty ones.
    pub(super) fn record_poll(&self, events: &Events, had_faults: bool) {
        let mut locked = self.target.lock();
        let Some(target) = locked.as_mut() else { return };
        target.empty_polls = if had_faults { 0 } else { target.empty_polls + 1 };
        if target.empty_polls > EMPTY_POLLS_MAX {
            drop(locked);
            self.leave(events);
        }
    }

    /// Hands the process back to the event thread, if this thread was polling it.
    pub(super) fn leave(&self, events: &Events) {
        if !self.has_target.load(Ordering::Relaxed) {
            return;
        }
        let mut target = self.target.lock();
        if let Some(target) = target.take_if(|target| target.thread_id == std::thread::current().id()) {
            self.has_target.store(false, Ordering::Relaxed);
            if target.is_watched {
                events.resume(&target.process);
            }
        }
    }

    /// Stops polling a process that has exited.
    pub(super) fn forget(&self, process: &Process) {
        let mut target = self.target.lock();
        if target.take_if(|target| target.process.id == process.id).is_some() {
            self.has_target.store(false, Ordering::Relaxed);
        }
    }
}
